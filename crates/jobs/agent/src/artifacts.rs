//! The files that a task downloads before it starts.
//!
//! A download goes to a folder that no task reaches, is verified there, and only then is written to its destination. Rejected:
//! unpacking while it arrives, which would hand a task files whose checksum turns out wrong.

mod git;
mod http;
mod limits;
mod source;
#[cfg(test)]
mod tests;
mod unpack;

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use revoada_core::error::ErrorChain;
use revoada_net::tls::ServerTrust;
use revoada_net::web_client::{WebClient, WebError};
use revoada_scheduler::{StringMap, TaskArtifact};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use self::limits::{ARTIFACT_TIME_MAX, DOWNLOAD_BYTES_MAX};
use self::source::{ArtifactChecksum, ArtifactSource};
use self::unpack::ArtifactWriter;
use crate::clock::since_epoch;
use crate::confined::{ConfinedFolder, ConfinedSubfolder};
use crate::driver::TaskSetupError;
use crate::outbound;
use crate::task::TaskContext;

/// The reason why an artifact is not in its place.
#[derive(Debug)]
struct ArtifactError {
    reason: String,
    /// Another attempt may work.
    is_recoverable: bool,
}

impl ArtifactError {
    fn refused(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            is_recoverable: false,
        }
    }

    fn failed(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            is_recoverable: true,
        }
    }
}

impl From<io::Error> for ArtifactError {
    fn from(error: io::Error) -> Self {
        Self {
            reason: error.to_string(),
            is_recoverable: error.kind() != io::ErrorKind::PermissionDenied,
        }
    }
}

impl From<WebError> for ArtifactError {
    fn from(error: WebError) -> Self {
        match error {
            WebError::Forbidden { host, source } => outbound::host_failure(&host, source).into(),
            WebError::Url(_) | WebError::Location(_) => Self::refused(error.to_string()),
            _ => Self::failed(ErrorChain(&error).to_string()),
        }
    }
}

/// A folder for one download, which is deleted with this value.
struct StagingFolder(PathBuf);

impl StagingFolder {
    async fn create(task: &TaskContext) -> io::Result<Self> {
        let path = task
            .of
            .runtime
            .join(format!("artifact-{}-{}", task.spec.name, since_epoch().as_nanos()));
        spawn_blocking(|| {
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&path)
                .map(|()| Self(path))
        })
        .await?
    }
}

impl Drop for StagingFolder {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        // The allocation's collection deletes what this leaves.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(|| std::fs::remove_dir_all(path));
        }
    }
}

/// The place of an artifact.
struct ArtifactDestination {
    allocation: PathBuf,
    /// The name of its task.
    task: String,
    /// Its path in the allocation's folder.
    path: PathBuf,
    /// The path names a file, not a folder.
    is_file: bool,
    abandoned: CancellationToken,
}

impl ArtifactDestination {
    /// Creates its folder. It blocks.
    fn writer(&self, part: &str, room_bytes: u64) -> Result<ArtifactWriter, ArtifactError> {
        let (folder, single) = match self.path.parent().zip(self.path.file_name()).filter(|_| self.is_file) {
            Some((folder, name)) => (folder, Some(name.into())),
            None => (self.path.as_path(), None),
        };
        // An archive has links, and the container driver relies on no task making any in the folder of another.
        let ConfinedSubfolder { opened, path: place } = ConfinedFolder::open(&self.allocation)?.make_folder(folder)?;
        if !place.starts_with(&self.task) && !place.starts_with("alloc") {
            return Err(ArtifactError::refused(
                "the destination is outside the task's folder; use one such as local/, or ../alloc/ to share it",
            ));
        }
        Ok(ArtifactWriter {
            folder: opened,
            single,
            part: unpack::plain_name(part.as_ref())?,
            room_bytes,
            seen: 0,
            written: 0,
            abandoned: self.abandoned.clone(),
        })
    }
}

/// Downloads, verifies and unpacks a task's artifacts. Dropping the future ends that.
pub(crate) async fn download(task: &TaskContext) -> Result<(), TaskSetupError> {
    for artifact in &task.spec.artifacts {
        let late = |_| {
            Err(ArtifactError::failed(format!(
                "timed out after {} minutes",
                ARTIFACT_TIME_MAX.as_secs() / 60
            )))
        };
        let fetched = tokio::time::timeout(ARTIFACT_TIME_MAX, Box::pin(fetch(task, artifact))).await;
        fetched.unwrap_or_else(late).map_err(|error| TaskSetupError {
            message: format!(
                "failed to download artifact {:?}: {}",
                without_secrets(&artifact.getter_source),
                error.reason
            ),
            is_recoverable: error.is_recoverable,
        })?;
    }
    Ok(())
}

/// Returns a source without its user, password and query.
fn without_secrets(source: &str) -> String {
    let source = source.split('?').next().unwrap_or_default();
    let Some((scheme, rest)) = source.split_once("://") else {
        return source.to_owned();
    };
    let (server, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    format!("{scheme}://{}{path}", server.rsplit('@').next().unwrap_or_default())
}

async fn fetch(task: &TaskContext, artifact: &TaskArtifact) -> Result<(), ArtifactError> {
    let interpolated = |map: &StringMap| -> StringMap {
        map.iter()
            .map(|(name, value)| (name.clone(), task.interpolate(value)))
            .collect()
    };
    let source = ArtifactSource::parse(
        &task.interpolate(&artifact.getter_source),
        &interpolated(&artifact.getter_options),
    )?;
    let headers = interpolated(&artifact.getter_headers);
    let archive = if source.is_git { None } else { source.archive()? };
    let is_file = match artifact.getter_mode.as_str() {
        "dir" if !source.is_git && archive.is_none() => {
            return Err(ArtifactError::refused("mode \"dir\" needs an archive or a repository"));
        }
        "" | "any" | "dir" => false,
        "file" => true,
        mode => {
            return Err(ArtifactError::refused(format!(
                "invalid mode {mode:?}; use any, file or dir"
            )));
        }
    };
    let path = Some(artifact.relative_dest.as_str()).filter(|path| !path.is_empty());
    let destination = ArtifactDestination {
        allocation: task.of.folder.clone(),
        task: task.spec.name.clone(),
        path: task.path_in_allocation(path.unwrap_or("local")),
        is_file,
        abandoned: CancellationToken::new(),
    };
    let _abandon = destination.abandoned.clone().drop_guard();
    let staging = StagingFolder::create(task).await?;
    let client = WebClient::new(task.of.settings.proxies.clone(), ServerTrust::System);
    let install: Box<dyn FnOnce() -> Result<(), ArtifactError> + Send> = if source.is_git {
        git::check_out(&client, &source, &headers, artifact.may_use_loopback(), &staging.0).await?;
        let root = staging.0.clone();
        Box::new(move || destination.writer(&source.folder, DOWNLOAD_BYTES_MAX)?.tree(&root))
    } else {
        let checksum = source.option("checksum").map(ArtifactChecksum::parse).transpose()?;
        let path = staging.0.join("download");
        http::fetch(
            &client,
            &source.address,
            &headers,
            artifact.may_use_loopback(),
            tokio::fs::File::create(&path).await?.into_std().await,
        )
        .await?;
        Box::new(move || {
            let mut file = File::open(path)?;
            checksum.map_or(Ok(()), |checksum| checksum.verify(&file))?;
            file.rewind()?;
            let mut writer = destination.writer(&source.folder, unpack::room_for(file.metadata()?.len()))?;
            writer.download(file, &source.file_name(), archive)
        })
    };
    spawn_blocking(install).await.map_err(io::Error::from)?
}
