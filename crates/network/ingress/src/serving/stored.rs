//! The table and the certificates on the node's disk, with which it serves after a restart without a majority.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;

use revoada_system::durable_file::{self, FileReaders};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::state::{ServingFolder, Wanted};

const TABLE_FILE: &str = "table.json";
const CERTIFICATES_FILE: &str = "certificates.json";

/// Reads what was stored. A file that cannot be read counts as missing: the cluster has its content.
pub fn load(folder: &ServingFolder) -> Wanted {
    Wanted {
        table: read(folder, TABLE_FILE),
        certificates: read(folder, CERTIFICATES_FILE).unwrap_or_default(),
    }
}

fn read<T: DeserializeOwned>(folder: &ServingFolder, name: &str) -> Option<T> {
    let path = folder.path().join(name);
    match fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
        Ok(value) => Some(value),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot read a file of the ingress");
            None
        }
    }
}

/// Stores the parts that differ from `stored`, or deletes both if the ingress is disabled. It blocks.
pub fn save(folder: &ServingFolder, wanted: &Wanted, stored: Option<&Wanted>) -> io::Result<()> {
    let Some(table) = &wanted.table else {
        return delete(folder);
    };
    let stored = stored.filter(|stored| stored.table.is_some());
    if stored.is_none() {
        durable_file::create_folder(folder.path(), FileReaders::Owner)?;
        fs::set_permissions(folder.path(), Permissions::from_mode(0o700))?;
        fs::create_dir_all(folder.network())?;
        // The process finds its sockets there as another user.
        fs::set_permissions(folder.network(), Permissions::from_mode(0o755))?;
    }
    if stored.is_none_or(|stored| !stored.has_certificates_of(wanted)) {
        write(folder, CERTIFICATES_FILE, &wanted.certificates)?;
    }
    if stored.is_none_or(|stored| !stored.has_table_of(wanted)) {
        write(folder, TABLE_FILE, table)?;
    }
    Ok(())
}

fn write(folder: &ServingFolder, name: &str, value: &impl Serialize) -> io::Result<()> {
    durable_file::write(
        &folder.path().join(name),
        &serde_json::to_vec(value)?,
        FileReaders::Owner,
    )
}

fn delete(folder: &ServingFolder) -> io::Result<()> {
    for name in [TABLE_FILE, CERTIFICATES_FILE] {
        match fs::remove_file(folder.path().join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.and_then(|()| durable_file::sync_folder(folder.path()))?,
        }
    }
    Ok(())
}
