//! Snapshots in etcd's format: written for etcd's own tools, and read to be restored here.

use std::fs::File;
use std::io::{self, BufWriter, Seek as _, Write as _};
use std::path::Path;

use revoada_bridges::etcd::{FileError, SnapshotFile};
use revoada_core::error::ErrorKind;
use revoada_core::text::counted;
use revoada_etcd_server::users_record;
use revoada_system::durable_file::{DurableFile, FileReaders};
use serde_json::json;

use crate::commands::resources::migrate::{etcd_of, is_ours};
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};

/// Writes what etcd's clients have stored in the cluster to a file, which is checked before it replaces another.
pub async fn export(context: &CommandContext, path: &Path) -> CommandOutcome {
    let unwritten = |error: &io::Error| CliError::file(format!("cannot write {}", path.display()), error);
    let mut file = DurableFile::create(path, FileReaders::Owner).map_err(|error| unwritten(&error))?;
    let unsent = |error| CliError::because(ErrorKind::Unavailable, "the node sent an incomplete snapshot", &error);
    let download = etcd_of(context).await?.snapshot().await;
    let mut download = download.map_err(|error| match error.kind() {
        ErrorKind::Unsupported => no_etcd_api(),
        kind => CliError::because(kind, "the node did not send a snapshot", &error),
    })?;
    loop {
        match download.chunk().await {
            Ok(Some(chunk)) => file.write_all(&chunk).map_err(|error| unwritten(&error))?,
            Ok(None) => break,
            // Such a node answers with an error of its own API, which gRPC reports as a broken stream.
            Err(_) if lacks_etcd_api(context).await => return Err(no_etcd_api()),
            Err(error) => return Err(unsent(error)),
        }
    }
    let written = File::open(file.temporary_path()).map_err(|error| unwritten(&error))?;
    let checked = SnapshotFile::open(written, true, &mut |_, _| {}).map_err(|error| match error {
        FileError::Bolt(_) => CliError::because(ErrorKind::Unsupported, "the node sent no etcd snapshot", &error)
            .hint("upgrade the node first"),
        error => CliError::because(ErrorKind::Unavailable, "the node sent an incomplete snapshot", &error),
    })?;
    file.commit().map_err(|error| unwritten(&error))?;
    let summary = checked.summary();
    let shown = json!({
        "revision": summary.revision,
        "keys": summary.keys,
        "leases": summary.leases,
        "users": summary.users,
        "roles": summary.roles,
        "auth_enabled": summary.auth_enabled,
    });
    context.out.value(&shown, || {
        format!(
            "{}, {} and {} at revision {}\n",
            counted(summary.keys, "key", "keys"),
            counted(summary.leases, "lease", "leases"),
            counted(summary.users.len() as u64, "user", "users"),
            summary.revision
        )
    })?;
    Ok(CommandExit::Done)
}

/// Returns true if clients of the cluster's etcd API have to log in; none if that is unknown, as it is over HTTPS.
pub async fn is_auth_enabled(context: &CommandContext) -> Option<bool> {
    Some(etcd_of(context).await.ok()?.users().await.ok()?.is_enabled)
}

/// Returns true if the cluster declares an API that stores no keys of etcd.
async fn lacks_etcd_api(context: &CommandContext) -> bool {
    let declaration = context.call(async |client| client.declaration().await).await;
    declaration.is_ok_and(|declared| {
        declared["face"]["kind"]
            .as_str()
            .is_some_and(|api| !matches!(api, "etcd" | "kubernetes"))
    })
}

fn no_etcd_api() -> CliError {
    CliError::new(ErrorKind::Unsupported, "the cluster does not serve the etcd API")
        .hint("`revoada snapshot save` writes its resources")
}

/// Converts a snapshot of etcd into one of revoada, in a temporary file; returns none if the file is not etcd's.
pub fn convert(file: &File, path: &Path) -> Result<Option<File>, CliError> {
    if is_ours(path)? {
        return Ok(None);
    }
    let unusable = |error: &FileError| {
        let message = format!("{} is not a usable snapshot", path.display());
        CliError::because(error.kind(), message, error).exit(2)
    };
    let unreadable = |error| CliError::unreadable(path, &error);
    let file = file.try_clone().map_err(unreadable)?;
    let snapshot = match SnapshotFile::open(file, true, &mut |_, _| {}) {
        // It is neither: the reader of revoada's format describes that.
        Err(FileError::Bolt(_)) => return Ok(None),
        opened => opened.map_err(|error| unusable(&error))?,
    };
    let held = snapshot.users().clone();
    let users = (!held.users.is_empty() || !held.roles.is_empty())
        .then(|| users_record(held.users, held.roles, held.enabled, held.revision))
        .transpose()
        .map_err(|error| unusable(&error.into()))?;
    let unwritable = |error| CliError::temporary_file(&error);
    let mut spool = tempfile::tempfile().map_err(unwritable)?;
    let mut sink = BufWriter::new(&mut spool);
    snapshot
        .write_restorable(users, &mut sink)
        .map_err(|error| unusable(&error))?;
    sink.flush().map_err(unwritable)?;
    drop(sink);
    spool.rewind().map_err(unwritable)?;
    Ok(Some(spool))
}
