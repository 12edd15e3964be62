//! Finds members that are not at their known address.
//!
//! Each connection gives both sides the other's address ([`revoada_mesh::addresses`]), so a node only has to reach
//! somebody: it calls its seeds, whose names are resolved each time, as long as a member is not alive. It also remembers
//! the addresses of its peers on disk, because its seeds may be outdated. Rejected: calling all seeds all the time,
//! which costs a handshake each.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use revoada_attest::NodeId;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::limits;
use revoada_core::roles::MemberLiveness;
use revoada_mesh::addresses::{AddressBook, KnownAddress};
use revoada_mesh::consensus::Consensus;
use revoada_mesh::consensus::peers::PeerLinks;
use revoada_mesh::files::{NodeFileSystem, read_whole, replace_durably};
use revoada_mesh::membership::GossipView;
use revoada_mesh::runtime::{Backoff, Runtime};
use revoada_mesh::transport::NodeProtocol;
use tokio::sync::watch;

use crate::file_warning::FileWarning;

/// Returns the addresses of the nodes to contact first.
#[async_trait]
pub trait SeedSource: Send + Sync {
    /// Returns the present addresses, without this node's own.
    async fn addresses(&self) -> BTreeSet<SocketAddr>;
}

#[async_trait]
impl SeedSource for BTreeSet<SocketAddr> {
    async fn addresses(&self) -> BTreeSet<SocketAddr> {
        self.clone()
    }
}

/// Calls the seeds while members are not alive. Runs for ever.
pub(crate) async fn keep<R: Runtime>(
    me: NodeId,
    cluster_file: Arc<ClusterFile>,
    seeds: Arc<dyn SeedSource>,
    peers: PeerLinks<R>,
    consensus: Consensus<R>,
    view: watch::Receiver<GossipView<R>>,
) {
    let shortest = Duration::from_millis(limits::CONTACT_PAUSE_MS);
    let longest = Duration::from_millis(limits::CONTACT_PAUSE_MS_MAX);
    let mut backoff = Backoff::new(shortest, longest);
    let mut missed = BTreeSet::new();
    loop {
        let members: BTreeSet<NodeId> = consensus.read(|state| {
            let initial_members = cluster_file.initial_members().keys();
            let nodes = initial_members.chain(state.roles().nodes.keys()).copied();
            nodes.filter(|id| *id != me && state.is_member(id)).collect()
        });
        let alive: BTreeSet<NodeId> = {
            let view = view.borrow();
            let alive = view.iter().filter(|(_, peer)| peer.membership == MemberLiveness::Alive);
            alive.map(|(id, _)| *id).collect()
        };
        let missing: BTreeSet<NodeId> = members.difference(&alive).copied().collect();
        if !missing.is_subset(&missed) {
            backoff.reset();
        }
        if !missing.is_empty() {
            let reached: BTreeSet<SocketAddr> = alive.iter().filter_map(|id| peers.book().address(id)).collect();
            let found = seeds.addresses().await;
            let calls = found.difference(&reached).map(|seed| call(&peers, *seed));
            futures::future::join_all(calls).await;
        }
        missed = missing;
        R::sleep(backoff.next_pause()).await;
    }
}

async fn call<R: Runtime>(peers: &PeerLinks<R>, seed: SocketAddr) {
    let limit = Duration::from_millis(limits::CONNECT_MS_MAX);
    let called = peers.transport().connect(seed, None, NodeProtocol::Forward, limit);
    if let Err(error) = called.await {
        tracing::debug!(%seed, %error, "cannot reach a seed");
    }
}

/// The addresses of the other nodes in a file, one a line: the node's id, and its address as text.
pub(crate) struct RememberedAddresses {
    files: Arc<dyn NodeFileSystem>,
    path: PathBuf,
    warning: FileWarning,
}

impl RememberedAddresses {
    /// Reads the file in `folder` into `book`. Invalid lines are skipped.
    pub(crate) fn open(files: Arc<dyn NodeFileSystem>, folder: &Path, book: &AddressBook) -> Self {
        let path = folder.join("addresses");
        match read_whole(&*files, &path) {
            Ok(bytes) => {
                for (id, address) in String::from_utf8_lossy(&bytes).lines().filter_map(read) {
                    match address {
                        KnownAddress::Signed(signed) => drop(book.learn_signed(id, &signed)),
                        KnownAddress::Unsigned(address) => drop(book.learn(id, address)),
                    }
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot read the addresses of the other nodes");
            }
        }
        Self {
            files,
            path,
            warning: FileWarning::default(),
        }
    }

    fn save(&self, book: &AddressBook) {
        let lines = book.all().into_iter().map(|(id, address)| format!("{id} {address}\n"));
        let text: String = lines.collect();
        let written = replace_durably(&*self.files, &self.path, text.as_bytes());
        self.warning
            .note("the addresses of the other nodes", &self.path, written);
    }
}

fn read(line: &str) -> Option<(NodeId, KnownAddress)> {
    let (id, address) = line.split_once(' ')?;
    Some((id.parse().ok()?, address.parse().ok()?))
}

/// Stores the addresses whenever they change, and forgets those of removed nodes. Runs for ever.
pub(crate) async fn remember<R: Runtime>(
    remembered: Arc<RememberedAddresses>,
    book: Arc<AddressBook>,
    consensus: Consensus<R>,
) {
    loop {
        book.changes().await;
        consensus.read(|state| book.forget(|id| state.roles().get(id).is_some() && !state.is_member(id)));
        let (remembered, book) = (remembered.clone(), book.clone());
        if let Err(error) = R::blocking(move || remembered.save(&book)).await {
            tracing::warn!(%error, "the task that stores the addresses of the other nodes has failed");
        }
    }
}

#[cfg(test)]
mod tests {
    use revoada_attest::NodeKey;
    use revoada_mesh::addresses::{AddressVersion, SignedAddress};
    use revoada_mesh::files::SystemFiles;

    use super::*;

    #[test]
    fn addresses_are_remembered_with_their_signatures() {
        let dir = tempfile::tempdir().unwrap();
        let open = |book: &AddressBook| RememberedAddresses::open(Arc::new(SystemFiles::default()), dir.path(), book);
        let book = AddressBook::default();
        let remembered = open(&book);
        let key = NodeKey::from_seed([1; 32]);
        let version = AddressVersion {
            generation: 5,
            sequence: 1,
        };
        let signed = SignedAddress::sign(&key, "10.0.0.1:7100".parse().unwrap(), version);
        assert!(book.learn_signed(key.id(), &signed));
        assert!(book.learn(NodeId::from_bytes([2; 32]), "[fd00::1]:7100".parse().unwrap()));
        remembered.save(&book);
        let again = AddressBook::default();
        open(&again);
        assert_eq!(again.all(), book.all());

        let path = dir.path().join("addresses");
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replace("10.0.0.1", "10.0.0.9") + "no line\n").unwrap();
        let damaged = AddressBook::default();
        open(&damaged);
        assert_eq!(damaged.all().len(), 1, "an address that the node has not signed");
    }
}
