//! Member lists that clients change, as in etcd: what a member publishes when it starts, and the end of a member that was
//! removed. The leader decides about changes ([`revoada_node::roster`]).

mod member_task;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use revoada_attest::NodeId;
use tokio_util::sync::CancellationToken;

pub(crate) use member_task::keep;

use crate::introduction::{IntroductionServer, MemberIdentity, PeerPort};
use crate::listen::EtcdListen;

/// The timing of Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElectionTiming {
    /// The interval between two heartbeats of the leader.
    pub heartbeat: Duration,
    /// The time without a heartbeat after which a voter stands for election.
    pub election_timeout: Duration,
}

/// Settings of a node that is a member in the sense of etcd, in addition to its configuration.
pub struct EtcdMemberSettings {
    /// Its identity, and the other members that it knows.
    pub pins: MemberIdentity,
    /// Its name, which it publishes when it starts.
    pub name: String,
    /// URLs under which clients reach it, which it publishes as well.
    pub client_urls: Vec<String>,
    /// The port for connections from other nodes.
    pub port: PeerPort,
    /// Answers members that have not been introduced yet.
    pub introductions: Arc<IntroductionServer>,
    /// Listeners for clients.
    pub listen: Vec<EtcdListen>,
    /// Changes of members that could cost the quorum are refused (`--strict-reconfig-check`).
    pub strict: bool,
    /// Maximum number of learners at the same time.
    pub learners_max: usize,
    /// Heartbeat interval and election timeout; the declaration's by default.
    pub timing: Option<ElectionTiming>,
    /// Number of log entries between two checkpoints; the declaration's by default.
    pub snapshot_interval: Option<u64>,
    /// The node continues as the only member, because the others are lost for good (`--force-new-cluster`).
    pub alone: bool,
    /// Cancelled when it serves as a member of its group.
    pub ready: CancellationToken,
}

impl EtcdMemberSettings {
    pub(crate) fn word(&self, folder: PathBuf) -> MemberPublication {
        MemberPublication {
            pins: self.pins.clone(),
            folder,
            name: self.name.clone(),
            client_urls: self.client_urls.clone(),
            alone: self.alone,
            ready: self.ready.clone(),
            introductions: self.introductions.clone(),
        }
    }

    /// Returns the members that this one gives up, if it continues alone.
    pub(crate) fn left_out(&self) -> BTreeSet<NodeId> {
        self.pins.acquaintances().filter(|_| self.alone).collect()
    }

    pub(crate) fn acquaintances(&self) -> BTreeSet<NodeId> {
        self.pins.acquaintances().collect()
    }
}

/// Facts that a member publishes, with the folder in which it stores the member list.
pub(crate) struct MemberPublication {
    pub pins: MemberIdentity,
    pub folder: PathBuf,
    pub name: String,
    pub client_urls: Vec<String>,
    pub alone: bool,
    pub ready: CancellationToken,
    pub introductions: Arc<IntroductionServer>,
}
