//! Power losses under PostgreSQL and SQLite, which write to one volume at the same time.
//!
//! After each cut, every copy that the record lists as in sync is checked on its own, as a plain image. Then the service
//! moves to the other copy if it may, and the next round continues with the same databases. After each
//! resync, a clean stop lets the copies be compared byte for byte. It also stamps every chunk for the next cut.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use revoada_mirror::CopyState;
use revoada_net::random::insecure_random_u64;

use crate::cluster::{Cluster, Disks, Protocol};
use crate::databases::{Inserter, Ledger, Postgres, sqlite};
use crate::tools;

const VOLUME_MIB: u64 = 128;
const DISK_MIB: u64 = 384;
/// The commits of each database before a cut, at least.
const COMMITS_MIN: usize = 20;
const SETTINGS: [&str; 3] = ["shared_buffers=8MB", "max_wal_size=8MB", "min_wal_size=4MB"];
const TABLE: &str = "create table ledger (id bigint primary key, filler text)";
const IDS: &str = "select id from ledger";

#[derive(Debug, Clone, Copy)]
enum Cut {
    Writer,
    Copy,
    Both,
    WriterDuringResync,
}

const CUTS: [Cut; 4] = [Cut::Writer, Cut::Copy, Cut::Both, Cut::WriterDuringResync];

struct Experiment {
    folder: PathBuf,
    cluster: Cluster,
    writer: usize,
    of_postgres: Ledger,
    of_sqlite: Ledger,
}

pub fn run(folder: &Path, cuts: usize, ignore_flushes: bool) -> Result<()> {
    let mut experiment = Experiment {
        folder: folder.to_owned(),
        cluster: Cluster::start(
            folder,
            2,
            VOLUME_MIB,
            Disks::Volatile { size_mib: DISK_MIB },
            Protocol::WithPromises,
        )?,
        writer: 0,
        of_postgres: Ledger::default(),
        of_sqlite: Ledger::default(),
    };
    experiment.create_databases()?;
    for (number, cut) in (1..=cuts).zip(CUTS.into_iter().cycle()) {
        let members = experiment
            .round(cut, ignore_flushes)
            .with_context(|| format!("cut {number} ({cut:?})"))?;
        let (postgres, sqlite) = (experiment.of_postgres.count(), experiment.of_sqlite.count());
        println!("cut {number} ({cut:?}): the copies {members:?} have all {postgres} + {sqlite} commits");
    }
    Ok(())
}

impl Experiment {
    fn start_postgres(&self, data: &Path) -> Result<Postgres> {
        Postgres::start(data, &self.folder.join("sockets"), &SETTINGS)
    }

    fn create_databases(&self) -> Result<()> {
        let data = self.cluster.mount(self.writer)?;
        Postgres::create(&data)?;
        let postgres = self.start_postgres(&data)?;
        tools::run(
            postgres
                .psql()
                .args(["-c", TABLE, "-c", "create extension amcheck", "-c", "checkpoint"]),
        )?;
        tools::run(sqlite(&data).arg(TABLE))?;
        postgres.kill()
    }

    /// Returns the copies that it has checked.
    fn round(&mut self, cut: Cut, ignore_flushes: bool) -> Result<Vec<usize>> {
        let data = self.cluster.mount(self.writer)?;
        let postgres = self.start_postgres(&data)?;
        self.check_rows(&postgres, &data)
            .context("the service, after the last cut")?;
        self.cluster.wait_for_members(&[0, 1])?;
        postgres.kill()?;
        self.cluster.stop_identical(self.writer)?;

        let postgres = self.start_postgres(&self.cluster.mount(self.writer)?)?;
        self.cluster.wait_for_members(&[0, 1])?;
        if ignore_flushes {
            // ext4 then reports success without a flush, exactly as it would on an engine that ignores them.
            tools::run(
                Command::new("mount")
                    .args(["-o", "remount,barrier=0"])
                    .arg(data.join("..")),
            )?;
        }
        let clients = [
            self.of_postgres.insert_through(postgres.psql())?,
            self.of_sqlite.insert_through(sqlite(&data))?,
        ];
        self.wait_for_commits(&clients)?;
        thread::sleep(Duration::from_millis(insecure_random_u64() % 300));
        self.cut(cut, &clients)?;
        clients.into_iter().try_for_each(Inserter::stop)?;
        postgres.kill()?;
        self.cluster.unmount(self.writer)?;

        (0..2).try_for_each(|machine| self.cluster.power_on(machine))?;
        self.cluster.compare_sealed()?;
        let members = self.cluster.members();
        for member in &members {
            self.check_image(*member)
                .with_context(|| format!("the copy {member} is damaged"))?;
        }
        self.writer = members
            .iter()
            .copied()
            .find(|member| *member != self.writer)
            .unwrap_or(self.writer);
        Ok(members)
    }

    fn cut(&mut self, cut: Cut, clients: &[Inserter; 2]) -> Result<()> {
        let (writer, other) = (self.writer, 1 - self.writer);
        let [_, sqlite] = clients;
        match cut {
            Cut::Writer => self.cut_writer(sqlite),
            Cut::Copy => {
                self.cluster.cut_power(other)?;
                self.wait_for_commits(clients)?;
                self.cluster.power_on(other)?;
                self.cluster.wait_for_members(&[0, 1])?;
                self.wait_for_commits(clients)
            }
            Cut::Both => {
                // Without its node, the writer cannot drop the copy. A copy that ignored its failed sync would lose the
                // commits of this moment.
                self.cluster.stop_node(writer);
                self.cluster.break_disk(other)?;
                thread::sleep(Duration::from_millis(100));
                self.cut_writer(sqlite)?;
                self.cluster.cut_power(other)
            }
            Cut::WriterDuringResync => loop {
                self.cluster.cut_power(other)?;
                self.wait_for_commits(clients)?;
                self.cluster.power_on(other)?;
                let is_joining = || {
                    matches!(
                        self.cluster.status(other).report.header.state,
                        CopyState::Joining { .. }
                    )
                };
                self.cluster
                    .wait_for("a resync", || is_joining() || self.cluster.members() == [0, 1])?;
                thread::sleep(Duration::from_millis(insecure_random_u64() % 100));
                if is_joining() {
                    return self.cut_writer(sqlite);
                }
                self.cluster.wait_for_members(&[0, 1])?;
            },
        }
    }

    /// Cuts the writer's power. PostgreSQL outlives the cut, and must not acknowledge a commit that has failed. SQLite
    /// would, because `unlink` reports no error of ext4's journal. So it dies with the machine.
    fn cut_writer(&mut self, sqlite: &Inserter) -> Result<()> {
        self.cluster.stop_node(self.writer);
        sqlite.kill()?;
        self.cluster.cut_power(self.writer)
    }

    fn wait_for_commits(&self, clients: &[Inserter]) -> Result<()> {
        let goals = [&self.of_postgres, &self.of_sqlite].map(|ledger| (ledger, ledger.count() + COMMITS_MIN));
        let has_failed = || clients.iter().any(Inserter::has_failed);
        self.cluster.wait_for("commits", || {
            has_failed() || goals.iter().all(|(ledger, goal)| ledger.count() >= *goal)
        })?;
        ensure!(!has_failed(), "a client has seen an error");
        Ok(())
    }

    fn check_rows(&self, postgres: &Postgres, data: &Path) -> Result<()> {
        self.of_postgres
            .check("PostgreSQL", &tools::run(postgres.psql().args(["-c", IDS]))?)?;
        self.of_sqlite.check("SQLite", &tools::run(sqlite(data).arg(IDS))?)
    }

    /// Checks a duplicate of a copy, because recovery writes to it.
    fn check_image(&self, machine: usize) -> Result<()> {
        let (image, point) = (self.folder.join("duplicate.img"), self.folder.join("duplicate"));
        tools::run(
            Command::new("cp")
                .arg("--sparse=always")
                .arg(self.cluster.image(machine))
                .arg(&image),
        )?;
        tools::mount_image(&image, &point)?;
        let data = point.join("data");
        let settings = [&SETTINGS[..], &["fsync=off"]].concat();
        let postgres = Postgres::start(&data, &self.folder.join("sockets"), &settings)?;
        self.check_rows(&postgres, &data)?;
        tools::run(
            postgres
                .client("pg_amcheck")
                .args(["--heapallindexed", "--parent-check", "--schema=public"]),
        )?;
        let verdict = tools::run(sqlite(&data).arg("pragma integrity_check"))?;
        ensure!(verdict == "ok", "SQLite's check has failed: {verdict}");
        postgres.kill()?;
        rustix::mount::unmount(&point, rustix::mount::UnmountFlags::empty())?;
        tools::check_file_system(&image)?;
        Ok(fs::remove_file(image)?)
    }
}
