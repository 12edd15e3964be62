//! Values that are read from files, and read again when one of the files changes.
//!
//! The files are checked before each handshake. Rejected: reading them once a minute, in which a renewed server is
//! refused and a revoked client is accepted.

use std::error::Error;
use std::path::PathBuf;

use parking_lot::Mutex;

use super::TlsError;
use revoada_system::file_stamp::FileStamp;

/// The last valid content of some files.
#[derive(Debug)]
pub(super) struct ReloadingValue<T> {
    paths: Vec<PathBuf>,
    current: Mutex<(Vec<Option<FileStamp>>, T)>,
}

impl<T: Clone> ReloadingValue<T> {
    pub fn open(paths: Vec<PathBuf>, read: impl FnOnce() -> Result<T, TlsError>) -> Result<Self, TlsError> {
        // The stamps come first, so that a change during the read is not missed.
        let current = Mutex::new((stamps(&paths), read()?));
        Ok(Self { paths, current })
    }

    /// Calls `read` once for each change of the files. If that fails, the former value stays.
    pub fn newest(&self, read: impl FnOnce() -> Result<T, TlsError>) -> T {
        let mut current = self.current.lock();
        let stamps = stamps(&self.paths);
        if stamps != current.0 {
            current.0 = stamps;
            match read() {
                Ok(read) => current.1 = read,
                Err(error) => {
                    let error = &error as &dyn Error;
                    tracing::warn!(
                        error,
                        "cannot use a changed file for TLS: its previous content stays in use"
                    );
                }
            }
        }
        current.1.clone()
    }
}

fn stamps(paths: &[PathBuf]) -> Vec<Option<FileStamp>> {
    paths.iter().map(|path| FileStamp::of(path).ok()).collect()
}
