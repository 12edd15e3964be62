//! Builds the images of a project with this machine's engine, and pushes them.

use std::io::{self, Write as _};
use std::path::Path;

use revoada::client::nomad::NomadRequest;
use revoada_core::access::{AccessVerb, cluster_resource};
use revoada_core::error::ErrorKind;
use revoada_jobspec::compose::ComposeBuild;
use serde_json::Value;

use crate::commands::access::permissions;
use crate::commands::apps::image::engine::LocalEngine;
use crate::commands::apps::image::name::ClusterImageName;
use crate::commands::apps::image::push::{PushedImage, push};
use crate::commands::apps::job::api;
use crate::commands::apps::job::rollout::progress;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The most nodes that are asked for their architecture.
const ASKED_NODES_MAX: usize = 8;

/// Refuses builds that the user may not push.
pub async fn require_pushes(context: &CommandContext, builds: &[ComposeBuild]) -> Result<(), CliError> {
    for build in builds {
        let target = ClusterImageName::of(&build.image)?;
        permissions::require_in_advance(context, target.permission(AccessVerb::Create)).await?;
    }
    Ok(())
}

/// Builds all images before it pushes the first, so that a failed build changes nothing in the cluster.
pub async fn build_and_push(
    context: &CommandContext,
    builds: &[ComposeBuild],
    folder: &Path,
    engine: Option<&Path>,
) -> Result<Vec<PushedImage>, CliError> {
    if builds.is_empty() {
        return Ok(Vec::new());
    }
    let targets = builds.iter().map(|build| ClusterImageName::of(&build.image));
    let targets = targets.collect::<Result<Vec<_>, _>>()?;
    let (engine, platform) = (LocalEngine::find(engine).await?, foreign_platform(context).await);
    let (loads, mut results) = (engine.needs_load().await, Vec::new());
    for one in builds {
        let platform = one.platform.as_ref().or(platform.as_ref());
        let target = platform.map(|platform| format!(" for {platform}")).unwrap_or_default();
        progress(
            context,
            &format!("{}: building{target} with {}", one.service, engine.name()),
        );
        results.push(build(&engine, one, folder, platform, loads).await?);
    }
    let mut images = Vec::new();
    for ((one, target), result) in builds.iter().zip(&targets).zip(&results) {
        progress(context, &format!("{}: pushing", one.service));
        let pushed = push(context, &engine, result, target).await?;
        progress(context, &format!("{}: {}", one.service, pushed.describe()));
        images.push(pushed);
    }
    Ok(images)
}

/// Returns the platform of the nodes, if none of them has the architecture of this machine and the user may read them.
async fn foreign_platform(context: &CommandContext) -> Option<String> {
    let own = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    if !permissions::may_in_cluster(context, AccessVerb::Get, cluster_resource::NODES).await {
        return None;
    }
    let (nodes, mut foreign) = (api::nodes(context).await.ok()?, None);
    for node in nodes.iter().filter(|node| node.status == "ready").take(ASKED_NODES_MAX) {
        let node = api::call::<Value>(context, &NomadRequest::get(&["node", &node.id]))
            .await
            .ok()?
            .body;
        let architecture = node["Attributes"]["cpu.arch"].as_str().filter(|name| *name != own)?;
        foreign = Some(format!("linux/{architecture}"));
    }
    foreign
}

/// Builds an image, and returns the name by which the engine exports exactly that build.
async fn build(
    engine: &LocalEngine,
    build: &ComposeBuild,
    folder: &Path,
    platform: Option<&String>,
    loads: bool,
) -> Result<String, CliError> {
    let id_file = tempfile::NamedTempFile::new().map_err(|error| CliError::temporary_file(&error))?;
    let mut command = engine.command();
    command.arg("build").arg(format!("--tag={}", build.image));
    command.arg(format!("--iidfile={}", id_file.path().display()));
    command.args(loads.then_some("--load"));
    if engine.is_podman {
        // Its default format drops the instructions HEALTHCHECK and SHELL.
        command.arg("--format=docker");
    }
    command.args(platform.map(|platform| format!("--platform={platform}")));
    let write = |text: &String| {
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(text.as_bytes()).map(|()| file)
    };
    let inline = build.dockerfile.as_ref().map(write).transpose();
    let inline = inline.map_err(|error| CliError::temporary_file(&error))?;
    if let Some(file) = &inline {
        command.arg("--file").arg(file.path());
    }
    command.args(&build.flags).args(["--", &build.context]);
    command
        .current_dir(folder)
        .envs(&build.environment)
        .stdout(io::stderr());
    let why = match command.status().await {
        Ok(status) if status.success() => {
            let written = std::fs::read_to_string(id_file.path()).unwrap_or_default();
            let id = written.trim().trim_start_matches("sha256:");
            if !id.is_empty() && engine.has_image(id).await {
                return Ok(id.to_owned());
            }
            // Docker's containerd store may know the image by another digest, and a snap has its own /tmp. The load has
            // just moved the tag.
            if loads {
                return Ok(build.image.clone());
            }
            format!("{} does not have the image that it has built", engine.name())
        }
        Ok(status) => format!("{} build ended with {status}", engine.name()),
        Err(error) => format!("cannot run {}: {error}", engine.name()),
    };
    let error = CliError::new(ErrorKind::Invalid, format!("cannot build {}: {why}", build.service));
    Err(error.exit(1).hint("its output is above; nothing was deployed"))
}
