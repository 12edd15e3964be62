//! The imports that precede the submission of a job.

use std::io::{self, Seek as _, Write};
use std::path::Path;
use std::time::Duration;

use futures::StreamExt as _;
use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::JobChange;
use revoada_core::error::ErrorKind;
use revoada_core::text::byte_size;
use revoada_jobspec::compose::{RelativeFile, RelativeFolder};
use revoada_scheduler::{SINGLE_FILE, WorkId};
use revoada_volume_archive::{ArchiveError, FolderSurvey, FrameReader, write_file_archive, write_folder_archive};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::copies::{self, ReplicaCopy};
use super::folders::unsendable;
use super::live_replicas;
use crate::commands::apps::ingress::closures::CloseRoutesAnswer;
use crate::commands::apps::job::api::NamedJob;
use crate::commands::apps::job::input::PreparedJob;
use crate::commands::apps::job::rollout::progress;
use crate::commands::apps::job::submit::{expect_revision, node_for_volume};
use crate::commands::apps::volume::create::provide_namespace;
use crate::commands::apps::volume::import::send_archive;
use crate::commands::apps::volume::transfer::warn_of_left_out;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The longest wait for the replicas of a stopped job to end.
const STOP_WAIT_MAX: Duration = Duration::from_secs(600);
const STOP_PAUSE: Duration = Duration::from_millis(200);

/// The files for a volume.
pub(super) enum ImportSource {
    /// A folder, as it was read.
    Folder(RelativeFolder, FolderSurvey),
    /// A single file, which versions before this time leave alone.
    File(RelativeFile, u64),
    /// The volume in which a replica's copy is kept.
    Copy {
        volume: String,
        node: String,
        /// The new volume belongs on the same node.
        stays: bool,
    },
}

pub(super) struct PlannedImport {
    pub volume: String,
    /// The node of the volume whose files it replaces; none for a new volume.
    pub replaced: Option<WorkId>,
    pub source: ImportSource,
}

/// The copies of the replicas, as they were before the first import.
pub struct KeptCopies(Vec<ReplicaCopy>);

/// The steps between the questions about a job and its submission.
#[derive(Default)]
pub struct RelativeSteps {
    imports: Vec<PlannedImport>,
    /// The groups of the stored job whose tasks may write private copies.
    pub(super) groups_with_copies: Vec<String>,
    /// The tasks and targets of the changed copies that the new version lacks, and whose fate is decided.
    pub(super) decided: Vec<(String, String)>,
}

impl RelativeSteps {
    /// Adds an import, in the place of an earlier one into the same volume.
    pub(super) fn add(&mut self, import: PlannedImport) {
        (self.imports).retain(|other| other.volume != import.volume || other.replaced != import.replaced);
        self.imports.push(import);
    }

    /// Returns true if an import fills a volume.
    pub fn fills(&self, volume: &str) -> bool {
        self.imports.iter().any(|import| import.volume == volume)
    }

    pub(super) fn folder_for(&self, volume: &str) -> Option<&FolderSurvey> {
        self.imports.iter().find_map(|import| match &import.source {
            ImportSource::Folder(_, found) if import.volume == volume => Some(found),
            _ => None,
        })
    }

    /// Returns the imports from the copies of replicas, and those from the project.
    fn by_source(&self) -> (Vec<&PlannedImport>, Vec<&PlannedImport>) {
        let is_copy = |import: &&PlannedImport| matches!(import.source, ImportSource::Copy { .. });
        self.imports.iter().partition(is_copy)
    }

    /// Sends the project's folders and files, after the nodes have kept what the replicas have written.
    pub async fn send_files(
        &self,
        context: &CommandContext,
        prepared: &PreparedJob,
        if_revision: Option<u64>,
    ) -> Result<KeptCopies, CliError> {
        if self.imports.is_empty() && self.groups_with_copies.is_empty() {
            return Ok(KeptCopies(Vec::new()));
        }
        let named = &prepared.named;
        let stored = named.find(context).await?;
        expect_revision(if_revision, stored.map_or(0, |job| job.job_modify_index))?;
        let copies = Box::pin(self.decided_copies(context, prepared)).await?;
        copies::keep(context, named, &copies, false).await?;
        if !self.imports.is_empty() {
            // A job that the cluster would refuse gets no volume, and stops nothing.
            provide_namespace(context, &named.namespace).await?;
            node_for_volume(context, prepared, "", None).await?;
        }
        for import in self.by_source().1 {
            Box::pin(import.run(context, prepared)).await?;
        }
        Ok(KeptCopies(copies))
    }

    /// Stops the job if copies of its replicas fill volumes. Returns the revision that the submission has to expect in the place
    /// of `if_revision`.
    pub async fn take_over_copies(
        &self,
        context: &CommandContext,
        prepared: &PreparedJob,
        copies: &KeptCopies,
        if_revision: Option<u64>,
    ) -> Result<Option<u64>, CliError> {
        let (named, (of_copies, of_project)) = (&prepared.named, self.by_source());
        if !of_project.is_empty() || prepared.old_project.is_some() {
            // The replicas have run on during those imports, which may have taken hours.
            Box::pin(self.decided_copies(context, prepared)).await?;
        }
        if of_copies.is_empty() {
            return Ok(if_revision);
        }
        let stored = named.find(context).await?;
        expect_revision(if_revision, stored.as_ref().map_or(0, |job| job.job_modify_index))?;
        let running = stored.filter(|job| !job.stop).map(|job| job.version);
        let stop = CloseRoutesAnswer::YES.add_to(NomadRequest::delete(&["job", &named.name]).repeatable());
        let stopped: JobChange = named.call(context, stop).await?;
        if let Err(error) = Box::pin(import_copies(context, prepared, &copies.0, &of_copies)).await {
            return Err(start_again(context, named, running, error).await);
        }
        Ok(if_revision.map(|_| stopped.job_modify_index))
    }

    /// Returns the copies of the replicas. It fails for a changed one that the new version would drop without a decision.
    async fn decided_copies(
        &self,
        context: &CommandContext,
        prepared: &PreparedJob,
    ) -> Result<Vec<ReplicaCopy>, CliError> {
        if self.groups_with_copies.is_empty() {
            return Ok(Vec::new());
        }
        let named = &prepared.named;
        let replicas = live_replicas(context, named).await?;
        let found = copies::read(context, named, &replicas, &self.groups_with_copies).await?;
        for copy in &found {
            let (task, target) = (&copy.state.task, &copy.state.target);
            let is_decided = self.decided.contains(&(task.clone(), target.clone()));
            if copy.state.is_changed && !is_decided && !copy.goes_on_in(&prepared.job) {
                let message = format!(
                    "{} has begun to write to {target}, and nothing was deployed",
                    copy.holder
                );
                return Err(CliError::new(ErrorKind::Conflict, message).hint("run the same command again"));
            }
        }
        Ok(found)
    }
}

/// Waits until the replicas of a stopped job have ended, and fills volumes from their copies.
async fn import_copies(
    context: &CommandContext,
    prepared: &PreparedJob,
    found: &[ReplicaCopy],
    imports: &[&PlannedImport],
) -> Result<(), CliError> {
    let (named, deadline) = (&prepared.named, tokio::time::Instant::now() + STOP_WAIT_MAX);
    progress(context, &format!("{}: stopping its services", named.name));
    while named.allocations(context).await?.iter().any(|one| !one.has_ended()) {
        if tokio::time::Instant::now() > deadline {
            return Err(CliError::new(ErrorKind::Unavailable, "the services do not stop"));
        }
        tokio::time::sleep(STOP_PAUSE).await;
    }
    // This fails for a copy whose node could not save its last changes.
    copies::keep(context, named, found, false).await?;
    for import in imports {
        Box::pin(import.run(context, prepared)).await?;
    }
    Ok(())
}

/// Submits the version that was `running` again after a failure, and adds the result to that.
async fn start_again(
    context: &CommandContext,
    named: &NamedJob,
    running: Option<u64>,
    mut error: CliError,
) -> CliError {
    let Some(version) = running else { return error };
    let request = NomadRequest::put(&["job", &named.name, "revert"], &json!({"JobVersion": version}));
    let outcome = match named.call::<IgnoredAny>(context, request).await {
        Ok(_) => "its former version starts again, with what it has written",
        Err(_) => "it is stopped, and keeps what it has written: run the same command again",
    };
    error.failure.causes.push(format!("{}: {outcome}", named.name));
    error
}

/// Writes an archive, on a thread that may block.
type ArchiveWriter = Box<dyn FnOnce(&mut dyn Write) -> Result<(), ArchiveError> + Send>;

impl PlannedImport {
    async fn run(&self, context: &CommandContext, prepared: &PreparedJob) -> Result<(), CliError> {
        let named = &prepared.named;
        let node = match (self.replaced, &self.source) {
            (Some(node), _) => node.to_string(),
            (None, ImportSource::Copy { node, stays: true, .. }) => node.clone(),
            (None, _) => node_for_volume(context, prepared, &self.volume, None).await?,
        };
        let (source, size_bytes, write): (&str, Option<u64>, ArchiveWriter) = match &self.source {
            ImportSource::Folder(folder, found) => {
                let (path, identity) = (folder.path.clone(), found.identity.clone());
                let write = move |output: &mut dyn Write| write_folder_archive(&path, &identity, output);
                (
                    folder.source.as_str(),
                    Some(found.bytes),
                    Box::new(write) as ArchiveWriter,
                )
            }
            ImportSource::File(file, submit_ns) => {
                let (path, submit_ns) = (file.path.clone(), *submit_ns);
                let write = move |output: &mut dyn Write| write_file_archive(&path, SINGLE_FILE, submit_ns, output);
                (file.source.as_str(), None, Box::new(write) as ArchiveWriter)
            }
            ImportSource::Copy { volume, node, .. } => {
                (volume.as_str(), None, export(context, named, volume, node).await?)
            }
        };
        let size = size_bytes.map(|bytes| format!(" ({})", byte_size(bytes)));
        let (job, volume, size) = (&named.name, &self.volume, size.unwrap_or_default());
        progress(
            context,
            &format!("{job}: sending {source}{size} to the volume {volume}"),
        );

        let (reader, mut writer) = io::pipe().map_err(|error| CliError::file("cannot open a pipe", &error))?;
        let (report, mut written) = oneshot::channel();
        // The reader reaches the end only after the report. The thread does not keep an interrupted command from exiting.
        std::thread::spawn(move || drop(report.send(write(&mut writer))));
        let request = NomadRequest::put(&["revoada", "volume", volume, "import"], &Value::Null);
        let request = request.with("node", &node);
        let request = named.scoped(request.with("replace", &self.replaced.is_some().to_string()));
        let sent = send_archive(context, &request, Box::new(reader), size_bytes, Path::new(source)).await;
        let ended = sent.map_err(|failure| match written.try_recv() {
            Ok(Err(error)) if !matches!(error, ArchiveError::Stream(_)) => unsendable(source, &error),
            _ => failure,
        })?;
        warn_of_left_out(context, ended.filled.left_out);
        Ok(())
    }
}

/// Reads a volume into a temporary file, and returns the writer of its archive.
async fn export(
    context: &CommandContext,
    named: &NamedJob,
    volume: &str,
    node: &str,
) -> Result<ArchiveWriter, CliError> {
    let request = named.scoped(NomadRequest::get(&["revoada", "volume", volume, "export"]).with("node", node));
    let mut chunks = context
        .call(async |client| client.nomad_download(&request).await)
        .await?;
    let temporary = |error: io::Error| CliError::temporary_file(&error);
    let mut file = tempfile::tempfile().map_err(temporary)?;
    while let Some(chunk) = chunks.next().await {
        let broken =
            |error: io::Error| CliError::because(ErrorKind::Unavailable, format!("cannot read {volume}"), &error);
        file.write_all(&chunk.map_err(broken)?).map_err(temporary)?;
    }
    file.rewind().map_err(temporary)?;
    let checked = FrameReader::new(&mut file).finish();
    checked.map_err(|error| CliError::because(ErrorKind::Unavailable, format!("cannot read {volume}"), &error))?;
    file.rewind().map_err(temporary)?;
    Ok(Box::new(move |output: &mut dyn Write| {
        let copied = io::copy(&mut FrameReader::new(&mut file), output);
        copied.map(drop).map_err(ArchiveError::Stream)
    }))
}
