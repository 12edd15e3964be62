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
