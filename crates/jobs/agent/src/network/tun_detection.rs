//! Finds out whether the holders of a machine can create TUN devices.

use std::fs::OpenOptions;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};

/// The file through which TUN devices are created.
pub(super) const TUN_FILE: &str = "/dev/net/tun";

/// Returns true if they can. An engine that runs as root may open the file where the node may not. It blocks.
pub(crate) fn has_tun(engine_is_root: bool) -> bool {
    let is_driver =
        |file: std::fs::Metadata| file.file_type().is_char_device() && file.rdev() == libc::makedev(10, 200);
    // Opening it loads the kernel's module.
    let opens = || match OpenOptions::new().read(true).write(true).open(TUN_FILE) {
        Ok(_) => true,
        Err(error) => engine_is_root && error.raw_os_error() == Some(libc::EACCES),
    };
    std::fs::metadata(TUN_FILE).is_ok_and(is_driver) && opens()
}
