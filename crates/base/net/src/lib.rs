//! Files, processes, TLS, listeners, HTTP clients and tasks, each implemented once.
//!
//! Every module is named after its subject and knows nothing of clusters: limits and names come from the caller. Rejected:
//! a helper beside each caller. Twelve ways to write a file differed in what a power loss left of it.

pub mod backoff;
pub mod byte_stream;
pub mod dial;
pub mod durable_file;
pub mod file_stamp;
pub mod handshake;
pub mod http_body;
pub mod http_client;
pub mod ipv6_table;
pub mod listener;
pub mod mount_table;
pub mod outbound_url;
pub mod process_stat;
pub mod random;
pub mod route_table;
pub mod search_path;
pub mod socket_table;
pub mod ssh;
pub mod task;
pub mod tls;
pub mod unix_socket;
