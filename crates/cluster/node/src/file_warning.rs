//! A warning about a file that cannot be written: given once, until the file can be written again.

use std::fmt::Display;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

/// The state of one file. A full disk fails every attempt, and many files are written each second.
#[derive(Debug, Default)]
pub(crate) struct FileWarning(AtomicBool);

impl FileWarning {
    /// Notes the result of an attempt to store `what`, and logs the first error of a series. Returns true for a success.
    pub fn note<E: Display>(&self, what: &str, path: &Path, written: Result<(), E>) -> bool {
        match written {
            Ok(()) => {
                self.0.store(false, Ordering::Relaxed);
                true
            }
            Err(error) => {
                if !self.0.swap(true, Ordering::Relaxed) {
                    tracing::warn!(path = %path.display(), %error, "cannot store {what}");
                }
                false
            }
        }
    }
}
