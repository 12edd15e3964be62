//! The speed of a volume with two copies beside that of the plain disk, and the costs of failures and of idling.
//!
//! Both copies are on the disk of the plain side, and the network is the loopback interface. That disk takes each write of a
//! mirror twice, so sequential writes are compared with two plain writers.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use revoada_net::random::insecure_random_u64;
use revoada_system::process_stat::ProcessStat;
use rustix::process::Signal;

use crate::cluster::{Cluster, Disks, Protocol};
use crate::databases::Postgres;
use crate::deadlines::DeadlineWatch;
use crate::tools::{self, commit, random_bytes};

const VOLUME_MIB: u64 = 1_536;
const THIN_VOLUME_MIB: u64 = 256 << 10;
const FILE_MIB: u64 = 256;
const BLOCK_BYTES: usize = 4_096;
const PGBENCH_SCALE: &str = "--scale=10";
/// The ranges of 64 KiB that change during the short absence.
const CHANGED_RANGES: u64 = 256;
const SMALL_FILES: u32 = 1_000;
const WARM_UP_WRITES_PER_MIB: u64 = 4;
/// The arguments of `tc` that slow the loopback interface to 1 Gbit/s.
const GIGABIT: &str = "qdisc add dev lo root tbf rate 1gbit burst 256kb latency 5ms";
const IDLE_TIME: Duration = Duration::from_secs(10);

/// The measurements by their names.
#[derive(Default)]
struct Samples(BTreeMap<String, Vec<f64>>);

impl Samples {
    fn add(&mut self, name: impl Into<String>, value: f64) {
        self.0.entry(name.into()).or_default().push(value);
    }
}

pub fn run(folder: &Path, rounds: usize, seconds: u64) -> Result<()> {
    let mut cluster = Cluster::start(folder, 2, VOLUME_MIB, Disks::Plain, Protocol::WithPromises)?;
    let first = Cluster::start(&folder.join("first"), 2, VOLUME_MIB, Disks::Plain, Protocol::First)?;
    let without_promises = first.mount(0)?;
    let sparse = Cluster::start(&folder.join("thin"), 2, THIN_VOLUME_MIB, Disks::Plain, Protocol::Thin)?;
    let thin = sparse.mount(0)?;
    let (plain, mirrored, mut samples) = (folder.join("plain"), cluster.mount(0)?, Samples::default());
    let beside = folder.join("beside");
    fs::create_dir(&plain)?;
    fs::create_dir(&beside)?;
    cluster.wait_for_members(&[0, 1])?;
    let deadlines = DeadlineWatch::start(&cluster.machines[0].folder)?;
    let mut sides = [
        ("plain", &plain),
        ("mirrored", &mirrored),
        ("first-protocol", &without_promises),
        ("thin", &thin),
    ];
    let mut servers = BTreeMap::new();
    for (side, data) in sides {
        Postgres::create(data)?;
        let server = Postgres::start(data, &folder.join(format!("sockets-{side}")), &["max_wal_size=256MB"])?;
        tools::run(
            server
                .client("pgbench")
                .args(["--initialize", "--quiet", PGBENCH_SCALE]),
        )?;
        tools::run(server.psql().args(["-c", "checkpoint"]))?;
        servers.insert(side, server);
    }
    for _ in 0..rounds {
        cluster.wait_for_members(&[0, 1])?;
        first.wait_for_members(&[0, 1])?;
        sparse.wait_for_members(&[0, 1])?;
        for (side, _) in sides {
            samples.add(format!("{side}-pgbench-per-s"), pgbench(&servers[side], seconds)?);
        }
        for (side, data) in sides {
            samples.add(format!("{side}-writes-mib-per-s"), write_sequentially(data, FILE_MIB)?);
        }
        samples.add("two-plain-writes-mib-per-s", write_side_by_side(&plain, &beside)?);
        for (side, data) in sides {
            samples.add(
                format!("{side}-reads-per-s"),
                access_randomly(data, seconds, File::read_exact_at)?,
            );
        }
        samples.add("small-files-per-s", create_small_files(&mirrored)?);
        sides.reverse();
    }
    // The plain side uses no network, so it is measured again only to stand beside each sample.
    tools::run(Command::new("tc").args(GIGABIT.split(' ')))?;
    for _ in 0..rounds {
        cluster.wait_for_members(&[0, 1])?;
        for side in ["plain", "mirrored"] {
            samples.add(
                format!("gigabit-{side}-pgbench-per-s"),
                pgbench(&servers[side], seconds)?,
            );
        }
        samples.add("gigabit-writes-mib-per-s", write_sequentially(&mirrored, FILE_MIB)?);
    }
    tools::run(Command::new("tc").args(["qdisc", "del", "dev", "lo", "root"]))?;
    servers.into_values().try_for_each(Postgres::kill)?;
    first.unmount(0)?;
    sparse.unmount(0)?;
    rustix::fs::syncfs(File::open(&mirrored)?)?;
    let left_ms = deadlines.seen().least_left_ms.context("no deadline was renewed")?;
    samples.add("promise-left-s", Duration::from_millis(left_ms).as_secs_f64());
    measure_idling(&cluster, &mut samples)?;
    measure_absence(&cluster, &mirrored, &mut samples)?;

    let began = silence_writer(&mut cluster)?;
    commit(&cluster.mount(1)?.join("elsewhere"), b"committed")?;
    samples.add("takeover-s", began.elapsed().as_secs_f64());
    cluster.cut_power(0)?;
    println!("{}", serde_json::to_string(&samples.0)?);
    Ok(())
}

/// Measures a full volume with three copies, with stamps and with the protocol of 0.8.0.
pub fn run_stamps(folder: &Path, size_mib: u64, seconds: u64) -> Result<()> {
    let (mut samples, all, file_mib) = (Samples::default(), [0, 1, 2], size_mib * 9 / 10);
    for (side, protocol) in [
        ("mirrored", Protocol::WithPromises),
        ("first-protocol", Protocol::First),
    ] {
        let mut cluster = Cluster::start(&folder.join(side), 3, size_mib, Disks::Plain, protocol)?;
        let data = cluster.mount(0)?;
        cluster.wait_for_members(&all)?;
        write_sequentially(&data, file_mib)?;
        cluster.wait_for_members(&all)?;
        let began = silence_writer(&mut cluster)?;
        let data = cluster.mount(1)?;
        cluster.wait_for_members(&[1, 2])?;
        samples.add(format!("{side}-resync-s"), began.elapsed().as_secs_f64());
        let write_randomly = || access_randomly(&data, seconds, |file, block, offset| file.write_all_at(block, offset));
        // The first write to each chunk clears its stamp.
        let mut writes = 0.0;
        while writes < (WARM_UP_WRITES_PER_MIB * file_mib) as f64 {
            writes += write_randomly()? * seconds as f64;
        }
        samples.add(format!("{side}-random-writes-per-s"), write_randomly()?);
        all.into_iter().try_for_each(|machine| cluster.cut_power(machine))?;
        fs::remove_dir_all(folder.join(side))?;
    }
    println!("{}", serde_json::to_string(&samples.0)?);
    Ok(())
}

/// Freezes the first machine, which to the others is one that has died. Returns the time of that.
fn silence_writer(cluster: &mut Cluster) -> Result<Instant> {
    cluster.stop_node(0);
    cluster.signal_engine(0, Signal::STOP)?;
    Ok(Instant::now())
}

fn pgbench(server: &Postgres, seconds: u64) -> Result<f64> {
    let report = tools::run(
        server
            .client("pgbench")
            .args(["--client=4", &format!("--time={seconds}")]),
    )?;
    let rate = report
        .lines()
        .find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
    Ok(rate.context("pgbench has printed no rate")?.parse()?)
}

/// Writes a new file and syncs it.
fn write_sequentially(data: &Path, size_mib: u64) -> Result<f64> {
    let (path, chunk) = (data.join("large"), random_bytes(1 << 20)?);
    commit(&path, b"")?;
    let (mut file, began) = (File::create(path)?, Instant::now());
    (0..size_mib).try_for_each(|_| file.write_all(&chunk))?;
    file.sync_all()?;
    Ok(size_mib as f64 / began.elapsed().as_secs_f64())
}

/// Writes two files at once, and returns the speed of the slower one: a mirror, too, waits for both copies.
fn write_side_by_side(one: &Path, other: &Path) -> Result<f64> {
    thread::scope(|scope| {
        let second = scope.spawn(|| write_sequentially(other, FILE_MIB));
        let first = write_sequentially(one, FILE_MIB)?;
        Ok(first.min(second.join().map_err(|_| anyhow!("a writer panicked"))??))
    })
}

/// Creates files of one block, as unpacking an archive does, and syncs them together at the end.
fn create_small_files(data: &Path) -> Result<f64> {
    let (folder, block) = (tempfile::tempdir_in(data)?.keep(), random_bytes(BLOCK_BYTES)?);
    let began = Instant::now();
    (0..SMALL_FILES).try_for_each(|number| fs::write(folder.join(number.to_string()), &block))?;
    rustix::fs::syncfs(File::open(folder)?)?;
    Ok(f64::from(SMALL_FILES) / began.elapsed().as_secs_f64())
}

/// Reads or writes single blocks of that file past the page cache, one at a time.
fn access_randomly(data: &Path, seconds: u64, access: fn(&File, &mut [u8], u64) -> io::Result<()>) -> Result<f64> {
    let file = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_DIRECT)
        .open(data.join("large"))?;
    let mut memory = vec![0; 2 * BLOCK_BYTES];
    let start = memory.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
    let (size_bytes, began, mut count) = (file.metadata()?.len(), Instant::now(), 0_u32);
    while began.elapsed().as_secs() < seconds {
        let offset = insecure_random_u64() % size_bytes / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        access(&file, &mut memory[start..][..BLOCK_BYTES], offset)?;
        count += 1;
    }
    Ok(f64::from(count) / began.elapsed().as_secs_f64())
}

/// Measures the larger of both engines, after all that load.
fn measure_idling(cluster: &Cluster, samples: &mut Samples) -> Result<()> {
    let read = |machine| anyhow::Ok(ProcessStat::read(cluster.engine_pid(machine)?.as_raw_pid())?);
    let before = [read(0)?, read(1)?];
    thread::sleep(IDLE_TIME);
    let after = [read(0)?, read(1)?];
    let ticks = |stat: &ProcessStat| stat.user_ticks + stat.system_ticks;
    let used = (ticks(&after[0]) - ticks(&before[0])).max(ticks(&after[1]) - ticks(&before[1]));
    let used_s = used as f64 / rustix::param::clock_ticks_per_second() as f64;
    samples.add("idle-processor-percent", 100.0 * used_s / IDLE_TIME.as_secs_f64());
    let resident = after[0].resident_pages.max(after[1].resident_pages) * rustix::param::page_size() as u64;
    samples.add("idle-mib", resident as f64 / f64::from(1 << 20));
    Ok(())
}

/// Freezes the other engine, which to the writer is a machine that has died, and changes ranges meanwhile.
fn measure_absence(cluster: &Cluster, data: &Path, samples: &mut Samples) -> Result<()> {
    cluster.wait_for_members(&[0, 1])?;
    let (file, block) = (
        File::options().write(true).open(data.join("large"))?,
        random_bytes(BLOCK_BYTES)?,
    );
    let sent_before = cluster.status(0).resync_sent_bytes;
    cluster.signal_engine(1, Signal::STOP)?;
    let began = Instant::now();
    file.write_all_at(&block, 0)?;
    file.sync_data()?;
    samples.add("stall-s", began.elapsed().as_secs_f64());
    for range in 0..CHANGED_RANGES {
        file.write_all_at(&block, range * (FILE_MIB << 20) / CHANGED_RANGES)?;
    }
    file.sync_data()?;
    cluster.signal_engine(1, Signal::CONT)?;
    cluster.wait_for_members(&[0, 1])?;
    let sent = cluster.status(0).resync_sent_bytes - sent_before;
    samples.add("absence-sent-ratio", sent as f64 / (CHANGED_RANGES << 16) as f64);
    Ok(())
}
