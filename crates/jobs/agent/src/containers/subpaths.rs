//! The `subPath` of a Pod's volume, where that is a path of the node or a file in a named volume.
//!
//! A container with the whole volume can put a link in the place of any name in it, and the engine would follow that with its
//! own rights. So the path is opened name by name without following a link, and the engine gets a mount of the opened file.
//! Everything here blocks.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Component, Path};

use rustix::fs::{self, FileType, Mode, OFlags};

/// A file or a folder that was opened inside a volume.
pub(super) struct OpenedSubpath {
    pub file: OwnedFd,
    pub kind: FileType,
}

/// Opens a path below `root`. With `creates`, missing folders are created with the mode of `root`, as in Kubernetes.
pub(super) fn open(root: &Path, subpath: &Path, creates: bool) -> io::Result<OpenedSubpath> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let mut opened = OpenedSubpath {
        file: fs::open(root, flags | OFlags::DIRECTORY, Mode::empty())?,
        kind: FileType::Directory,
    };
    let mode = Mode::from_raw_mode(fs::fstat(&opened.file)?.st_mode);
    for step in subpath.components().filter(|step| *step != Component::CurDir) {
        let Component::Normal(name) = step else {
            return Err(io::Error::other("it leads out of its volume"));
        };
        if creates && fs::mkdirat(&opened.file, name, Mode::RWXU).is_ok() {
            let as_folder = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            fs::fchmod(fs::openat(&opened.file, name, as_folder, Mode::empty())?, mode)?;
        }
        opened.file = fs::openat(&opened.file, name, flags | OFlags::NOFOLLOW, Mode::empty())?;
        opened.kind = FileType::from_raw_mode(fs::fstat(&opened.file)?.st_mode);
        if opened.kind == FileType::Symlink {
            return Err(io::Error::other(format!(
                "{name:?} is a symbolic link, which a subPath does not follow"
            )));
        }
    }
    Ok(opened)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn folders_are_created_and_no_link_leads_out_of_the_volume() {
        let top = tempfile::tempdir().unwrap();
        let (root, outside) = (top.path().join("volume"), top.path().join("outside"));
        [&root, &outside]
            .into_iter()
            .for_each(|folder| std::fs::create_dir(folder).unwrap());
        std::fs::set_permissions(&root, std::fs::Permissions::from_mode(0o770)).unwrap();
        std::fs::write(root.join("file"), "").unwrap();
        symlink(&outside, root.join("link")).unwrap();

        let kind = |subpath: &str| open(&root, Path::new(subpath), true).map(|opened| opened.kind).ok();
        assert_eq!(
            [kind("./a/b"), kind("file")],
            [Some(FileType::Directory), Some(FileType::RegularFile)]
        );
        assert_eq!(root.join("a/b").metadata().unwrap().permissions().mode() & 0o777, 0o770);
        assert_eq!(["link", "link/new", "../outside", "/etc"].map(kind), [None; 4]);
        assert!(!outside.join("new").exists());
    }
}
