//! The limits of an artifact.

use std::time::Duration;

/// The largest download, and the largest repository.
pub(super) const DOWNLOAD_BYTES_MAX: u64 = 10 << 30;
/// The longest time for one artifact.
pub(super) const ARTIFACT_TIME_MAX: Duration = Duration::from_secs(30 * 60);
/// The longest time in which a server sends nothing.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The most redirects of one download.
pub(super) const REDIRECTS_MAX: usize = 10;
/// The most entries of an archive or a repository.
pub(super) const ENTRIES_MAX: usize = 100_000;
/// The size to which each archive may expand.
pub(super) const UNPACKED_BYTES_FREE: u64 = 256 << 20;
/// The factor by which an archive may expand beyond that size.
pub(super) const EXPANSION_MAX: u64 = 200;
/// The size to which no archive may expand.
pub(super) const UNPACKED_BYTES_MAX: u64 = 40 << 30;
/// The most bytes between the contents of two entries of a tar file. Long names there are read into memory.
pub(super) const TAR_HEADER_BYTES_MAX: u64 = 1 << 20;
/// The longest target of a link.
pub(super) const LINK_BYTES_MAX: u64 = 4_096;
/// Time between two measurements of a repository that git is fetching.
pub(super) const MEASURE_EVERY: Duration = Duration::from_secs(2);
