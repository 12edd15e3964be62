//! Tests of thin volumes: a large one that is nearly empty, and a small one whose hosts run full.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use rustix::fs::FallocateFlags;

use crate::cluster::{Cluster, Disks, Protocol};
use crate::tools::{self, commit, random_bytes};

const DISK_MIB: u64 = 400;
/// The free space at which a copy on such a disk leaves.
const HALF_RESERVE_MIB: u64 = 64;

fn used_mib(path: &Path) -> u64 {
    path.metadata().map_or(0, |file| (file.blocks() * 512) >> 20)
}

fn free_mib(folder: &Path) -> u64 {
    rustix::fs::statvfs(folder).map_or(0, |disk| (disk.f_bavail * disk.f_frsize) >> 20)
}

/// Formats a TiB, and checks the space that its copies take.
pub fn sparse(folder: &Path) -> Result<()> {
    let began = Instant::now();
    let cluster = Cluster::start(folder, 2, 1 << 20, Disks::Plain, Protocol::Thin)?;
    let data = cluster.mount(0)?;
    println!("mounted after {:.1?}", began.elapsed());
    commit(&data.join("first"), b"first")?;
    cluster.wait_for_members(&[0, 1])?;
    println!("in sync after {:.1?}", began.elapsed());
    for machine in &cluster.machines {
        let files = fs::read_dir(&machine.folder)?.flatten();
        let used: u64 = files.map(|file| used_mib(&file.path())).sum();
        println!("an empty copy takes {used} MiB");
        ensure!(
            (96..=200).contains(&used),
            "an empty copy with its journal and ballast takes {used} MiB"
        );
    }
    let limited = || free_mib(&data) < free_mib(folder);
    cluster.wait_for("the limit", limited)
}

/// Writes a file until the volume is full. Returns its size in MiB.
fn fill_volume(path: &Path) -> Result<u64> {
    let (mut file, chunk) = (File::create(path)?, random_bytes(1 << 20)?);
    let error = std::iter::repeat_with(|| file.write_all(&chunk)).find_map(Result::err);
    ensure!(
        error
            .as_ref()
            .is_some_and(|error| error.kind() == ErrorKind::StorageFull),
        "{error:?}"
    );
    file.sync_all()?;
    Ok(file.metadata()?.len() >> 20)
}

/// Takes all free space of a host's disk, as another program could.
fn fill_disk(disk: &Path) -> Result<()> {
    let filler = File::options().append(true).create(true).open(disk.join("filler"))?;
    for step in [1 << 20, 4096] {
        while rustix::fs::fallocate(&filler, FallocateFlags::empty(), filler.metadata()?.len(), step).is_ok() {}
    }
    Ok(())
}

/// Fills each host in turn, by the volume and by another program.
pub fn full_hosts(folder: &Path) -> Result<()> {
    let cluster = Cluster::start(folder, 2, 1_024, Disks::Volatile { size_mib: DISK_MIB }, Protocol::Thin)?;
    let (data, bytes) = (cluster.mount(0)?, random_bytes(1 << 20)?);
    let disks = [0, 1].map(|machine| cluster.machines[machine].disk.clone());
    commit(&data.join("kept"), &bytes)?;
    cluster.wait_for_members(&[0, 1])?;

    let empty_mib = used_mib(&cluster.image(0));
    let written_mib = fill_volume(&data.join("large"))?;
    ensure!(written_mib > 32, "the volume was full after {written_mib} MiB");
    cluster.wait_for_members(&[0, 1])?;
    let left = disks.each_ref().map(|disk| free_mib(disk));
    ensure!(
        left.iter().all(|mib| *mib >= HALF_RESERVE_MIB),
        "the hosts have {left:?} MiB left"
    );

    // The other copy leaves, and returns when the deleted data makes room.
    fill_disk(&disks[1])?;
    cluster.wait_for_members(&[0])?;
    cluster.wait_for("its problem", || cluster.status(1).report.problem.is_some())?;
    fs::remove_file(data.join("large"))?;
    let is_empty = |machine| used_mib(&cluster.image(machine)) < empty_mib + 8;
    cluster.wait_for("the deleted space", || is_empty(0) && is_empty(1))?;
    fs::remove_file(disks[1].join("filler"))?;
    cluster.wait_for_members(&[0, 1])?;

    // The writer leaves too, and the other copy takes over.
    cluster.wait_for("room", || free_mib(&data) > 32)?;
    fill_disk(&disks[0])?;
    cluster.wait_for_members(&[1])?;
    cluster.unmount(0)?;
    let data = cluster.mount(1)?;

    // The last copy goes on, and recovers by a deletion.
    fill_volume(&data.join("large"))?;
    fill_disk(&disks[1])?;
    commit(&data.join("empty"), b"")?;
    fs::remove_file(data.join("large"))?;
    cluster.wait_for("the deleted space", || is_empty(1))?;
    disks.iter().try_for_each(|disk| fs::remove_file(disk.join("filler")))?;
    cluster.wait_for("room", || free_mib(&data) > 32)?;
    commit(&data.join("last"), &bytes)?;
    tools::run(Command::new("cmp").args([data.join("kept"), data.join("last")]))?;
    cluster.stop_identical(1)?;
    tools::check_file_system(&cluster.image(0))
}
