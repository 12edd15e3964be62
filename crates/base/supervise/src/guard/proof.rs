//! The proof that a guard can kill: it kills a process of its own as it would kill those of Pods.
//!
//! The proof also loads the code into memory before a disk can hang.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio, id};
use std::thread::sleep;
use std::time::{Duration, Instant};

use revoada_core::limits;
use rustix::process::Signal;

use super::groups::PodGroups;
use super::protection::join;

/// Interval at which the process is killed again.
const PAUSE: Duration = Duration::from_millis(1);

/// Starts `target` below each of these groups, and kills it. `target` must run until it is killed or its input ends.
pub fn prove(own: &[PathBuf], target: &mut Command) -> io::Result<()> {
    target.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    for group in own {
        // Its own, so that two guards of one machine do not meet.
        let place = group.join(id().to_string());
        let pods = place.join("kubepods");
        fs::create_dir_all(&pods)?;
        let proved = target.spawn().and_then(|child| kill_below(&place, &pods, child));
        // One that stays is empty.
        let _ = fs::remove_dir(&pods).and_then(|()| fs::remove_dir(&place));
        let status = proved?;
        if status.signal() != Some(Signal::KILL.as_raw()) {
            let text = format!("the process that it should kill exited on its own ({status})");
            return Err(io::Error::other(text));
        }
    }
    Ok(())
}

fn kill_below(place: &Path, pods: &Path, mut child: Child) -> io::Result<ExitStatus> {
    let killed = join(pods, child.id()).and_then(|()| wait_until_killed(place, &mut child));
    if killed.is_err() {
        // Its input ends with `child`, so it exits even if this fails, too.
        let _ = child.kill().and_then(|()| child.wait());
    }
    killed
}

fn wait_until_killed(place: &Path, child: &mut Child) -> io::Result<ExitStatus> {
    let begun = Instant::now();
    while begun.elapsed() < limits::GUARD_PROOF_MAX {
        PodGroups::find(place)?.kill()?;
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        sleep(PAUSE);
    }
    Err(ErrorKind::TimedOut.into())
}
