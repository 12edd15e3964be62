//! Unix sockets at paths of any length.
//!
//! The kernel limits the path in a socket address, but not how deeply a folder is nested. A longer path goes through a
//! descriptor of the open folder. Rejected: changing the working directory, which belongs to the whole process.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use tokio::net::UnixStream;

/// The longest path in a socket address, in bytes (unix(7)).
const PATH_BYTES_MAX: usize = 107;

/// Connects to the socket at `path`, however long that is.
///
/// # Errors
/// No process listens there, or the folder cannot be opened.
pub async fn connect(path: &Path) -> io::Result<UnixStream> {
    let short = ShortSocketPath::of(path)?;
    UnixStream::connect(short.path()).await
}

/// A path to a socket that is short enough for a socket address.
#[derive(Debug)]
pub struct ShortSocketPath {
    path: PathBuf,
    /// Open for as long as the path is used.
    _folder: Option<File>,
}

impl ShortSocketPath {
    /// Shortens `path` if it is too long.
    ///
    /// # Errors
    /// The path has no folder, or that cannot be opened.
    pub fn of(path: &Path) -> io::Result<Self> {
        let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        if path.as_os_str().len() <= PATH_BYTES_MAX {
            let path = path.to_owned();
            return Ok(Self { path, _folder: None });
        }
        let folder = File::open(folder)?;
        Ok(Self {
            path: PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd())).join(name),
            _folder: Some(folder),
        })
    }

    /// The path, which is valid as long as this value exists.
    pub fn path(&self) -> &Path {
        &self.path
    }
}
