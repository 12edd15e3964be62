//! The members of the cluster, for nodes that do not replicate the log.
//!
//! The log says who is a member, but most workers of a large cluster do not replicate it, and a machine that has just
//! joined has no log yet. They ask a node that does, and store the answer. Its version is the number of the chain's
//! blocks: the copy with more blocks is newer. Rejected: sending all workers the chain. It grows for ever.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use revoada_attest::{NodeId, TransitionKind};
use revoada_core::declaration::{CommittedDeclaration, RaftPosition, differences, needs_restart};
use revoada_core::error::ErrorChain;
use revoada_core::genesis::Genesis;
use revoada_core::limits;
use revoada_core::machine::ReplicatedState;
use revoada_core::roles::MemberLiveness;
use revoada_mesh::files::{NodeFileSystem, read_whole, replace_durably};
use revoada_mesh::runtime::{PeriodicTimer, Runtime};
use revoada_mesh::transport::NodeTransport;
use serde::{Deserialize, Serialize};

use crate::admin::MEMBERS;
use crate::driver::{Driver, NamedMember};

/// The members after a number of blocks of the chain, or the changes since an earlier block.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberDirectory {
    /// Number of blocks.
    pub blocks: u64,
    /// The names of the members, by key.
    pub members: BTreeMap<NodeId, String>,
    /// The nodes that were removed.
    pub removed: BTreeSet<NodeId>,
    /// The declaration in force, if it was ever changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared: Option<CommittedDeclaration>,
}

/// The declaration with which a node works, while it does not work with the newest one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct WorkingDeclaration {
    /// Its canonical JSON.
    text: String,
    /// Names of the components that were ready with it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ready: Vec<String>,
    /// The state of the newest one.
    newest: DeclarationTrial,
}

/// The state of the newest declaration on a node that does not work with it yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum DeclarationTrial {
    /// The node restarts with it when the leader says so.
    Waiting,
    /// The node starts with it, and has yet to work with it.
    Trying,
    /// The node cannot start with it, for this reason.
    Refused(String),
}

/// The content of the file. Only the directory is sent to other nodes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct StoredContent {
    #[serde(flatten)]
    directory: MemberDirectory,
    /// None if the node works with the newest declaration, or with one that differs in nothing that it reads at its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    working: Option<WorkingDeclaration>,
}

impl StoredContent {
    fn is_trying(&self) -> bool {
        self.trial() == Some(&DeclarationTrial::Trying)
    }

    fn trial(&self) -> Option<&DeclarationTrial> {
        self.working.as_ref().map(|working| &working.newest)
    }

    /// Notes that the declaration has changed, on a node that runs with `running`.
    fn redeclare(&mut self, running: &Genesis) {
        let newest = self.directory.declared.as_ref();
        let newest = newest.and_then(|declared| running.read_declaration(&declared.change.text).ok());
        let restarts = newest.is_some_and(|newest| needs_restart(&differences(running.declaration(), &newest)));
        let is_trying = self.is_trying();
        if !restarts {
            // A trial continues: the node has not worked with these fields yet.
            self.working.take_if(|_| !is_trying);
            return;
        }
        let worked = self.working.take().filter(|_| is_trying).map(|working| working.text);
        self.working = Some(WorkingDeclaration {
            text: worked.unwrap_or_else(|| running.declaration().canonical_json()),
            ready: Vec::new(),
            newest: DeclarationTrial::Waiting,
        });
    }
}

/// The standing of a node according to a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListedStanding {
    Member,
    Removed,
    Unknown,
}

impl MemberDirectory {
    /// Returns what has changed since the chain had `since` blocks.
    pub(crate) fn since(state: &ReplicatedState, since: u64) -> Self {
        let mut changes = Self {
            blocks: state.chain().len(),
            declared: state.declared().map(|declared| (**declared).clone()),
            ..Self::default()
        };
        let new = usize::try_from(since).unwrap_or(usize::MAX);
        for sealed in state.chain().iter().skip(new) {
            let transition = &sealed.block.body.transition;
            match transition.kind {
                TransitionKind::Admit => changes.add(transition.node, transition.name.clone()),
                TransitionKind::Evict => changes.remove(transition.node),
                _ => {}
            }
        }
        changes
    }

    fn add(&mut self, node: NodeId, name: String) {
        self.removed.remove(&node);
        self.members.insert(node, name);
    }

    fn remove(&mut self, node: NodeId) {
        self.members.remove(&node);
        self.removed.insert(node);
    }

    fn merge(&mut self, changes: Self) {
        if changes.declared_at() > self.declared_at() {
            self.declared.clone_from(&changes.declared);
        }
        for (node, name) in changes.members {
            self.add(node, name);
        }
        for node in changes.removed {
            self.remove(node);
        }
        self.blocks = self.blocks.max(changes.blocks);
    }

    /// Returns the position of the newest change of the declaration; zeros if there was none.
    fn declared_at(&self) -> RaftPosition {
        self.declared
            .as_ref()
            .map(CommittedDeclaration::position)
            .unwrap_or_default()
    }
}

/// The directory of a node, in a file of its folder.
pub struct StoredDirectory {
    files: Arc<dyn NodeFileSystem>,
    path: PathBuf,
    known: RwLock<StoredContent>,
    /// The cluster with the declaration with which this process runs.
    running: RwLock<Option<Genesis>>,
    writing: Mutex<()>,
}

impl StoredDirectory {
    /// The name of the file.
    pub const FILE: &str = "directory.json";

    /// Reads the file. A missing one counts as empty.
    ///
    /// # Errors
    /// It cannot be read, or is damaged.
    pub fn open(files: Arc<dyn NodeFileSystem>, path: PathBuf) -> io::Result<Self> {
        let known = match read_whole(&*files, &path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::other)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => StoredContent::default(),
            Err(error) => return Err(error),
        };
        Ok(Self {
            files,
            path,
            known: RwLock::new(known),
            running: RwLock::default(),
            writing: Mutex::default(),
        })
    }

    /// Returns the name of a member.
    pub fn name(&self, node: &NodeId) -> Option<String> {
        self.known.read().directory.members.get(node).cloned()
    }

    /// Returns true if the node was removed.
    pub(crate) fn was_removed(&self, node: &NodeId) -> bool {
        self.known.read().directory.removed.contains(node)
    }

    /// Finds a member by its name or its key, if this is newer than a state with `blocks` blocks.
    pub(crate) fn find(&self, node: &str, blocks: u64) -> Option<NamedMember> {
        let known = &self.known.read().directory;
        if known.blocks <= blocks {
            return None;
        }
        let mut members = known.members.iter();
        let found = members.find(|(id, name)| *name == node || id.to_string() == node);
        found.map(|(id, name)| NamedMember {
            id: *id,
            name: name.clone(),
        })
    }

    /// Returns what it says about a node, if it is newer than a state with `blocks` blocks.
    pub(crate) fn standing(&self, node: &NodeId, blocks: u64) -> Option<ListedStanding> {
        let known = &self.known.read().directory;
        (known.blocks > blocks).then(|| {
            if known.members.contains_key(node) {
                ListedStanding::Member
            } else if known.removed.contains(node) {
                ListedStanding::Removed
            } else {
                ListedStanding::Unknown
            }
        })
    }

    fn blocks(&self) -> u64 {
        self.known.read().directory.blocks
    }

    /// Returns the position of the newest change of the declaration that it holds; zeros if there was none.
    pub(crate) fn declared_at(&self) -> RaftPosition {
        self.known.read().directory.declared_at()
    }

    /// Returns the newest change of the declaration that it knows.
    pub(crate) fn declared(&self) -> Option<CommittedDeclaration> {
        self.known.read().directory.declared.clone()
    }

    /// Returns the cluster with the declaration with which the node has to start: the newest one, unless it waits for its
    /// turn or has refused that.
    pub fn continue_cluster(&self, genesis: Genesis) -> Genesis {
        let known = self.known.read().clone();
        let newest = known.directory.declared.as_ref().map(|declared| &declared.change.text);
        let working = known.working.as_ref().filter(|_| !known.is_trying());
        let text = working.map(|working| &working.text).or(newest);
        let read = text.map(|text| genesis.read_declaration(text));
        let genesis = match read {
            None => genesis,
            Some(Ok(declaration)) => genesis.continued_with(declaration),
            Some(Err(error)) => {
                tracing::error!(error = %ErrorChain(&error), "cannot read the declaration; starting with the first one");
                genesis
            }
        };
        *self.running.write() = Some(genesis.clone());
        genesis
    }

    /// Returns the reason why this node cannot start with the newest declaration.
    pub fn refusal(&self) -> Option<String> {
        match self.known.read().trial() {
            Some(DeclarationTrial::Refused(why)) => Some(why.clone()),
            _ => None,
        }
    }

    /// Returns true if this node starts with the newest declaration, and [`StoredDirectory::accept`] has not confirmed yet
    /// that it works.
    pub fn is_trying(&self) -> bool {
        self.known.read().is_trying()
    }

    /// Returns the names of the components that were ready with the last declaration that worked.
    pub fn ready_before(&self) -> Vec<String> {
        let known = self.known.read();
        known
            .working
            .as_ref()
            .map_or_else(Vec::new, |working| working.ready.clone())
    }

    /// Records that the node starts with the newest declaration from now on. `ready` names the components that are ready.
    /// Blocks.
    pub fn attempt(&self, ready: Vec<String>) -> io::Result<()> {
        self.change(|next| {
            if let Some(working) = &mut next.working {
                working.newest = DeclarationTrial::Trying;
                // After a return to the former declaration, some may not be ready again yet.
                working.ready.extend(ready);
                working.ready.sort();
                working.ready.dedup();
            }
        })
    }

    /// Records that the node works with the declaration with which it has started. Blocks.
    pub fn accept(&self) -> io::Result<()> {
        if !self.is_trying() {
            return Ok(());
        }
        self.change(|next| next.working = None)
    }

    /// Records that the node cannot start with the newest declaration: it starts with the last one that worked from now on.
    /// Returns false if that is the newest one. Blocks.
    pub fn refuse(&self, why: String) -> io::Result<bool> {
        if self.known.read().working.is_none() {
            return Ok(false);
        }
        self.change(|next| {
            if let Some(working) = &mut next.working {
                working.newest = DeclarationTrial::Refused(why);
            }
        })?;
        Ok(true)
    }

    /// Records that the node could not start, so that it tries the other one of the two declarations. Returns false if there
    /// is only one. Blocks.
    pub fn turn(&self, why: String) -> io::Result<bool> {
        // The lock is released before the content changes.
        let trial = self.known.read().trial().cloned();
        match trial {
            None => Ok(false),
            Some(DeclarationTrial::Trying) => self.refuse(why),
            Some(DeclarationTrial::Waiting | DeclarationTrial::Refused(_)) => self.attempt(Vec::new()).map(|()| true),
        }
    }

    /// Forgets a refusal, so that the node restarts with the newest declaration when it is its turn. Blocks.
    pub fn retry(&self) -> io::Result<()> {
        if self.refusal().is_none() {
            return Ok(());
        }
        self.change(|next| {
            if let Some(working) = &mut next.working {
                working.newest = DeclarationTrial::Waiting;
            }
        })
    }

    /// Stores changes durably, and then uses them. Blocks.
    fn update(&self, changes: MemberDirectory) -> io::Result<()> {
        let running = self.running.read().clone();
        self.change(|next| {
            let before = next.directory.declared_at();
            next.directory.merge(changes);
            if let Some(running) = running.filter(|_| next.directory.declared_at() > before) {
                next.redeclare(&running);
            }
        })
    }

    fn change(&self, change: impl FnOnce(&mut StoredContent)) -> io::Result<()> {
        let _one_at_a_time = self.writing.lock();
        let mut next = self.known.read().clone();
        change(&mut next);
        let bytes = serde_json::to_vec(&next).map_err(io::Error::other)?;
        replace_durably(&*self.files, &self.path, &bytes)?;
        *self.known.write() = next;
        Ok(())
    }
}

/// The leader's, or any replicating node's, answer to a node that knows `since` blocks.
pub(crate) fn answer<R: Runtime>(driver: &Driver<R>, directory: &StoredDirectory, since: &Bytes) -> Bytes {
    let since = since[..].try_into().map_or(0, u64::from_le_bytes);
    let mut changes = driver.consensus.read(|state| MemberDirectory::since(state, since));
    let known = &directory.known.read().directory;
    if known.declared_at() > changes.declared_at() {
        changes.declared.clone_from(&known.declared);
    }
    serde_json::to_vec(&changes)
        .expect("a directory has string keys only")
        .into()
}

/// Keeps the directory up to date while other nodes know more than this one.
pub(crate) async fn keep<R: Runtime>(
    driver: Arc<Driver<R>>,
    directory: Arc<StoredDirectory>,
    transport: Arc<NodeTransport<R>>,
) {
    let mut ticks = PeriodicTimer::<R>::every(Duration::from_millis(limits::DIRECTORY_LOOK_MS));
    let mut behind = false;
    loop {
        ticks.tick().await;
        let (blocks, declared) = driver
            .consensus
            .read(|state| (state.chain().len(), state.declared().cloned()));
        // A node that replicates stores the declaration too, because it needs it before it can read its log.
        if let Some(declared) = declared.filter(|declared| declared.position() > directory.declared_at()) {
            let changes = MemberDirectory {
                declared: Some((*declared).clone()),
                ..MemberDirectory::default()
            };
            store::<R>(&directory, changes).await;
        }
        let (blocks, declared_at) = (blocks.max(directory.blocks()), directory.declared_at());
        let newest = {
            let view = driver.view.borrow();
            let alive = view.iter().filter(|(_, peer)| peer.membership != MemberLiveness::Dead);
            let newer = alive.filter(|(_, peer)| peer.facts.blocks > blocks || peer.facts.declared > declared_at);
            newer
                .map(|(id, peer)| (peer.facts.declared, peer.facts.blocks, *id))
                .max()
        };
        // A node that replicates has the block a moment later by itself.
        let was_behind = std::mem::replace(&mut behind, newest.is_some());
        let Some((_, _, peer)) = newest.filter(|_| was_behind) else {
            continue;
        };
        let since = Bytes::copy_from_slice(&directory.blocks().to_le_bytes());
        let limit = Duration::from_millis(limits::STATUS_MS_MAX);
        let changes = match driver.consensus.ask(peer, MEMBERS, since, limit).await {
            Ok(answer) => serde_json::from_slice::<MemberDirectory>(&answer),
            Err(error) => {
                tracing::debug!(%error, "cannot ask another node for the members");
                continue;
            }
        };
        // Older versions answer with something else.
        let Ok(changes) = changes else { continue };
        if store::<R>(&directory, changes).await {
            transport.review();
        }
    }
}

/// Stores changes. Returns false if that fails; the next check tries again.
async fn store<R: Runtime>(directory: &Arc<StoredDirectory>, changes: MemberDirectory) -> bool {
    let stored = directory.clone();
    match R::blocking(move || stored.update(changes)).await {
        Ok(Ok(())) => return true,
        Ok(Err(error)) => tracing::warn!(%error, "cannot store the members"),
        Err(error) => tracing::warn!(%error, "the task that stores the members has failed"),
    }
    false
}

#[cfg(test)]
mod tests {
    use revoada_attest::Digest;
    use revoada_core::declaration::{ClusterDeclaration, DeclarationChange, prescribed_for};
    use revoada_core::genesis::InitialMember;
    use revoada_mesh::files::SystemFiles;

    use super::*;

    /// Returns a declaration whose timing and standbys have these numbers. Nodes restart only for the timing.
    fn declared(timing: u32, standbys: u32) -> ClusterDeclaration {
        let mut draft = prescribed_for("solo", 1).unwrap();
        draft.strategy.reconciliation += Duration::from_millis(timing.into());
        draft.strategy.standbys = standbys;
        ClusterDeclaration::prove(draft).unwrap()
    }

    /// A node with its folder, which starts again and again.
    struct TestNode {
        folder: tempfile::TempDir,
        genesis: Genesis,
        directory: StoredDirectory,
        changes: u64,
    }

    impl TestNode {
        fn new() -> Self {
            let member = (NodeId::from_bytes([1; 32]), InitialMember::named("node-1"));
            let folder = tempfile::tempdir().unwrap();
            let mut node = Self {
                genesis: Genesis::prove(declared(0, 0), [member], None).unwrap(),
                directory: Self::open(&folder),
                folder,
                changes: 0,
            };
            node.start();
            node
        }

        fn open(folder: &tempfile::TempDir) -> StoredDirectory {
            let path = folder.path().join(StoredDirectory::FILE);
            StoredDirectory::open(Arc::new(SystemFiles::default()), path).unwrap()
        }

        /// Returns the timing with which it starts.
        fn start(&mut self) -> u32 {
            self.directory = Self::open(&self.folder);
            let continued = self.directory.continue_cluster(self.genesis.clone());
            let reconciliation = |declaration: &ClusterDeclaration| declaration.strategy().reconciliation;
            let more = reconciliation(continued.declaration()) - reconciliation(&declared(0, 0));
            u32::try_from(more.as_millis()).unwrap()
        }

        fn declare(&mut self, timing: u32, standbys: u32) {
            let next = declared(timing, standbys);
            self.changes += 1;
            let change = DeclarationChange {
                replaces: Digest::default(),
                digest: next.digest(),
                text: next.canonical_json(),
                at_ms: 0,
            };
            let changes = MemberDirectory {
                declared: Some(CommittedDeclaration {
                    term: 1,
                    index: self.changes,
                    change,
                }),
                ..MemberDirectory::default()
            };
            self.directory.update(changes).unwrap();
        }

        /// Restarts it because the leader says so.
        fn restart(&mut self) -> u32 {
            self.directory.attempt(vec!["a".to_owned()]).unwrap();
            self.start()
        }
    }

    #[test]
    fn a_node_starts_with_the_last_declaration_that_worked_until_it_is_its_turn() {
        let mut node = TestNode::new();
        node.declare(1, 0);
        assert!(!node.directory.is_trying(), "it still runs with the former one");
        assert_eq!(node.start(), 0, "another reason for a restart is no trial");
        assert_eq!((node.restart(), node.directory.is_trying()), (1, true));
        assert_eq!(node.directory.ready_before(), ["a"]);
        assert!(node.directory.refuse("a file is missing".to_owned()).unwrap());
        assert_eq!((node.start(), node.directory.is_trying()), (0, false));
        assert_eq!(node.directory.refusal().as_deref(), Some("a file is missing"));

        // Another change is another attempt.
        node.declare(2, 0);
        assert_eq!(node.directory.refusal(), None);
        assert_eq!(node.restart(), 2);
        node.directory.accept().unwrap();
        assert!(!node.directory.refuse("too late".to_owned()).unwrap());
        // Older versions read the file, and wrote it like this.
        let path = node.folder.path().join(StoredDirectory::FILE);
        let stored: MemberDirectory = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        assert_eq!(serde_json::to_vec(&stored).unwrap(), std::fs::read(&path).unwrap());
    }

    #[test]
    fn a_declaration_that_is_in_force_again_needs_no_trial() {
        let mut node = TestNode::new();
        node.declare(1, 0);
        node.declare(0, 0);
        assert_eq!((node.directory.is_trying(), node.start()), (false, 0));
        node.declare(1, 0);
        assert!(node.directory.refuse("a file is missing".to_owned()).unwrap());
        node.declare(0, 0);
        node.declare(1, 0);
        assert_eq!(node.directory.refusal(), None, "it may work now");
        // Nothing restarts for the standbys.
        node.declare(0, 3);
        assert!(node.directory.known.read().working.is_none());
    }

    #[test]
    fn a_change_during_a_trial_does_not_end_it() {
        let mut node = TestNode::new();
        node.declare(1, 0);
        assert_eq!(node.restart(), 1);
        node.declare(1, 3);
        assert!(node.directory.is_trying());
        assert!(node.directory.refuse("a component fails".to_owned()).unwrap());
        assert_eq!(node.start(), 0);
        // The way back is another restart, with the declaration that worked as the other one.
        node.directory.retry().unwrap();
        assert_eq!(node.restart(), 1);
        node.declare(2, 3);
        assert_eq!((node.start(), node.directory.is_trying()), (0, false));
    }

    #[test]
    fn a_node_that_cannot_start_tries_both() {
        let mut node = TestNode::new();
        assert!(!node.directory.turn("why".to_owned()).unwrap());
        node.declare(1, 0);
        let mut starts = Vec::new();
        for _ in 0..4 {
            starts.push(node.start());
            assert!(node.directory.turn("why".to_owned()).unwrap());
        }
        assert_eq!(starts, [0, 1, 0, 1]);
    }
}
