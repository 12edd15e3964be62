//! Machines that are not members yet: a request to join, its answer, and the check that a member reaches them.
//!
//! A joiner has a key but no cluster, so there is no hello to exchange and no gate that could admit it. It has a
//! protocol of its own, with one request and one answer, and reaches nothing else. A member that is asked connects back
//! with the same protocol, sends nothing, and closes the connection: the handshake has verified that the joiner listens
//! at its address. Rejected: an HTTP endpoint for joining. It would need a certificate that the joiner can verify, and
//! the keys of the nodes are one already.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::SinkExt as _;
use futures::future::BoxFuture;
use revoada_attest::NodeId;
use revoada_core::limits;

use super::{CountedFrames, NodeWire, SecuredConnection, next_frame};
use super::{FramedStream, FramesOf, NodeConnectError, NodeProtocol, NodeRefusal, NodeRefusalKind, NodeTransport};
use crate::runtime::Runtime;

/// A value that only the two ends of one connection can compute. A signature over it is worthless on any other connection
/// (RFC 9266).
pub type ChannelBinding = [u8; 32];

/// A machine that asks to join.
#[derive(Debug, Clone)]
pub struct JoinerRequest {
    /// Its key, verified by the handshake.
    pub key: NodeId,
    /// Its address according to the socket; the port is that of the connection.
    pub address: SocketAddr,
    /// The binding of its connection.
    pub binding: ChannelBinding,
    /// Its request.
    pub body: Bytes,
}

/// Answers joining machines.
pub type JoinHandler = Arc<dyn Fn(JoinerRequest) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// A joiner whose request has been read.
pub(super) struct WaitingJoiner<F> {
    pub request: JoinerRequest,
    pub frames: F,
}

/// The reply of a member to a machine that is not one.
#[derive(Debug)]
pub struct MemberReply {
    /// The member's key, verified by the handshake.
    pub member: NodeId,
    /// The encoded answer.
    pub answer: Bytes,
}

impl<R: Runtime> NodeTransport<R> {
    /// Sets the handler of join requests. Without one, such connections are closed after the handshake.
    pub fn set_join_handler(&self, join_handler: JoinHandler) {
        *self.join_handler.lock() = Some(join_handler);
    }

    /// Reads the request of a joiner. A member that only checks that this node listens sends none.
    pub(super) async fn read_joiner(
        &self,
        key: NodeId,
        address: SocketAddr,
        mut frames: <R::Wire as NodeWire>::Frames,
    ) -> io::Result<WaitingJoiner<FramesOf<R>>> {
        let binding = frames.binding()?;
        frames.allow(limits::JOIN_REQUEST_BYTES_MAX);
        let body = next_frame(&mut frames).await?.freeze();
        let request = JoinerRequest {
            key,
            address,
            binding,
            body,
        };
        // Anybody can make a new key, so none gets counters of its own.
        let frames = CountedFrames::new(frames, Arc::default());
        Ok(WaitingJoiner { request, frames })
    }

    /// Answers a joiner.
    pub(super) async fn answer_joiner(&self, joiner: WaitingJoiner<FramesOf<R>>) {
        let WaitingJoiner { request, mut frames } = joiner;
        let Some(join_handler) = self.join_handler.lock().clone() else {
            return;
        };
        let address = request.address;
        frames.allow(limits::JOIN_ANSWER_BYTES_MAX);
        let answer = async {
            let answer = join_handler(request).await;
            frames.send(answer).await?;
            // Waits until the joiner has read it and closes the connection.
            drop(next_frame(&mut frames).await);
            io::Result::Ok(())
        };
        match R::timeout(Duration::from_millis(limits::JOIN_ANSWER_MS_MAX), answer).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%address, %error, "a joining machine did not read the response"),
            Err(_) => tracing::debug!(%address, "a join request timed out"),
        }
    }

    /// Asks the member at `address` to let this node join. `request` gets the member's key and the binding of the
    /// connection.
    ///
    /// # Errors
    /// [`NodeConnectError`]. If the connection failed after the request was sent, the request may have been granted;
    /// repeating it is safe.
    pub async fn ask_to_join(
        &self,
        address: SocketAddr,
        expected: Option<NodeId>,
        request: impl FnOnce(&NodeId, &ChannelBinding) -> Vec<u8> + Send,
    ) -> Result<MemberReply, NodeConnectError> {
        let failed = |source| NodeConnectError::Handshake { address, source };
        let SecuredConnection { peer, mut frames, .. } = self.greet_for_join(address, expected).await?;
        let binding = frames.binding().map_err(failed)?;
        frames.allow(limits::JOIN_ANSWER_BYTES_MAX);
        let exchange = async {
            frames.send(Bytes::from(request(&peer, &binding))).await?;
            next_frame(&mut frames).await
        };
        let limit = Duration::from_millis(limits::JOIN_ANSWER_MS_MAX);
        match R::timeout(limit, exchange).await {
            Ok(answer) => Ok(MemberReply {
                member: peer,
                answer: answer.map_err(failed)?.freeze(),
            }),
            Err(_) => Err(failed(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("no answer within {limit:?}"),
            ))),
        }
    }

    /// Checks that the holder of the key `joiner` listens on `address`.
    ///
    /// # Errors
    /// [`NodeConnectError`].
    pub async fn check_reachable(&self, address: SocketAddr, joiner: NodeId) -> Result<(), NodeConnectError> {
        self.greet_for_join(address, Some(joiner)).await.map(drop)
    }

    async fn greet_for_join(
        &self,
        address: SocketAddr,
        expected: Option<NodeId>,
    ) -> Result<SecuredConnection<<R::Wire as NodeWire>::Frames>, NodeConnectError> {
        let limit = Duration::from_millis(limits::JOIN_PROBE_MS_MAX);
        let late = || io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {limit:?}"));
        let unreachable = |source| NodeConnectError::Unreachable { address, source };
        let failed = |source| NodeConnectError::Handshake { address, source };
        let socket = R::timeout(limit, self.wire.call(address)).await;
        let socket = socket.map_err(|_| unreachable(late()))?.map_err(unreachable)?;
        let secured = R::timeout(limit, self.wire.secure(socket, address, NodeProtocol::Join)).await;
        let secured = secured.map_err(|_| failed(late()))?.map_err(failed)?;
        let peer = secured.peer;
        match expected.filter(|expected| *expected != peer) {
            None => Ok(secured),
            Some(expected) => Err(NodeConnectError::RefusedHere {
                address,
                source: NodeRefusal {
                    kind: NodeRefusalKind::OtherNode,
                    reason: format!("the node at {address} is {}, not {}", peer.short(), expected.short()),
                },
            }),
        }
    }
}
