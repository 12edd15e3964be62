//! Checks that a disk can hold a log again after it failed.
//!
//! A log can be opened on a disk that has no room for its next segment, and fails again moments later. A node would join
//! its cluster and leave it each time. Rejected: comparing the free space that the system reports. It says nothing about
//! quotas, or about a disk that fails.

use std::io;
use std::path::Path;

use super::RaftLogOptions;
use super::disk::LogFolder;
use super::engine::make_folder;
use super::error::LogOpenError;
use super::format::MAGIC;
use crate::files::read_up_to;

/// The file that is written; the log ignores files with such names.
const PROBE: &str = "probe";
/// Number of bytes that are written to it, durably.
const PROBE_BYTES: usize = 4096;

/// Returns an error unless the log in `folder` could create its next segment and write to it now. The log must be
/// closed. Blocks.
pub fn check_disk(folder: &Path, options: &RaftLogOptions) -> Result<(), LogOpenError> {
    make_folder(&*options.files, folder)?;
    let disk = LogFolder::new(folder, options.files.clone(), options.faults.clone());
    let path = folder.join(PROBE);
    let failed = |source| LogOpenError::of("write", &path, source);
    let segment_bytes = u64::from(options.segment_bytes);
    let room_bytes = match has_prepared_segment(&disk, segment_bytes).map_err(failed)? {
        true => PROBE_BYTES as u64,
        false => segment_bytes,
    };
    let file = options.files.create(&path).map_err(failed)?;
    let written = disk
        .allocate(&*file, room_bytes)
        .and_then(|()| disk.append(&*file, &[1; PROBE_BYTES], 0));
    // Whatever the outcome, the space belongs to the log.
    let removed = options.files.remove(&path);
    written.and(removed).map_err(failed)
}

/// Returns true if the newest segment has its space and no content.
fn has_prepared_segment(disk: &LogFolder, segment_bytes: u64) -> io::Result<bool> {
    let names = disk.names()?;
    let Some(newest) = names.iter().filter_map(|name| LogFolder::segment_number(name)).max() else {
        return Ok(false);
    };
    let segment = disk.open_segment(newest)?;
    let mut beginning = [0; MAGIC.len()];
    read_up_to(&*segment.file, &mut beginning, 0)?;
    Ok(beginning == [0; MAGIC.len()] && segment.file.len()? >= segment_bytes)
}
