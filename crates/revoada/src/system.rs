//! The machine's clock and entropy, which everything below takes as arguments, and the runtime of a node.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use revoada_core::timestamp::milliseconds;
use revoada_mesh::keyspace::WallClock;
use tokio::runtime::{Builder, Runtime};

/// The most ready sockets that a node's runtime takes at a time.
const SOCKETS_PER_TURN: usize = 4;
/// The most tasks that it runs before it takes more sockets: enough for the requests of one turn.
const TASKS_PER_TURN: u32 = 255;

/// Builds the runtime of a node, which has one thread.
///
/// It answers the requests of a few connections before it reads the next ones. With tokio's defaults it would read all
/// connections first and write all responses last, so that a node and its clients would take turns to be idle.
pub fn node_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread()
        .enable_all()
        .max_io_events_per_tick(SOCKETS_PER_TURN)
        .event_interval(TASKS_PER_TURN)
        .build()
}

/// The wall clock, in milliseconds since 1970; 0 for a clock that stands before it.
pub fn clock() -> WallClock {
    Arc::new(|| SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, milliseconds))
}

/// Fills `bytes` with the kernel's random bytes.
pub fn entropy(bytes: &mut [u8]) -> io::Result<()> {
    revoada_net::random::fill_random(bytes)
}

/// The machine's name.
pub fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the folder for this user's runtime files, which last as long as the login (the XDG base directories).
pub fn user_folder() -> PathBuf {
    let named = std::env::var_os("XDG_RUNTIME_DIR").filter(|folder| !folder.is_empty());
    let usual = || format!("/run/user/{}", rustix::process::geteuid().as_raw()).into();
    named.map_or_else(usual, PathBuf::from)
}

/// Installs the cryptography that TLS uses in this process; safe to call more than once.
pub fn install_crypto() {
    // It is installed already: that one serves as well.
    drop(revoada_net::tls::provider().install_default());
}
