//! Tests of real engines with plain files. An overloaded machine may drop a copy at any time, so they assert only what
//! holds even then.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;

use anyhow::{Result, ensure};
use revoada_mirror::{CopyReport, CopyRole, CopyState, PROMISE_MS_DEFAULT};
use revoada_mirror_engine::{abort, read_header};
use rustix::process::Signal;

use crate::cluster::{Cluster, Disks, Protocol};
use crate::deadlines::{DeadlineWatch, now_ms};
use crate::thin;
use crate::tools::{self, commit, random_bytes};

const SIZE_MIB: u64 = 32;
const SMALL_DISKS: Disks = Disks::Volatile { size_mib: 192 };

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Scenario {
    /// A clean stop, a move, a restart of the node, and a crash of the writer.
    Failover,
    /// A copy that hangs, and one that restarts.
    Absence,
    /// `min_copies`, and an abort of the stalled volume.
    Stall,
    /// A larger size.
    Growth,
    /// Disks that fill and fail.
    Disks,
    /// A copy with another key than the cluster knows.
    Stranger,
    /// The return of a joining copy to its former state.
    AcceptedLoss,
    /// SIGTERM for the writer's engine, as at a shutdown of the machine.
    Shutdown,
    /// The weekly comparison with a damaged copy.
    Comparison,
    /// The deadlines of users while a copy hangs, and during a takeover.
    Promises,
    /// The upgrade of a volume of 0.8.0, and a resync that skips what is stamped.
    Stamps,
    /// A writer's disk that neither answers nor fails.
    HungDisk,
    /// An empty thin volume of a TiB.
    Sparse,
    /// A thin volume whose hosts run full.
    FullHosts,
}

impl Scenario {
    pub fn run(self, folder: &Path) -> Result<()> {
        match self {
            Self::Sparse => return thin::sparse(folder),
            Self::FullHosts => return thin::full_hosts(folder),
            _ => {}
        }
        let disks = if matches!(self, Self::Disks | Self::HungDisk) {
            SMALL_DISKS
        } else {
            Disks::Plain
        };
        let protocol = match self {
            Self::Stamps => Protocol::First,
            _ => Protocol::WithPromises,
        };
        let mut cluster = Cluster::start(folder, 2, SIZE_MIB, disks, protocol)?;
        let data = cluster.mount(0)?;
        commit(&data.join("first"), b"first")?;
        cluster.wait_for_members(&[0, 1])?;
        match self {
            Self::Failover => failover(&mut cluster, &data),
            Self::Absence => absence(&mut cluster, &data),
            Self::Stall => stall(&mut cluster, &data),
            Self::Growth => growth(&cluster, &data),
            Self::Disks => failing_disks(&mut cluster, &data),
            Self::Stranger => stranger(&mut cluster),
            Self::AcceptedLoss => accepted_loss(&mut cluster, &data),
            Self::Shutdown => shutdown(&cluster, &data),
            Self::Comparison => comparison(&mut cluster),
            Self::Promises => promises(&mut cluster),
            Self::Stamps => stamps(&mut cluster, &data),
            Self::HungDisk => hung_disk(&cluster, &data),
            Self::Sparse | Self::FullHosts => unreachable!("they have their own volumes"),
        }
    }
}

fn expect_file(data: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    ensure!(fs::read(data.join(name))? == bytes, "the file {name} has other bytes");
    Ok(())
}

/// Stops a writer cleanly with both copies in sync, and checks that they are the same clean file system.
fn expect_identical(cluster: &Cluster, writer: usize) -> Result<()> {
    cluster.stop_identical(writer)?;
    tools::check_file_system(&cluster.image(0))
}

fn failover(cluster: &mut Cluster, data: &Path) -> Result<()> {
    let (bytes, engine) = (random_bytes(5 << 20)?, cluster.engine_pid(0)?);
    cluster.stop_node(0);
    let writing = thread::spawn({
        let (path, bytes) = (data.join("large"), bytes.clone());
        move || commit(&path, &bytes)
    });
    cluster.power_on(0)?;
    writing.join().expect("it does not panic")?;
    ensure!(
        cluster.mount(0)? == data && cluster.engine_pid(0)? == engine,
        "the engine was not adopted"
    );
    expect_identical(cluster, 0)?;
    ensure!(!data.exists(), "a task could start on the folder beneath the mount");

    let data = cluster.mount(1)?;
    expect_file(&data, "large", &bytes)?;
    commit(&data.join("moved"), b"moved")?;
    cluster.wait_for_members(&[0, 1])?;
    cluster.cut_power(1)?;
    if cluster.members() == [1] {
        return Ok(());
    }
    let data = cluster.mount(0)?;
    expect_file(&data, "moved", b"moved")?;
    ensure!(cluster.members() == [0], "a member was kept after a crash");
    cluster.power_on(1)?;
    expect_identical(cluster, 0)?;
    cluster.mount(0)?;
    commit(&data.join("after-three-mounts"), &bytes)?;
    let status = fs::read_to_string(format!("/proc/{}/status", engine.as_raw_pid()))?;
    let anonymous = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"));
    let kib: u64 = anonymous.unwrap_or_default().trim().parse()?;
    ensure!(kib < 48 << 10, "the engine has grown to {kib} KiB");
    expect_identical(cluster, 0)?;

    let plain = cluster.machines[1].disk.join("plain");
    tools::mount_image(&cluster.image(1), &plain)?;
    expect_file(&plain.join("data"), "large", &bytes)
}

fn absence(cluster: &mut Cluster, data: &Path) -> Result<()> {
    cluster.signal_engine(1, Signal::STOP)?;
    commit(&data.join("during-the-pause"), &random_bytes(9 << 20)?)?;
    ensure!(cluster.members() == [0], "a flush was acknowledged without a member");
    cluster.signal_engine(1, Signal::CONT)?;
    cluster.wait_for_members(&[0, 1])?;

    cluster.shut_down(1)?;
    commit(&data.join("during-the-restart"), &random_bytes(1 << 20)?)?;
    cluster.power_on(1)?;
    expect_identical(cluster, 0)
}

fn stall(cluster: &mut Cluster, data: &Path) -> Result<()> {
    let commit_later = |name: &str| {
        let path = data.join(name);
        thread::spawn(move || commit(&path, b"late"))
    };
    let has_noticed =
        |cluster: &Cluster| cluster.wait_for("a failure to connect", || !cluster.status(0).unreachable.is_empty());
    cluster.commit(|committed| committed.record.set_min_copies(2));
    cluster.wait_for_members(&[0, 1])?;
    cluster.cut_power(1)?;
    let waiting = commit_later("waits");
    has_noticed(cluster)?;
    ensure!(!waiting.is_finished(), "a flush has ended with one copy");
    cluster.power_on(1)?;
    waiting.join().expect("it does not panic")?;

    cluster.wait_for("the connection", || cluster.status(0).unreachable.is_empty())?;
    cluster.cut_power(1)?;
    let waiting = commit_later("fails");
    has_noticed(cluster)?;
    cluster.signal_engine(0, Signal::STOP)?;
    ensure!(abort(&cluster.machines[0].folder), "nothing was aborted");
    ensure!(
        waiting.join().expect("it does not panic").is_err(),
        "an aborted flush has succeeded"
    );
    cluster.signal_engine(0, Signal::CONT)?;
    cluster.wait_for("the end of the mount", || {
        cluster.status(0).report.role == CopyRole::Idle
    })?;
    cluster.power_on(1)?;
    expect_file(&cluster.mount(0)?, "waits", b"late")?;
    expect_identical(cluster, 0)
}

fn growth(cluster: &Cluster, data: &Path) -> Result<()> {
    let (size_bytes, bytes) = (96 << 20, random_bytes(40 << 20)?);
    cluster.commit(|committed| committed.record.grow(size_bytes))?;
    cluster.wait_for("the new size", || cluster.status(0).mounted_size_bytes == size_bytes)?;
    if cluster.status(0).growth_needs_remount {
        cluster.unmount(0)?;
        cluster.mount(0)?;
    }
    commit(&data.join("large"), &bytes)?;
    expect_file(data, "first", b"first")?;
    expect_identical(cluster, 0)
}

fn failing_disks(cluster: &mut Cluster, data: &Path) -> Result<()> {
    // The disk stays full. The copy has reserved its space, so it can still follow, join and take over.
    let filler = File::create(cluster.machines[1].disk.join("filler"))?;
    let mut filled = 0;
    for step in [1 << 20, 4096] {
        while rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), filled, step).is_ok() {
            filled += step;
        }
    }
    commit(&data.join("on-a-full-disk"), &random_bytes(2 << 20)?)?;
    cluster.commit(|committed| committed.record.grow(2 * (SIZE_MIB << 20)))?;
    let has_problem = |cluster: &Cluster, machine: usize, text: &str| {
        let has_it = || {
            cluster
                .status(machine)
                .report
                .problem
                .is_some_and(|problem| problem.contains(text))
        };
        cluster.wait_for(&format!("the problem {text:?}"), has_it)
    };
    has_problem(cluster, 1, "MiB free")?;
    cluster.commit(|committed| committed.record.grow(committed.record.size_bytes))?;
    filler.sync_all()?;
    drop(filler);
    cluster.wait_for_members(&[0, 1])?;

    cluster.break_disk(1)?;
    commit(&data.join("with-a-broken-copy"), b"kept")?;
    ensure!(cluster.members() == [0], "a copy with a broken disk is still in sync");
    cluster.cut_power(1)?;
    cluster.power_on(1)?;
    cluster.wait_for_members(&[0, 1])?;

    cluster.break_disk(0)?;
    ensure!(
        commit(&data.join("with-a-broken-writer"), b"lost").is_err(),
        "a broken disk has flushed"
    );
    if cluster.members() == [0] {
        return Ok(());
    }
    cluster.wait_for_members(&[1])?;
    expect_file(&cluster.mount(1)?, "with-a-broken-copy", b"kept")
}

fn stranger(cluster: &mut Cluster) -> Result<()> {
    let [writer, other] = [0, 1].map(|machine| cluster.machines[machine].copy);
    let flip_key = |cluster: &Cluster, copy| {
        cluster.commit(|committed| committed.peers.get_mut(&copy).map(|peer| peer.public_key[0] ^= 1));
    };
    cluster.shut_down(1)?;
    cluster.wait_for_members(&[0])?;
    flip_key(cluster, other);
    cluster.power_on(1)?;
    let is_refused = || {
        cluster
            .status(0)
            .unreachable
            .get(&other)
            .is_some_and(|why| why.contains("another node"))
    };
    cluster.wait_for("the writer's refusal", is_refused)?;

    flip_key(cluster, writer);
    cluster.shut_down(1)?;
    cluster.power_on(1)?;
    flip_key(cluster, other);
    // The writer's side of the handshake succeeds, and then the copy hangs up.
    cluster.wait_for("a handshake", || cluster.status(0).unreachable.is_empty())?;
    ensure!(
        cluster.status(1).report.role == CopyRole::Idle && cluster.members() == [0],
        "a stranger was followed"
    );
    flip_key(cluster, writer);
    cluster.wait_for_members(&[0, 1])
}

fn accepted_loss(cluster: &mut Cluster, data: &Path) -> Result<()> {
    let folder = cluster.machines[1].folder.clone();
    let mut kept = "first".to_owned();
    // A resync of this size is short, so it takes a few attempts to end the writer in the middle of one.
    for attempt in 0.. {
        cluster.cut_power(1)?;
        fs::remove_file(data.join(&kept))?;
        commit(&data.join("large"), &random_bytes(20 << 20)?)?;
        let next = format!("attempt-{attempt}");
        commit(&data.join(&next), b"first")?;
        cluster.power_on(1)?;
        let is_undoing = || fs::metadata(folder.join("undo")).is_ok_and(|log| log.len() > 2 << 20);
        cluster.wait_for("a resync", || is_undoing() || cluster.members() == [0, 1])?;
        cluster.signal_engine(0, Signal::STOP)?;
        cluster.cut_power(1)?;
        if read_header(&folder)?.is_some_and(|header| matches!(header.state, CopyState::Joining { .. })) {
            break;
        }
        cluster.signal_engine(0, Signal::CONT)?;
        cluster.power_on(1)?;
        commit(&data.join("marker"), b"")?;
        cluster.wait_for_members(&[0, 1])?;
        kept = next;
    }
    cluster.cut_power(0)?;
    cluster.power_on(1)?;
    ensure!(cluster.mount(1).is_err(), "a joining copy was promoted");
    let reports = Vec::from_iter(read_header(&folder)?.map(CopyReport::of_header));
    cluster.commit(|committed| committed.record.accept_loss(&reports, None))?;
    expect_file(&cluster.mount(1)?, &kept, b"first")?;
    cluster.unmount(1)?;
    tools::check_file_system(&cluster.image(1))
}

fn shutdown(cluster: &Cluster, data: &Path) -> Result<()> {
    let (engine, folder) = (cluster.engine_pid(0)?, &cluster.machines[0].folder);
    cluster.signal_engine(0, Signal::TERM)?;
    commit(&data.join("last"), b"last")?;
    tools::detach(&folder.join("mount"))?;
    cluster.wait_for("the engine's exit", || cluster.engine_pid(0).ok() != Some(engine))?;
    ensure!(
        read_header(folder)?.is_some_and(|header| header.token.is_some()),
        "the stop was not clean"
    );
    tools::check_file_system(&cluster.image(0))
}

fn comparison(cluster: &mut Cluster) -> Result<()> {
    let other = cluster.machines[1].copy;
    expect_identical(cluster, 0)?;
    loop {
        cluster.shut_down(0)?;
        let image = File::options().write(true).open(cluster.image(1))?;
        image.write_all_at(b"rot", (SIZE_MIB << 20) - 3)?;
        image.sync_all()?;
        let long_ago = format!(r#"{{"comparisons":{{"{other}":{{"at_s":1}}}}}}"#);
        fs::write(cluster.machines[0].folder.join("notes.json"), long_ago)?;
        cluster.power_on(0)?;
        cluster.mount(0)?;
        let opened = cluster.record();
        let is_shown = || cluster.status(0).report.differing_bytes.get(&other) == Some(&(1 << 20));
        // The drop of a copy ends its comparison.
        let was_dropped = || opened.in_sync.len() < 2 || cluster.record().version > opened.version;
        cluster.wait_for("the difference", || is_shown() || was_dropped())?;
        if is_shown() {
            break;
        }
        cluster.wait_for_members(&[0, 1])?;
    }
    // Although a clean stop stamps everything, the next resync reads that chunk.
    cluster.unmount(0)?;
    cluster.cut_power(1)?;
    cluster.mount(0)?;
    cluster.wait_for_members(&[0])?;
    cluster.power_on(1)?;
    expect_identical(cluster, 0)
}

fn promises(cluster: &mut Cluster) -> Result<()> {
    let old = DeadlineWatch::start(&cluster.machines[0].folder)?;
    // Without its node, the writer cannot drop the other copy.
    while {
        cluster.wait_for_members(&[0, 1])?;
        cluster.stop_node(0);
        cluster.members() != [0, 1]
    } {
        cluster.power_on(0)?;
    }
    cluster.wait_for("questions", || {
        cluster.status(1).report.hears_writer && old.lets_users_run()
    })?;
    cluster.signal_engine(1, Signal::STOP)?;
    cluster.wait_for("the end of the promise", || {
        now_ms() > old.seen().until_ms + PROMISE_MS_DEFAULT
    })?;
    cluster.signal_engine(1, Signal::CONT)?;
    cluster.wait_for("a new promise", || old.lets_users_run())?;

    cluster.signal_engine(0, Signal::STOP)?;
    cluster.mount(1)?;
    let opened_ms = now_ms();
    cluster.signal_engine(0, Signal::CONT)?;
    cluster.wait_for("the end of the old epoch", || old.seen().epoch.is_none())?;
    ensure!(
        old.seen().until_ms < opened_ms,
        "the old users could run beside the new ones"
    );
    let new = DeadlineWatch::start(&cluster.machines[1].folder)?;
    cluster.wait_for("a deadline of the new writer", || new.lets_users_run())?;
    cluster.cut_power(1)?;
    cluster.wait_for("the end of the feed", || new.seen().has_engine_gone)
}

fn stamps(cluster: &mut Cluster, data: &Path) -> Result<()> {
    let folder = cluster.machines[1].folder.clone();
    let has_format = |format: &[u8]| fs::read(folder.join("header")).is_ok_and(|header| header.starts_with(format));
    let bytes = random_bytes(20 << 20)?;
    commit(&data.join("large"), &bytes)?;
    expect_identical(cluster, 0)?;
    ensure!(
        has_format(b"revoada-mirror-1 ") && !folder.join("stamps").exists(),
        "0.8.0 could not use the copy"
    );
    cluster.commit(|committed| committed.record.use_promises(PROMISE_MS_DEFAULT));
    cluster.mount(0)?;
    expect_identical(cluster, 0)?;
    ensure!(has_format(b"revoada-mirror-2 "), "0.8.0 could write beneath the stamps");

    while {
        cluster.mount(0)?;
        commit(&data.join("small"), b"small")?;
        cluster.wait_for_members(&[0, 1])?;
        cluster.cut_power(0)?;
        cluster.members() != [0, 1]
    } {
        cluster.power_on(0)?;
    }
    let data = cluster.mount(1)?;
    cluster.power_on(0)?;
    cluster.wait_for_members(&[0, 1])?;
    let counters = fs::read_to_string(format!("/proc/{}/io", cluster.engine_pid(0)?.as_raw_pid()))?;
    let read = counters.lines().find_map(|line| line.strip_prefix("rchar: "));
    let read_mib = read.unwrap_or_default().parse::<u64>()? >> 20;
    ensure!(read_mib < 16, "the resync has read {read_mib} MiB");
    expect_file(&data, "large", &bytes)?;
    expect_identical(cluster, 1)
}

fn hung_disk(cluster: &Cluster, data: &Path) -> Result<()> {
    let (watch, path) = (DeadlineWatch::start(&cluster.machines[0].folder)?, data.join("late"));
    cluster.signal_disk(0, Signal::STOP)?;
    let waiting = thread::spawn(move || commit(&path, b"late"));
    let is_stalled = || cluster.status(0).report.is_disk_stalled;
    let noticed = cluster.wait_for("the stall, with promises", || is_stalled() && watch.lets_users_run());
    cluster.signal_disk(0, Signal::CONT)?;
    noticed?;
    waiting.join().expect("it does not panic")?;
    cluster.wait_for("the end of the stall", || !is_stalled())?;
    expect_identical(cluster, 0)
}
