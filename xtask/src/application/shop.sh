#!/bin/sh
# Packs the image of a small application from this machine's busybox and SQLite, and writes OUT/shop.tar.
#
#   sh shop.sh OUT
#
# The service db stores entries at /cgi-bin/rows, and web passes /cgi-bin/entries on to it.
set -eu
out=$1 image=$1/shop-image
mkdir -p "$image/bin" "$image/www/cgi-bin" "$image/data" "$image/tmp"
cp "$(command -v busybox)" /usr/bin/sqlite3 "$image/bin/"
for program in sh httpd wget head sleep; do ln -s busybox "$image/bin/$program"; done
for library in $(ldd /usr/bin/sqlite3 | grep -o '/[^ ]*'); do cp -L --parents "$library" "$image/"; done

cat >"$image/www/answer" <<'END'
if answer=$("$@" 2>&1); then status='200 OK'; else status='503 Service Unavailable'; fi
printf 'HTTP/1.0 %s\r\nContent-Type: text/plain\r\n\r\n%s\n' "$status" "$answer"
END
# With less than `extra`, SQLite overlooks a failure of its disk while it deletes its journal, which can undo a commit.
cat >"$image/www/cgi-bin/rows" <<'END'
#!/bin/sh
statement="select entry from entries where (select * from pragma_integrity_check) = 'ok'"
if [ "$REQUEST_METHOD" = POST ]; then statement="insert into entries values ('$(head -c "$CONTENT_LENGTH")') returning entry"; fi
set -- sqlite3 -cmd '.timeout 5000' /data/db "pragma synchronous = extra; create table if not exists entries (entry); $statement"
. /www/answer
END
cat >"$image/www/cgi-bin/entries" <<'END'
#!/bin/sh
set -- wget -q -O - http://db:8000/cgi-bin/rows
if [ "$REQUEST_METHOD" = POST ]; then set -- "$@" --post-data "$(head -c "$CONTENT_LENGTH")"; fi
. /www/answer
END
chmod 755 "$image"/www/cgi-bin/*
tar -C "$image" -cf "$out/shop.tar" .
rm -r "$image"
