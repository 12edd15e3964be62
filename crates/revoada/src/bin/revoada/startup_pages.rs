//! Releases the pages of the program that a node needs only to start.
//!
//! The loader reads all relocations once, and the parsers of arguments, configurations and certificates run once. The kernel
//! maps the neighbours of each such page too, and counts them as the node's for as long as it runs. After the release they are
//! plain page cache, which the kernel reclaims first; a page that is used again returns without a read of the disk.
//! Rejected: `MADV_PAGEOUT`, after which the thread that runs Raft would wait for the disk.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use revoada::node::RunningNode;
use revoada_net::backoff::Backoff;
use revoada_store::admin::QuorumState;

/// The pauses between the checks of the cluster.
const QUORUM_POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(5));

/// The time after the first quorum in which the node still starts: the services that need a quorum, such as the scheduler.
const START_AFTER_QUORUM: Duration = Duration::from_secs(2);

/// Releases the pages soon after the cluster has a quorum: bootstrapping or joining is part of the node's start.
pub fn release_when_ready(node: &RunningNode) {
    // The task must not keep the services of a stopped node alive.
    let (admin, mut pauses) = (Arc::downgrade(&node.admin), QUORUM_POLL_BACKOFF);
    tokio::spawn(async move {
        while let Some(admin) = admin.upgrade() {
            let status = admin.status().await;
            drop(admin);
            if status.is_ok_and(|status| status.cluster.state == QuorumState::Formed) {
                tokio::time::sleep(START_AFTER_QUORUM).await;
                return release();
            }
            pauses.wait().await;
        }
    });
}

/// Unmaps the unchanged pages of the program's file.
fn release() {
    let (Ok(program), Ok(mappings)) = (std::env::current_exe(), std::fs::read_to_string("/proc/self/smaps")) else {
        return;
    };
    for range in unchanged_mappings(&mappings, &program.to_string_lossy()) {
        // SAFETY: the range is a whole mapping of the program's file, which is never unmapped and cannot be written. It has no
        // private copy of any page, so each later access reads the same bytes from the file. A failure changes nothing.
        unsafe { libc::madvise(range.start as *mut libc::c_void, range.len(), libc::MADV_DONTNEED) };
    }
}

/// Returns the mappings of a file in the text of proc_pid_smaps(5) that are read-only and equal the file. That leaves out
/// relocated data, which the loader has written before it made it read-only, and code with a debugger's breakpoints.
fn unchanged_mappings(smaps: &str, file: &str) -> Vec<Range<usize>> {
    let (mut found, mut candidate) = (Vec::new(), None);
    for line in smaps.lines() {
        let mut words = line.split_ascii_whitespace();
        match (words.next().unwrap_or_default(), words.next().unwrap_or_default()) {
            ("Anonymous:" | "Swap:", kilobytes) if kilobytes != "0" => candidate = None,
            // The last line of a mapping.
            ("VmFlags:", _) => found.extend(candidate.take()),
            (addresses, "r--p" | "r-xp") if line.find('/').is_some_and(|at| line[at..] == *file) => {
                let address = |hex| usize::from_str_radix(hex, 16).ok();
                candidate = (addresses.split_once('-')).and_then(|(start, end)| Some(address(start)?..address(end)?));
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_read_only_mappings_that_equal_the_programs_file_are_released() {
        let mapping = |head: &str, file: &str, anonymous: u32, swap: u32| {
            format!(
                "{head} 0000 fe:00 7   {file}\nRss: 8 kB\nAnonymous: {anonymous} kB\nSwap: {swap} kB\nVmFlags: rd\n"
            )
        };
        let smaps = [
            mapping("1000-2000 r--p", "/a b/revoada", 0, 0),
            mapping("2000-a000 r-xp", "/a b/revoada", 0, 0),
            mapping("a000-b000 r--p", "/a b/revoada", 4, 0),
            mapping("b000-c000 r--p", "/a b/revoada", 0, 4),
            mapping("c000-d000 rw-p", "/a b/revoada", 0, 0),
            mapping("d000-e000 r-xp", "/other/a b/revoada", 0, 0),
            mapping("e000-f000 r--p", "", 0, 0),
        ];
        assert_eq!(
            unchanged_mappings(&smaps.concat(), "/a b/revoada"),
            [0x1000..0x2000, 0x2000..0xa000]
        );
    }
}
