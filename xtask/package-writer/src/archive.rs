//! The archives that packages are made of: tar and ar.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use tar::{Builder, EntryType, Header};

use super::files::PackagedFile;

/// Makes a tar archive of `files` and of the folders that they are in. Every name begins with `start`.
pub fn tar(files: &[PackagedFile], start: &str, time: u32) -> Result<Vec<u8>> {
    let mut members = BTreeMap::new();
    for file in files {
        for (at, _) in file.path.match_indices('/') {
            members.entry(&file.path[..at]).or_insert((0o755, None));
        }
        members.insert(&file.path, (file.mode, file.content.as_deref()));
    }
    let mut archive = Builder::new(Vec::new());
    for (path, (mode, content)) in members {
        let (kind, name, bytes) = match content {
            Some(bytes) => (EntryType::Regular, format!("{start}{path}"), bytes),
            None => (EntryType::Directory, format!("{start}{path}/"), &[][..]),
        };
        let mut header = Header::new_ustar();
        // `set_path` would remove `./`.
        let field = header.as_old_mut().name.get_mut(..name.len());
        let field = field.with_context(|| format!("{name} is too long for an archive"))?;
        field.copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(mode.into());
        header.set_size(bytes.len() as u64);
        header.set_mtime(time.into());
        header.set_uid(0);
        header.set_gid(0);
        header.set_username("root")?;
        header.set_groupname("root")?;
        header.set_cksum();
        archive.append(&header, bytes)?;
    }
    Ok(archive.into_inner()?)
}

/// Makes an ar archive, as a .deb is one.
pub fn ar(members: &[(&str, &[u8])], time: u32) -> Vec<u8> {
    let mut archive = b"!<arch>\n".to_vec();
    for (name, content) in members {
        let size = content.len();
        archive.extend(format!("{name:<16}{time:<12}{:<6}{:<6}{:<8}{size:<10}`\n", 0, 0, 100_644).bytes());
        archive.extend(*content);
        if size % 2 == 1 {
            archive.push(b'\n');
        }
    }
    archive
}
