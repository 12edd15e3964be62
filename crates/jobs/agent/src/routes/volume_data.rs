//! The routes that read, fill and delete volumes of the engine, for exports, imports, moves and backups.

use std::io;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use hyper::Method;
use revoada_core::error::ErrorChain;
use revoada_net::backoff::Backoff;
use revoada_net::http_body::read_within;
use revoada_scheduler::{
    ENGINE_VOLUME_PREFIX, FOLDER_ENGINE, FilledVolume, StandbyGroup, VolumeFootprint, copy_of_engine_name,
};
use revoada_volume_archive::{ArchiveFailure, ArchiveSummary, FilesFootprint};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::limits::REQUEST_TIME_MAX;
use super::request::{ClientAnswer, ClientQuery, ClientRefusal, JSON, typed_answer};
use crate::allocation::AgentShared;
use crate::backup::messages::VolumeRestoreOrder;
use crate::containers::engine::EngineClient;
use crate::containers::files_program;
use crate::driver::CommandLine;
use crate::subprocess::{OutputPipe, SessionLeader};
use crate::volume_program::{FOOTPRINT, IMPORT, RECEIVE, SEND, SEND_CHANGING};
use crate::volumes::KEEP_ROOT;
use crate::{NodeAgent, backup};

/// The size of one read from the program.
const CHUNK_BYTES: usize = 128 << 10;
/// The most bytes that are read of the program's result or error.
const RESULT_BYTES_MAX: u64 = 16 << 10;
/// The most parts of archives that wait for the leader.
const PARTS_WAITING_MAX: usize = 8;
/// The largest order for a backup or a restore.
const ORDER_BYTES_MAX: usize = 16 << 20;
/// The longest wait for the end of containers that the cluster counts as stopped or lost.
const CONTAINERS_WAIT_MAX: Duration = Duration::from_secs(45);

pub(super) fn failed(error: impl std::error::Error + 'static) -> ClientRefusal {
    ClientRefusal::failed(ErrorChain(&error).to_string())
}

/// A volume of the engine, which need not exist.
struct EngineVolume<'a> {
    agent: &'a AgentShared,
    /// None for a plain folder.
    engine: Option<Arc<EngineClient>>,
    name: &'a str,
}

pub(super) async fn answer(agent: &AgentShared, request: Request) -> ClientAnswer {
    let (head, body) = request.into_parts();
    let query = ClientQuery::parse(head.uri.query().unwrap_or_default());
    let name = query.text("name").filter(|name| name.starts_with(ENGINE_VOLUME_PREFIX));
    let volume = EngineVolume {
        agent,
        name: name.ok_or_else(|| ClientRefusal::invalid("must provide the engine's name of a volume"))?,
        engine: agent.volumes.engine().await.map_err(failed)?,
    };
    match (&head.method, query.required("purpose", "a purpose")?) {
        (&Method::GET, "export") => volume.send(SEND).await,
        (&Method::GET, "export-changing") => volume.send(SEND_CHANGING).await,
        (&Method::GET, "move") => {
            volume.wait_until_unused().await?;
            volume.send(SEND).await
        }
        (&Method::GET, "deployed-files") => volume.deployed_files().await,
        (&Method::GET, "confirm") => volume.folder().await.map(|_| Default::default()),
        (&Method::GET, "measure") => {
            let footprint = volume.measure().await?;
            Ok(typed_answer(
                JSON,
                serde_json::to_vec(&footprint).map_err(failed)?.into(),
            ))
        }
        (&Method::PUT, "move") => volume.fill(RECEIVE, body).await,
        (&Method::PUT, "import") => volume.fill(IMPORT, body).await,
        (&Method::PUT, "restore") => volume.restore(body).await,
        (&Method::DELETE, "delete") => volume.delete().await,
        _ => Err(ClientRefusal::not_found("resource not found")),
    }
}

pub(super) async fn read_order<T: DeserializeOwned>(body: Body) -> Result<T, ClientRefusal> {
    let order = read_within(body, ORDER_BYTES_MAX, REQUEST_TIME_MAX)
        .await
        .map_err(failed)?;
    // The parser's message could quote a credential.
    serde_json::from_slice(&order).map_err(|_| ClientRefusal::invalid("the order is not valid"))
}

/// Backs up volumes, and answers with a line of JSON for each event. The backup ends when the answer is dropped.
pub(super) async fn back_up(agent: NodeAgent, body: Body) -> ClientAnswer {
    let (order, (events, received)) = (read_order(body).await?, tokio::sync::mpsc::unbounded_channel());
    let work = tokio::spawn(async move {
        let work = backup::back_up_unless_shutting_down(agent.shared(), order, &events);
        agent.shared().detached.run_until_cancelled(Box::pin(work)).await
    });
    let lines = stream::unfold((received, AbortOnDropHandle::new(work)), |(mut received, work)| async {
        let line = serde_json::to_string(&received.recv().await?).map(|json| json + "\n");
        Some((line, (received, work)))
    });
    Ok(typed_answer("application/x-ndjson", Body::from_stream(lines)))
}

/// Answers with the archives of volumes, for the backup of an untrusted node. The work ends when the answer is dropped.
pub(super) async fn archives(agent: NodeAgent, body: Body) -> ClientAnswer {
    let (order, (output, received)) = (
        read_order(body).await?,
        tokio::sync::mpsc::channel::<Bytes>(PARTS_WAITING_MAX),
    );
    let work = tokio::spawn(async move {
        let work = backup::archive_unless_shutting_down(agent.shared(), order, &output);
        agent.shared().detached.run_until_cancelled(Box::pin(work)).await
    });
    let parts = stream::unfold((received, AbortOnDropHandle::new(work)), |(mut received, work)| async {
        let part = received.recv().await?;
        Some((io::Result::Ok(part), (received, work)))
    });
    Ok(typed_answer("application/octet-stream", Body::from_stream(parts)))
}

/// Pulls the images of a group, and answers with the folders that they declare as volumes and that no mount covers. The pull
/// goes on if the answer is dropped, because the group will need its images.
pub(super) async fn of_images(agent: NodeAgent, body: Body) -> ClientAnswer {
    let standby: StandbyGroup = read_order(body).await?;
    let pull = tokio::spawn(async move {
        let pull = crate::standby::pull(agent.shared(), &standby);
        agent.shared().detached.run_until_cancelled(Box::pin(pull)).await
    });
    let pulled = pull.await.map_err(failed)?;
    let images = pulled
        .ok_or_else(|| ClientRefusal::failed("the node is stopping"))?
        .map_err(failed)?;
    let folders: Vec<String> = images.into_iter().flat_map(|image| image.kept_folders).collect();
    Ok(typed_answer(JSON, serde_json::to_vec(&folders).map_err(failed)?.into()))
}

/// A running `revoada task volume`. Dropping it kills it.
struct VolumeProgram {
    _process: SessionLeader,
    output: UnixStream,
    errors: tokio::net::unix::pipe::Receiver,
}

/// Returns the agent's end of a connection, and a program's. It holds more than a pipe does.
fn socket_pair() -> io::Result<(UnixStream, Stdio)> {
    let (near, far) = std::os::unix::net::UnixStream::pair()?;
    near.set_nonblocking(true)?;
    Ok((UnixStream::from_std(near)?, OwnedFd::from(far).into()))
}

async fn read_rest(stream: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    let mut bytes = Vec::new();
    drop(stream.take(RESULT_BYTES_MAX).read_to_end(&mut bytes).await);
    bytes
}

impl VolumeProgram {
    fn start(command: &CommandLine, input: Stdio) -> io::Result<Self> {
        let ((output, its_output), errors) = (socket_pair()?, OutputPipe::open()?);
        Ok(Self {
            _process: SessionLeader::start(command, [input, its_output, errors.writer.into()], false)?,
            output,
            errors: errors.reader,
        })
    }

    async fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        Ok((self.output.read_buf(&mut chunk).await? > 0).then(|| chunk.freeze()))
    }

    /// Waits for the result that the program writes in JSON.
    async fn result<T: DeserializeOwned>(mut self) -> Result<T, ClientRefusal> {
        let output = read_rest(&mut self.output).await;
        let Ok(result) = serde_json::from_slice::<Result<T, ArchiveFailure>>(&output) else {
            return Err(self.crash().await);
        };
        result.map_err(|failure| ClientRefusal::invalid(failure.message))
    }

    /// Returns the refusal for a program that has ended without a result.
    async fn crash(mut self) -> ClientRefusal {
        let errors = read_rest(&mut self.errors).await;
        let reason = String::from_utf8_lossy(errors.trim_ascii());
        ClientRefusal::failed(format!("`revoada task volume` ended without a result: {reason}"))
    }
}

impl EngineVolume<'_> {
    async fn folder(&self) -> Result<String, ClientRefusal> {
        let Some(engine) = self
            .engine
            .as_ref()
            .filter(|_| copy_of_engine_name(self.name).is_none())
        else {
            let files = self.agent.volumes.folder_of(self.name).await.map_err(failed)?;
            return Ok(files.to_string_lossy().into_owned());
        };
        let question = ["volume", "inspect", "--format={{.Mountpoint}}", self.name];
        engine.ask(&question).await.map_err(failed)
    }

    fn launcher(&self) -> Result<CommandLine, ClientRefusal> {
        let launcher = crate::volume_program::launcher(&self.agent.settings.program, self.engine.as_deref());
        launcher.map_err(|refusal| ClientRefusal::invalid(refusal.to_string()))
    }

    async fn create(&self) -> Result<(), ClientRefusal> {
        self.launcher()?;
        let is_podman = self.engine.as_ref().is_some_and(|engine| engine.is_podman);
        let options: &[&str] = if is_podman { KEEP_ROOT } else { &[] };
        self.agent.volumes.create(self.name, options).await.map_err(failed)
    }

    async fn start(&self, mode: &str, input: Stdio) -> Result<VolumeProgram, ClientRefusal> {
        let (mut command, folder) = (self.launcher()?, self.folder().await?);
        command
            .arguments
            .extend(["task", "volume", mode, &folder].map(str::to_owned));
        VolumeProgram::start(&command, input).map_err(failed)
    }

    async fn deployed_files(&self) -> ClientAnswer {
        let engine = self.engine.as_deref();
        let engine = engine.ok_or_else(|| ClientRefusal::invalid("this node runs no Compose services"))?;
        let files = files_program::examine(engine, self.launcher()?, &self.folder().await?).await;
        let json = serde_json::to_vec(&files.map_err(failed)?).map_err(failed)?;
        Ok(typed_answer(JSON, json.into()))
    }

    async fn wait_until_unused(&self) -> Result<(), ClientRefusal> {
        // The leader has waited for the Pods of a plain folder.
        let Some(engine) = &self.engine else { return Ok(()) };
        let mut filters = vec![format!("--filter=volume={}", self.name)];
        if copy_of_engine_name(self.name).is_some() {
            filters.push(format!(
                "--filter=label={}",
                crate::containers::identity::mirror_label(self.name)
            ));
        }
        let deadline = Instant::now() + CONTAINERS_WAIT_MAX;
        let mut pauses = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
        loop {
            let mut users = Vec::new();
            for filter in &filters {
                users.push(
                    engine
                        .ask(&["ps", "--format={{.Names}}", filter])
                        .await
                        .map_err(failed)?,
                );
            }
            match users.iter().flat_map(|names| names.lines()).next() {
                None => return Ok(()),
                Some(user) if Instant::now() > deadline => {
                    return Err(ClientRefusal::invalid(format!(
                        "the container {user} still uses the volume"
                    )));
                }
                Some(_) => pauses.wait().await,
            }
        }
    }

    async fn send(&self, mode: &str) -> ClientAnswer {
        let mut program = self.start(mode, Stdio::null()).await?;
        let Some(first) = program.next_chunk().await.map_err(failed)? else {
            return Err(program.crash().await);
        };
        let rest = stream::try_unfold(program, |mut program| async {
            io::Result::Ok(program.next_chunk().await?.map(|chunk| (chunk, program)))
        });
        let body = Body::from_stream(stream::iter([Ok(first)]).chain(rest));
        Ok(typed_answer("application/octet-stream", body))
    }

    /// Creates the volume, and answers when it has the files of the archive in `body` on its disk.
    async fn fill(&self, mode: &str, body: Body) -> ClientAnswer {
        self.create().await?;
        let (mut input, its_input) = socket_pair().map_err(failed)?;
        let program = self.start(mode, its_input).await?;
        let feed = async move {
            let mut chunks = body.into_data_stream();
            while let Some(chunk) = chunks.next().await {
                // A program that stops reading has a reason.
                if input.write_all(&chunk?).await.is_err() {
                    break;
                }
            }
            Ok::<_, axum::Error>(())
        };
        feed.await.map_err(failed)?;
        let summary: ArchiveSummary = program.result().await?;
        if mode == IMPORT && summary.files == 0 {
            self.leave_owner_open().await?;
        }
        // A move replaces no mirrored volume.
        let footprint = match mode {
            RECEIVE => None,
            _ => self.measure().await.ok(),
        };
        self.filled(&summary, footprint)
    }

    async fn measure(&self) -> Result<VolumeFootprint, ClientRefusal> {
        let program = self.start(FOOTPRINT, Stdio::null()).await?;
        let FilesFootprint { inodes, blocks } = program.result::<FilesFootprint>().await?;
        Ok(VolumeFootprint { inodes, blocks })
    }

    /// Lets the first container of an empty volume set its owner, as for any new volume. Docker does that by itself.
    async fn leave_owner_open(&self) -> Result<(), ClientRefusal> {
        if self.engine.as_ref().is_some_and(|engine| engine.is_podman) {
            self.agent.volumes.remove(self.name).await.map_err(failed)?;
            self.agent.volumes.create(self.name, &[]).await.map_err(failed)?;
        }
        Ok(())
    }

    /// Creates the volume, and answers when it has the files of the snapshot that `body` names on its disk.
    async fn restore(&self, body: Body) -> ClientAnswer {
        let order: VolumeRestoreOrder = read_order(body).await?;
        if order.is_archive {
            let archive = backup::archives::stored_archive(self.agent, order).map_err(failed)?;
            return self.fill(IMPORT, Body::from_stream(archive)).await;
        }
        self.create().await?;
        let restored = backup::restore(self.agent, self.name, order).await.map_err(failed)?;
        let footprint = self.measure().await.ok();
        self.filled(&restored, footprint)
    }

    fn filled(&self, summary: &ArchiveSummary, footprint: Option<VolumeFootprint>) -> ClientAnswer {
        let filled = FilledVolume {
            engine: self
                .engine
                .as_ref()
                .map_or(FOLDER_ENGINE, |engine| engine.kind())
                .to_owned(),
            files: summary.files,
            bytes: summary.bytes,
            left_out: summary.left_out,
            footprint,
        };
        Ok(typed_answer(JSON, serde_json::to_vec(&filled).map_err(failed)?.into()))
    }

    async fn delete(&self) -> ClientAnswer {
        let assignment = Arc::clone(&self.agent.assignment.borrow());
        if assignment.volumes.iter().any(|record| record.engine_name == self.name) {
            return Err(ClientRefusal::invalid("a record of the cluster names this volume"));
        }
        self.agent.volumes.remove(self.name).await.map_err(failed)?;
        Ok(Default::default())
    }
}
