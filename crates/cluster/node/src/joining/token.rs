//! The text of a join token: everything that a machine needs to join, on one line.
//!
//! `revoada-join-1-` and, in base64 without padding (RFC 4648 §5): the digest of the cluster file, the seed of the token's
//! key, the members to ask, and a checksum, because people copy tokens by hand and lose their ends.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use revoada_attest::{Digest, NodeId, NodeKey};
use revoada_store::admin::joining::JoinContact;

const PREFIX: &str = "revoada-join-";
const VERSION: &str = "1-";

/// A join token. Its holder can add one machine to the cluster.
#[derive(Clone)]
pub struct JoinToken {
    /// The digest of the cluster file.
    pub cluster: Digest,
    /// The key that the cluster has permitted to join.
    pub key: NodeKey,
    /// Members to ask.
    pub nodes: Vec<JoinContact>,
}

/// A string is not a join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JoinTokenError {
    /// It is something else.
    #[error("this is not a join token: it must begin with {PREFIX}")]
    Other,
    /// A newer version made it.
    #[error("a newer version of revoada created this join token: install that version on this machine")]
    Newer,
    /// Characters are missing or changed.
    #[error("this join token is incomplete: copy it again, from {PREFIX} to its end")]
    Damaged,
}

impl fmt::Display for JoinToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [&self.cluster.as_bytes()[..], self.key.seed()].concat();
        for node in &self.nodes {
            bytes.extend(node.id.as_bytes());
            match node.address.ip() {
                IpAddr::V4(ip) => {
                    bytes.push(4);
                    bytes.extend(ip.octets());
                }
                IpAddr::V6(ip) => {
                    bytes.push(16);
                    bytes.extend(ip.octets());
                }
            }
            bytes.extend(node.address.port().to_be_bytes());
        }
        bytes.extend(checksum(&bytes));
        write!(out, "{PREFIX}{VERSION}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

/// The secret stays out of logs.
impl fmt::Debug for JoinToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("JoinToken")
            .field("cluster", &self.cluster)
            .field("key", &self.key.id())
            .field("nodes", &self.nodes)
            .finish()
    }
}

impl FromStr for JoinToken {
    type Err = JoinTokenError;

    fn from_str(text: &str) -> Result<Self, JoinTokenError> {
        // A terminal wraps a long line, and a copy of it has the line breaks.
        let text: String = text.split_whitespace().collect();
        let rest = text.strip_prefix(PREFIX).ok_or(JoinTokenError::Other)?;
        let body = rest.strip_prefix(VERSION).ok_or(match rest.split_once('-') {
            Some((version, _)) if version.parse::<u32>().is_ok() => JoinTokenError::Newer,
            _ => JoinTokenError::Damaged,
        })?;
        let bytes = URL_SAFE_NO_PAD.decode(body).map_err(|_| JoinTokenError::Damaged)?;
        read(&bytes).ok_or(JoinTokenError::Damaged)
    }
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    let [a, b, c, d, ..] = *blake3::hash(bytes).as_bytes();
    [a, b, c, d]
}

fn read(bytes: &[u8]) -> Option<JoinToken> {
    let (bytes, sum) = bytes.split_last_chunk::<4>()?;
    if checksum(bytes) != *sum {
        return None;
    }
    let (cluster, rest) = bytes.split_first_chunk::<32>()?;
    let (seed, mut rest) = rest.split_first_chunk::<32>()?;
    let mut nodes = Vec::new();
    while !rest.is_empty() {
        let (id, after) = rest.split_first_chunk::<32>()?;
        let (kind, after) = after.split_first()?;
        let (ip, after): (IpAddr, &[u8]) = match kind {
            4 => after
                .split_first_chunk::<4>()
                .map(|(ip, after)| ((*ip).into(), after))?,
            16 => after
                .split_first_chunk::<16>()
                .map(|(ip, after)| ((*ip).into(), after))?,
            _ => return None,
        };
        let (port, after) = after.split_first_chunk::<2>()?;
        nodes.push(JoinContact {
            id: NodeId::from_bytes(*id),
            address: SocketAddr::new(ip, u16::from_be_bytes(*port)),
        });
        rest = after;
    }
    Some(JoinToken {
        cluster: Digest::from_bytes(*cluster),
        key: NodeKey::from_seed(*seed),
        nodes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        let contact = |number: u8, address: &str| JoinContact {
            id: NodeKey::from_seed([number; 32]).id(),
            address: address.parse().unwrap(),
        };
        JoinToken {
            cluster: Digest::from_bytes([7; 32]),
            key: NodeKey::from_seed([8; 32]),
            nodes: vec![contact(1, "10.0.0.1:7100"), contact(2, "[2001:db8::2]:7100")],
        }
    }

    #[test]
    fn a_token_reads_back_also_when_a_terminal_has_wrapped_it() {
        let text = token().to_string();
        let wrapped = format!("  {}\r\n{}\n", &text[..80], &text[80..]);
        for text in [&text, &wrapped] {
            let read: JoinToken = text.parse().unwrap();
            assert_eq!((read.cluster, &read.nodes), (token().cluster, &token().nodes));
            assert_eq!(read.key.id(), token().key.id());
        }
        assert!(!format!("{:?}", token()).contains(&format!("{:?}", [8; 32])));
    }

    #[test]
    fn a_truncated_or_mistyped_token_is_refused() {
        let text = token().to_string();
        for end in PREFIX.len()..text.len() {
            assert_eq!(
                text[..end].parse::<JoinToken>().unwrap_err(),
                JoinTokenError::Damaged,
                "{end}"
            );
        }
        for at in PREFIX.len() + VERSION.len()..text.len() {
            let other = if text.as_bytes()[at] == b'A' { "B" } else { "A" };
            let mistyped = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert!(mistyped.parse::<JoinToken>().is_err(), "{at}");
        }
        assert_eq!("hello".parse::<JoinToken>().unwrap_err(), JoinTokenError::Other);
        assert_eq!(
            "revoada-join-2-AA".parse::<JoinToken>().unwrap_err(),
            JoinTokenError::Newer
        );
    }
}
