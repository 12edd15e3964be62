//! Listeners of a node, for other nodes and for clients of etcd.

use std::io;
use std::net::SocketAddr;

use revoada_core::declaration::FaceKind;
use revoada_net::listener::StreamListener;
use tokio::net::{TcpListener, TcpStream};

use crate::bind::bind;
use crate::boot::BootError;
use crate::introduction::port::NodeConnections;
use crate::listen::EtcdListen;
use crate::options::NodeOptions;
use crate::roster::EtcdMemberSettings;

/// Source of connections from other nodes.
pub(super) enum NodeListener {
    /// A port of the node's own.
    Own(TcpListener),
    /// The peer port of a member, which also answers introductions.
    Shared(NodeConnections),
}

impl NodeListener {
    /// Uses the peer port of the member, or opens a port of the node's own.
    pub async fn open(member: Option<&EtcdMemberSettings>, address: SocketAddr) -> Result<Self, BootError> {
        if let Some(member) = member {
            return Ok(Self::Shared(member.port.nodes()));
        }
        let failed = |source: io::Error| BootError::Listen {
            address,
            hint: if source.kind() == io::ErrorKind::AddrInUse {
                ": the port is in use by another program"
            } else {
                ""
            },
            source,
        };
        bind(address).await.map(Self::Own).map_err(failed)
    }
}

impl StreamListener for NodeListener {
    type Accepted = (TcpStream, SocketAddr);

    async fn accept_one(&mut self) -> io::Result<Self::Accepted> {
        match self {
            Self::Own(listener) => listener.accept_one().await,
            Self::Shared(nodes) => nodes.accept_one().await,
        }
    }
}

/// Returns the listeners of the etcd API, if it is served.
pub(super) fn etcd_listeners(options: &NodeOptions, face: FaceKind) -> Result<Vec<EtcdListen>, BootError> {
    match (&options.as_member, &options.config.etcd, face) {
        (Some(member), _, _) => Ok(member.listen.clone()),
        (None, Some(etcd), FaceKind::Etcd) => Ok(vec![EtcdListen::of(etcd)?]),
        (None, Some(_), other) => Err(BootError::Unsupported {
            what: format!(
                "the configuration has the section `etcd`, but the cluster declares the API {}: remove the section",
                other.name()
            ),
        }),
        (None, None, _) => Ok(Vec::new()),
    }
}
