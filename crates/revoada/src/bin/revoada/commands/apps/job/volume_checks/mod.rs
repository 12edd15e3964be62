//! Keeps `deploy` and `apply` from starting a service on an empty volume while its data exists.
//!
//! The data may be in a volume that the file expects to exist, in the volume that the service has had so far, or in the
//! container engine of this machine. Everything is asked or refused here, before anything is built or changed.

mod mounts;
mod old_project;
mod old_volumes;
mod stored;
mod switches;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

use clap::Args;
use revoada_core::access::{AccessRequest, AccessVerb, JOBS_GROUP};
use revoada_core::text::enumerated;
use revoada_jobspec::compose::{ComposeModel, DeclaredVolume};
use revoada_scheduler::missing_volume_advice;
use serde_json::Value;

use self::mounts::VolumeMount;
pub use self::old_project::OldProject;
use self::stored::StoredVolumes;
use super::api::NamedJob;
use super::input::PreparedJob;
use crate::commands::access::permissions;
use crate::confirm::{Choice, choose, confirm_by_flag};
use crate::connect::CommandContext;
use crate::failure::CliError;

const EMPTY_FLAG: &str = "--empty-volumes";
const SWITCH_FLAG: &str = "--switch-volumes";

/// The answers to the question about this machine's volumes; true stands for their import.
const OLD_DATA: [Choice<bool>; 2] = [
    Choice {
        word: "import",
        flag: "--import-volumes",
        effect: "copy them into the cluster",
        value: true,
    },
    Choice {
        word: "empty",
        flag: EMPTY_FLAG,
        effect: "start without their data",
        value: false,
    },
];

/// The flags that answer the questions about volumes in advance.
#[derive(Debug, Clone, Copy, Args)]
pub struct VolumeAnswers {
    /// Copies the project's volumes from this machine's engine, if the cluster lacks them
    #[arg(long, conflicts_with = "empty_volumes")]
    import_volumes: bool,
    /// Starts without the project's volumes in this machine's engine
    #[arg(long)]
    empty_volumes: bool,
    /// Lets a new, empty volume take the place of one that holds files
    #[arg(long)]
    switch_volumes: bool,
}

/// The checks of one command. In a dry run they ask nothing, and add their questions to the job's warnings.
pub struct VolumeChecks<'a> {
    pub context: &'a CommandContext,
    pub answers: VolumeAnswers,
    /// The only engine of this machine that is searched; by default, docker and podman are.
    pub engine: Option<&'a Path>,
    pub dry_run: bool,
}

impl VolumeChecks<'_> {
    /// Checks the job of a Compose project, and notes in it what its submission has to import and to require.
    pub async fn of_project(&self, prepared: &mut PreparedJob, model: &ComposeModel) -> Result<(), CliError> {
        let stored = StoredVolumes::read(self.context, &prepared.named, false).await?;
        Box::pin(self.provide_volumes(prepared, model, &stored)).await?;

        let (mounts, declared) = (VolumeMount::all_of(&prepared.job), model.declared_volumes());
        let starts_empty = |mount: &VolumeMount| match declared.iter().any(|volume| volume.name == mount.source) {
            true => !prepared
                .old_project
                .as_ref()
                .is_some_and(|old| old.has_namesake_of(&mount.source)),
            // The volume of a relative path starts with its files.
            false => match prepared.relative.folders.get(&mount.source) {
                Some(folder) => lacks_files(&folder.path) && !prepared.relative_steps.fills(&mount.source),
                None => mount.is_per_replica(),
            },
        };
        let questions = self
            .ask_about_switches(&prepared.named, &mounts, &stored, starts_empty)
            .await?;
        prepared.warnings.extend(questions);
        Ok(())
    }

    /// Checks a project before jobs are switched on in its cluster, and remembers the answers.
    pub async fn of_first_project(&mut self, mut prepared: PreparedJob, model: &ComposeModel) -> Result<(), CliError> {
        let nothing = StoredVolumes {
            is_listed: true,
            ..StoredVolumes::default()
        };
        Box::pin(self.provide_volumes(&mut prepared, model, &nothing)).await?;
        self.answers.import_volumes = prepared.old_project.is_some();
        self.answers.empty_volumes = prepared.old_project.is_none();
        Ok(())
    }

    /// Checks the job of a job file or of a Pod. Returns the warnings of a dry run.
    pub async fn of_job(&self, named: &NamedJob, job: &Value) -> Result<Vec<String>, CliError> {
        let mounts = VolumeMount::all_of(job);
        let read = AccessRequest {
            verb: AccessVerb::Get,
            group: JOBS_GROUP,
            resource: "jobs",
            namespace: &named.namespace,
            name: &named.name,
        };
        // A user may apply Pods without any permission for jobs.
        if mounts.is_empty() || !permissions::may(self.context, read).await {
            return Ok(Vec::new());
        }
        let stored = StoredVolumes::read(self.context, named, false).await?;
        self.ask_about_switches(named, &mounts, &stored, |_| true).await
    }

    /// Decides about the volumes that the cluster lacks: they are imported, refused, or new.
    async fn provide_volumes(
        &self,
        prepared: &mut PreparedJob,
        model: &ComposeModel,
        stored: &StoredVolumes,
    ) -> Result<(), CliError> {
        let (mounts, declared) = (VolumeMount::all_of(&prepared.job), model.declared_volumes());
        let external = declared.iter().filter(|volume| volume.is_external);
        let mounted = external.filter(|volume| mounts.iter().any(|mount| mount.source == volume.name));
        prepared.external_volumes = mounted.map(|volume| volume.name.clone()).collect();
        let mut unsearched = Vec::new();
        if !self.answers.empty_volumes {
            let imports = self.answers.import_volumes;
            let search = OldProject::find(self.context, self.engine, &prepared.job, &declared, stored, imports).await?;
            prepared.old_project = search.project;
            if search.is_denied {
                unsearched = new_empty_volumes(&mounts, &declared, stored);
            }
        }
        // No question comes before a refusal that no answer avoids.
        require_external(prepared, stored)?;
        self.ask_about_unsearched(prepared, &unsearched).await?;
        self.ask_about_old_project(prepared).await?;
        require_external(prepared, stored)
    }

    /// Asks before volumes start empty whose data may be in an engine that denies access.
    async fn ask_about_unsearched(&self, prepared: &mut PreparedJob, volumes: &[String]) -> Result<(), CliError> {
        if volumes.is_empty() {
            return Ok(());
        }
        let situation = format!(
            "{} would start empty, while an engine of this machine that denies access may have the data",
            enumerated(volumes)
        );
        if self.answers.import_volumes {
            let hint = format!("import as a user who may use that engine, or pass {EMPTY_FLAG} instead");
            return Err(CliError::invalid(situation).hint(hint));
        }
        if self.dry_run {
            prepared.warnings.push(format!("{situation}; this needs {EMPTY_FLAG}"));
            return Ok(());
        }
        confirm_by_flag(&situation, EMPTY_FLAG, false).await
    }

    /// Keeps the old project in the job only if its volumes are to be imported.
    async fn ask_about_old_project(&self, prepared: &mut PreparedJob) -> Result<(), CliError> {
        let Some(old) = &prepared.old_project else {
            return Ok(());
        };
        let given = self.answers.import_volumes.then_some(true);
        if self.dry_run {
            prepared.warnings.push(match given {
                Some(_) => format!("{}; they would be imported", old.situation()),
                None => format!("{}; this needs --import-volumes or --empty-volumes", old.situation()),
            });
            if let Err(obstacle) = old.require_importable().await {
                let reason = obstacle.failure.message;
                prepared
                    .warnings
                    .push(format!("an import would be refused now: {reason}"));
            }
        } else if choose(&old.situation(), &OLD_DATA, given).await? {
            old.require_importable().await?;
        } else {
            prepared.old_project = None;
        }
        Ok(())
    }

    /// Asks before a new volume that `starts_empty` takes the place of one with files. Returns the warnings of a dry run.
    async fn ask_about_switches(
        &self,
        named: &NamedJob,
        mounts: &[VolumeMount],
        stored: &StoredVolumes,
        starts_empty: impl Fn(&VolumeMount) -> bool,
    ) -> Result<Vec<String>, CliError> {
        // Measuring takes a while, so it is done only if it decides something.
        if self.answers.switch_volumes || switches::describe(&named.name, mounts, stored, &starts_empty).is_empty() {
            return Ok(Vec::new());
        }
        let measured = StoredVolumes::read(self.context, named, true).await?;
        let found = switches::describe(&named.name, mounts, &measured, &starts_empty);
        if !self.dry_run && !found.is_empty() {
            confirm_by_flag(&found.join("; "), SWITCH_FLAG, false).await?;
            return Ok(Vec::new());
        }
        Ok(found
            .iter()
            .map(|one| format!("{one}; this needs {SWITCH_FLAG}"))
            .collect())
    }
}

/// Returns the named and anonymous volumes that a job would create. It creates no external one.
fn new_empty_volumes(mounts: &[VolumeMount], declared: &[DeclaredVolume], stored: &StoredVolumes) -> Vec<String> {
    let starts_empty = |mount: &&VolumeMount| match declared.iter().find(|volume| volume.name == mount.source) {
        Some(volume) => !volume.is_external,
        None => mount.is_per_replica(),
    };
    let mut names = Vec::from_iter(mounts.iter().filter(starts_empty).flat_map(VolumeMount::volumes));
    names.retain(|name| !stored.has(name));
    names.sort();
    names.dedup();
    names
}

/// Refuses a job whose external volumes neither exist nor will be imported. For a user who may not list them, the leader does.
fn require_external(prepared: &PreparedJob, stored: &StoredVolumes) -> Result<(), CliError> {
    let is_imported = |name: &str| prepared.old_project.as_ref().is_some_and(|old| old.provides(name));
    let mut missing = prepared.external_volumes.clone();
    missing.retain(|name| stored.is_listed && !stored.has(name) && !is_imported(name));
    let (Some(first), namespace) = (missing.first(), &prepared.named.namespace) else {
        return Ok(());
    };
    let message = format!(
        "the Compose file needs external volumes that the namespace {namespace:?} does not have: {}",
        enumerated(&missing)
    );
    Err(CliError::invalid(message).hint(missing_volume_advice(namespace, first)))
}

/// Returns true if a folder is missing, or has only hidden files, such as those that keep it in a repository.
fn lacks_files(folder: &Path) -> bool {
    match folder.read_dir() {
        Ok(entries) => entries
            .flatten()
            .all(|entry| entry.file_name().as_encoded_bytes().starts_with(b".")),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}
