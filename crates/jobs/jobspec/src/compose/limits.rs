//! The limits of Compose files.

/// The longest Compose file, file with variables, or file that is read for a service.
pub const FILE_BYTES_MAX: usize = 1 << 20;
/// The largest document after its aliases, or its variables, are expanded.
pub const EXPANDED_BYTES_MAX: usize = 8 << 20;
/// The deepest nesting of collections, of `${…}`, of mounted folders, and of `include` and `extends`.
pub const DEPTH_MAX: usize = 32;
/// The most services of a file.
pub const SERVICES_MAX: usize = 200;
/// The most ports that a service publishes.
pub const PORTS_MAX: usize = 256;
/// The most bytes of files that travel in one job. In base64 they still leave room for its other parts.
pub const SHIPPED_BYTES_MAX: usize = 512 << 10;
/// The most files and folders that travel in one job.
pub const SHIPPED_FILES_MAX: usize = 256;
/// The most problems, and the most warnings, that are reported.
pub const REPORTED_MAX: usize = 100;
