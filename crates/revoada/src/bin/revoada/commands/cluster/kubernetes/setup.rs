//! The share of `init` and `join` in a cluster whose nodes get their programs from it.

use std::time::Duration;

use revoada::node::RELEASE_CONDITION;
use revoada_core::declaration::{ClusterDeclaration, FaceKind, FaceSpec};
use revoada_core::error::ErrorKind;
use revoada_core::payloads::ProgramState;
use revoada_core::text::shell_word;
use revoada_kubernetes_release::{KubernetesRelease, PartVersion, ProgramFolder, ReleasePart};
use tokio::time::Instant;

use super::sources::own_architecture;
pub use super::sources::{GatheredRelease, SourceArguments};
use super::stored;
use crate::commands::cluster::declaration_file;
use crate::commands::interruption::Interruption;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::local::machine::MachineFolders;
use crate::output::{note, printable};

/// The registries that a new cluster mirrors.
const MIRRORED: [&str; 4] = ["docker.io", "ghcr.io", "quay.io", "registry.k8s.io"];
/// The longest time that a command waits for its node to have the programs, and for the node's first answer.
const INSTALL_WAIT_MAX: Duration = Duration::from_secs(300);
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Makes the declaration of `init` fit its options. One that `is_from_file` is only checked, so that the file stays the
/// cluster's declaration.
pub fn declare(
    declaration: ClusterDeclaration,
    source: &SourceArguments,
    is_from_file: bool,
) -> Result<ClusterDeclaration, CliError> {
    if let Some(option) = source.stray_option() {
        return Err(CliError::invalid(format!("{option} needs --download or --from")));
    }
    let face = declaration.face();
    match (source.is_given(), face.spec.has_managed_programs()) {
        (false, false) => Ok(declaration),
        (false, true) => Err(CliError::invalid(
            "the declaration has managedPrograms, so the cluster needs their files",
        )
        .hint("pass --download, or --from FOLDER")),
        (true, _) if face.kind() != FaceKind::Kubernetes => {
            Err(CliError::invalid("--download and --from are for Kubernetes").hint("pass --api kubernetes"))
        }
        (true, false) if is_from_file => Err(CliError::invalid("the declaration does not have managedPrograms").hint(
            "add `managedPrograms: true` to its `face`, as `revoada init --api kubernetes --download --print` does",
        )),
        (true, _) => with_version(declaration, source.kubernetes_version(None), is_from_file),
    }
}

fn with_version(
    declaration: ClusterDeclaration,
    kubernetes: Option<PartVersion>,
    is_from_file: bool,
) -> Result<ClusterDeclaration, CliError> {
    let mut draft = declaration.draft();
    let has_default_name = draft.face.name == draft.face.spec.default_name();
    let FaceSpec::Kubernetes { version, options, .. } = &mut draft.face.spec else {
        return Ok(declaration);
    };
    let series = kubernetes.map_or_else(|| version.clone(), PartVersion::series);
    if is_from_file && series != *version {
        let message = format!("the declaration has Kubernetes {version}, and the programs are of {series}");
        return Err(CliError::invalid(message).hint("change face.version, or pass --kubernetes-version"));
    } else if is_from_file {
        return Ok(declaration);
    }
    (*version, options.managed_programs) = (series, true);
    if has_default_name {
        draft.face.name = draft.face.spec.default_name();
    }
    draft.strategy.content.upstreams = MIRRORED.map(str::to_owned).into();
    declaration_file::validate(draft)
}

/// Gets and verifies the files for `init`, and declares their version.
pub async fn gather(
    declaration: ClusterDeclaration,
    source: &SourceArguments,
    is_from_file: bool,
) -> Result<(ClusterDeclaration, Option<GatheredRelease>), CliError> {
    if !source.is_given() {
        return Ok((declaration, None));
    }
    let gathered = source.gather(own_architecture()?, None).await?;
    // A signal that has arrived during the verification ends the command before it writes anything.
    tokio::task::yield_now().await;
    let version = gathered.release.version(ReleasePart::Kubernetes);
    Ok((with_version(declaration, version, is_from_file)?, Some(gathered)))
}

/// Runs a command that has a large temporary folder. A signal ends it with an error, so that the folder is deleted.
pub async fn until_interrupted<T>(command: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let mut interruption = Interruption::listen_except_hangup()?;
    tokio::select! {
        biased;
        () = interruption.received() => Err(CliError::new(ErrorKind::Unavailable, "the command was interrupted").exit(130)),
        ended = command => ended,
    }
}

fn of_node(context: &CommandContext, folders: &MachineFolders) -> CommandContext {
    CommandContext {
        endpoint: Some(folders.control().into()),
        ..context.clone()
    }
}

/// Stores the files in the cluster that `init` has just started, and waits until its node has unpacked them.
pub async fn store(
    context: &CommandContext,
    folders: &MachineFolders,
    node: &str,
    gathered: GatheredRelease,
) -> Result<(), CliError> {
    let context = &of_node(context, folders);
    let stored = async { stored::replace(context, &stored::read(context).await?, &gathered).await };
    stored.await.map_err(|error| {
        let upgrade = folders.command("kubernetes upgrade");
        CliError::new(error.kind(), "the cluster runs, but its programs are not stored")
            .with_causes_of(error)
            .hint(format!("run `{upgrade}` with the same --download or --from"))
    })?;
    wait_for_programs(context, folders, node, &gathered.release).await;
    Ok(())
}

/// Waits until a node that has just joined has the cluster's programs, and warns if it cannot get them or run them.
pub async fn receive(context: &CommandContext, folders: &MachineFolders, node: &str) {
    let (context, began) = (&of_node(context, folders), Instant::now());
    let release = loop {
        match stored::read(context).await.map(|cluster| cluster.release) {
            Ok(Some(release)) => break release,
            _ if began.elapsed() < ANSWER_WAIT_MAX => tokio::time::sleep(POLL_INTERVAL).await,
            _ => return warn_of_missing(context, folders, "the cluster has not reported any"),
        }
    };
    match release.architecture.obstacle_here() {
        Some(obstacle) => context.out.warn(&obstacle),
        None => {
            note("getting the programs of Kubernetes from the other nodes");
            wait_for_programs(context, folders, node, &release).await;
        }
    }
}

async fn wait_for_programs(
    context: &CommandContext,
    folders: &MachineFolders,
    node: &str,
    release: &KubernetesRelease,
) {
    let (programs, began) = (ProgramFolder::of(&folders.data().join("kubernetes")), Instant::now());
    while programs.installed().as_ref() != Some(release) {
        if began.elapsed() > INSTALL_WAIT_MAX {
            return warn_of_missing(context, folders, "they are still arriving");
        }
        if let Some(why) = failure_of(context, node).await {
            return warn_of_missing(context, folders, &why);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if !context.out.is_json() {
        let kubectl = programs.bin().join("kubectl");
        note(format!("kubectl is {}", shell_word(&kubectl.to_string_lossy())));
    }
}

/// Returns the reason why a node cannot install the programs.
async fn failure_of(context: &CommandContext, node: &str) -> Option<String> {
    let status = context.find().await.ok()?.status;
    let mut programs = status
        .nodes
        .into_iter()
        .find(|other| other.name == node)?
        .programs
        .into_iter();
    let failure = programs.find(|seen| seen.name == RELEASE_CONDITION && seen.state == ProgramState::Failing)?;
    Some(printable(&failure.detail))
}

fn warn_of_missing(context: &CommandContext, folders: &MachineFolders, why: &str) {
    context.out.warn(&format!(
        "the node does not have the programs of Kubernetes yet: {why}; it keeps trying, and `{}` shows the result",
        folders.command("status")
    ));
}
