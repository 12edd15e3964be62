//! Calls between nodes: HTTP requests with streamed bodies, on connections that the nodes' keys authenticate.
//!
//! A subsystem registers a handler for a prefix of paths with [`NodeRpc::route`]. It calls one node with [`NodeRpc::send`], or
//! any trusted node with [`NodeRpc::ask_trusted`]. All calls use the protocol `Work`, the only one that an untrusted node may
//! use, so a handler has to check who is asking.

#![warn(clippy::unwrap_used)]

mod frame_bytes;
mod handlers;
mod limits;
mod links;
mod roster;
mod rpc;

pub use handlers::{AskingNode, RpcHandler};
pub use links::{RequestSource, RpcError, RpcLane};
pub use roster::{NodeRoster, NodeStanding};
pub use rpc::{NodeRpc, PeerHandler};
