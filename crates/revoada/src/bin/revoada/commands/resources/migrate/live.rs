//! Copies the keys of a running etcd into this cluster, which stays in use meanwhile.

use std::time::Duration;

use revoada::client::{Endpoint, Failure};
use revoada::node::{ETCD_PATH, connect_control};
use revoada_bridges::etcd::{
    CopyError, CopyPassResult, EtcdAddress, EtcdCallError, EtcdChannel, EtcdClient, EtcdCopy, LeaseTime,
};
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_core::text::counted;
use revoada_net::backoff::Backoff;
use revoada_net::random::insecure_random_u64;
use revoada_net::tls::{CertificateFiles, ClientTls, ServerTrust, TlsRules};

use super::progress::MigrationProgress;
use super::{GO_ON, KeyMigrationPlan, KeyMigrationResult, MigrateArguments, left_behind, must_know};
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::note;

/// Most passes over the keys: a source that still differs after them is written to all the time.
const PASSES_MAX: u32 = 10;
/// Most attempts in a row to reconnect.
const RECONNECTS_MAX: u32 = 6;
/// Pause before the first of them; it doubles each time, up to the longest.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(16);

pub async fn run(context: &CommandContext, arguments: &MigrateArguments, endpoints: &str) -> CommandOutcome {
    let shown = arguments.cert.clone().zip(arguments.key.clone());
    let tls = arguments.uses_tls().then(|| ClientTls {
        shown: shown.map(|(cert, key)| CertificateFiles { cert, key }),
        trust: arguments.cacert.clone().map_or(ServerTrust::System, ServerTrust::Roots),
        rules: TlsRules::default(),
    });
    let addresses = EtcdAddress::several(endpoints, tls.as_ref())
        .map_err(|error| CliError::because(ErrorKind::Invalid, "the etcd address is invalid", &error))?;
    migrate(context, arguments, &addresses).await
}

/// Both sides, and the state of the source.
struct KeyMigrationSides {
    copy: EtcdCopy,
    source_cluster: u64,
    leases: Vec<LeaseTime>,
    revision: i64,
    keys: u64,
}

async fn migrate(context: &CommandContext, arguments: &MigrateArguments, addresses: &[EtcdAddress]) -> CommandOutcome {
    let mut sides = connect(context, arguments, addresses).await?;
    let plan = plan(arguments, &mut sides).await?;
    let conflicts = plan.conflicts > 0 && !arguments.overwrite;
    if arguments.plan {
        plan.show(context)?;
        return Ok(CommandExit::of_answer(
            !conflicts && (plan.left_behind.is_empty() || arguments.without_users),
        ));
    }
    must_know(arguments, &plan.left_behind)?;
    note(plan.text().trim_end());
    if conflicts {
        let message = format!(
            "this cluster already has {} with a different value",
            counted(plan.conflicts, "key", "keys")
        );
        let mut error = CliError::new(ErrorKind::Conflict, message)
            .hint("nothing was changed; --overwrite replaces them with etcd's values");
        error.failure.causes = plan.conflicting;
        return Err(error);
    }
    context
        .confirm("these keys will be copied into this cluster", arguments.yes)
        .await?;

    sides.copy.overwrite = arguments.overwrite;
    let attempt = insecure_random_u64();
    let mut reconnector = Reconnector::new();
    let mut passes = 0;
    loop {
        match pass(&mut sides, attempt).await {
            Ok(found) => {
                passes += 1;
                reconnector = Reconnector::new();
                let settled = found.put == 0 && found.deleted == 0;
                // The first pass is followed by another comparison, because the source was in use meanwhile.
                if settled && (passes > 1 || plan.same == plan.keys) {
                    return done(context, arguments, sides, &found).await;
                }
                if passes >= PASSES_MAX {
                    let message = format!(
                        "etcd is still being written to: {} keys differed in the last pass",
                        found.put + found.deleted
                    );
                    return Err(CliError::new(ErrorKind::Conflict, message)
                        .hint("stop its writers, and run the same command again: it skips the copied keys"));
                }
            }
            // The source has compacted this revision; its newest one always exists.
            Err(CopyError::Source(error)) if error.kind() == ErrorKind::Compacted && passes < PASSES_MAX => {
                passes += 1;
            }
            Err(error) => {
                let connecting = reconnect(context, arguments, addresses, &mut sides);
                reconnector.recover(&error, connecting).await?;
            }
        }
    }
}

/// The attempts to reconnect since the last successful step.
struct Reconnector {
    attempts: u32,
    backoff: Backoff,
}

impl Reconnector {
    fn new() -> Self {
        Self {
            attempts: 0,
            backoff: Backoff::new(RECONNECT_PAUSE, RECONNECT_PAUSE_MAX),
        }
    }

    /// Pauses after a temporary error, and then runs `connecting`. Succeeds if the caller should repeat its step.
    async fn recover(
        &mut self,
        error: &CopyError,
        connecting: impl Future<Output = Result<(), CliError>>,
    ) -> Result<(), CliError> {
        if matches!(error, CopyError::TakenOver) {
            return Err(failed(error).hint("let that migration finish: running this command again would stop it"));
        }
        if !error.is_passing() || self.attempts >= RECONNECTS_MAX {
            return Err(failed(error).hint(GO_ON));
        }
        note(format!("warning: {}; reconnecting", ErrorChain(error)));
        self.backoff.wait().await;
        self.attempts += 1;
        match connecting.await {
            Err(error) if self.attempts < RECONNECTS_MAX && error.kind() == ErrorKind::Unavailable => Ok(()),
            // Another cluster at the address: the same command would copy its keys.
            Err(error) if error.kind() == ErrorKind::Conflict => Err(error),
            connected => connected.map_err(|error| error.hint(GO_ON)),
        }
    }
}

/// Replaces both connections. The copy keeps its record: the stored one may belong to a later migration by now.
async fn reconnect(
    context: &CommandContext,
    arguments: &MigrateArguments,
    addresses: &[EtcdAddress],
    sides: &mut KeyMigrationSides,
) -> Result<(), CliError> {
    let (source, source_cluster) = identified_source(arguments, addresses).await?;
    if source_cluster != sides.source_cluster {
        let message = format!("another etcd cluster now answers at {}", arguments.from);
        return Err(CliError::new(ErrorKind::Conflict, message)
            .hint("the copied part stays: to continue, pass an address of the original cluster to --from"));
    }
    sides.copy.source = source;
    sides.copy.destination = etcd_of(context).await?;
    Ok(())
}

/// Connects both sides, and reads the progress of an earlier attempt.
async fn connect(
    context: &CommandContext,
    arguments: &MigrateArguments,
    addresses: &[EtcdAddress],
) -> Result<KeyMigrationSides, CliError> {
    let (source, source_cluster) = identified_source(arguments, addresses).await?;
    let destination = etcd_of(context).await?;
    // Without overwriting, so that the plan names the keys that --overwrite replaces.
    let copy = EtcdCopy::find(source, destination, source_cluster, false).await;
    let mut sides = KeyMigrationSides {
        copy: copy.map_err(|error| failed(&error))?,
        source_cluster,
        leases: Vec::new(),
        revision: 0,
        keys: 0,
    };
    refresh(&mut sides).await.map_err(|error| failed(&error))?;
    Ok(sides)
}

/// Reads the newest revision of the source, and then its leases: a lease that was granted in between has no key at that
/// revision.
async fn refresh(sides: &mut KeyMigrationSides) -> Result<(), CopyError> {
    let source = &mut sides.copy.source;
    let refreshed = async {
        let response = source.count().await?;
        Ok::<_, EtcdCallError>((source.leases().await?, response))
    };
    let (leases, response) = refreshed.await.map_err(CopyError::Source)?;
    sides.copy.set_leases(&leases);
    sides.leases = leases;
    (sides.revision, sides.keys) = (response.revision, response.count);
    Ok(())
}

/// Connects to the source, and returns the ID of its cluster too.
async fn identified_source(
    arguments: &MigrateArguments,
    addresses: &[EtcdAddress],
) -> Result<(EtcdClient, u64), CliError> {
    let mut source = source(arguments, addresses).await?;
    let response = source.count().await;
    let response = response.map_err(|error| unanswered(arguments, failed(&CopyError::Source(error))))?;
    Ok((source, response.cluster_id))
}

async fn source(arguments: &MigrateArguments, addresses: &[EtcdAddress]) -> Result<EtcdClient, CliError> {
    let mut failures = Vec::new();
    for address in addresses {
        match address.connect().await {
            Ok(channel) => {
                let mut client = EtcdClient::new(channel);
                let Some((name, password)) = arguments.login() else {
                    return Ok(client);
                };
                let logged_in = client.logged_in(name, &password).await;
                return logged_in.map_err(|error| {
                    CliError::because(error.kind(), format!("{address} refuses the login of {name}"), &error)
                });
            }
            Err(error) => failures.push(ErrorChain(&error).to_string()),
        }
    }
    let mut error = CliError::new(ErrorKind::Unavailable, "no etcd answers");
    error.failure.causes = failures;
    Err(unanswered(arguments, error))
}

/// Adds a remedy to the error of an etcd that does not answer.
fn unanswered(arguments: &MigrateArguments, error: CliError) -> CliError {
    if error.kind() == ErrorKind::Denied && arguments.login().is_none() {
        return error.hint("it requires a login: --user NAME");
    }
    if arguments.uses_tls() || error.kind() != ErrorKind::Unavailable {
        return error;
    }
    error.hint("if it uses TLS: --cacert FILE, or --tls if this machine trusts its CA")
}

/// Connects to the etcd API of the cluster, as an operator of a node.
pub async fn etcd_of(context: &CommandContext) -> Result<EtcdClient, CliError> {
    let client = context.find().await?.client;
    let Endpoint::Socket(path) = client.endpoint() else {
        return Err(
            CliError::invalid("keys of etcd's clients can be copied only through a node's control socket")
                .hint("run the command on a machine of the cluster, with --endpoint FOLDER for the folder of a node"),
        );
    };
    let message = || format!("cannot talk to the node at {}", path.display());
    let stream = connect_control(path)
        .await
        .map_err(|error| CliError::because(ErrorKind::Unavailable, message(), &error))?;
    let channel = EtcdChannel::over(stream, &format!("http://localhost{ETCD_PATH}")).await;
    let channel = channel.map_err(|error| CliError::because(ErrorKind::Unavailable, message(), &*error))?;
    Ok(EtcdClient::new(channel))
}

async fn plan(arguments: &MigrateArguments, sides: &mut KeyMigrationSides) -> Result<KeyMigrationPlan, CliError> {
    let auth = sides.copy.source.users().await;
    let auth = auth.map_err(|error| failed(&CopyError::Source(error)))?;
    let bar = MigrationProgress::new("comparing", sides.keys);
    let mut tries = 0;
    let (revision, found) = loop {
        let revision = sides.revision;
        match sides.copy.pass(revision, false, &mut |keys| bar.at(keys)).await {
            Ok(found) => break (revision, found),
            Err(CopyError::Source(error)) if error.kind() == ErrorKind::Compacted && tries < PASSES_MAX => {
                tries += 1;
                refresh(sides).await.map_err(|error| failed(&error))?;
            }
            Err(error) => return Err(failed(&error)),
        }
    };
    drop(bar);
    Ok(KeyMigrationPlan {
        from: arguments.from.clone(),
        source_revision: u64::try_from(revision).unwrap_or_default(),
        keys: found.keys,
        bytes: found.bytes,
        leases: sides.leases.len() as u64,
        same: found.same,
        conflicts: found.conflicts,
        conflicting: found.conflicting,
        left_behind: left_behind(&auth.users, &auth.roles, auth.is_enabled),
        resumes: sides.copy.record().is_some(),
    })
}

/// Copies once, at the source's newest revision: leases first, since keys are attached to them.
async fn pass(sides: &mut KeyMigrationSides, attempt: u64) -> Result<CopyPassResult, CopyError> {
    refresh(sides).await?;
    sides.copy.begin(attempt, sides.revision).await?;
    sides.copy.hold_leases(i64::MAX).await?;
    let bar = MigrationProgress::new("copying", sides.keys);
    sides.copy.pass(sides.revision, true, &mut |keys| bar.at(keys)).await
}

/// Deletes the record, and returns the revision of this cluster. A retry makes no further pass: the record may be
/// deleted already, and without it copied keys look like those of other clients.
async fn end(context: &CommandContext, copy: &mut EtcdCopy) -> Result<i64, CliError> {
    let mut reconnector = Reconnector::new();
    loop {
        let ended = match copy.end().await {
            Ok(()) => copy.destination.count().await.map_err(CopyError::Destination),
            Err(error) => Err(error),
        };
        match ended {
            Ok(here) => return Ok(here.revision),
            Err(error) => {
                let connecting = async { etcd_of(context).await.map(|again| copy.destination = again) };
                reconnector.recover(&error, connecting).await?;
            }
        }
    }
}

async fn done(
    context: &CommandContext,
    arguments: &MigrateArguments,
    mut sides: KeyMigrationSides,
    found: &CopyPassResult,
) -> CommandOutcome {
    let revision = end(context, &mut sides.copy).await?;
    let migrated = KeyMigrationResult {
        from: arguments.from.clone(),
        source_revision: u64::try_from(sides.revision).unwrap_or_default(),
        revision: u64::try_from(revision).unwrap_or_default(),
        keys: found.keys,
        leases: sides.leases.len() as u64,
        revisions_kept: false,
    };
    if found.only_here > 0 {
        note(format!(
            "warning: this cluster keeps {} that etcd lacks; if etcd deleted keys after an earlier copy, delete them here \
             too",
            counted(found.only_here, "key", "keys")
        ));
    }
    if found.conflicts > 0 {
        let message = format!(
            "others have changed {} here meanwhile",
            counted(found.conflicts, "key", "keys")
        );
        let mut error = CliError::new(ErrorKind::Conflict, message).hint("all other keys are as in etcd");
        error.failure.causes.clone_from(&found.conflicting);
        return Err(error);
    }
    context.out.value(&migrated, || {
        format!(
            "copied {} and {}, as of etcd's revision {}; this cluster is at revision {}\n",
            counted(migrated.keys, "key", "keys"),
            counted(migrated.leases, "lease", "leases"),
            migrated.source_revision,
            migrated.revision
        )
    })?;
    Ok(CommandExit::Done)
}

fn failed(error: &CopyError) -> CliError {
    let failure = CliError::from(Failure::of(error.kind(), error));
    match (error, error.kind()) {
        (CopyError::Destination(_), ErrorKind::Unsupported) => failure.hint(
            "the node does not serve the etcd API: if the cluster declares that API, add the section `etcd` \
             to the node's configuration; otherwise create a cluster with `revoada up --api etcd --dir DIR`",
        ),
        _ => failure,
    }
}
