//! PostgreSQL and SQLite in a folder, and clients that record which commits were acknowledged.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use revoada_system::search_path::find_program;
use rustix::process::{Pid, Signal};

use crate::tools;

/// The user `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;
const SQLITE_FILE: &str = "rows.sqlite";

/// Returns a program of PostgreSQL, which Debian keeps outside the search path.
fn postgres_program(name: &str) -> Command {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let newest = versions
        .map(|version| version.path().join("bin").join(name))
        .filter(|path| path.exists())
        .max();
    let found = newest.or_else(|| find_program(name, &std::env::var_os("PATH")?));
    let mut command = Command::new(found.unwrap_or_else(|| name.into()));
    command
        .uid(NOBODY)
        .gid(NOBODY)
        .current_dir("/")
        .env("PGUSER", "lab")
        .env("PGDATABASE", "postgres");
    command
}

/// A running server. It has a socket in `sockets`, which is outside the volume, and no port.
pub struct Postgres {
    process: Child,
    sockets: PathBuf,
}

impl Postgres {
    /// Creates a database cluster in the subfolder `postgres`.
    pub fn create(folder: &Path) -> Result<()> {
        let folder = folder.join("postgres");
        fs::create_dir(&folder)?;
        std::os::unix::fs::chown(&folder, Some(NOBODY), Some(NOBODY))?;
        let options = [
            "--username=lab",
            "--auth=trust",
            "--no-locale",
            "--data-checksums",
            "--wal-segsize=2",
            "--no-sync",
        ];
        tools::run(postgres_program("initdb").args(options).arg(&folder))?;
        Ok(rustix::fs::syncfs(File::open(&folder)?)?)
    }

    /// Starts the server, and waits until it has recovered.
    pub fn start(folder: &Path, sockets: &Path, settings: &[&str]) -> Result<Self> {
        let folder = folder.join("postgres");
        drop(fs::remove_file(folder.join("postmaster.pid")));
        drop(fs::remove_dir_all(sockets));
        fs::create_dir(sockets)?;
        std::os::unix::fs::chown(sockets, Some(NOBODY), Some(NOBODY))?;
        let log = sockets.join("log");
        let mut command = postgres_program("postgres");
        command.arg("-D").arg(folder).arg("-k").arg(sockets);
        let usual = [
            "listen_addresses=",
            "dynamic_shared_memory_type=sysv",
            "restart_after_crash=off",
        ];
        command.args(usual.iter().chain(settings).flat_map(|setting| ["-c", setting]));
        let mut server = Self {
            process: command.stderr(File::create(&log)?).spawn()?,
            sockets: sockets.to_owned(),
        };
        let read_log = || fs::read_to_string(&log).unwrap_or_default();
        let is_ready = || read_log().contains("ready to accept connections");
        tools::wait_for("PostgreSQL", || {
            is_ready() || !matches!(server.process.try_wait(), Ok(None))
        })?;
        ensure!(is_ready(), "PostgreSQL does not start:\n{}", read_log());
        Ok(server)
    }

    /// Returns a client program that connects to this server.
    pub fn client(&self, name: &str) -> Command {
        let mut command = postgres_program(name);
        command.env("PGHOST", &self.sockets);
        command
    }

    pub fn psql(&self) -> Command {
        let mut command = self.client("psql");
        command.args([
            "--no-psqlrc",
            "--quiet",
            "--tuples-only",
            "--no-align",
            "--set=ON_ERROR_STOP=1",
        ]);
        command
    }

    /// Ends the server without a checkpoint.
    pub fn kill(mut self) -> Result<()> {
        if self.process.try_wait()?.is_none() {
            rustix::process::kill_process(Pid::from_child(&self.process), Signal::QUIT)?;
        }
        Ok(self.process.wait().map(drop)?)
    }
}

/// Returns SQLite's shell for the database in a folder. It has the default settings, under which a transaction commits by
/// deleting its journal, without a sync.
pub fn sqlite(folder: &Path) -> Command {
    let mut command = Command::new("sqlite3");
    command.args(["-batch", "-bail"]).arg(folder.join(SQLITE_FILE));
    command
}

/// The rows that one database has acknowledged.
#[derive(Clone, Default)]
pub struct Ledger(Arc<Mutex<LedgerRows>>);

#[derive(Default)]
struct LedgerRows {
    last_sent: u64,
    acknowledged: Vec<u64>,
}

/// A client that inserts rows until it fails or is stopped.
pub struct Inserter {
    process: Child,
    thread: JoinHandle<()>,
}

impl Ledger {
    pub fn count(&self) -> usize {
        self.0.lock().acknowledged.len()
    }

    /// Starts to insert numbered rows through a shell for SQL. Each is printed only after its commit.
    pub fn insert_through(&self, mut shell: Command) -> Result<Inserter> {
        let mut process = shell
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let (mut input, output) = process.stdin.take().zip(process.stdout.take()).context("no pipes")?;
        let (rows, mut answers) = (self.0.clone(), BufReader::new(output).lines());
        let thread = thread::spawn(move || {
            loop {
                let id = rows.lock().last_sent + 1;
                rows.lock().last_sent = id;
                let statement = format!("insert into ledger values ({id}, '{id:0200}'); select {id};\n");
                let is_sent = input.write_all(statement.as_bytes()).is_ok();
                if !is_sent || answers.next().and_then(Result::ok) != Some(id.to_string()) {
                    return;
                }
                rows.lock().acknowledged.push(id);
            }
        });
        Ok(Inserter { process, thread })
    }

    /// Fails unless a database has every acknowledged row. `ids` is the output of a query for them.
    pub fn check(&self, database: &str, ids: &str) -> Result<()> {
        let present: BTreeSet<u64> = ids.lines().map(str::parse).collect::<Result<_, _>>()?;
        let lost = self
            .0
            .lock()
            .acknowledged
            .iter()
            .filter(|id| !present.contains(id))
            .count();
        ensure!(
            lost == 0,
            "{database} has lost {lost} of {} acknowledged commits",
            self.count()
        );
        Ok(())
    }
}

impl Inserter {
    pub fn has_failed(&self) -> bool {
        self.thread.is_finished()
    }

    /// Kills the shell, and does not wait for it: it may be waiting for the volume.
    pub fn kill(&self) -> Result<()> {
        Ok(rustix::process::kill_process(
            Pid::from_child(&self.process),
            Signal::KILL,
        )?)
    }

    pub fn stop(mut self) -> Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        drop(self.thread.join());
        Ok(())
    }
}
