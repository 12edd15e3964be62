//! The side of an untrusted node: the members that it knows, its gate, and its requests for its standing.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use revoada_attest::{Digest, NodeId};
use revoada_core::error::ErrorChain;
use revoada_core::limits;
use revoada_mesh::addresses::OwnAddress;
use revoada_mesh::files::{NodeFileSystem, read_whole, replace_durably};
use revoada_mesh::runtime::{Backoff, Runtime};
use revoada_mesh::transport::{
    ChannelBinding, ConnectionGate, Hello, KnownPositions, MemberReply, NodeRefusal, NodeRefusalKind, NodeTransport,
};
use revoada_store::admin::ContactedNode;

use super::standing::{NO_RECORD, StandingAnswer, StandingRequest, UntrustedMembership};
use crate::contacts::SeedSource;
use crate::directory::{MemberContacts, MemberDirectory, StoredDirectory};
use crate::file_warning::FileWarning;
use crate::gate::{check_version, hello_for_work};

/// Identity and files of an untrusted node.
pub struct UntrustedOptions {
    /// Its name in the cluster.
    pub name: String,
    /// The digest of the cluster file.
    pub cluster: Digest,
    /// Its address, as it announces it.
    pub address: Arc<OwnAddress>,
    /// Addresses to try when no member answers at the known ones.
    pub seeds: Arc<dyn SeedSource>,
    /// Its file system.
    pub files: Arc<dyn NodeFileSystem>,
    /// Its folder, which has [`UntrustedMembership::FILE`].
    pub folder: PathBuf,
}

/// The end of a node's time as an untrusted one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UntrustedEnd {
    /// It was trusted, and its folder is that of a member now.
    Trusted,
    /// It was removed from the cluster.
    Removed,
}

/// An untrusted node. As a gate it admits the members, for work alone.
pub struct UntrustedNode {
    options: UntrustedOptions,
    known: RwLock<UntrustedMembership>,
    /// The name of the member that answered last, or the reason why none does.
    contact: Mutex<Result<String, String>>,
    warning: FileWarning,
}

impl UntrustedMembership {
    /// Reads the file in a node's folder. Blocks.
    ///
    /// # Errors
    /// It cannot be read, or is damaged.
    pub fn read(files: &dyn NodeFileSystem, folder: &Path) -> io::Result<Self> {
        serde_json::from_slice(&read_whole(files, &folder.join(Self::FILE))?).map_err(io::Error::other)
    }
}

impl UntrustedNode {
    /// Makes the node that knows `membership`.
    pub fn new(options: UntrustedOptions, membership: UntrustedMembership) -> Self {
        Self {
            options,
            known: RwLock::new(membership),
            contact: Mutex::new(Err("this node has just started".to_owned())),
            warning: FileWarning::default(),
        }
    }

    /// Returns the name of a member.
    pub fn member_name(&self, node: &NodeId) -> Option<String> {
        self.known.read().directory.members.get(node).cloned()
    }

    /// Calls `look` with the ways to the members.
    pub fn contacts<T>(&self, look: impl FnOnce(&MemberContacts) -> T) -> T {
        look(&self.known.read().contacts)
    }

    /// Returns the name of the member that answered last.
    ///
    /// # Errors
    /// The reason why none answers.
    pub fn last_contact(&self) -> Result<String, String> {
        self.contact.lock().clone()
    }

    /// Follows the members until this node is trusted or removed. Cancel-safe.
    pub fn follow<'a, R: Runtime>(&'a self, transport: &'a NodeTransport<R>) -> BoxFuture<'a, UntrustedEnd> {
        Box::pin(self.poll_members(transport))
    }

    async fn poll_members<R: Runtime>(&self, transport: &NodeTransport<R>) -> UntrustedEnd {
        let mut backoff = Backoff::new(limits::STANDING_PAUSE, limits::STANDING_PAUSE_MAX);
        // Nodes begin at different members, and take turns, so that none keeps them with an old state.
        let mut turn = usize::from(transport.id().as_bytes()[0]);
        loop {
            turn = turn.wrapping_add(1);
            let request = match self.last_contact() {
                Ok(_) => {
                    let directory = &self.known.read().directory;
                    StandingRequest::Wait {
                        blocks: directory.blocks,
                        declared: Some(directory.declared.as_ref().map_or(0, |declared| declared.index)),
                    }
                }
                Err(_) => StandingRequest::Look,
            };
            match self.ask_members(transport, request, turn).await {
                Ok(StandingAnswer::Removed) => return UntrustedEnd::Removed,
                Ok(StandingAnswer::Trusted(directory)) if self.become_member::<R>(&directory).await => {
                    return UntrustedEnd::Trusted;
                }
                Ok(StandingAnswer::Untrusted(membership)) => {
                    self.learn(transport, *membership).await;
                    backoff.reset();
                }
                Ok(_) => {}
                Err(why) => {
                    let before = std::mem::replace(&mut *self.contact.lock(), Err(why.clone()));
                    if before.is_ok() {
                        tracing::warn!(why, "no member of the cluster is responding");
                    }
                }
            }
            R::sleep(backoff.next_pause()).await;
        }
    }

    /// Removes this node from its cluster. Repeating it is safe.
    ///
    /// # Errors
    /// The reason why no member has confirmed it.
    pub fn leave<'a, R: Runtime>(&'a self, transport: &'a NodeTransport<R>) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            match self.ask_members(transport, StandingRequest::Leave, 0).await? {
                StandingAnswer::Removed => Ok(()),
                _ => Err("this node was just trusted: run the command again".to_owned()),
            }
        })
    }

    /// Calls a member at an address that this node does not know, and learns those of the others from it.
    ///
    /// # Errors
    /// The reason why no member answers there.
    pub fn contact<'a, R: Runtime>(
        &'a self,
        transport: &'a NodeTransport<R>,
        address: SocketAddr,
    ) -> BoxFuture<'a, Result<ContactedNode, String>> {
        Box::pin(async move {
            let (member, answer) = self.ask(transport, address, StandingRequest::Look).await?;
            match answer {
                StandingAnswer::Untrusted(membership) => self.learn(transport, *membership).await,
                _ => drop(self.known.write().contacts.addresses.insert(member.id, address)),
            }
            Ok(member)
        })
    }

    /// Asks one member after the other until one knows this node: those that replicate, the others, then the seeds.
    async fn ask_members<R: Runtime>(
        &self,
        transport: &NodeTransport<R>,
        request: StandingRequest,
        turn: usize,
    ) -> Result<StandingAnswer, String> {
        let mut addresses = self.contacts(|contacts| {
            let replicas = contacts.replicas.iter().filter_map(|id| contacts.addresses.get(id));
            let mut addresses: Vec<SocketAddr> = replicas.copied().collect();
            let first = turn.checked_rem(addresses.len()).unwrap_or_default();
            addresses.rotate_left(first);
            addresses.extend(contacts.addresses.values());
            addresses
        });
        addresses.extend(self.options.seeds.addresses().await);
        let (mut tried, mut first_error) = (BTreeSet::new(), None);
        for address in addresses {
            if !tried.insert(address) {
                continue;
            }
            match self.ask(transport, address, request).await {
                Ok((member, answer)) => {
                    // A removed node first stops its tasks, and must not look like a member meanwhile.
                    *self.contact.lock() = match answer {
                        StandingAnswer::Removed => Err("this node was removed".to_owned()),
                        _ => Ok(member.name),
                    };
                    return Ok(answer);
                }
                Err(why) => drop(first_error.get_or_insert(why)),
            }
        }
        Err(first_error.unwrap_or_else(|| "this node does not have any member's address".to_owned()))
    }

    /// Asks at one address. Only the answer of a member counts, and only if that member is not behind.
    async fn ask<R: Runtime>(
        &self,
        transport: &NodeTransport<R>,
        address: SocketAddr,
        request: StandingRequest,
    ) -> Result<(ContactedNode, StandingAnswer), String> {
        let body = serde_json::to_vec(&request).expect("a request has string keys only");
        let asked = transport
            .ask_to_join(address, None, |_: &NodeId, _: &ChannelBinding| body)
            .await;
        let MemberReply { member: id, answer } = asked.map_err(|error| ErrorChain(&error).to_string())?;
        let name = self.member_name(&id);
        let name = name.ok_or_else(|| format!("the node at {address} is not in this node's list of members"))?;
        let answer =
            serde_json::from_slice(&answer).map_err(|_| format!("{name} runs a different version of revoada"))?;
        let answer = validate_answer(answer, &self.known.read().directory, &name)?;
        Ok((ContactedNode { name, id, address }, answer))
    }

    /// Applies a member's answer, and stores it if it is new.
    async fn learn<R: Runtime>(&self, transport: &NodeTransport<R>, mut received: UntrustedMembership) {
        {
            let mut known = self.known.write();
            // A member that has just started does not have all addresses.
            for (id, address) in &known.contacts.addresses {
                if received.directory.members.contains_key(id) {
                    received.contacts.addresses.entry(*id).or_insert(*address);
                }
            }
            if *known == received {
                return;
            }
            known.clone_from(&received);
        }
        transport.review();
        let bytes = serde_json::to_vec(&received).expect("a membership has string keys only");
        let (files, path) = self.file(UntrustedMembership::FILE);
        let target = path.clone();
        let written = R::blocking(move || replace_durably(&*files, &target, &bytes)).await;
        self.warning.note("the members", &path, written.flatten());
    }

    /// Makes the folder that of a member; returns false if that fails. After a crash in between, the node asks again.
    async fn become_member<R: Runtime>(&self, directory: &MemberDirectory) -> bool {
        let bytes = serde_json::to_vec(directory).expect("a directory has string keys only");
        let ((files, path), (_, former)) = (self.file(StoredDirectory::FILE), self.file(UntrustedMembership::FILE));
        let (target, folder) = (path.clone(), self.options.folder.clone());
        let written = R::blocking(move || {
            replace_durably(&*files, &target, &bytes)?;
            files.remove(&former)?;
            files.sync_folder(&folder)
        });
        self.warning.note("the members", &path, written.await.flatten())
    }

    fn file(&self, name: &str) -> (Arc<dyn NodeFileSystem>, PathBuf) {
        (self.options.files.clone(), self.options.folder.join(name))
    }

    fn refusal(&self, why: &str) -> NodeRefusal {
        NodeRefusal {
            kind: NodeRefusalKind::UnknownKey,
            reason: format!("{} is an untrusted node, and {why}", self.options.name),
        }
    }
}

/// Returns the meaning of a member's answer for a node that has the directory `known`, or the reason to ignore it.
fn validate_answer(answer: StandingAnswer, known: &MemberDirectory, member: &str) -> Result<StandingAnswer, String> {
    match answer {
        StandingAnswer::Later(why) => Err(format!("{member} answers: {why}")),
        StandingAnswer::Unknown { epoch } if epoch <= known.epoch => Err(format!("{member} answers: {NO_RECORD}")),
        StandingAnswer::Unknown { .. } => Ok(StandingAnswer::Removed),
        StandingAnswer::Untrusted(received) if received.directory.version() < known.version() => {
            Err(format!("{member} is behind"))
        }
        answer => Ok(answer),
    }
}

impl ConnectionGate for UntrustedNode {
    fn hello(&self, _: &NodeId) -> Hello {
        hello_for_work(self.options.cluster, &self.options.name, &self.options.address)
    }

    fn admit(&self, _: &NodeId, _: &Hello, _: &KnownPositions) -> Result<(), NodeRefusal> {
        Err(self.refusal("only runs workloads"))
    }

    fn admit_for_work(&self, peer: &NodeId, hello: &Hello) -> Option<Result<(), NodeRefusal>> {
        let admitted = self.keeps(peer).and_then(|()| check_version(&self.options.name, hello));
        if admitted.is_ok() {
            self.known.write().contacts.addresses.insert(*peer, hello.address);
        }
        Some(admitted)
    }

    fn keeps(&self, peer: &NodeId) -> Result<(), NodeRefusal> {
        let name = self.member_name(peer);
        name.map(drop)
            .ok_or_else(|| self.refusal("has no member with this key"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_leader_of_a_later_recovery_removes_a_node_that_it_does_not_know() {
        let known = MemberDirectory {
            epoch: 2,
            ..MemberDirectory::default()
        };
        let unknown_in = |epoch| validate_answer(StandingAnswer::Unknown { epoch }, &known, "node-1");
        for epoch in [1, 2] {
            assert_eq!(unknown_in(epoch), Err(format!("node-1 answers: {NO_RECORD}")));
        }
        assert_eq!(unknown_in(3), Ok(StandingAnswer::Removed));
    }
}
