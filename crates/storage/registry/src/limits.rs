//! The bounds of the registry.

use std::time::Duration;

/// The longest name of a repository, as in the clients.
pub const NAME_BYTES_MAX: usize = 255;
/// The longest tag.
pub const TAG_BYTES_MAX: usize = 128;
/// The most names on a page of tags or repositories.
pub const PAGE_NAMES_MAX: usize = 1_000;

/// The most layers of a manifest, and the most manifests of an index.
pub const MANIFEST_PARTS_MAX: usize = 1_000;
/// The largest type and annotations of a manifest with a subject. Every replica keeps them in memory.
pub const REFERRER_BYTES_MAX: usize = 64 << 10;
/// The largest manifest that is parsed on the runtime's thread.
pub const INLINE_MANIFEST_BYTES_MAX: usize = 64 << 10;
/// The most pushed manifests that a node has in memory at once.
pub const MANIFEST_PUSHES_MAX: usize = 16;
/// The longest wait of another one for its turn.
pub const MANIFEST_TURN_WAIT_MAX: Duration = Duration::from_secs(10);
/// The most parts of a manifest that are looked up at once.
pub const LOOKUPS_AT_ONCE_MAX: usize = 16;
/// The most repositories in which a mount without `from` looks for its blob.
pub const MOUNT_SOURCES_MAX: usize = 256;

/// The most unfinished uploads on a node.
pub const UPLOADS_MAX: usize = 128;
/// The most of those that belong to one user.
pub const USER_UPLOADS_MAX: usize = 64;
/// The longest pause between two requests of an upload.
pub const UPLOAD_IDLE_MAX: Duration = Duration::from_secs(5 * 60);
/// The longest life of an upload.
pub const UPLOAD_AGE_MAX: Duration = Duration::from_secs(6 * 3_600);
/// The interval of the search for expired uploads, while there are uploads.
pub const UPLOAD_SWEEP_EVERY: Duration = Duration::from_secs(5);
/// The longest wait of a question about an upload for a request that still writes to it.
pub const UPLOAD_STATUS_WAIT_MAX: Duration = Duration::from_secs(1);

/// A body has to bring this much in each [`BODY_WAIT_MAX`] that the node waits for it.
pub const BODY_PROGRESS_BYTES_MIN: usize = 64 << 10;
/// See [`BODY_PROGRESS_BYTES_MIN`].
pub const BODY_WAIT_MAX: Duration = Duration::from_secs(60);
/// The time for which the rest of a refused body is read.
pub const BODY_LINGER_MAX: Duration = Duration::from_secs(1);

/// The most manifests that are searched for a part of the images of an untrusted node.
pub const WORK_MANIFESTS_MAX: usize = 512;
/// The most answers to untrusted nodes about tags that a node remembers.
pub const SERVED_TAGS_MAX: usize = 4_096;
/// The time for which such an answer lets a pull go on after its tag has moved.
pub const SERVED_TAG_KEPT_FOR: Duration = Duration::from_secs(3_600);
