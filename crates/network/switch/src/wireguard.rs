//! WireGuard. This is the only module that names boringtun, of which it uses the protocol without its devices and threads.

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use boringtun::noise::errors::WireGuardError;
use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519;
use revoada_net::random::random_bytes;
use revoada_system::durable_file::{self, FileReaders};
use serde::{Deserialize, Serialize};

use crate::limits::HANDSHAKES_PER_SECOND;
use crate::peer_id::PeerId;

/// The bytes that encryption adds to a packet.
pub(crate) const OVERHEAD_BYTES: usize = 32;
/// The longest message that carries no packet: the initiation of a handshake.
pub(crate) const HANDSHAKE_BYTES_MAX: usize = 148;
/// The file with the secret key, in the switch's folder.
const KEY_FILE: &str = "key";
/// The context in which blake3 derives a [`KeyProof`].
const PROOF_CONTEXT: &str = "revoada switch key proof 1";

/// Writes 32 bytes as hexadecimal text.
mod as_hex {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &[u8; 32], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<[u8; 32], D::Error> {
        hex::FromHex::from_hex(String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

/// The public key of a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublicKey(#[serde(with = "as_hex")] pub [u8; 32]);

/// Shows one other switch that a node has the secret of the key that it presents. Without it, a node could present another
/// node's key, and so divert or cut off that node's packets.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct KeyProof(#[serde(with = "as_hex")] [u8; 32]);

/// The secret key of a switch. It is not derived from the node's key, which the switch never sees.
#[derive(Clone)]
pub struct SwitchKey {
    secret: x25519::StaticSecret,
    public: x25519::PublicKey,
}

impl fmt::Debug for SwitchKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("SwitchKey").field(&self.public()).finish()
    }
}

impl SwitchKey {
    pub(crate) fn from_bytes(bytes: [u8; 32]) -> Self {
        let secret = x25519::StaticSecret::from(bytes);
        let public = x25519::PublicKey::from(&secret);
        Self { secret, public }
    }

    pub(crate) fn read(folder: &Path) -> io::Result<Self> {
        let bytes = std::fs::read(folder.join(KEY_FILE))?.try_into();
        bytes.map(Self::from_bytes).or(Err(io::ErrorKind::InvalidData.into()))
    }

    /// Reads the key, or creates the folder and a new key. Peers ask for the key again when handshakes fail.
    pub(crate) fn read_or_create(folder: &Path) -> io::Result<Self> {
        Self::read(folder).or_else(|_| {
            let bytes = random_bytes()?;
            durable_file::create_folder(folder, FileReaders::Owner)?;
            durable_file::write(&folder.join(KEY_FILE), &bytes, FileReaders::Owner)?;
            Ok(Self::from_bytes(bytes))
        })
    }

    /// Returns the public half.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.public.to_bytes())
    }

    /// Proves to the owner of the key `to` that the node `me` has this key.
    pub fn prove(&self, me: PeerId, to: PublicKey) -> KeyProof {
        KeyProof(self.shared_hash(to, me, self.public()).into())
    }

    /// Returns true if `node` has proved that it has the secret of `key`.
    pub fn verifies(&self, node: PeerId, key: PublicKey, proof: KeyProof) -> bool {
        // This comparison takes constant time.
        self.shared_hash(key, node, key) == proof.0
    }

    fn shared_hash(&self, other: PublicKey, owner: PeerId, owned: PublicKey) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_derive_key(PROOF_CONTEXT);
        hasher.update(self.secret.diffie_hellman(&other.0.into()).as_bytes());
        hasher.update(&owner.0.to_be_bytes()).update(&owned.0).finalize()
    }
}

/// The kind of a datagram, which tells how to find its tunnel.
pub(crate) enum DatagramKind {
    /// It begins a handshake, and names its sender only in encrypted form.
    Initiation,
    /// It names the index of its tunnel.
    Indexed(u32),
}

impl DatagramKind {
    pub fn of(datagram: &[u8]) -> Option<Self> {
        let session = match Tunn::parse_incoming_packet(datagram).ok()? {
            Packet::HandshakeInit(_) => return Some(Self::Initiation),
            Packet::HandshakeResponse(message) => message.receiver_idx,
            Packet::PacketCookieReply(message) => message.receiver_idx,
            Packet::PacketData(message) => message.receiver_idx,
        };
        // The low byte counts the sessions of one tunnel.
        Some(Self::Indexed(session >> 8))
    }
}

/// Finds out who has begun a handshake, at a limited rate.
pub(crate) struct HandshakeGate {
    key: SwitchKey,
    limiter: RateLimiter,
}

/// The result of [`HandshakeGate::examine`].
pub(crate) enum Initiator {
    /// It claims this key. Its tunnel verifies that.
    Claims(PublicKey),
    /// It has to repeat the initiation with the cookie in this answer.
    NeedsCookie(Vec<u8>),
    /// It does not know this switch's public key. Finding that out has cost next to nothing.
    Stranger,
    Invalid,
}

impl HandshakeGate {
    pub fn new(key: SwitchKey) -> Self {
        let limiter = RateLimiter::new(&key.public, HANDSHAKES_PER_SECOND);
        Self { key, limiter }
    }

    /// Call it at least once a second.
    pub fn tick(&self) {
        self.limiter.reset_count();
    }

    pub fn examine(&self, from: IpAddr, datagram: &[u8]) -> Initiator {
        match self
            .limiter
            .verify_packet(Some(from), datagram, &mut [0; HANDSHAKE_BYTES_MAX])
        {
            Ok(Packet::HandshakeInit(message)) => parse_handshake_anon(&self.key.secret, &self.key.public, &message)
                .map_or(Initiator::Invalid, |half| {
                    Initiator::Claims(PublicKey(half.peer_static_public))
                }),
            Err(TunnResult::WriteToNetwork(cookie)) => Initiator::NeedsCookie(cookie.to_vec()),
            _ => Initiator::Stranger,
        }
    }

    /// Makes the sessions with a peer. Only the low 24 bits of `index` count.
    pub fn sessions_with(&self, peer: PublicKey, index: u32) -> Sessions {
        Sessions(Tunn::new(
            self.key.secret.clone(),
            peer.0.into(),
            None,
            None,
            index,
            None,
        ))
    }
}

/// The result of [`Sessions::receive`].
pub(crate) enum Received {
    /// The buffer begins with an authentic packet of this length, which is zero for a keepalive.
    Packet(usize),
    /// The buffer begins with the answer to an initiation, of this length.
    Answer(usize),
    /// The peer has answered an initiation. The buffer begins with the confirmation, of this length.
    Established(usize),
    /// The initiation is authentic and not newer than an earlier one: it is replayed, or the peer's clock was set back.
    OldInitiation,
    /// A cookie was stored for the next initiation.
    Cookie,
    Invalid,
}

/// The handshakes and keys of one tunnel.
pub(crate) struct Sessions(Tunn);

fn message_of(result: TunnResult<'_>) -> Option<Vec<u8>> {
    match result {
        TunnResult::WriteToNetwork(message) => Some(message.to_vec()),
        _ => None,
    }
}

impl Sessions {
    /// Returns true if packets can be encrypted now.
    pub fn is_established(&self) -> bool {
        self.0.time_since_last_handshake().is_some()
    }

    /// Begins a handshake. Answers to the last two initiations are accepted.
    pub fn initiate(&mut self) -> Option<Vec<u8>> {
        message_of(self.0.format_handshake_initiation(&mut [0; HANDSHAKE_BYTES_MAX], true))
    }

    /// Expires old keys, and returns a keepalive or an initiation that is due. Call it at least once a second.
    pub fn tick(&mut self) -> Option<Vec<u8>> {
        message_of(self.0.update_timers(&mut [0; HANDSHAKE_BYTES_MAX]))
    }

    /// Encrypts a packet of an established tunnel. `into` is longer than the packet by [`OVERHEAD_BYTES`].
    pub fn encrypt(&mut self, packet: &[u8], into: &mut [u8]) {
        self.0.encapsulate(packet, into);
    }

    /// Handles a datagram. `into` is at least as long as that, and as [`HANDSHAKE_BYTES_MAX`].
    pub fn receive(&mut self, from: IpAddr, datagram: &[u8], into: &mut [u8]) -> Received {
        let Ok(kind) = Tunn::parse_incoming_packet(datagram) else {
            return Received::Invalid;
        };
        match (kind, self.0.decapsulate(Some(from), datagram, into)) {
            (_, TunnResult::WriteToTunnelV4(packet, _)) => Received::Packet(packet.len()),
            (Packet::PacketData(_), TunnResult::Done) => Received::Packet(0),
            (Packet::PacketCookieReply(_), TunnResult::Done) => Received::Cookie,
            (Packet::HandshakeResponse(_), TunnResult::WriteToNetwork(sent)) if sent.len() == OVERHEAD_BYTES => {
                Received::Established(sent.len())
            }
            (_, TunnResult::WriteToNetwork(sent)) => Received::Answer(sent.len()),
            (_, TunnResult::Err(WireGuardError::WrongTai64nTimestamp)) => Received::OldInitiation,
            _ => Received::Invalid,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_only_for_its_node_and_its_key() {
        let [a, b, thief] = [1, 2, 3].map(|byte| SwitchKey::from_bytes([byte; 32]));
        let proof = a.prove(PeerId(1), b.public());
        assert!(b.verifies(PeerId(1), a.public(), proof));
        assert!(!b.verifies(PeerId(3), a.public(), proof));
        assert!(!b.verifies(PeerId(3), a.public(), thief.prove(PeerId(3), b.public())));
        assert!(!a.verifies(PeerId(1), b.public(), proof));
    }
}
