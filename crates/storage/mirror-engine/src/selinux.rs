//! The SELinux label of a volume's files.
//!
//! A new ext4 has no labels, and a confined container may not touch such files. The mount option `context` gives all files
//! one label without storing it, so a copy also works on a machine without SELinux. Rejected: relabelling the files, which
//! reads the whole volume at each failover.

use std::ffi::CStr;
use std::path::Path;

use rustix::io::Errno;

/// Exists while SELinux is enabled, also if it is permissive.
const ENFORCE_FILE: &str = "/sys/fs/selinux/enforce";
const PLAIN_OPTIONS: &CStr = c"errors=remount-ro";
/// With the label of the files that all containers may use, as the policy container-selinux defines it.
const LABELLED_OPTIONS: &CStr = c"errors=remount-ro,context=system_u:object_r:container_file_t:s0";

pub(crate) fn is_enabled() -> bool {
    Path::new(ENFORCE_FILE).exists()
}

/// Calls `mount` with the options of a volume. The kernel refuses the label if the policy lacks it, and such a policy
/// confines no container.
pub(crate) fn mount_with_label(
    is_enabled: bool,
    mut mount: impl FnMut(&CStr) -> rustix::io::Result<()>,
) -> rustix::io::Result<()> {
    match is_enabled.then(|| mount(LABELLED_OPTIONS)) {
        None | Some(Err(Errno::INVAL)) => mount(PLAIN_OPTIONS),
        Some(result) => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_mounted_without_the_label_only_if_the_machine_does_not_know_it() {
        for (is_enabled, of_label, expected) in [
            (false, Ok(()), (Ok(()), vec![false])),
            (true, Ok(()), (Ok(()), vec![true])),
            (true, Err(Errno::INVAL), (Ok(()), vec![true, false])),
            (true, Err(Errno::ACCESS), (Err(Errno::ACCESS), vec![true])),
        ] {
            let mut attempts = Vec::new();
            let result = mount_with_label(is_enabled, |options| {
                let has_label = options.to_string_lossy().contains("container_file_t");
                attempts.push(has_label);
                if has_label { of_label } else { Ok(()) }
            });
            assert_eq!((result, attempts), expected);
        }
    }
}
