//! The members of a cluster whose operator adds and removes them one by one, as in etcd.
//!
//! Without a roster, the topology decides which nodes vote. With one, nothing else decides: a member is in it because a
//! request added it, votes unless it is a learner, and leaves when a request removes it. [`crate::policy`] derives the
//! roles and the Raft membership from it.
//!
//! A member is added before its server is started for the first time, so it has an id and URLs at first, and the key of
//! a node only once it has introduced itself. The ids of removed members are kept, because clients ask for them, and
//! never reused.
//!
//! Rejected: storing it in the keyspace, behind a prefix. Each change would take a revision, and clients of etcd count
//! those.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use revoada_attest::NodeId;
use serde::{Deserialize, Serialize};

use crate::error::ErrorKind;
use crate::limits::{NODES_MAX, ROSTER_TEXT_BYTES_MAX, ROSTER_URLS_MAX};

/// A member that was added by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterMember {
    /// Its id; never 0, and never that of another member, removed ones included.
    pub id: u64,
    /// Its name, which it reports when it starts; empty before that. Names need not be unique.
    pub name: String,
    /// The URLs on which other members reach it, sorted. No two members share one.
    pub peer_urls: Vec<String>,
    /// The URLs on which clients reach it, which it reports when it starts; empty before that.
    pub client_urls: Vec<String>,
    /// It replicates without a vote.
    pub learner: bool,
    /// The key of its node; none until it has introduced itself.
    pub node: Option<NodeId>,
}

impl RosterMember {
    /// Returns true if it has ever been started.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }
}

/// One change of a roster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
pub enum RosterChange {
    /// Sets the initial members. Every initial member proposes the same list; the first proposal takes effect.
    Found {
        /// The list.
        members: Vec<RosterMember>,
    },
    /// Adds a member, which has not been started yet.
    Add {
        /// Its id.
        id: u64,
        /// The URLs on which other members will reach it.
        peer_urls: Vec<String>,
        /// It joins as a learner.
        learner: bool,
        /// Maximum number of learners, this one included.
        learners_max: usize,
    },
    /// Removes a member.
    Remove {
        /// Its id.
        id: u64,
    },
    /// Changes the peer URLs of a member.
    Update {
        /// Its id.
        id: u64,
        /// The new URLs.
        peer_urls: Vec<String>,
    },
    /// Makes a learner a voter.
    Promote {
        /// Its id.
        id: u64,
    },
    /// Sets the name and the client URLs that a started member reports.
    Publish {
        /// Its id.
        id: u64,
        /// Its name.
        name: String,
        /// The URLs on which clients reach it.
        client_urls: Vec<String>,
    },
    /// Binds a member to the key of its node, for good; repeating it changes nothing.
    Introduce {
        /// Its id.
        id: u64,
        /// Its key.
        node: NodeId,
    },
}

/// The reason why a change was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RosterRefused {
    /// No member has this id, and none ever had.
    #[error("no member has the id {id:x}")]
    NotFound {
        /// The id.
        id: u64,
    },
    /// The member was removed.
    #[error("the member {id:x} was removed and cannot return")]
    Removed {
        /// The id.
        id: u64,
    },
    /// The id is taken, or is 0.
    #[error("another member has, or had, the id {id:x}")]
    IdTaken {
        /// The id.
        id: u64,
    },
    /// Another member has one of the URLs.
    #[error("{url} belongs to another member")]
    UrlTaken {
        /// The URL.
        url: String,
    },
    /// There would be too many learners.
    #[error("the cluster can have at most {learners_max} learners: promote or remove one first")]
    TooManyLearners {
        /// The maximum.
        learners_max: usize,
    },
    /// The member is a voter already.
    #[error("the member {id:x} is not a learner")]
    NoLearner {
        /// The id.
        id: u64,
    },
    /// The member has another node, or the node belongs to another member.
    #[error("the member {id:x} does not have the key {node}")]
    OtherNode {
        /// The id.
        id: u64,
        /// The key.
        node: NodeId,
    },
    /// No voter would remain.
    #[error("the member {id:x} is the last voter: add another one first")]
    LastVoter {
        /// The id.
        id: u64,
    },
    /// There are too many members or URLs, or a string is too long.
    #[error("{what}")]
    TooMuch {
        /// The exceeded limit, as a message.
        what: String,
    },
}

impl RosterRefused {
    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::NotFound { .. } | Self::Removed { .. } => ErrorKind::NotFound,
            Self::IdTaken { .. } | Self::UrlTaken { .. } => ErrorKind::AlreadyExists,
            Self::OtherNode { .. } => ErrorKind::Denied,
            Self::NoLearner { .. } | Self::LastVoter { .. } => ErrorKind::Conflict,
            Self::TooManyLearners { .. } | Self::TooMuch { .. } => ErrorKind::Exhausted,
        }
    }
}

/// The member list, identical on every node at the same log index. Empty if a topology decides.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    members: BTreeMap<u64, RosterMember>,
    removed: BTreeSet<u64>,
}

impl Roster {
    /// Returns true if the initial members have been set.
    pub fn is_founded(&self) -> bool {
        !self.members.is_empty() || !self.removed.is_empty()
    }

    /// Returns the members, by id.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &RosterMember> {
        self.members.values()
    }

    /// Returns the member with this id.
    pub fn get(&self, id: u64) -> Option<&RosterMember> {
        self.members.get(&id)
    }

    /// Returns the member whose node has this key.
    pub fn of_node(&self, node: &NodeId) -> Option<&RosterMember> {
        self.members().find(|member| member.node.as_ref() == Some(node))
    }

    /// Returns the member with exactly these peer URLs, in any order.
    pub fn of_urls(&self, peer_urls: &[String]) -> Option<&RosterMember> {
        let peer_urls = sorted(peer_urls.to_vec());
        self.members().find(|member| member.peer_urls == peer_urls)
    }

    /// Returns true if a member with this id was removed.
    pub fn was_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Applies a committed change. A refusal changes nothing, and depends on the roster alone.
    ///
    /// # Errors
    /// [`RosterRefused`], with the condition that does not hold.
    pub fn apply(&mut self, change: &RosterChange) -> Result<(), RosterRefused> {
        match change {
            RosterChange::Found { members } => self.found(members),
            RosterChange::Add {
                id,
                peer_urls,
                learner,
                learners_max,
            } => {
                if *id == 0 || self.members.contains_key(id) || self.removed.contains(id) {
                    return Err(RosterRefused::IdTaken { id: *id });
                }
                let learners = self.members().filter(|member| member.learner).count();
                if *learner && learners >= *learners_max {
                    let learners_max = *learners_max;
                    return Err(RosterRefused::TooManyLearners { learners_max });
                }
                if self.members.len() + self.removed.len() >= NODES_MAX {
                    let what = format!("a cluster can have at most {NODES_MAX} members, removed ones included");
                    return Err(RosterRefused::TooMuch { what });
                }
                self.free(peer_urls, None)?;
                self.insert(RosterMember {
                    id: *id,
                    name: String::new(),
                    peer_urls: peer_urls.clone(),
                    client_urls: Vec::new(),
                    learner: *learner,
                    node: None,
                })
            }
            RosterChange::Remove { id } => {
                self.member(*id)?;
                if !self.members().any(|member| member.id != *id && !member.learner) {
                    return Err(RosterRefused::LastVoter { id: *id });
                }
                self.members.remove(id);
                self.removed.insert(*id);
                Ok(())
            }
            RosterChange::Update { id, peer_urls } => {
                self.member(*id)?;
                self.free(peer_urls, Some(*id))?;
                let changed = RosterMember {
                    peer_urls: peer_urls.clone(),
                    ..self.member(*id)?.clone()
                };
                self.insert(changed)
            }
            RosterChange::Promote { id } => {
                let member = self.member(*id)?;
                if !member.learner {
                    return Err(RosterRefused::NoLearner { id: *id });
                }
                let changed = RosterMember {
                    learner: false,
                    ..member.clone()
                };
                self.insert(changed)
            }
            RosterChange::Publish { id, name, client_urls } => {
                let changed = RosterMember {
                    name: name.clone(),
                    client_urls: client_urls.clone(),
                    ..self.member(*id)?.clone()
                };
                self.insert(changed)
            }
            RosterChange::Introduce { id, node } => {
                let (id, node) = (*id, *node);
                let other_node = self.member(id)?.node.is_some_and(|known| known != node);
                let other_member = self.of_node(&node).is_some_and(|member| member.id != id);
                if other_node || other_member {
                    return Err(RosterRefused::OtherNode { id, node });
                }
                let changed = RosterMember {
                    node: Some(node),
                    ..self.member(id)?.clone()
                };
                self.insert(changed)
            }
        }
    }

    fn found(&mut self, members: &[RosterMember]) -> Result<(), RosterRefused> {
        // Another initial member was first, and proposed the same.
        if self.is_founded() {
            return Ok(());
        }
        let mut initial = Self::default();
        for member in members {
            if member.id == 0 || initial.members.contains_key(&member.id) {
                return Err(RosterRefused::IdTaken { id: member.id });
            }
            initial.free(&member.peer_urls, None)?;
            initial.insert(member.clone())?;
        }
        *self = initial;
        Ok(())
    }

    fn member(&self, id: u64) -> Result<&RosterMember, RosterRefused> {
        self.members.get(&id).ok_or(if self.removed.contains(&id) {
            RosterRefused::Removed { id }
        } else {
            RosterRefused::NotFound { id }
        })
    }

    /// Checks that no member except `but` has one of these URLs.
    fn free(&self, peer_urls: &[String], but: Option<u64>) -> Result<(), RosterRefused> {
        let others = || self.members().filter(|member| Some(member.id) != but);
        let taken = peer_urls
            .iter()
            .find(|url| others().any(|member| member.peer_urls.contains(url)));
        match taken {
            Some(url) => Err(RosterRefused::UrlTaken { url: url.clone() }),
            None => Ok(()),
        }
    }

    /// Inserts or replaces a member, unless it exceeds a limit.
    fn insert(&mut self, mut member: RosterMember) -> Result<(), RosterRefused> {
        let texts = [&member.name]
            .into_iter()
            .chain(&member.peer_urls)
            .chain(&member.client_urls);
        if member.peer_urls.len().max(member.client_urls.len()) > ROSTER_URLS_MAX {
            let what = format!("a member has at most {ROSTER_URLS_MAX} URLs of each kind");
            return Err(RosterRefused::TooMuch { what });
        }
        if texts.map(String::len).any(|bytes| bytes > ROSTER_TEXT_BYTES_MAX) {
            let what = format!("names and URLs of members have at most {ROSTER_TEXT_BYTES_MAX} bytes");
            return Err(RosterRefused::TooMuch { what });
        }
        member.peer_urls = sorted(member.peer_urls);
        self.members.insert(member.id, member);
        Ok(())
    }
}

fn sorted(mut urls: Vec<String>) -> Vec<String> {
    urls.sort();
    urls.dedup();
    urls
}
