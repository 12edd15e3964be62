//! The messages between a node and its keeper: one request and one report on each connection, in JSON, each ended by a shutdown.
//!
//! A keeper outlives upgrades, so later versions may only add optional fields.

use std::io;
use std::net::IpAddr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::{FloatingObstacle, IngressEndpoint};

/// The keeper's socket in its folder.
pub(crate) const SOCKET_FILE: &str = "keeper.sock";
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
const MESSAGE_BYTES_MAX: u64 = 16 << 10;

/// What a keeper holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeeperOrder {
    pub address: IpAddr,
    /// An address of the interface to use if none is in the subnet.
    pub fallback: Option<IpAddr>,
    pub ingress: IngressEndpoint,
}

/// The leader's word on an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LeaderVerdict {
    /// This node is the owner.
    Owner,
    /// This node is the owner, and neighbours may have heard otherwise from a former one.
    Contested,
    /// Another node is about to take over.
    Superseded,
    /// The node has no news.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum KeeperRequest {
    Hold {
        order: KeeperOrder,
        verdict: LeaderVerdict,
    },
    /// Delete the address, and exit.
    Release,
    /// Exit, and leave the address to a successor, which has to renew it in time.
    HandOver,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeeperReport {
    pub version: String,
    pub holds: bool,
    pub obstacle: Option<FloatingObstacle>,
    /// The hardware address of another machine that keeps claiming the address.
    pub rival: Option<String>,
}

pub(crate) async fn write_message(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    stream.shutdown().await
}

pub(crate) async fn read_message<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut bytes = Vec::new();
    stream.take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes).await?;
    Ok(serde_json::from_slice(&bytes)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip<T: Serialize + DeserializeOwned>(text: &str) {
        assert_eq!(
            serde_json::to_string(&serde_json::from_str::<T>(text).unwrap()).unwrap(),
            text
        );
    }

    #[test]
    fn the_messages_of_released_keepers_stay_the_same() {
        let order = r#"{"address":"10.0.0.50","fallback":null,"ingress":{"address":"127.0.0.1:80","path":"/h"}}"#;
        for verdict in ["owner", "contested", "superseded", "unknown"] {
            round_trip::<KeeperRequest>(&format!(r#"{{"hold":{{"order":{order},"verdict":"{verdict}"}}}}"#));
        }
        round_trip::<KeeperRequest>(r#""release""#);
        round_trip::<KeeperRequest>(r#""hand-over""#);
        round_trip::<KeeperReport>(
            r#"{"version":"0.8.0","holds":false,"obstacle":"no-ingress","rival":"02:00:00:00:00:07"}"#,
        );
    }
}
