//! Durable files, `/proc`, `PATH`, helper processes and tasks, each implemented once.
//!
//! Every module is named after its subject and knows nothing of clusters: limits and names come from the caller.

pub mod durable_file;
pub mod file_stamp;
pub mod helper;
pub mod ipv6_table;
pub mod mount_table;
pub mod process_stat;
pub mod route_table;
pub mod search_path;
pub mod socket_table;
pub mod task;
pub mod unix_socket;
