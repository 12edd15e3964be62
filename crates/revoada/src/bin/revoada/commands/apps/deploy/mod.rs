//! `deploy`: builds, pushes and runs a Compose project, and exits with 0 only when it is healthy.
//!
//! The files are validated before anything is built or switched on, so a mistake in them changes nothing.

mod architectures;
mod build;
mod discovery;
mod rollback;
mod routes;
pub mod switch_on;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::{AllocatedPort, Allocation, NodeStub};
use revoada_core::access::{AccessVerb, cluster_resource};
use revoada_core::host_port::HostAndPort;
use revoada_jobspec::compose::{BuildSettings, ComposeCluster, take_builds};
use revoada_scheduler::DEFAULT_NAMESPACE;
use serde::Serialize;
use serde_json::json;

use self::architectures::BuiltServices;
use self::rollback::EarlierState;
use super::image::name::CLUSTER_REGISTRY;
use super::ingress::closures::CloseRoutesAnswer;
use super::job::api::{self, NamedJob};
use super::job::input::{ComposeArguments, cannot_run};
use super::job::lacking_inputs::RemovalAnswer;
use super::job::rollout::{self, RolloutOutcome, RolloutWatch};
use super::job::runners::WorkRunners;
use super::job::volume_checks::{VolumeAnswers, VolumeChecks};
use super::job::{compose_cluster, secret, submit, survival};
use super::relative::{self, RelativeAnswers, RelativeOptions};
use crate::commands::access::permissions;
use crate::commands::cluster::backup::large_paths::LargePaths;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{TableCell, TextTable, printable};

/// Runs a Compose application, and waits until it is healthy
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada deploy                     compose.yaml, with its override file
  revoada deploy -f compose.yaml -f production.yaml
  revoada deploy --yes --timeout 10m           for CI
  revoada deploy --dry-run           the scheduler's plan; builds nothing
  revoada deploy --import-volumes    takes over the data of Docker Compose

Without -f, it finds the files as `docker compose` does: by COMPOSE_FILE, or in
this folder and those above it. Services with `build:` are built on this machine
and pushed to the cluster.

It exits with 0 when every service is healthy, and says whether the application
survives the loss of a node. Otherwise it prints the reason and the last log
lines, returns to the earlier version, and exits with 1. A service whose new
version has run on a volume returns only if it has `failure_action: rollback`,
because it may have migrated its data.")]
pub struct DeployArguments {
    /// Compose file, or - for stdin; several are merged in order
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Namespace of the job and of its images
    #[arg(short = 'n', long, value_name = "NS", default_value = DEFAULT_NAMESPACE)]
    namespace: String,
    #[command(flatten)]
    compose: ComposeArguments,
    /// Builds nothing: a service runs its `image`, or else its last build
    #[arg(long)]
    no_build: bool,
    /// Program that builds, and may have old volumes [default: docker, podman]
    #[arg(long, value_name = "PROGRAM", env = "REVOADA_ENGINE")]
    engine: Option<PathBuf>,
    /// Counts the rollout as failed if it takes longer, such as 5m
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
    /// Shows what would happen, and changes nothing
    #[arg(long)]
    dry_run: bool,
    /// Switches jobs on without asking, if the cluster runs none yet
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    removal: RemovalAnswer,
    #[command(flatten)]
    closes: CloseRoutesAnswer,
    #[command(flatten)]
    volumes: VolumeAnswers,
    #[command(flatten)]
    large_paths: LargePaths,
    #[command(flatten)]
    relative: RelativeAnswers,
}

/// A service that is healthy.
#[derive(Serialize)]
struct DeployedService {
    name: String,
    running: u64,
    /// Its routes, and its published ports on the nodes.
    addresses: Vec<String>,
}

pub async fn run(context: &CommandContext, arguments: &DeployArguments) -> CommandOutcome {
    context.out.must_fit_value()?;
    let DeployArguments { compose, dry_run, .. } = arguments;
    let document = discovery::read_project(context, &arguments.files, compose)?;
    let (mut model, folder) = (document.load(compose)?, document.folder()?);
    let named = NamedJob::new(&model.name, Some(&arguments.namespace));
    let namespace = Some(named.namespace.as_str());
    let settings = BuildSettings {
        folder: &folder,
        profiles: &compose.profiles,
        registry: CLUSTER_REGISTRY,
        namespace: namespace.filter(|name| *name != DEFAULT_NAMESPACE),
        is_skipped: arguments.no_build,
    };
    let built = BuiltServices::of(&model);
    let builds = take_builds(&mut model, settings).map_err(|invalid| cannot_run(&document.described(), invalid))?;
    context.name_target()?;
    let mut volumes = VolumeChecks {
        context,
        answers: arguments.volumes,
        engine: arguments.engine.as_deref(),
        dry_run: *dry_run,
    };
    if !WorkRunners::of(context).await?.has_jobs() {
        document.prepare(&model, compose, namespace, &ComposeCluster::default())?;
        if *dry_run {
            return Err(document
                .unserved()
                .hint("without --dry-run, `revoada deploy` offers to switch jobs on"));
        }
        let first = document.prepare(&model, compose, namespace, &ComposeCluster::default())?;
        Box::pin(volumes.of_first_project(first, &model)).await?;
        Box::pin(switch_on::offer(context, arguments.yes)).await?;
    }
    Box::pin(build::require_pushes(context, &builds)).await?;
    let cluster = compose_cluster::ask(context, &named).await?;
    let prepare = |cluster: &ComposeCluster| document.prepare(&model, compose, namespace, cluster);
    let mut prepared = Box::pin(relative::translate(context, &cluster, prepare)).await?;
    let changes = Vec::from_iter(cluster.has_ingress.then(|| prepared.as_change()));
    let tried = Box::pin(arguments.closes.try_routes(context, &changes, *dry_run)).await?;
    prepared.note_trial(tried, arguments.closes);
    Box::pin(arguments.removal.check(context, &mut prepared, *dry_run)).await?;
    Box::pin(secret::fill_external(context, &mut prepared)).await?;
    let options = RelativeOptions {
        answers: &arguments.relative,
        engine: arguments.engine.as_deref(),
        is_dry_run: *dry_run,
    };
    Box::pin(relative::plan(context, &mut prepared, options)).await?;
    Box::pin(volumes.of_project(&mut prepared, &model)).await?;
    Box::pin(arguments.large_paths.before_job(context, &prepared.job, *dry_run)).await?;
    if *dry_run {
        Box::pin(built.complete(context, &model, &mut prepared)).await?;
        let planned = Box::pin(submit::submit(context, &prepared, None, true)).await?;
        let services: Vec<&str> = builds.iter().map(|build| build.service.as_str()).collect();
        let mut report =
            json!({"name": named.name, "namespace": namespace, "action": planned.result.action, "builds": services});
        planned.details.into_iter().for_each(|(key, value)| report[key] = value);
        context.out.value(&report, || {
            let builds: String = services.iter().map(|name| format!("{name} would be built\n")).collect();
            format!("{builds}{} {} (dry run)\n", named.name, planned.result.action.name())
        })?;
        return Ok(CommandExit::Done);
    }
    let images = Box::pin(build::build_and_push(
        context,
        &builds,
        &folder,
        arguments.engine.as_deref(),
    ))
    .await?;
    Box::pin(built.complete(context, &model, &mut prepared)).await?;
    let earlier = Box::pin(EarlierState::read(context, &prepared)).await?;
    let submitted = Box::pin(submit::submit(context, &prepared, None, false)).await?;
    let watch = RolloutWatch {
        revision: Some(submitted.result.revision),
        is_unchanged: submitted.is_same_version,
        keeps_secrets: !submitted.has_new_secrets,
        timeout: arguments.timeout,
    };
    let RolloutOutcome { version, failure } = rollout::watch(context, &named, watch).await?;
    let mut report = json!({
        "name": named.name, "namespace": namespace, "action": submitted.result.action, "version": version,
        "healthy": failure.is_none(), "images": images, "warnings": submitted.details["warnings"],
    });
    let Some(failure) = failure else {
        // The application is healthy, whatever becomes of this read.
        let mut services = services(context, &named).await.unwrap_or_default();
        if cluster.has_ingress {
            Box::pin(routes::add_addresses(context, &named, &mut services)).await;
        }
        let survival = Box::pin(survival::of_deployed_job(context, &named)).await;
        (report["services"], report["survival"]) = (json!(services), json!(survival));
        context.out.value(&report, || {
            let table = service_table(&services).render(context.out.device());
            format!(
                "{table}{}\n{}",
                printable(&format!("{}: version {version} is healthy", named.name)),
                survival.as_ref().map(survival::text).unwrap_or_default(),
            )
        })?;
        return Ok(CommandExit::Done);
    };
    rollout::progress(
        context,
        &format!("{}: version {version} has failed: {}", named.name, failure.reason),
    );
    let rollback = Box::pin(earlier.restore(context, &named, version, &failure, watch)).await;
    (report["reason"], report["log"], report["rollback"]) =
        (json!(failure.reason), json!(failure.log), json!(rollback));
    context.out.value(&report, String::new)?;
    Err(rollback.explain(failure.to_error(&named, version), &named))
}

async fn services(context: &CommandContext, named: &NamedJob) -> Result<Vec<DeployedService>, CliError> {
    let request = NomadRequest::get(&["job", &named.name, "allocations"]).with("resources", "true");
    let all: Vec<Allocation> = named.call(context, request).await?;
    // A user who may not read the nodes gets their names.
    let nodes = match permissions::may_in_cluster(context, AccessVerb::Get, cluster_resource::NODES).await {
        true => api::nodes(context).await?,
        false => Vec::new(),
    };
    let mut current = api::current(&all);
    current.retain(|one| one.is_desired());
    let of_service = |replicas: &[&Allocation]| {
        let running = || replicas.iter().filter(|one| one.is_running());
        let mut addresses: Vec<String> = running().flat_map(|one| addresses_of(one, &nodes)).collect();
        addresses.dedup();
        DeployedService {
            name: replicas[0].task_group.clone(),
            running: running().count() as u64,
            addresses,
        }
    };
    let groups = current.chunk_by(|one, next| one.task_group == next.task_group);
    Ok(groups.map(of_service).collect())
}

/// Returns the addresses at which the published ports of a replica answer.
fn addresses_of(replica: &Allocation, nodes: &[NodeStub]) -> Vec<String> {
    let node = nodes
        .iter()
        .find(|node| node.name == replica.node_name && node.status == "ready");
    let address = |port: &AllocatedPort| {
        let host = match port.host_ip.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => node.map_or(&replica.node_name, |node| &node.address),
            _ => &port.host_ip,
        };
        HostAndPort { host, port: port.value }.to_string()
    };
    replica.ports().iter().map(address).collect()
}

fn service_table(services: &[DeployedService]) -> TextTable {
    let mut table = TextTable::new(&["SERVICE", "RUNNING", "ADDRESS"]);
    for service in services {
        let mut addresses = service.addresses.iter().cloned();
        let first = addresses.next().unwrap_or_else(|| "-".to_owned());
        table.row([service.name.clone(), service.running.to_string(), first].map(TableCell::from));
        addresses.for_each(|address| table.row(["".into(), "".into(), address.into()]));
    }
    table
}
