//! The limits of stores, by name (invariant 8); the units come last.

/// The most items in one page of a list.
pub const LIST_PAGE_ITEMS_MAX: usize = 10_000;
/// The longest continue token that is read, in characters: twice a key in hex, and its frame.
pub const CONTINUE_TOKEN_CHARS_MAX: usize = 4_096;
/// The most watches that are open at once on one backend.
pub const WATCHES_MAX: usize = 100_000;

/// The longest line of an audit log, in bytes without its line feed: a caller, a reference whose every character is
/// escaped, and the rest.
pub const AUDIT_LINE_BYTES_MAX: usize = 16_384;
/// The longest caller's name in a line of an audit log, in characters; the rest is cut.
pub const AUDIT_WHO_CHARS_MAX: usize = 256;
/// The longest filter in a line of an audit log, in characters; the rest is cut.
pub const AUDIT_REFERENCE_CHARS_MAX: usize = 1_024;
/// Capacity of the audit log's queue. A caller waits while it is full.
pub const AUDIT_QUEUE_LINES_MAX: usize = 4_096;
/// The most queue items that one sync of the audit log covers.
pub const AUDIT_GROUP_LINES_MAX: usize = 1_024;
/// The size at which the log of changes begins a new file, in bytes.
pub const AUDIT_FILE_BYTES_MAX: u64 = 8 << 20;
/// The most files of the log of changes; the oldest is deleted.
pub const AUDIT_FILES_MAX: usize = 8;
/// The most refusals of one user that a node records in a minute. All unknown credentials count as one user.
pub const AUDIT_REFUSALS_PER_MINUTE_MAX: u32 = 20;
/// The longest wait for a line whose loss does not stop its request, in milliseconds.
pub const AUDIT_WAIT_MS_MAX: u64 = 2_000;
/// The size of the lines at which a page of an audit log ends, in bytes.
pub const AUDIT_PAGE_BYTES_MAX: usize = 128 << 10;
/// The most bytes that a node searches for one page of an audit log.
pub const AUDIT_SCAN_BYTES_MAX: u64 = 4 << 20;
/// The longest wait for a page of another node, in milliseconds.
pub const AUDIT_PAGE_MS_MAX: u64 = 5_000;
/// Bytes of `audit.log` that a search by time reads before the place that it found, for a clock that was set back.
pub const AUDIT_SEARCH_MARGIN_BYTES: u64 = 16 << 20;

/// The shortest lifetime of a token.
pub const TOKEN_TTL_MS_MIN: u64 = 1_000;
/// The lifetime of a token whose request names none: 90 days.
pub const TOKEN_TTL_MS_DEFAULT: u64 = 90 * 86_400_000;
/// The longest lifetime of a token that expires: ten years.
pub const TOKEN_TTL_MS_MAX: u64 = 3_653 * 86_400_000;
/// The lifetime of a token of a control socket's caller: a day.
pub const LOCAL_TOKEN_TTL_MS: u64 = 86_400_000;
/// Time for which an expired token is kept: 30 days, so that a node whose clock is days ahead deletes no valid one.
pub const EXPIRED_TOKEN_KEPT_MS: u64 = 30 * 86_400_000;
/// The largest file of public SSH keys.
pub const SSH_KEY_FILE_BYTES_MAX: u64 = 1 << 20;
/// The longest comment of an SSH key; the rest is cut.
pub const SSH_COMMENT_CHARS_MAX: usize = 128;
/// The smallest RSA key of a user.
pub const SSH_RSA_BITS_MIN: usize = 2_048;
/// The largest RSA key of a user.
pub const SSH_RSA_BITS_MAX: usize = 8_192;

/// The most events in one pull of a watcher, unless a single transaction has more.
pub const WATCH_EVENTS_MAX: usize = 256;
/// Revisions without an event after which a watcher receives a bookmark, so that it can resume where the history still
/// reaches.
pub const WATCH_BOOKMARK_REVISIONS: u64 = 1_000;
/// The most events in the history of a backend that lives in one process.
pub const HISTORY_EVENTS_MAX: usize = 100_000;
/// The largest history of a backend that lives in one process, in bytes.
pub const HISTORY_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Time that a write outside the cluster's keyspace waits for the versions that it replaces, and again for their record.
pub const VERSION_REPORT_DURATION_MAX: std::time::Duration = std::time::Duration::from_secs(1);
/// Number of resources of one apply that are read, or recorded, within that time.
pub const VERSION_REPORTS_AT_ONCE: usize = 32;
/// The most leases that one operation expires.
pub const LEASES_EXPIRED_MAX: usize = 1_000;
/// The most entries that a full scan reads at once, before it yields to other tasks.
pub const SCAN_ENTRIES_MAX: usize = 512;
/// The most resources in one apply.
pub const APPLY_RESOURCES_MAX: usize = 10_000;
