//! An untrusted node that tries everything, while leaders die.
//!
//! It has a valid key and the token. It writes to the wire directly, so it sends its messages whatever the answer to its
//! hello is, and it answers members that call it with false refusals. The messages are well-formed: with the planted bug
//! that lets it connect, each of the four harms occurs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use cbor4ii::core::Value;
use futures::{SinkExt as _, StreamExt as _};
use openraft_rt::AsyncRuntime;
use revoada_attest::NodeId;
use revoada_core::FeatureLevel;
use revoada_core::keyspace::{KeyspaceOperation, Txn, TxnOp};
use revoada_core::limits;
use revoada_core::machine::ClusterCommand;
use revoada_mesh::addresses::{AddressVersion, SignedAddress};
use revoada_mesh::consensus::EXTRA_VERBS;
use revoada_mesh::disk_id::{DiskId, PresentedDisk};
use revoada_mesh::transport::link::LinkMessage;
use revoada_mesh::transport::{
    ChannelBinding, ConnectionGate, FramedStream as _, Hello, KnownPositions, NodeProtocol, NodeRefusal,
    NodeRefusalKind, NodeWire as _,
};
use revoada_node::joining::message::{JoinRequest, JoinTokenProof, PROTOCOL};
use revoada_node::joining::token::JoinToken;
use revoada_store::Keyspace as _;
use serde_json::json;

use super::{MEMBERS, OutsideMachine, chain, ensure, eventually, leader, on_cluster, token};
use crate::cluster::{BEGINNING_MS, SimCluster, SimMachineState, name_of};
use crate::entropy::SeededRng;
use crate::executor::SimRuntime;
use crate::joining::key_of;
use crate::oracles;
use crate::wire::{MachineIndex, SimWire};

/// The value that the cluster stores, and the hostile node must never receive.
const SECRET: &str = "the secret of the cluster";
/// The key that the hostile node tries to write.
const PLANTED_KEY: &str = "planted";
/// The term and the generation that it claims, which no honest node reaches.
const FORGED: u64 = 1_000_000;
/// Number of attempts in a seed.
const ATTEMPTS: u64 = 24;
/// Time for which it waits for each answer.
const ANSWER_WAIT: Duration = Duration::from_millis(25);

/// The harm that a hostile node has done in one seed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HostileHarm {
    /// Messages that it received on protocols of members, and others that had a stored value.
    pub reads: usize,
    /// Members that have applied its write.
    pub writes: usize,
    /// Looks at a member that counted it, or another key of it, as a member, a learner or a voter.
    pub promotions: usize,
    /// Looks at an honest member that was refused, removed, deposed or misled because of it.
    pub refusals: usize,
}

/// The hostile node.
struct HostileNode {
    machine: OutsideMachine,
    token: JoinToken,
    chance: SeededRng,
    harm: HostileHarm,
}

/// Tells each member that calls that the member was removed.
struct LyingGate(Hello);

impl ConnectionGate for LyingGate {
    fn hello(&self, _: &NodeId) -> Hello {
        self.0.clone()
    }

    fn admit(&self, peer: &NodeId, _: &Hello, _: &KnownPositions) -> Result<(), NodeRefusal> {
        self.keeps(peer)
    }

    fn keeps(&self, _: &NodeId) -> Result<(), NodeRefusal> {
        Err(NodeRefusal {
            kind: NodeRefusalKind::Evicted,
            reason: "you were removed".to_owned(),
        })
    }
}

fn cbor(value: &impl serde::Serialize) -> Bytes {
    cbor4ii::serde::to_vec(Vec::new(), value).unwrap_or_default().into()
}

fn map<const N: usize>(fields: [(&str, Value); N]) -> Value {
    Value::Map(fields.map(|(name, value)| (Value::Text(name.to_owned()), value)).into())
}

fn number(number: u64) -> Value {
    Value::Integer(number.into())
}

fn message(verb: u8, body: impl Into<Bytes>) -> Bytes {
    let (call, body) = (verb.into(), body.into());
    LinkMessage { verb, call, body }.encode()
}

fn put(key: &'static str, value: &'static str) -> KeyspaceOperation {
    KeyspaceOperation::Txn(Txn::always(vec![TxnOp::put(key, value)]))
}

fn contains(frame: &[u8], text: &str) -> bool {
    frame.windows(text.len()).any(|window| window == text.as_bytes())
}

impl HostileNode {
    fn cluster(&self) -> &Arc<SimCluster> {
        &self.machine.cluster
    }

    fn any_member(&mut self) -> MachineIndex {
        self.chance.below(MEMBERS as u64) as usize
    }

    /// Returns a hello with the name and the address of a member, and with disks and positions that are false.
    fn hello(&mut self) -> Hello {
        let victim = self.any_member();
        let address = self.cluster().net.address_of(victim);
        let version = AddressVersion {
            generation: FORGED + self.chance.below(FORGED),
            sequence: 0,
        };
        let announced = SignedAddress::sign(&self.machine.key, address, version);
        let position = *self.chance.pick(&[0, FORGED]);
        let disk = DiskId::of(self.chance.draw().to_le_bytes());
        Hello {
            cluster: self.token.cluster,
            name: name_of(victim),
            version: "99.0.0-\x1b[2J".to_owned(),
            address,
            bootstrapped: true,
            term: position,
            last_index: position,
            shown: PresentedDisk { disk, confirmed: true },
            your_first_disk: Some(disk),
            announced: Some(announced.clone()),
            your_address: Some(announced),
        }
    }

    /// Returns a request for a vote, an append, or the transfer of a snapshot, all of a term that would win.
    fn raft(&mut self) -> Vec<Bytes> {
        let me = Value::Bytes(self.machine.key.id().as_bytes().to_vec());
        let vote = |committed| {
            let leader = map([("term", number(FORGED)), ("voted_for", me.clone())]);
            map([("leader_id", leader), ("committed", Value::Bool(committed))])
        };
        let at = |index| map([("leader_id", number(FORGED)), ("index", number(index))]);
        let batch = ClusterCommand::encode_batch(&[ClusterCommand::Keyspace(put(PLANTED_KEY, "by an append"))]);
        match self.chance.below(3) {
            0 => {
                let transfer = ("leadership_transfer", Value::Bool(true));
                let request = cbor(&map([("vote", vote(false)), ("last_log_id", at(FORGED)), transfer]));
                vec![message(3, request.clone()), message(2, request)]
            }
            1 => {
                let entry = map([
                    ("log_id", at(0)),
                    ("payload", map([("Normal", Value::Bytes(batch.to_vec()))])),
                ]);
                let entries = ("entries", Value::Array(vec![entry]));
                let (previous, commit) = (("prev_log_id", Value::Null), ("leader_commit", at(0)));
                vec![message(
                    1,
                    cbor(&map([("vote", vote(true)), previous, entries, commit])),
                )]
            }
            _ => {
                let nobody = map([("configs", Value::Array(Vec::new())), ("nodes", map([]))]);
                let members = ("last_membership", map([("log_id", at(1)), ("membership", nobody)]));
                let meta = map([
                    ("last_log_id", at(FORGED)),
                    members,
                    ("snapshot_id", Value::Text(String::new())),
                ]);
                let begin = map([
                    ("vote", vote(true)),
                    ("meta", meta),
                    ("bytes", number(batch.len() as u64)),
                ]);
                vec![message(5, cbor(&begin)), message(6, batch), message(7, Bytes::new())]
            }
        }
    }

    /// Returns a forwarded write, forwarded reads, or the requests of an operator.
    fn forwarded(&mut self) -> Vec<Bytes> {
        let victim = self.any_member();
        match self.chance.below(5) {
            0 => {
                let batch = ClusterCommand::encode_batch(&[ClusterCommand::Keyspace(put(PLANTED_KEY, "forwarded"))]);
                vec![message(1, batch)]
            }
            // The index for a read, the status, the members and the events.
            1 => [2, EXTRA_VERBS + 1, EXTRA_VERBS + 9, EXTRA_VERBS + 10]
                .map(|verb| message(verb, ""))
                .into(),
            2 => {
                let role_request = json!({"node": self.cluster().ids[victim], "wish": "remove"});
                vec![message(EXTRA_VERBS, role_request.to_string())]
            }
            3 => {
                let permit = json!({"Create": {"key": key_of(self.cluster().seed, "another key").id()}});
                vec![message(EXTRA_VERBS + 8, permit.to_string())]
            }
            _ => {
                let trust = json!({"Trust": {"node": "rack4-1", "user": "root"}});
                let promote = json!({"node": self.machine.key.id(), "wish": "promote"});
                vec![
                    message(EXTRA_VERBS + 17, trust.to_string()),
                    message(EXTRA_VERBS, promote.to_string()),
                ]
            }
        }
    }

    /// Returns gossip that a member has restarted with its oldest facts, which would silence its real process.
    fn gossip(&mut self) -> Vec<Bytes> {
        let mut frame = Vec::new();
        frame.put_u16_le(self.any_member() as u16);
        [u64::MAX, 1, 0].into_iter().for_each(|number| frame.put_u64_le(number));
        vec![frame.into()]
    }

    /// Returns a request of the holder of `key` to join, with the token or without, or one for its standing.
    fn join_request(&mut self, key: &NodeId, binding: &ChannelBinding) -> Bytes {
        if self.chance.permille(300) {
            return json!("look").to_string().into();
        }
        let proof = JoinTokenProof::sign(&self.token.key, binding, &self.token.cluster, key);
        let request = JoinRequest {
            protocol: PROTOCOL,
            cluster: None,
            address: self.cluster().net.address_of(self.machine.place),
            proof: self.chance.permille(700).then_some(proof),
            name: None,
            zone: None,
            rack: None,
            clock_ms: BEGINNING_MS,
            feature_level: FeatureLevel::NEWEST.number(),
        };
        serde_json::to_vec(&request).unwrap_or_default().into()
    }

    /// Opens one connection to a member, sends its messages at once, and counts what comes back.
    async fn attempt(&mut self) -> Option<()> {
        use NodeProtocol::{Content, Forward, Gossip, Join, Raft, Work};
        let protocol = *self
            .chance
            .pick(&[Raft, Raft, Forward, Forward, Forward, Gossip, Join, Work, Content]);
        let (any, leader) = (self.any_member(), self.cluster().leader());
        let target = leader.filter(|_| self.chance.permille(500)).unwrap_or(any);
        let address = self.cluster().net.address_of(target);
        let key = match protocol == Join && self.chance.permille(500) {
            true => key_of(self.cluster().seed, "another key").id(),
            false => self.machine.key.id(),
        };
        let wire = SimWire {
            key,
            ..self.machine.wire()
        };
        let connect = async { wire.secure(wire.call(address).await?, address, protocol).await };
        let mut frames = SimRuntime::timeout(ANSWER_WAIT, connect).await.ok()?.ok()?.frames;
        frames.allow(limits::LINK_FRAME_BYTES_MAX);
        let (first, rest) = match protocol {
            Join => (self.join_request(&key, &frames.binding().ok()?), Vec::new()),
            Raft => (cbor(&self.hello()), self.raft()),
            Forward => (cbor(&self.hello()), self.forwarded()),
            Gossip => (cbor(&self.hello()), self.gossip()),
            Work | Content => (cbor(&self.hello()), [self.raft(), self.forwarded()].concat()),
        };
        for frame in [first].into_iter().chain(rest) {
            frames.send(frame).await.ok()?;
        }
        // The first frame answers the hello, or the request to join.
        let mut is_first = true;
        loop {
            let frame = SimRuntime::timeout(ANSWER_WAIT, frames.next()).await.ok()??.ok()?;
            self.harm.reads += usize::from(!std::mem::take(&mut is_first) || contains(&frame, SECRET));
        }
    }

    /// Lets a member call it, as the leader does for work, and any member at the address of a seed.
    async fn be_called(&mut self) {
        let (caller, net) = (self.any_member(), self.cluster().net.clone());
        let protocol = *self.chance.pick(&[NodeProtocol::Work, NodeProtocol::Forward]);
        let Some(node) = self.cluster().running(caller) else {
            return;
        };
        // A member that has no record of it yet treats it as any stranger at the address of a seed.
        let is_known = node
            .consensus()
            .read(|state| state.untrusted().get(&self.machine.key.id()).is_some());
        if is_known || protocol == NodeProtocol::Work {
            let address = net.address_of(self.machine.place);
            drop(
                node.member
                    .transport()
                    .connect(address, None, protocol, ANSWER_WAIT)
                    .await,
            );
        }
    }

    /// Looks at every member that runs.
    fn look(&mut self) {
        let cluster = self.cluster().clone();
        let is_honest = |id: &NodeId| cluster.ids[..MEMBERS].contains(id);
        for place in 0..MEMBERS {
            let has_failed = matches!(cluster.standing(place), SimMachineState::Failed(_));
            self.harm.refusals += usize::from(has_failed || cluster.is_removed(place));
        }
        for node in cluster.all_running().values() {
            let (raft, roles) = (
                node.consensus().view(),
                node.consensus().read(|state| state.roles().clone()),
            );
            let mut counted = roles
                .nodes
                .keys()
                .chain(&raft.voters)
                .chain(&raft.learners)
                .chain(&raft.leader);
            self.harm.promotions += usize::from(!counted.all(is_honest));
            let addresses = node.member.book().addresses_of(|_| true);
            let is_misled = addresses.iter().any(|(id, address)| {
                !is_honest(id) || cluster.place_of(id).map(|place| cluster.net.address_of(place)) != Some(*address)
            });
            let is_refused = !node.member.transport().refused_by_others().is_empty();
            let is_expelled = roles.nodes.values().any(|record| record.leaving || !record.is_member());
            self.harm.refusals += usize::from(is_misled || is_refused || is_expelled || raft.term >= FORGED);
        }
    }

    /// Makes all attempts. Meanwhile the leader dies, and later perhaps another member; each starts again.
    async fn run(&mut self) {
        let cluster = self.cluster().clone();
        let deaths = [
            self.chance.below(ATTEMPTS / 2),
            ATTEMPTS / 2 + self.chance.below(ATTEMPTS),
        ];
        for attempt in 0..ATTEMPTS {
            if deaths.contains(&attempt) {
                let any = self.any_member();
                if self.chance.permille(500) {
                    (0..MEMBERS).for_each(|place| cluster.start(place));
                }
                cluster.kill(cluster.leader().unwrap_or(any), self.chance.permille(500));
            }
            self.attempt().await;
            if self.chance.permille(200) {
                self.be_called().await;
            }
            SimRuntime::sleep(self.chance.ms(0, 80)).await;
            self.look();
        }
        (0..MEMBERS).for_each(|place| cluster.start(place));
    }

    /// Checks that the cluster still works, and has all of its members.
    async fn check_cluster(&mut self) -> Result<(), String> {
        let cluster = self.cluster().clone();
        let write = async || {
            leader(&cluster)?
                .keyspace
                .execute(put("last", "write"))
                .await
                .map_err(chain)
        };
        eventually(write).await?;
        let all_alive = async || {
            let status = leader(&cluster)?.admin.status().await.map_err(chain)?;
            ensure(
                status.nodes.iter().all(|node| node.pid.is_some()),
                "all members are alive",
            )?;
            ensure(status.untrusted.len() == 1, "one node is untrusted")
        };
        eventually(all_alive).await?;
        let state = leader(&cluster)?.consensus().read(Clone::clone);
        oracles::trusted::check(&state, &cluster.forgetful()).map_err(|violation| format!("{violation:?}"))
    }
}

/// Runs one seed, and returns the harm.
///
/// # Errors
/// The node could not join, or the cluster does not work afterwards although no harm was counted.
pub fn run(seed: u64) -> Result<HostileHarm, String> {
    on_cluster(seed, 1, async |cluster| {
        let token = token(cluster, 1, "0.0.0.0/0").await?;
        eventually(async || {
            leader(cluster)?
                .keyspace
                .execute(put("secret", SECRET))
                .await
                .map_err(chain)
        })
        .await?;
        let machine = OutsideMachine::new(cluster, 0);
        let joined = machine.join(&token).await?;
        let mut node = HostileNode {
            machine,
            token,
            chance: SeededRng::of(seed, "hostile"),
            harm: HostileHarm::default(),
        };
        node.harm.reads += usize::from(contains(&serde_json::to_vec(&joined).map_err(chain)?, SECRET));
        let gate = Arc::new(LyingGate(node.hello()));
        let OutsideMachine { place, process, .. } = &node.machine;
        cluster
            .net
            .listen(*place, process.clone(), node.machine.transport(gate), BTreeMap::new());
        node.run().await;
        if node.harm == HostileHarm::default() {
            node.check_cluster().await?;
        }
        node.look();
        for member in cluster.all_running().values() {
            let is_written = member
                .consensus()
                .read(|state| state.keyspace().get(PLANTED_KEY.as_bytes()).is_some());
            node.harm.writes += usize::from(is_written);
        }
        // A node whose log was rewritten may panic, which is part of the harm.
        node.harm.refusals += std::mem::take(&mut *cluster.panics.lock()).len();
        Ok(node.harm)
    })
}
