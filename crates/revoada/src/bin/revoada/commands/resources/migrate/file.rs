//! Migrates a snapshot of etcd into a new cluster, which continues with the same revisions.
//!
//! The file is converted into a snapshot of revoada that keeps the keys' revisions, and is restored as a whole: nothing
//! changes before its last part has arrived, and an interrupted attempt leaves nothing to continue from.

use std::fs::File;
use std::io::{BufWriter, Seek as _, Write as _};
use std::path::Path;

use revoada_bridges::etcd::{EtcdSnapshotSummary, FileError, SnapshotFile};
use revoada_core::declaration::FaceKind;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::FIRST_REVISION;
use revoada_core::text::counted;

use super::progress::MigrationProgress;
use super::{KeyMigrationPlan, KeyMigrationResult, MigrateArguments, left_behind, must_know};
use crate::commands::cluster::declare;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::note;

pub async fn run(context: &CommandContext, arguments: &MigrateArguments) -> CommandOutcome {
    let path = Path::new(&arguments.from);
    let file = File::open(path).map_err(|error| CliError::unreadable(path, &error))?;
    let check_digest = !arguments.skip_hash_check;
    let snapshot = blocking(move || {
        let bar = MigrationProgress::new("reading", 1);
        SnapshotFile::open(file, check_digest, &mut |done, total| bar.of(done, total))
    })
    .await
    .map_err(|error| {
        let failure = unusable(path, &error);
        match error {
            FileError::NoDigest => failure.hint("for a copy of etcd's own database, pass --skip-hash-check"),
            _ => failure,
        }
    })?;
    let summary = snapshot.summary().clone();
    let cluster = context.find().await?.status.cluster;
    let plan = plan(arguments, &summary);
    let new = cluster.revision == FIRST_REVISION;
    let used = format!(
        "the target cluster {} is at revision {}: revisions are kept only in a cluster to which nothing was ever written",
        cluster.name, cluster.revision
    );
    if arguments.plan {
        plan.show(context)?;
        if !new {
            context.out.warn(&used);
        }
        return Ok(CommandExit::of_answer(
            new && (plan.left_behind.is_empty() || arguments.without_users),
        ));
    }
    must_know(arguments, &plan.left_behind)?;
    if !new {
        return Err(CliError::new(ErrorKind::Conflict, used).hint(
            "create a new cluster (`revoada up --api etcd --dir DIR`), replace this one's keys with `revoada snapshot \
             restore FILE`, or start an etcd from the snapshot and copy its keys with --from etcd://HOST:PORT",
        ));
    }
    let declared = Box::pin(declare::in_force(context)).await;
    if declared.is_ok_and(|declaration| declaration.face().kind() != FaceKind::Etcd) {
        note(format!(
            "warning: {} does not serve the etcd API, so etcd clients will not reach these keys",
            cluster.name
        ));
    }
    note(plan.text().trim_end());
    context
        .confirm(
            &format!("these keys will be restored into {}", cluster.name),
            arguments.yes,
        )
        .await?;

    let (bump, keys) = (arguments.bump_revision, summary.keys);
    let mut spool = tempfile::tempfile().map_err(|error| CliError::temporary_file(&error))?;
    let spooled = blocking(move || {
        let bar = MigrationProgress::new("converting", keys);
        let mut sink = BufWriter::new(&mut spool);
        snapshot.write(bump, &mut sink, &mut |done| bar.at(done))?;
        let flushed = sink.flush();
        drop(sink);
        Ok(flushed.and_then(|()| spool.rewind()).map(|()| spool))
    });
    let spooled = spooled.await.map_err(|error| unusable(path, &error))?;
    let spooled = spooled.map_err(|error| CliError::temporary_file(&error))?;
    let client = context.find().await?.client;
    let restored = client.restore_file(spooled).await?;
    let migrated = KeyMigrationResult {
        from: arguments.from.clone(),
        source_revision: summary.revision,
        revision: restored.revision,
        keys: summary.keys,
        leases: summary.leases,
        revisions_kept: summary.keys > 0,
    };
    context.out.value(&migrated, || {
        format!(
            "copied {} and {}, with their revisions; this cluster is at revision {}\n",
            counted(migrated.keys, "key", "keys"),
            counted(migrated.leases, "lease", "leases"),
            migrated.revision
        )
    })?;
    Ok(CommandExit::Done)
}

fn plan(arguments: &MigrateArguments, summary: &EtcdSnapshotSummary) -> KeyMigrationPlan {
    KeyMigrationPlan {
        from: arguments.from.clone(),
        source_revision: summary.revision,
        keys: summary.keys,
        bytes: summary.bytes,
        leases: summary.leases,
        same: 0,
        conflicts: 0,
        conflicting: Vec::new(),
        left_behind: left_behind(&summary.users, &summary.roles, summary.auth_enabled),
        resumes: false,
    }
}

fn unusable(path: &Path, error: &FileError) -> CliError {
    let message = format!("{} is not a usable etcd snapshot", path.display());
    CliError::because(error.kind(), message, error)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FileError> + Send + 'static,
) -> Result<T, FileError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| {
        let source = std::io::Error::other(error);
        Err(FileError::Read { at: 0, source })
    })
}
