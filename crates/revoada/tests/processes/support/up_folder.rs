//! Temporary folders for `revoada up`, whose clusters never compete for ports.
//!
//! `up` takes free ports from a block of 100 that the hash of the folder selects, so two clusters with the same block get the
//! same ports if one is starting or down while the other chooses. Each folder here claims its block with an abstract socket.
//! Rejected: addresses that the test sets, with which no test would run the choice of `up`.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use tempfile::TempDir;

/// Number of ports that `up` chooses from; see `choose` in `src/bin/revoada/local/ports.rs`.
const PORT_COUNT: u16 = 24_900;
const ATTEMPTS_MAX: usize = 100;

/// A temporary folder in which `cluster` has a block of ports that no other test has.
pub struct UpTempDir {
    folder: TempDir,
    _claim: UnixDatagram,
}

impl UpTempDir {
    pub fn create() -> Self {
        let attempt = |_| {
            let folder = tempfile::Builder::new().prefix("rv").tempdir().ok()?;
            let digest = blake3::hash(folder.path().join("cluster").as_os_str().as_bytes());
            let [low, high, ..] = *digest.as_bytes();
            let block = u16::from_le_bytes([low, high]) % PORT_COUNT / 100;
            let name = SocketAddr::from_abstract_name(format!("revoada-test-ports-{block}")).ok()?;
            let claim = UnixDatagram::bind_addr(&name).ok()?;
            Some(Self { folder, _claim: claim })
        };
        (0..ATTEMPTS_MAX)
            .find_map(attempt)
            .expect("a temporary folder has a free block of ports")
    }

    pub fn path(&self) -> &Path {
        self.folder.path()
    }
}
