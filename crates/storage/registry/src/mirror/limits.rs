//! The bounds of the mirror.

use std::time::Duration;

/// The longest wait for one answer of upstream if the cluster could answer in its place.
pub const SHORT_WAIT: Duration = Duration::from_secs(5);
/// The longest wait for any other answer, and for the next bytes of a blob.
pub const LONG_WAIT: Duration = Duration::from_secs(25);
/// The most redirects of one request.
pub const REDIRECTS_MAX: usize = 5;
/// The largest answer of a token server.
pub const TOKEN_BYTES_MAX: usize = 64 << 10;

/// The time for which a node reuses a token or a decision of upstream. A token lasts that long by default.
pub const RECENT_TIME: Duration = Duration::from_secs(60);
/// The most values of one kind that a node reuses.
pub const RECENT_VALUES_MAX: usize = 256;

/// The most times that one request looks up a tag that keeps moving.
pub const TAG_LOOKUPS_MAX: usize = 3;
/// The most attempts to change a record that other nodes change too.
pub const RECORD_ATTEMPTS_MAX: usize = 16;
/// The most credentials that a repository remembers. The oldest are forgotten first.
pub const LOGINS_MAX: usize = 16;
/// The most public digests that a repository with private ones remembers. The oldest are forgotten first.
pub const PUBLIC_DIGESTS_MAX: usize = 128;
/// The iterations of PBKDF2-HMAC-SHA256 for a new repository, as OWASP recommends.
pub const HASH_ROUNDS: u32 = if cfg!(test) { 100 } else { 600_000 };
/// The most requests that wait for a hash of their credentials.
pub const HASHES_WAITING_MAX: usize = 64;

/// The most downloads of one node.
pub const DOWNLOADS_MAX: usize = 64;
/// The most pieces of a download that wait for its client. A piece has at most some 400 KiB.
pub const PIECES_WAITING_MAX: usize = 2;
/// The longest time for which a client that reads nothing holds up a download that is being stored.
pub const CLIENT_STALL_MAX: Duration = Duration::from_secs(5);
/// The longest time for which the end of a verified blob waits until the cluster has stored it.
pub const COMMIT_WAIT_MAX: Duration = Duration::from_secs(10);
/// The most attempts in a row to resume a download that bring no new byte.
pub const RESUMES_MAX: usize = 4;
/// The pause before the first of them. Each further one is twice as long.
pub const RESUME_PAUSE: Duration = Duration::from_millis(100);

/// The size from which a blob is worth the two writes of a claim.
pub const CLAIMED_BYTES_MIN: u64 = 256 << 10;
/// The interval at which a node renews its claim.
pub const CLAIM_RENEWED_EVERY: Duration = Duration::from_secs(5);
/// The age at which a claim is void.
pub const CLAIM_AGE_MAX: Duration = Duration::from_secs(15);
/// The interval at which a node checks whether another one has finished a download.
pub const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(250);
