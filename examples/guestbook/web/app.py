"""A guestbook: POST adds an entry, and GET lists them. The entries are rows in PostgreSQL."""

import os
import signal
import sys
import urllib.request
from contextlib import closing
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2

TITLE = "Guestbook"
PORT = 8000
ENTRY_BYTES_MAX = 1000


def query(statement: str, *values: str) -> list[str]:
    """Runs a statement in a transaction of its own, and returns the first column of its rows."""
    connection = psycopg2.connect(
        host=os.environ.get("DB_HOST", "db"),
        port=os.environ.get("DB_PORT", "5432"),
        user="postgres",
        password=Path(os.environ.get("DB_PASSWORD_FILE", "/run/secrets/db-password")).read_text().strip(),
        connect_timeout=30,  # A connection waits while the database fails over.
    )
    with closing(connection), connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS entries (id serial PRIMARY KEY, entry text NOT NULL)")
        cursor.execute(statement, values)
        return [row[0] for row in cursor.fetchall()]


class Guestbook(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/health":
            self.answer(HTTPStatus.OK, ["ok"])
        else:
            self.answer_with_rows(TITLE, "SELECT entry FROM entries ORDER BY id")

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        if not length.isdecimal() or int(length) > ENTRY_BYTES_MAX:
            self.answer(HTTPStatus.BAD_REQUEST, [f"an entry has at most {ENTRY_BYTES_MAX} bytes"])
            return
        entry = self.rfile.read(int(length)).decode(errors="replace").replace("\0", "")
        self.answer_with_rows("Added:", "INSERT INTO entries (entry) VALUES (%s) RETURNING entry", entry)

    def answer_with_rows(self, heading: str, statement: str, *values: str) -> None:
        try:
            self.answer(HTTPStatus.OK, [heading, *query(statement, *values)])
        except psycopg2.Error as error:
            self.log_error("%s", error)
            self.answer(HTTPStatus.SERVICE_UNAVAILABLE, ["the database is unavailable"])

    def answer(self, status: HTTPStatus, lines: list[str]) -> None:
        body = "".join(f"{line}\n" for line in lines).encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        if self.path != "/health":
            super().log_request(code, size)


def main() -> None:
    if sys.argv[1:] == ["check"]:
        urllib.request.urlopen(f"http://127.0.0.1:{PORT}/health", timeout=3).close()
        return
    # The first process of a container ignores SIGTERM unless it has a handler.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    print(f"listening on port {PORT}", file=sys.stderr)
    ThreadingHTTPServer(("", PORT), Guestbook).serve_forever()


if __name__ == "__main__":
    main()
