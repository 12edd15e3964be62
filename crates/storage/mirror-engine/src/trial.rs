//! The trial volume, by which a machine shows that it can be a writer before a failover depends on that.
//!
//! It takes the way of a real volume: an engine, its FUSE file, a loop device and ext4. This process plays the node and the
//! leader. The copy is in memory, in a mount namespace of the trial, and each of the two processes exits when its input ends.
//! So the kernel removes everything, whichever of the node, the trial and its engine dies first. Rejected: a copy on the
//! node's disk, which a killed trial would leave there. Every real copy uses that disk, whether or not it is the writer.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use revoada_mirror::{CopyId, CopyRole, MirrorRecord, SIZE_BYTES_MIN, VolumeId};
use rustix::mount::{MountFlags, UnmountFlags};

use crate::control::{self, Answer, EngineOrders, Request, ask};
use crate::error::Doing as _;
use crate::mounting::{self, MountOutcome};
use crate::{folder, isolation};

const COPY: CopyId = CopyId(1);
/// The size is only a limit. It allows for the space that an engine leaves free.
const MEMORY_OPTIONS: &std::ffi::CStr = c"size=256m,mode=0700";
/// The longest wait for others, such as udev, to close the loop device. They would log I/O errors without the engine.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs a trial in a file system that hides `folder` from this process, which has one thread.
pub(crate) fn run(folder: &Path) -> io::Result<()> {
    let folder = folder.canonicalize()?;
    isolation::leave_mounts(&folder).doing("create a mount namespace")?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    rustix::mount::mount("tmpfs", &folder, "tmpfs", flags, MEMORY_OPTIONS).doing("mount a tmpfs")?;
    let own = folder.clone();
    thread::Builder::new().spawn(move || {
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        // The other thread cannot exit while it waits for an engine that hangs.
        drop(mounting::stop_blocking(&own, false));
        std::process::exit(1)
    })?;
    // The program's own file system may be gone from this namespace.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("revoada")
        .args(["task", "mirror", "trial-engine"])
        .arg(&folder);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut engine = command.spawn().doing("start the engine")?;
    let result = open(&folder, &mut engine).and_then(|()| use_volume(&folder));
    drop(engine.kill());
    result.and(engine.wait().map(drop))
}

fn orders(record: &MirrorRecord) -> Request {
    Request::Orders(Box::new(EngineOrders {
        copy: COPY,
        record: record.clone(),
        key_pkcs8: Vec::new(),
        listen: Ipv4Addr::LOCALHOST.into(),
        ports: RangeInclusive::new(1, 0),
        peers: Default::default(),
    }))
}

/// Makes a new engine the writer of an empty volume.
fn open(folder: &Path, engine: &mut Child) -> io::Result<()> {
    let mut record = MirrorRecord::new(VolumeId(1), SIZE_BYTES_MIN, 1);
    record.place(COPY).map_err(io::Error::other)?;
    record.promote(COPY).map_err(io::Error::other)?;
    let pipes = engine.stdin.as_mut().zip(engine.stdout.as_mut());
    let (input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    input.write_all(&control::line(&orders(&record)))?;
    if let Answer::Failed(message) = control::read(output).doing("start the engine")? {
        return Err(io::Error::other(message));
    }
    let mut request = Request::Open;
    loop {
        let status = match ask(folder, &request) {
            // A watch outlasts the time limit of the socket.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            answer => answer?.0,
        };
        request = match (status.report.role, status.report.proposal) {
            (CopyRole::Writer, _) => return Ok(()),
            (CopyRole::Idle, _) => {
                let problem = status.report.problem;
                return Err(io::Error::other(
                    problem.as_deref().unwrap_or("the engine has given up"),
                ));
            }
            (_, Some(proposal)) if record.apply(&proposal).is_ok() => orders(&record),
            _ => Request::Watch { serial: status.serial },
        };
    }
}

/// Mounts the volume, does what a service and its node would do with it, and unmounts it.
fn use_volume(folder: &Path) -> io::Result<()> {
    if mounting::mount(folder)? != MountOutcome::Mounted {
        return Err(io::Error::other("the engine's FUSE file is in use"));
    }
    let point = folder.join(folder::MOUNT);
    File::create(point.join(folder::DATA).join("trial"))
        .and_then(|mut file| file.write_all(b"trial").and_then(|()| file.sync_all()))
        .doing("write to the volume")?;
    rustix::mount::unmount(&point, UnmountFlags::empty()).doing("unmount the volume")?;
    let deadline = Instant::now() + RELEASE_TIME_MAX;
    while ask(folder, &Request::Status)?.0.is_mounted && Instant::now() < deadline {
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
