//! Rollouts for untrusted nodes, which report and fetch through a trusted one, by calls between nodes.
//!
//! No trusted node wakes them, so they also report at rest, every few seconds. Rejected: a request that waits for the next
//! rollout. Each would hold a place on two nodes for ever.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::Json;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, Uri};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use revoada_attest::NodeId;
use revoada_content::{BlobInfo, BlobStream, ContentError};
use revoada_core::cluster_file::ClusterFile;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_mesh::files::NodeFileSystem;
use revoada_net::http_body::read_within;
use revoada_node::untrusted::UntrustedMembership;
use revoada_rpc::NodeRpc;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::choice::ProgramFolder;
use super::follower::{RolloutFollower, RolloutSource};
use super::limits::REQUEST_WAIT_MAX;
use super::model::{RolloutOrder, RolloutReport};
use super::prepare::blocking;
use super::service::RolloutService;
use crate::listen::error_response;
use crate::options::NodeOptions;

const PREFIX: &str = "/rollout/";
/// Takes a report, and answers with an order.
const REPORT_PATH: &str = "/rollout/report";
/// Streams the program of the present rollout, and no other blob.
const PROGRAM_PATH: &str = "/rollout/program";
/// The greatest size of a report or of an order.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// The pause between reports at rest is so many times that during a rollout.
const REST_FACTOR: u32 = 8;

/// Answers the requests of untrusted nodes.
pub(super) fn serve(rpc: &NodeRpc, rollout: Arc<RolloutService>) {
    rpc.route(
        PREFIX,
        Arc::new(move |node, request| {
            let rollout = rollout.clone();
            Box::pin(async move {
                let answered = answer(&rollout, node.id, request).await;
                answered.unwrap_or_else(|error| error_response(error.kind, &error.message))
            })
        }),
    );
}

async fn answer(service: &RolloutService, node: NodeId, request: Request) -> Result<Response, ContentError> {
    let missing = || ContentError::new(ErrorKind::NotFound, "there is no such rollout");
    if request.uri().path() == REPORT_PATH {
        let report = read_json(request.into_body()).await?;
        return Ok(Json(service.forward(node, report).await?).into_response());
    }
    let record = service.leader.read().await?.record;
    let record = record.filter(|record| request.uri().path() == PROGRAM_PATH && !record.phase.is_backward());
    let program = record.ok_or_else(missing)?.release.program;
    Ok(Body::from_stream(service.read(program).await?).into_response())
}

fn unavailable(error: impl ToString) -> ContentError {
    ContentError::new(ErrorKind::Unavailable, error.to_string())
}

async fn read_json<T: DeserializeOwned>(body: Body) -> Result<T, ContentError> {
    let bytes = read_within(body, MESSAGE_BYTES_MAX, REQUEST_WAIT_MAX).await;
    serde_json::from_slice(&bytes.map_err(|error| unavailable(ErrorChain(&error)))?)
        .map_err(|error| ContentError::new(ErrorKind::Invalid, error.to_string()))
}

/// Returns the task by which an untrusted node follows rollouts.
pub(crate) fn follow(options: &NodeOptions, cluster_file: &ClusterFile, rpc: &NodeRpc) -> BoxFuture<'static, ()> {
    let source = Arc::new(UntrustedRolloutSource {
        rpc: rpc.clone(),
        cluster_file: cluster_file.clone(),
        files: options.log.files.clone(),
        folder: options.config.folder.clone(),
    });
    let folder = ProgramFolder::of(&options.config.folder);
    Box::pin(RolloutFollower::run(source, folder, Arc::default()))
}

struct UntrustedRolloutSource {
    rpc: NodeRpc,
    cluster_file: ClusterFile,
    files: Arc<dyn NodeFileSystem>,
    folder: PathBuf,
}

impl UntrustedRolloutSource {
    async fn ask(&self, path: &'static str, body: Bytes) -> Result<Body, ContentError> {
        let mut request = || {
            let mut request = Request::new(Body::from(body.clone()));
            (*request.method_mut(), *request.uri_mut()) = (Method::POST, Uri::from_static(path));
            request
        };
        let response = self.rpc.ask_trusted(&mut request).await.map_err(unavailable)?;
        match response.status() {
            status if status.is_success() => Ok(response.into_body()),
            status => Err(unavailable(format!("a trusted node answered {status}"))),
        }
    }
}

#[async_trait]
impl RolloutSource for UntrustedRolloutSource {
    async fn report(&self, report: RolloutReport) -> Result<RolloutOrder, ContentError> {
        let body = serde_json::to_vec(&report).expect("a report has string keys only");
        let answer = timeout(2 * REQUEST_WAIT_MAX, self.ask(REPORT_PATH, body.into())).await;
        read_json(answer.map_err(unavailable)??).await
    }

    /// An untrusted node gets a program only after the trusted ones have kept it.
    async fn began_too_low(&self) -> Result<bool, ContentError> {
        Ok(false)
    }

    async fn rest(&self, pause: Duration) {
        tokio::time::sleep(REST_FACTOR * pause).await;
    }

    async fn read(&self, _: BlobInfo) -> Result<BlobStream, ContentError> {
        let body = self.ask(PROGRAM_PATH, Bytes::new()).await?;
        Ok(body.into_data_stream().map_err(unavailable).boxed())
    }

    /// The node does not restart for a changed declaration, so this reads the newest one that it has stored.
    async fn release_keys(&self) -> Vec<String> {
        let (files, folder) = (self.files.clone(), self.folder.clone());
        let Ok(membership) = blocking(move || UntrustedMembership::read(&*files, &folder)).await else {
            return Vec::new();
        };
        let declaration = match membership.directory.declared {
            Some(declared) => self.cluster_file.read_declaration(&declared.change.text).ok(),
            None => Some(self.cluster_file.declaration().clone()),
        };
        declaration.map_or_else(Vec::new, |declared| declared.strategy().content.release_keys.clone())
    }
}
