//! The leader's work on moves and imports: it takes the steps that the scheduler names, and relays the archives.
//!
//! Agents answer only trusted nodes, and the archive passes through the leader. So an untrusted node receives only a volume that
//! is moved to it, and can ask no other node for one. The work ends with the term, and the next leader begins a new attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use revoada_core::error::ErrorChain;
use revoada_net::http_body::read_within;
use revoada_scheduler::{
    EngineCopy, FilledVolume, TransferCommand, TransferPhase, TransferStep, VolumeTransfer, WorkCommand, WorkId,
    WorkState,
};
use tokio::sync::{oneshot, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::limits::{
    AGENT_WAIT_MAX, BODY_BYTES_INLINE_MAX, TRANSFER_PAUSES, TRANSFER_STALL_MAX, UPLOAD_WAIT_MAX, VOLUME_DELETE_WAIT_MAX,
};
use crate::{JobsCluster, WorkFailure};

/// The reason why a step has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error("the connection to the node {0} failed")]
    Unreachable(String, #[source] io::Error),
    #[error("{node}: {text}")]
    Refused { node: String, text: String },
    #[error("the archive did not arrive")]
    NoUpload,
    #[error("the archive broke off")]
    Broken(#[source] io::Error),
    #[error(transparent)]
    Cluster(#[from] WorkFailure),
}

/// The transfers of one term.
pub(crate) struct TransferRunner {
    cluster: Arc<dyn JobsCluster>,
    /// The uploads of imports, until their attempts begin.
    uploads: watch::Sender<BTreeMap<WorkId, Mutex<Body>>>,
    sent_bytes: Mutex<BTreeMap<WorkId, Arc<AtomicU64>>>,
}

/// Sends a request about a volume to the agent of its node, and returns the body of its success.
pub(crate) async fn ask_about(
    cluster: &dyn JobsCluster,
    copy: &EngineCopy,
    method: Method,
    purpose: &str,
    body: Body,
) -> Result<Body, TransferError> {
    let unreachable = |error| TransferError::Unreachable(copy.node_name.clone(), error);
    let name = percent_encoding::utf8_percent_encode(&copy.engine_name, percent_encoding::NON_ALPHANUMERIC);
    let request = Request::builder().method(method);
    let request = request
        .uri(format!("/v1/client/volume-data?name={name}&purpose={purpose}"))
        .body(body);
    let request = request.map_err(io::Error::other).map_err(unreachable)?;
    let response = cluster.ask_agent(copy.node, request).await.map_err(unreachable)?;
    if response.status().is_success() {
        return Ok(response.into_body());
    }
    let text = read_within(response.into_body(), BODY_BYTES_INLINE_MAX, AGENT_WAIT_MAX).await;
    Err(TransferError::Refused {
        node: copy.node_name.clone(),
        text: String::from_utf8_lossy(&text.map_err(|error| unreachable(error.into()))?).into_owned(),
    })
}

/// Returns `body`, which counts its bytes and fails if it stands still. `broken` gets the reason of its failure.
fn metered(body: Body, sent_bytes: Arc<AtomicU64>, broken: oneshot::Sender<io::Error>) -> Body {
    let open = (body.into_data_stream(), sent_bytes, broken);
    Body::from_stream(stream::try_unfold(open, |(mut chunks, sent_bytes, broken)| async {
        let error = match tokio::time::timeout(TRANSFER_STALL_MAX, chunks.next()).await {
            Ok(Some(Ok(chunk))) => {
                sent_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
                return Ok(Some((chunk, (chunks, sent_bytes, broken))));
            }
            Ok(None) => return Ok(None),
            Ok(Some(Err(error))) => io::Error::other(error.into_inner()),
            Err(elapsed) => elapsed.into(),
        };
        drop(broken.send(error));
        Err(io::Error::from(io::ErrorKind::ConnectionAborted))
    }))
}

impl TransferRunner {
    pub fn new(cluster: Arc<dyn JobsCluster>) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            uploads: watch::Sender::default(),
            sent_bytes: Mutex::default(),
        })
    }

    /// Runs the transfers until the cluster's channel of states closes, or the result is dropped.
    pub fn start(self: &Arc<Self>) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(tokio::spawn(Arc::clone(self).run()))
    }

    /// Returns the bytes that the present attempt of a transfer has sent.
    pub fn sent_bytes(&self, id: WorkId) -> u64 {
        let counters = self.sent_bytes.lock();
        counters.get(&id).map_or(0, |sent| sent.load(Ordering::Relaxed))
    }

    /// Offers the archive of an import, and returns when the import has ended or this node no longer leads.
    pub async fn upload(&self, id: WorkId, archive: Body) {
        self.uploads.send_modify(|uploads| {
            uploads.entry(id).or_insert(Mutex::new(archive));
        });
        let has_ended = |state: &Arc<WorkState>| state.get::<VolumeTransfer>(&id).is_none_or(|one| !one.is_active());
        drop(self.cluster.states().wait_for(has_ended).await);
        self.take_upload(id);
    }

    fn take_upload(&self, id: WorkId) -> Option<Body> {
        let mut upload = None;
        self.uploads.send_modify(|uploads| upload = uploads.remove(&id));
        upload.map(Mutex::into_inner)
    }

    async fn run(self: Arc<Self>) {
        let (mut states, mut running, mut ids) = (self.cluster.states(), FuturesUnordered::new(), BTreeSet::new());
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            for transfer in state.all::<VolumeTransfer>() {
                if (transfer.is_active() || !transfer.obsolete.is_empty()) && ids.insert(transfer.id) {
                    running.push(Box::pin(self.follow(transfer.id)));
                }
            }
            drop(state);
            tokio::select! {
                Some(id) = running.next() => drop(ids.remove(&id)),
                changed = states.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Takes the steps of a transfer until it needs no more, and returns its id.
    async fn follow(&self, id: WorkId) -> WorkId {
        let (mut states, mut pauses) = (self.cluster.states(), TRANSFER_PAUSES);
        loop {
            let step = states.borrow_and_update().transfer_step(id);
            let result = match step {
                None => break,
                Some(TransferStep::Wait) if states.changed().await.is_err() => std::future::pending().await,
                Some(TransferStep::Wait) => Ok(()),
                Some(TransferStep::Execute(command)) => self.execute(command).await,
                Some(TransferStep::Copy) => self.copy_or_fail(id).await,
                Some(TransferStep::Delete { obsolete, valid }) => self.delete(id, obsolete, valid).await,
            };
            if let Err(error) = result {
                tracing::info!(transfer = %id, error = %ErrorChain(&error), "a step of a volume's transfer is repeated");
                pauses.wait().await;
            }
        }
        self.take_upload(id);
        id
    }

    async fn execute(&self, command: TransferCommand) -> Result<(), TransferError> {
        self.cluster.execute(WorkCommand::Transfer(command)).await?;
        Ok(())
    }

    /// Makes one attempt. It is dropped as soon as the scheduler names another step.
    async fn copy_or_fail(&self, id: WorkId) -> Result<(), TransferError> {
        self.execute(TransferCommand::BeginCopy(id)).await?;
        let mut states = self.cluster.states();
        let transfer = states.borrow().get::<VolumeTransfer>(&id).cloned();
        let Some(transfer) = transfer.filter(|transfer| transfer.phase == TransferPhase::Copying) else {
            return Ok(());
        };
        let is_overtaken = |state: &Arc<WorkState>| !matches!(state.transfer_step(id), Some(TransferStep::Copy));
        let filled = tokio::select! {
            filled = self.fill(&transfer) => Some(filled),
            () = async { drop(states.wait_for(is_overtaken).await) } => None,
        };
        self.sent_bytes.lock().remove(&id);
        let error = match filled {
            None => return Ok(()),
            Some(Err(error)) => error,
            Some(Ok(filled)) => {
                let finish = TransferCommand::Finish {
                    transfer: id,
                    engine_name: transfer.target.engine_name.clone(),
                    filled,
                };
                return self.execute(finish).await;
            }
        };
        let reason = ErrorChain(&error).to_string();
        self.execute(TransferCommand::Fail { transfer: id, reason }).await
    }

    async fn fill(&self, transfer: &VolumeTransfer) -> Result<FilledVolume, TransferError> {
        let (cluster, id, target) = (&*self.cluster, transfer.id, &transfer.target);
        let (archive, purpose) = match transfer.original.as_ref().filter(|_| !transfer.is_import) {
            Some(original) => {
                let archive = ask_about(cluster, original, Method::GET, "move", Body::empty());
                (archive.await?, "move")
            }
            None => {
                let mut uploads = self.uploads.subscribe();
                let arrival = async { drop(uploads.wait_for(|uploads| uploads.contains_key(&id)).await) };
                drop(tokio::time::timeout(UPLOAD_WAIT_MAX, arrival).await);
                let purpose = if transfer.restored.is_some() {
                    "restore"
                } else {
                    "import"
                };
                (self.take_upload(id).ok_or(TransferError::NoUpload)?, purpose)
            }
        };
        let (sent_bytes, (broken, mut has_broken)) = (Arc::new(AtomicU64::new(0)), oneshot::channel());
        self.sent_bytes.lock().insert(id, Arc::clone(&sent_bytes));
        let answer = ask_about(
            cluster,
            target,
            Method::PUT,
            purpose,
            metered(archive, sent_bytes, broken),
        )
        .await;
        if let Ok(error) = has_broken.try_recv() {
            return Err(match transfer.original.as_ref().filter(|_| !transfer.is_import) {
                Some(original) => TransferError::Unreachable(original.node_name.clone(), error),
                None => TransferError::Broken(error),
            });
        }
        let answer = read_within(answer?, BODY_BYTES_INLINE_MAX, AGENT_WAIT_MAX).await;
        let filled = answer
            .map_err(io::Error::from)
            .and_then(|json| Ok(serde_json::from_slice(&json)?));
        filled.map_err(|error| TransferError::Unreachable(target.node_name.clone(), error))
    }

    async fn delete(&self, id: WorkId, copy: EngineCopy, valid: Option<EngineCopy>) -> Result<(), TransferError> {
        let (cluster, empty) = (&*self.cluster, Body::empty);
        let deletion = async {
            if let Some(valid) = &valid {
                drop(ask_about(cluster, valid, Method::GET, "confirm", empty()).await?);
            }
            ask_about(cluster, &copy, Method::DELETE, "delete", empty())
                .await
                .map(drop)
        };
        let deleted = tokio::time::timeout(VOLUME_DELETE_WAIT_MAX, deletion).await;
        deleted.map_err(|elapsed| TransferError::Unreachable(copy.node_name.clone(), elapsed.into()))??;
        self.execute(TransferCommand::Forget { transfer: id, copy }).await
    }
}
