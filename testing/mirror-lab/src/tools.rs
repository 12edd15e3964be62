//! Programs, signals, loop devices and waiting.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::mount::UnmountFlags;

/// The time for which a condition may take on an overloaded machine.
const PATIENCE: Duration = Duration::from_secs(180);

/// Runs a program to its end, and returns its output.
pub fn run(command: &mut Command) -> Result<String> {
    Ok(test_machines::output_of(command)?.trim().to_owned())
}

pub fn wait_for(what: &str, is_reached: impl FnMut() -> bool) -> Result<()> {
    test_machines::wait_until(what, PATIENCE, is_reached)
}

/// Mounts a file with ext4 by a loop device that clears itself. Unlike `mount -o loop`, this does not ask the other loop
/// devices of the machine for their files, which may be stalled.
pub fn mount_image(image: &Path, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder)?;
    let device = run(Command::new("losetup")
        .args(["--find", "--show", "--sector-size", "4096"])
        .arg(image))?;
    let mounted = run(Command::new("mount").args(["-t", "ext4", &device]).arg(folder));
    run(Command::new("losetup").args(["--detach", &device]))?;
    mounted.map(drop)
}

pub fn detach(point: &Path) -> Result<()> {
    rustix::mount::unmount(point, UnmountFlags::DETACH).with_context(|| format!("cannot unmount {}", point.display()))
}

/// Fails unless the file system in an image is clean.
pub fn check_file_system(image: &Path) -> Result<()> {
    run(Command::new("e2fsck").args(["-f", "-n"]).arg(image)).map(drop)
}

pub fn random_bytes(length: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    revoada_net::random::fill_random(&mut bytes)?;
    Ok(bytes)
}

/// Writes a file, and makes it durable.
pub fn commit(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}
