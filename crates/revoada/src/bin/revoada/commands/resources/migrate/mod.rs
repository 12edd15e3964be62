//! `migrate`: copies resources or keys from one system into another.
//!
//! There are two kinds of migration. *Resources* are copied from any backend into any other. The *keys* of an etcd,
//! whose meaning only its clients know, are copied into a cluster that serves the etcd API. Either way a plan comes
//! first: how much there is, what the target has already, what is not copied. Rejected: a command for each. Whoever
//! leaves a system asks for one thing.

mod file;
mod live;
mod place;
mod progress;
mod resources;

use std::path::PathBuf;

use clap::Args;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::Revision;
use revoada_core::text::{byte_size, counted};
use serde::Serialize;

pub use live::etcd_of;
use place::MigrationPlace;
pub use place::is_ours;

use crate::commands::interruption::Interruption;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandOutcome};

/// The cluster that the other flags name.
const HERE: &str = "cluster";
/// The hint for every error that interrupts a migration.
const GO_ON: &str = "the copied part stays: run the same command again to continue";

/// Copies resources between backends, or imports keys from etcd
#[derive(Debug, Args)]
#[command(after_help = "\
Resources can be copied between any two locations. A and B are one of:
  cluster                      the cluster of --dir or --endpoint
  folder:PATH                  a backend of the kind `folder`
  FILE.yaml                    the backend that a declaration names, such as
                               nomad-http or systemd-dbus
  FILE                         a snapshot from `revoada snapshot save`
  etcd://HOST:PORT[/PREFIX]    the resources that revoada stores in etcd
  kube://[CONTEXT|HOST:PORT]   a Kubernetes API server, with your kubeconfig
Only resources that were applied through revoada are copied, without the fields
that their system has added. The plan comes first: new, changed and existing
resources, those that others created at B and that are overwritten, and those
that B refuses, with the reason. At the end both sides are compared.

Examples:
  revoada migrate --from folder:/srv/lab --to etcd://10.0.0.1:2379 --plan
  revoada migrate --from cluster --to kube://staging
  revoada migrate --from backup.snap --to lab.yaml

Without --to, the keys of an etcd cluster or snapshot are copied with their
leases into this cluster, for clients of its etcd API:
  revoada migrate --from snapshot.db     into a new cluster; keeps all revisions
  revoada migrate --from etcd://10.0.0.1:2379,10.0.0.2:2379 \\
    --cacert ca.pem --cert client.pem --key client-key.pem

A running etcd cluster is copied as of one revision, and then compared again
until nothing differs. Stop its writers before the last pass, or their last
writes are missing. The TTL of each lease restarts. The progress is stored in
this cluster under the key revoada.migrate/ID, which is deleted at the end.
Users and roles are not copied, since etcd does not reveal passwords:
pass --without-users to proceed anyway.

--plan changes nothing. After an interruption, run the same command again: it
continues.")]
pub struct MigrateArguments {
    /// Source: one of the locations below
    #[arg(long, value_name = "A")]
    pub from: String,
    /// Destination of resources: one of the locations below [default: cluster]
    #[arg(long, value_name = "B")]
    pub to: Option<String>,
    /// Shows what would be done, and changes nothing
    #[arg(long)]
    pub plan: bool,
    /// Does not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Kubeconfig file [default: as kubectl finds it]
    #[arg(long, value_name = "FILE", help_heading = "For kube://")]
    pub kubeconfig: Option<PathBuf>,
    /// Uses TLS, and trusts the CAs of this machine
    #[arg(long, help_heading = "For etcd://")]
    pub tls: bool,
    /// File with the trusted CAs; implies TLS
    #[arg(long, value_name = "FILE", help_heading = "For etcd://")]
    pub cacert: Option<PathBuf>,
    /// File with the client certificate; implies TLS
    #[arg(long, value_name = "FILE", requires = "key", help_heading = "For etcd://")]
    pub cert: Option<PathBuf>,
    /// File with the key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert", help_heading = "For etcd://")]
    pub key: Option<PathBuf>,
    /// User to log in as; without PASSWORD, it is read from ETCDCTL_PASSWORD
    #[arg(long, value_name = "NAME[:PASSWORD]", help_heading = "For etcd://")]
    pub user: Option<String>,
    /// Proceeds without copying users and roles
    #[arg(long, conflicts_with = "to", help_heading = "For etcd keys")]
    pub without_users: bool,
    /// From a running etcd: overwrites existing keys whose value differs
    #[arg(long, conflicts_with = "to", help_heading = "For etcd keys")]
    pub overwrite: bool,
    /// From a snapshot: raises the revision by N, if etcd was in use after the snapshot
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        conflicts_with = "to",
        help_heading = "For etcd keys"
    )]
    pub bump_revision: u64,
    /// From a snapshot: accepts a file without a digest, such as a copy of member/snap/db
    #[arg(long, conflicts_with = "to", help_heading = "For etcd keys")]
    pub skip_hash_check: bool,
}

/// The contents of an etcd, and the parts that are not copied: the plan of `-o json`.
#[derive(Debug, Serialize)]
struct KeyMigrationPlan {
    from: String,
    /// etcd's revision.
    source_revision: Revision,
    keys: u64,
    bytes: u64,
    leases: u64,
    /// Keys that the cluster has already with the same value and lease.
    same: u64,
    /// Keys that the cluster has already with another value or lease.
    conflicts: u64,
    /// Some of them.
    conflicting: Vec<String>,
    /// Users and roles, which are not copied.
    left_behind: Vec<String>,
    /// The migration continues an earlier attempt.
    resumes: bool,
}

/// The result of `-o json`.
#[derive(Debug, Serialize)]
struct KeyMigrationResult {
    from: String,
    source_revision: Revision,
    /// This cluster's revision.
    revision: Revision,
    keys: u64,
    leases: u64,
    revisions_kept: bool,
}

pub async fn run(context: &CommandContext, arguments: &MigrateArguments) -> CommandOutcome {
    let from = arguments.from.as_str();
    let work = async {
        let to = MigrationPlace::parse(arguments.to.as_deref().unwrap_or(HERE))?;
        for warning in arguments.warnings(&MigrationPlace::parse(from)?, &to) {
            context.out.warn(&warning);
        }
        if let Some(to) = &arguments.to {
            return resources::run(context, arguments, from, to).await;
        }
        match MigrationPlace::parse(from)? {
            MigrationPlace::Etcd { members, .. } => live::run(context, arguments, &members).await,
            MigrationPlace::Snapshot(path) if !place::is_ours(&path)? => file::run(context, arguments).await,
            _ => resources::run(context, arguments, from, HERE).await,
        }
    };
    // A closed terminal ends the command properly too: a temporary file has a password meanwhile.
    let mut interruption = Interruption::listen()?;
    let interrupted = || CliError::new(ErrorKind::Unavailable, "interrupted").hint(GO_ON);
    tokio::select! {
        outcome = work => outcome,
        () = interruption.received() => Err(interrupted()),
    }
}

impl MigrateArguments {
    /// Describes the arguments that have no effect between these places.
    fn warnings(&self, from: &MigrationPlace, to: &MigrationPlace) -> Vec<String> {
        let is_etcd = |place: &MigrationPlace| matches!(place, MigrationPlace::Etcd { .. });
        let has_etcd = is_etcd(from) || is_etcd(to);
        let has_kube = [from, to].iter().any(|place| matches!(place, MigrationPlace::Kube(_)));
        let is_foreign = |path| !place::is_ours(path).unwrap_or_default();
        let is_file = self.to.is_none() && matches!(from, MigrationPlace::Snapshot(path) if is_foreign(path));
        let flags = [
            (self.kubeconfig.is_some() && !has_kube, "--kubeconfig", "kube://"),
            (self.uses_tls() && !has_etcd, "a flag for TLS", "etcd://"),
            (self.user.is_some() && !has_etcd, "--user", "etcd://"),
            (self.overwrite && !is_etcd(from), "--overwrite", "a running etcd"),
            (
                self.bump_revision > 0 && !is_file,
                "--bump-revision",
                "a snapshot of etcd",
            ),
            (
                self.skip_hash_check && !is_file,
                "--skip-hash-check",
                "a snapshot of etcd",
            ),
        ];
        let unused = flags.into_iter().filter(|(is_unused, ..)| *is_unused);
        let mut warnings: Vec<_> = unused
            .map(|(_, flag, place)| format!("{flag} has no effect: it applies only to {place}"))
            .collect();
        if self.to.is_none() && matches!(from, MigrationPlace::Etcd { prefix: Some(_), .. }) {
            warnings.push(
                "the prefix has no effect, and all keys are copied; `--to cluster` copies the resources below it"
                    .to_owned(),
            );
        }
        warnings
    }

    /// Returns true if the etcd is reached over TLS, which any flag with a TLS file implies.
    fn uses_tls(&self) -> bool {
        self.tls || self.cacert.is_some() || self.cert.is_some()
    }

    /// Returns the name and the password for the login to an etcd.
    fn login(&self) -> Option<(&str, String)> {
        let user = self.user.as_ref()?;
        Some(match user.split_once(':') {
            Some((name, password)) => (name, password.to_owned()),
            None => (user, std::env::var("ETCDCTL_PASSWORD").unwrap_or_default()),
        })
    }
}

impl KeyMigrationPlan {
    fn show(&self, context: &CommandContext) -> Result<(), CliError> {
        context.out.value(self, || self.text())
    }

    fn text(&self) -> String {
        let mut text = format!(
            "{}: {}, {}, {}, at revision {}\n",
            self.from,
            counted(self.keys, "key", "keys"),
            byte_size(self.bytes),
            counted(self.leases, "lease", "leases"),
            self.source_revision
        );
        if self.resumes {
            text.push_str("  continues an interrupted attempt\n");
        }
        if self.same > 0 {
            text.push_str(&format!("  {} of them already exist here\n", self.same));
        }
        if self.conflicts > 0 {
            let some = self.conflicting.join(", ");
            text.push_str(&format!(
                "  {} here with a different value: {some}\n",
                counted(self.conflicts, "exists", "exist")
            ));
        }
        for left in &self.left_behind {
            text.push_str(&format!("  not copied: {left}\n"));
        }
        text
    }
}

/// Refuses to leave users and roles behind, unless the flags accept that.
fn must_know(arguments: &MigrateArguments, left_behind: &[String]) -> Result<(), CliError> {
    if left_behind.is_empty() || arguments.without_users || arguments.plan {
        return Ok(());
    }
    let mut error = CliError::invalid("this etcd has users or roles, which are not copied")
        .hint("pass --without-users, and create them here with `etcdctl user add` and `role add`; `revoada snapshot restore` restores a snapshot with them");
    error.failure.causes = left_behind.to_vec();
    Err(error)
}

/// Lists the users and roles that are not copied.
fn left_behind(users: &[String], roles: &[String], enabled: bool) -> Vec<String> {
    let mut left = Vec::new();
    for (what, names) in [("users", users), ("roles", roles)] {
        if !names.is_empty() {
            left.push(format!("{what} {}", names.join(", ")));
        }
    }
    if enabled {
        left.push("enabled authentication (auth enable)".to_owned());
    }
    left
}
