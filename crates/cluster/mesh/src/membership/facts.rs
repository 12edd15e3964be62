//! The facts that a node announces about itself by gossip: small, and never the basis of a decision about another node.

use std::net::SocketAddr;

use revoada_attest::Digest;
use revoada_core::declaration::RaftPosition;
use revoada_core::limits::PLANNED_RETURN_MS;
use revoada_core::payloads::{self, ProgramSeen};

use crate::addresses::SignedAddress;

/// The facts of a node. chitchat sends them as strings; an invalid value is read as the default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeFacts {
    /// Its name.
    pub name: String,
    /// The version of its program.
    pub version: String,
    /// The highest feature level that its version supports; 0 for versions without feature levels.
    pub feature_level: u32,
    /// The newest change of the declaration that it has stored; zeros if there was none.
    pub declared: RaftPosition,
    /// It runs with an older declaration, and has to restart its services.
    pub is_outdated: bool,
    /// It has started with the newest declaration, and may yet go back to the former one.
    pub is_trying: bool,
    /// The reason why it cannot start with the newest declaration, or empty.
    pub refused: String,
    /// Its current Raft term.
    pub term: u64,
    /// The last index that its state machine has applied; it may be ahead of what its own disk holds.
    pub applied: u64,
    /// The term of its durable vote.
    pub kept_term: u64,
    /// The last index that is committed and durable on it: what it has after any kill.
    pub kept: u64,
    /// Number of blocks in its chain.
    pub blocks: u64,
    /// The epoch of its chain; 0 before the first recovery without a majority.
    pub epoch: u64,
    /// The digest of its chain's head.
    pub head: Digest,
    /// Its process id.
    pub pid: u32,
    /// Time of its start by its own clock, in milliseconds since the epoch.
    pub started_ms: u64,
    /// Its clock at that moment, in milliseconds since the epoch.
    pub clock_ms: u64,
    /// Its resident memory, in bytes.
    pub rss_bytes: u64,
    /// Free space on the disk that holds its folder, in bytes, where known.
    pub disk_free_bytes: Option<u64>,
    /// Its configuration asks for backups; none in versions that do not report it.
    pub has_backups: Option<bool>,
    /// The problem with those backups, or empty.
    pub backup_problem: String,
    /// Its zone, or empty.
    pub zone: String,
    /// Its rack, or empty.
    pub rack: String,
    /// An operator caused this start: it was planned, or the node is one of `up`. See [`Self::is_excused`].
    pub by_operator: bool,
    /// The start was planned, and the node is not one of `up`.
    pub restarted_itself: bool,
    /// The node reports that it leads in its term.
    pub leads: bool,
    /// The URL of its etcd API, or empty.
    pub etcd_url: String,
    /// The address of its HTTPS API, if it serves one. An unspecified IP address stands for the one that it announces.
    pub https: Option<SocketAddr>,
    /// The programs that it runs for its role.
    pub programs: Vec<ProgramSeen>,
    /// Its address, signed by it; none in versions that sign no address.
    pub address: Option<SignedAddress>,
}

impl NodeFacts {
    /// Returns true if a downtime that ends now does not count as flapping. A planned start excuses the downtime before it, but
    /// not the later ones of the same process, such as those of a loose cable.
    pub const fn is_excused(&self) -> bool {
        let is_recent = self.clock_ms.saturating_sub(self.started_ms) < PLANNED_RETURN_MS;
        self.by_operator && (is_recent || !self.restarted_itself)
    }

    /// Returns the URL of its HTTPS API, given the address that it announces.
    pub fn https_url(&self, announced: SocketAddr) -> Option<String> {
        let mut address = self.https?;
        if address.ip().is_unspecified() {
            address.set_ip(announced.ip());
        }
        Some(format!("https://{address}"))
    }

    pub(super) fn to_pairs(&self) -> Vec<(String, String)> {
        let mut pairs: Vec<(String, String)> = [
            ("name", self.name.clone()),
            ("version", self.version.clone()),
            ("term", self.term.to_string()),
            ("applied", self.applied.to_string()),
            ("kept-term", self.kept_term.to_string()),
            ("kept", self.kept.to_string()),
            ("blocks", self.blocks.to_string()),
            ("head", self.head.to_string()),
            ("pid", self.pid.to_string()),
            ("started", self.started_ms.to_string()),
            ("clock", self.clock_ms.to_string()),
            ("rss", self.rss_bytes.to_string()),
            (
                "free",
                self.disk_free_bytes.map_or_else(String::new, |bytes| bytes.to_string()),
            ),
            ("zone", self.zone.clone()),
            ("rack", self.rack.clone()),
            ("operator", self.by_operator.to_string()),
            ("leads", self.leads.to_string()),
            ("etcd", self.etcd_url.clone()),
            ("programs", payloads::to_text(&self.programs)),
        ]
        .map(|(key, value)| (key.to_owned(), value))
        .into();
        if self.feature_level > 0 {
            pairs.push(("feature-level".to_owned(), self.feature_level.to_string()));
        }
        // After a recovery, a node may have to return to the first declaration.
        if self.declared > RaftPosition::default() || self.is_outdated || self.is_trying {
            let RaftPosition { term, index } = self.declared;
            pairs.push(("declared".to_owned(), format!("{term}:{index}")));
            pairs.push(("outdated".to_owned(), self.is_outdated.to_string()));
            pairs.push(("trying".to_owned(), self.is_trying.to_string()));
            pairs.push(("refused".to_owned(), self.refused.clone()));
        }
        if self.epoch > 0 {
            pairs.push(("epoch".to_owned(), self.epoch.to_string()));
        }
        if let Some(has_backups) = self.has_backups {
            pairs.push(("backups".to_owned(), has_backups.to_string()));
            pairs.push(("backup-problem".to_owned(), self.backup_problem.clone()));
        }
        if self.restarted_itself {
            pairs.push(("restarted".to_owned(), true.to_string()));
        }
        if let Some(https) = self.https {
            pairs.push(("https".to_owned(), https.to_string()));
        }
        if let Some(address) = &self.address {
            pairs.push(("address".to_owned(), address.to_string()));
        }
        pairs
    }

    pub(super) fn from_pairs<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let mut facts = Self::default();
        for (key, value) in pairs {
            match key {
                "name" => facts.name = value.to_owned(),
                "version" => facts.version = value.to_owned(),
                "feature-level" => facts.feature_level = value.parse().unwrap_or_default(),
                "term" => facts.term = value.parse().unwrap_or_default(),
                "applied" => facts.applied = value.parse().unwrap_or_default(),
                "kept-term" => facts.kept_term = value.parse().unwrap_or_default(),
                "kept" => facts.kept = value.parse().unwrap_or_default(),
                "blocks" => facts.blocks = value.parse().unwrap_or_default(),
                "epoch" => facts.epoch = value.parse().unwrap_or_default(),
                "head" => facts.head = value.parse().unwrap_or_default(),
                "pid" => facts.pid = value.parse().unwrap_or_default(),
                "started" => facts.started_ms = value.parse().unwrap_or_default(),
                "clock" => facts.clock_ms = value.parse().unwrap_or_default(),
                "rss" => facts.rss_bytes = value.parse().unwrap_or_default(),
                "free" => facts.disk_free_bytes = value.parse().ok(),
                "backups" => facts.has_backups = value.parse().ok(),
                "backup-problem" => facts.backup_problem = value.to_owned(),
                "zone" => facts.zone = value.to_owned(),
                "rack" => facts.rack = value.to_owned(),
                "operator" => facts.by_operator = value.parse().unwrap_or_default(),
                "restarted" => facts.restarted_itself = value.parse().unwrap_or_default(),
                "leads" => facts.leads = value.parse().unwrap_or_default(),
                "etcd" => facts.etcd_url = value.to_owned(),
                "https" => facts.https = value.parse().ok(),
                "declared" => {
                    let position = value.split_once(':');
                    let position = position.and_then(|(term, index)| {
                        Some(RaftPosition {
                            term: term.parse().ok()?,
                            index: index.parse().ok()?,
                        })
                    });
                    facts.declared = position.unwrap_or_default();
                }
                "outdated" => facts.is_outdated = value.parse().unwrap_or_default(),
                "trying" => facts.is_trying = value.parse().unwrap_or_default(),
                "refused" => facts.refused = value.to_owned(),
                "address" => facts.address = value.parse().ok(),
                "programs" => facts.programs = payloads::from_text(value),
                // A newer version may announce more facts.
                _ => {}
            }
        }
        facts
    }
}

#[cfg(test)]
mod tests {
    use revoada_attest::NodeKey;

    use super::*;
    use crate::addresses::AddressVersion;

    #[test]
    fn a_planned_start_excuses_only_the_downtime_before_it() {
        let excused = |by_operator, restarted_itself| {
            [0, PLANNED_RETURN_MS].map(|uptime_ms| {
                let facts = NodeFacts {
                    by_operator,
                    restarted_itself,
                    started_ms: 1_000,
                    clock_ms: 1_000 + uptime_ms,
                    ..NodeFacts::default()
                };
                facts.is_excused()
            })
        };
        assert_eq!(excused(false, false), [false, false]);
        assert_eq!(excused(true, true), [true, false]);
        assert_eq!(excused(true, false), [true, true]);
    }

    #[test]
    fn facts_round_trip_through_key_value_pairs() {
        let facts = NodeFacts {
            name: "node-1".to_owned(),
            version: "0.1.0".to_owned(),
            feature_level: 4,
            declared: RaftPosition { term: 2, index: 5 },
            is_outdated: true,
            is_trying: true,
            refused: "a file is missing".to_owned(),
            term: 7,
            applied: 9,
            kept_term: 6,
            kept: 8,
            blocks: 3,
            epoch: 11,
            head: Digest::from_bytes([5; 32]),
            pid: 12,
            started_ms: 99,
            clock_ms: 98,
            rss_bytes: 1,
            disk_free_bytes: Some(2),
            has_backups: Some(true),
            backup_problem: "the disk is full".to_owned(),
            zone: "a".to_owned(),
            rack: String::new(),
            by_operator: true,
            restarted_itself: true,
            leads: true,
            etcd_url: "http://127.0.0.1:2379".to_owned(),
            https: "0.0.0.0:7200".parse().ok(),
            programs: vec![ProgramSeen {
                name: payloads::KUBE_SCHEDULER.to_owned(),
                state: payloads::ProgramState::Failing,
                since_ms: 5,
                address: String::new(),
                version: "1.36.1".to_owned(),
                next: String::new(),
                detail: "it ended with code 1".to_owned(),
                last_exit: None,
            }],
            address: Some(SignedAddress::sign(
                &NodeKey::from_seed([1; 32]),
                "10.0.0.1:7100".parse().unwrap(),
                AddressVersion {
                    generation: 99,
                    sequence: 1,
                },
            )),
        };
        let url = facts.https_url("10.0.0.1:7100".parse().unwrap());
        assert_eq!(url.unwrap(), "https://10.0.0.1:7200");
        let pairs = facts.to_pairs();
        assert_eq!(
            NodeFacts::from_pairs(pairs.iter().map(|(key, value)| (key.as_str(), value.as_str()))),
            facts
        );
    }
}
