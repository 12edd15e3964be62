//! The bounds of records, copies and garbage collection.

use std::time::Duration;

/// Number of nodes that keep each blob, in a cluster that has as many.
pub const COPIES: usize = 2;
/// The most nodes that are asked, one after the other, to take a copy.
pub const COPY_ATTEMPTS_MAX: usize = 8;
/// Number of intervals of `syncCadence` for which a holder is down before its copies are replaced.
pub const LOST_AFTER_CADENCES: u32 = 15;
/// Number of blobs whose copies are checked at once.
pub const REPAIR_PAGE: usize = 256;
/// The most blobs that are repaired at the same time.
pub const REPAIRS_MAX: usize = 4;
/// The longest pause after the repair of a blob has failed.
pub const REPAIR_PAUSE_MAX: Duration = Duration::from_secs(300);
/// The most failed repairs that a leader remembers.
pub const FAILED_REPAIRS_MAX: usize = 100_000;
/// The most blobs without a holder that a leader remembers.
pub const SUSPECT_BLOBS_MAX: usize = 100_000;
/// The most lost files, and the most lost images, that the log names at once.
pub const LOGGED_LOSSES_MAX: usize = 32;
/// Time from the start of a node to the first verification of its copies.
pub const SCRUB_FIRST_AFTER: Duration = Duration::from_secs(3_600);
/// Time between two verifications.
pub const SCRUB_REST: Duration = Duration::from_secs(7 * 86_400);
/// The bytes that a verification reads at a time.
pub const SCRUB_STEP_BYTES: usize = 1 << 20;
/// The pause before each of those reads.
pub const SCRUB_STEP_PAUSE: Duration = Duration::from_secs(1);

/// Time for which the parts of a push wait for their manifest, whatever the retention is, in milliseconds.
pub const PUSH_GRACE_MS: u64 = 3_600_000;
/// The furthest that the collector's clock runs ahead of its record, in milliseconds.
pub const CLOCK_STEP_MS_MAX: u64 = 900_000;
/// Interval at which that clock is stored while something waits for its deletion, in milliseconds.
pub const CLOCK_STORED_EVERY_MS: u64 = 300_000;
/// The retention is kept to within one part in so many.
pub const RETENTION_PARTS: u32 = 8;
/// The shortest interval between two collections.
pub const COLLECTION_PAUSE_MIN: Duration = Duration::from_millis(250);
/// The longest interval between two collections.
pub const COLLECTION_PAUSE_MAX: Duration = Duration::from_secs(300);
/// After a collection or a sweep, a node rests for at least so many times the time that it computed.
pub const REST_FACTOR: u32 = 10;
/// The longest wait for the list of the images that work needs.
pub const NEEDS_WAIT_MAX: Duration = Duration::from_secs(60);
/// The longest time for which a blob without a record stays on a disk.
pub const ORPHAN_GRACE_MAX: Duration = Duration::from_secs(3_600);

/// The most records that one read returns, and that one transaction of the collector changes.
pub const RECORDS_PAGE: usize = 512;
/// The most manifests that one read returns: each may be large.
pub const MANIFESTS_PAGE: usize = 32;
/// The most layers and manifests that a manifest names. With its tags they fit into one transaction.
pub const MANIFEST_PARTS_MAX: usize = 10_000;
/// The most layers and manifests that a pushed index leads to.
pub const INDEX_PARTS_MAX: usize = 20_000;
/// The most tags that are set at once.
pub const MANIFEST_TAGS_MAX: usize = 1_000;
/// The most referrers of a manifest that are listed.
pub const REFERRERS_MAX: usize = 10_000;
/// The most attempts of a change that conflicts with others.
pub const CHANGE_ATTEMPTS_MAX: usize = 64;
/// The largest answer of the leader to a read, in bytes.
pub const LEADER_ANSWER_BYTES_MAX: usize = 16 << 20;
/// Time after which a node that waits for a read asks if it replicates at all.
pub const REPLICATION_CHECK_AFTER: Duration = Duration::from_millis(100);

/// The longest name of a file, in bytes.
pub const FILE_NAME_BYTES_MAX: usize = 255;
/// The most names of one file; the oldest is dropped.
pub const FILE_NAMES_MAX: usize = 16;
/// The fewest digits that stand for an address.
pub const ADDRESS_PREFIX_DIGITS_MIN: usize = 4;
/// Number of images on a page of a list.
pub const IMAGES_PAGE: usize = 64;
/// The most manifests of an index that count for its size.
pub const SIZED_MANIFESTS_MAX: usize = 256;
/// The most files that a node receives at the same time.
pub const FILE_UPLOADS_MAX: usize = 32;
/// The longest silence of a client that sends a file.
pub const UPLOAD_STALL_MAX: Duration = Duration::from_secs(60);
/// Time for which a refused upload is still read, so that its client receives the refusal.
pub const REFUSED_UPLOAD_READ_FOR: Duration = Duration::from_secs(2);

const _: () = assert!(MANIFEST_PARTS_MAX + MANIFEST_TAGS_MAX + 8 <= revoada_core::limits::TXN_OPS_MAX);
