//! The project as Docker Compose has run it on this machine, and the import of its volumes.
//!
//! The engine's volumes are only read. Each becomes a new volume on the node that the scheduler's plan has for its service, so
//! constraints hold, and volumes that belong together arrive on one node. An interrupted command continues with the next one.

use std::path::Path;

use revoada_core::text::enumerated;
use revoada_jobspec::compose::DeclaredVolume;
use serde_json::Value;

use super::mounts::text;
use super::old_volumes::{EngineContents, OldVolume};
use super::stored::StoredVolumes;
use crate::commands::apps::image::engine::LocalEngine;
use crate::commands::apps::image::engine::volumes::VolumeArchive;
use crate::commands::apps::job::input::PreparedJob;
use crate::commands::apps::job::rollout::progress;
use crate::commands::apps::job::submit;
use crate::commands::apps::volume::{NamedVolume, create};
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::printable;

/// A project in an engine of this machine.
pub struct OldProject {
    engine: LocalEngine,
    name: String,
    /// Its volumes that the cluster lacks; at least one.
    volumes: Vec<OldVolume>,
}

/// The result of the search for a project in the engines of this machine.
pub(super) struct ProjectSearch {
    pub project: Option<OldProject>,
    /// The job is new, and its project may be in an engine that this user may not use.
    pub is_denied: bool,
}

/// Returns the filter for the containers of a project.
fn of_project(name: &str) -> String {
    format!("label=com.docker.compose.project={name}")
}

impl OldProject {
    /// Finds the project of a job in the first engine that has volumes for it which the cluster lacks. With `imports`,
    /// it refuses outdated copies in the cluster, on which the services would start instead.
    pub(super) async fn find(
        context: &CommandContext,
        chosen: Option<&Path>,
        job: &Value,
        declared: &[DeclaredVolume],
        stored: &StoredVolumes,
        imports: bool,
    ) -> Result<ProjectSearch, CliError> {
        let (name, answering) = (text(&job["ID"]).to_owned(), LocalEngine::all_that_answer(chosen).await);
        let skippable = |error: CliError| error.hint("try again, or pass --empty-volumes to start without them");
        for engine in answering.engines {
            let contents = EngineContents {
                volumes: engine.volume_names().await.map_err(skippable)?,
                containers: engine.containers(&of_project(&name)).await.map_err(skippable)?,
            };
            let outdated = contents.outdated_in(job, declared, stored);
            if imports && !outdated.is_empty() {
                let message = format!(
                    "the old containers have run since the cluster got {}, and an import replaces no volume",
                    enumerated(&outdated)
                );
                return Err(CliError::invalid(message).hint(
                    "delete each with `revoada volume delete` to import it again, or leave out --import-volumes to \
                     start with the cluster's data",
                ));
            }
            let volumes = contents.wanted_by(job, declared, stored);
            if !volumes.is_empty() {
                return Ok(ProjectSearch {
                    project: Some(Self { engine, name, volumes }),
                    is_denied: false,
                });
            }
        }
        let is_denied = stored.mounts.is_none() && !answering.denials.is_empty();
        for denial in answering.denials.iter().filter(|_| is_denied) {
            context.out.warn(&printable(&format!(
                "cannot look for volumes of {name} on this machine, for which you may need sudo: {denial}"
            )));
        }
        Ok(ProjectSearch {
            project: None,
            is_denied,
        })
    }

    /// Returns true if its import creates a volume of this name.
    pub fn provides(&self, name: &str) -> bool {
        self.volumes.iter().any(|volume| volume.name == name)
    }

    /// Returns true if it does so from the engine's volume of the same name, which the file surely means.
    pub(super) fn has_namesake_of(&self, name: &str) -> bool {
        self.volumes
            .iter()
            .any(|volume| volume.name == name && volume.engine_name == name)
    }

    /// Describes it for a question.
    pub(super) fn situation(&self) -> String {
        let described = Vec::from_iter(self.volumes.iter().map(|volume| volume.described.clone()));
        format!(
            "{} on this machine has volumes of this project that the cluster lacks: {}",
            self.engine.name(),
            enumerated(&described)
        )
    }

    /// Refuses while a container of the project runs, or if one of the volumes cannot be copied.
    pub(super) async fn require_importable(&self) -> Result<(), CliError> {
        // Nobody should stop an application before learning that its volumes cannot be read.
        for OldVolume { engine_name, .. } in &self.volumes {
            self.engine.volume_folder(engine_name).await?;
        }
        for OldVolume { engine_name, .. } in &self.volumes {
            self.require_stopped(&format!("volume={engine_name}")).await?;
        }
        self.require_stopped(&of_project(&self.name)).await
    }

    async fn require_stopped(&self, filter: &str) -> Result<(), CliError> {
        let containers = self.engine.containers(filter).await?;
        let Some(running) = containers.iter().find(|container| !container.is_stopped) else {
            return Ok(());
        };
        let error = CliError::invalid(format!("the old container {} still runs", running.name));
        Err(error.hint(
            "stop it first: `docker compose stop` keeps the anonymous volumes of a project, and `down` loses them",
        ))
    }

    /// Copies its volumes into the cluster, before `prepared` is submitted.
    pub async fn import(
        &self,
        context: &CommandContext,
        prepared: &PreparedJob,
        if_revision: Option<u64>,
    ) -> Result<(), CliError> {
        let namespace = &prepared.named.namespace;
        let stored = prepared.named.find(context).await?;
        submit::expect_revision(if_revision, stored.map_or(0, |job| job.job_modify_index))?;
        create::provide_namespace(context, namespace).await?;
        for (done, old) in self.volumes.iter().enumerate() {
            let node = submit::node_for_volume(context, prepared, &old.name, old.of_image.as_ref()).await?;
            let volume = NamedVolume {
                name: old.name.clone(),
                namespace: namespace.clone(),
                node: Some(node),
            };
            if let Err(mut error) = self.copy(context, old, &volume).await {
                let total = self.volumes.len();
                let state = format!("{done} of {total} volumes are imported, and the job was not submitted");
                error.failure.causes.push(state);
                return Err(error);
            }
        }
        Ok(())
    }

    async fn copy(&self, context: &CommandContext, old: &OldVolume, volume: &NamedVolume) -> Result<(), CliError> {
        // Builds and other volumes may have taken a long time since the first check.
        self.require_stopped(&format!("volume={}", old.engine_name)).await?;
        let folder = self.engine.volume_folder(&old.engine_name).await?;
        let archive =
            VolumeArchive::start(&self.engine, &folder).map_err(|error| CliError::unreadable(&folder, &error))?;
        let created = create::from_archive(context, volume, old.of_image.as_ref(), Box::new(archive), &folder).await?;
        let node = &created.target.node_name;
        progress(context, &format!("{}: imported to {node}", old.described));
        Ok(())
    }
}
