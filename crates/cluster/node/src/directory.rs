//! The members of the cluster, for nodes that do not replicate the log.
//!
//! The log lists the members, but most workers of a large cluster do not replicate it, and a machine that has just
//! joined has no log yet. They ask a node that does, and store the answer. The copy with more blocks of
//! the chain is newer, except that a copy from after a recovery replaces every one from before: the recovery may have lost
//! blocks and changes of the declaration. Rejected: sending all workers the chain. It grows for ever.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use revoada_attest::{NodeId, TransitionKind};
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::{CommittedDeclaration, RaftPosition, differences, needs_restart};
use revoada_core::error::ErrorChain;
use revoada_core::machine::ReplicatedState;
use revoada_mesh::consensus::{ChainVersion, Consensus};
use revoada_mesh::files::{NodeFileSystem, read_whole, replace_durably};
use revoada_mesh::runtime::Runtime;
use serde::{Deserialize, Serialize};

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
    /// The epoch of the chain; 0 before the first recovery without a majority.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub epoch: u64,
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
    /// The node restarts with it when the leader requests it.
    Waiting,
    /// The node starts with it, and has yet to work with it.
    Trying,
    /// The node cannot start with it, for this reason.
    Refused(String),
}

fn is_zero(number: &u64) -> bool {
    *number == 0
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
    fn redeclare(&mut self, running: &ClusterFile) {
        let newest = match &self.directory.declared {
            Some(declared) => running.read_declaration(&declared.change.text).ok(),
            // A recovery has lost all changes.
            None => Some(running.first_declaration().clone()),
        };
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

/// A member with its name.
pub(crate) struct NamedMember {
    /// Its key.
    pub id: NodeId,
    /// Its name.
    pub name: String,
}

/// The ways to the members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberContacts {
    /// Their addresses.
    pub addresses: BTreeMap<NodeId, SocketAddr>,
    /// The members that replicate the log. Only they know the untrusted nodes.
    pub replicas: BTreeSet<NodeId>,
}

/// The standing of a node according to a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListedStanding {
    Member,
    Removed,
    Unknown,
}

impl MemberDirectory {
    /// Returns what has changed since this node's chain had `since` blocks.
    pub(crate) fn since<R: Runtime>(consensus: &Consensus<R>, since: u64) -> Self {
        consensus.read_versioned(|chain, state| Self::of_state(chain, state, since))
    }

    fn of_state(chain: ChainVersion, state: &ReplicatedState, since: u64) -> Self {
        let mut changes = Self {
            epoch: chain.epoch,
            blocks: chain.blocks,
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

    /// Returns the version of the chain that it describes.
    pub(crate) fn version(&self) -> ChainVersion {
        ChainVersion {
            epoch: self.epoch,
            blocks: self.blocks,
        }
    }

    /// Takes the whole directory of a later epoch in place of this one, on the node `me`.
    fn replace(&mut self, later: Self, me: NodeId) {
        let former = std::mem::replace(self, later);
        // A node cannot start without its own entry, and the sender may not have applied that yet.
        if let Some(name) = former.members.get(&me).filter(|_| !self.removed.contains(&me)) {
            self.members.entry(me).or_insert_with(|| name.clone());
        }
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
    running: RwLock<Option<ClusterFile>>,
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

    /// Replaces the declaration of `changes` if this directory has a newer one.
    pub(crate) fn add_newer_declaration(&self, changes: &mut MemberDirectory) {
        let known = &self.known.read().directory;
        if known.epoch >= changes.epoch && known.declared_at() > changes.declared_at() {
            changes.declared.clone_from(&known.declared);
        }
    }

    /// Returns the name of a member.
    pub fn name(&self, node: &NodeId) -> Option<String> {
        self.known.read().directory.members.get(node).cloned()
    }

    /// Returns true if the key of a member meets a condition.
    pub(crate) fn has_member(&self, condition: impl Fn(&NodeId) -> bool) -> bool {
        self.known.read().directory.members.keys().any(condition)
    }

    /// Returns true if the node was removed.
    pub(crate) fn was_removed(&self, node: &NodeId) -> bool {
        self.known.read().directory.removed.contains(node)
    }

    /// Finds a member by its name or its key, if this is newer than `chain`.
    pub(crate) fn find(&self, node: &str, chain: ChainVersion) -> Option<NamedMember> {
        let known = &self.known.read().directory;
        if known.version() <= chain {
            return None;
        }
        let mut members = known.members.iter();
        let found = members.find(|(id, name)| *name == node || id.to_string() == node);
        found.map(|(id, name)| NamedMember {
            id: *id,
            name: name.clone(),
        })
    }

    /// Returns a node's standing in the directory, if the directory is newer than `chain`.
    pub(crate) fn standing(&self, node: &NodeId, chain: ChainVersion) -> Option<ListedStanding> {
        let known = &self.known.read().directory;
        (known.version() > chain).then(|| {
            if known.members.contains_key(node) {
                ListedStanding::Member
            } else if known.removed.contains(node) {
                ListedStanding::Removed
            } else {
                ListedStanding::Unknown
            }
        })
    }

    /// Returns the version of the chain that it describes.
    pub(crate) fn version(&self) -> ChainVersion {
        self.known.read().directory.version()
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
    pub fn continue_cluster(&self, cluster_file: ClusterFile) -> ClusterFile {
        let known = self.known.read().clone();
        let newest = known.directory.declared.as_ref().map(|declared| &declared.change.text);
        let working = known.working.as_ref().filter(|_| !known.is_trying());
        let text = working.map(|working| &working.text).or(newest);
        let read = text.map(|text| cluster_file.read_declaration(text));
        let cluster_file = match read {
            None => cluster_file,
            Some(Ok(declaration)) => cluster_file.continued_with(declaration),
            Some(Err(error)) => {
                tracing::error!(error = %ErrorChain(&error), "cannot read the declaration; starting with the first one");
                cluster_file
            }
        };
        *self.running.write() = Some(cluster_file.clone());
        cluster_file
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

    /// Stores changes durably on the node `me`, and then uses them. Those of a later epoch have to be complete. Blocks.
    pub(crate) fn update(&self, changes: MemberDirectory, me: NodeId) -> io::Result<()> {
        let running = self.running.read().clone();
        self.change(|next| {
            let before = next.directory.declared_at();
            match changes.epoch.cmp(&next.directory.epoch) {
                Ordering::Less => {}
                Ordering::Equal => next.directory.merge(changes),
                Ordering::Greater => next.directory.replace(changes, me),
            }
            if let Some(running) = running.filter(|_| next.directory.declared_at() != before) {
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use revoada_attest::Digest;
    use revoada_core::cluster_file::InitialMember;
    use revoada_core::declaration::{ClusterDeclaration, DeclarationChange, prescribed_for};
    use revoada_mesh::files::SystemFiles;

    use super::*;

    /// Returns a declaration whose timing and standbys have these numbers. Nodes restart only for the timing.
    fn declared(timing: u32, standbys: u32) -> ClusterDeclaration {
        let mut draft = prescribed_for("solo", 1).unwrap();
        draft.strategy.reconciliation += Duration::from_millis(timing.into());
        draft.strategy.standbys = standbys;
        ClusterDeclaration::validate(draft).unwrap()
    }

    /// A node with its folder, which starts again and again.
    struct TestNode {
        folder: tempfile::TempDir,
        cluster_file: ClusterFile,
        directory: StoredDirectory,
        changes: u64,
    }

    impl TestNode {
        fn new() -> Self {
            let member = (NodeId::from_bytes([1; 32]), InitialMember::named("node-1"));
            let folder = tempfile::tempdir().unwrap();
            let mut node = Self {
                cluster_file: ClusterFile::validate(declared(0, 0), [member], None).unwrap(),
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
            let continued = self.directory.continue_cluster(self.cluster_file.clone());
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
            self.receive(0, changes);
        }

        fn receive(&self, epoch: u64, directory: MemberDirectory) {
            let me = NodeId::from_bytes([1; 32]);
            self.directory
                .update(MemberDirectory { epoch, ..directory }, me)
                .unwrap();
        }

        /// Restarts it at the leader's request.
        fn restart(&mut self) -> u32 {
            self.directory.attempt(vec!["a".to_owned()]).unwrap();
            self.start()
        }
    }

    #[test]
    fn a_node_starts_with_the_last_working_declaration_until_its_rolling_restart() {
        let mut node = TestNode::new();
        node.declare(1, 0);
        assert!(!node.directory.is_trying(), "it still runs with the previous one");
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
    fn a_node_that_cannot_start_alternates_between_the_old_and_the_new_declaration() {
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

    #[test]
    fn a_directory_from_after_a_recovery_replaces_a_longer_one_from_before() {
        let [me, lost, joined] = [1, 2, 3].map(|byte| NodeId::from_bytes([byte; 32]));
        let listing = |blocks, members: &[NodeId]| MemberDirectory {
            blocks,
            members: members.iter().map(|id| (*id, id.short())).collect(),
            ..MemberDirectory::default()
        };
        let mut node = TestNode::new();
        node.receive(0, listing(9, &[me, lost]));
        node.declare(1, 0);
        assert_eq!(node.restart(), 1);
        node.directory.accept().unwrap();

        node.receive(7, listing(4, &[joined]));
        node.receive(0, listing(10, &[lost]));
        assert_eq!(
            (node.start(), node.restart()),
            (1, 0),
            "the change of the declaration was lost too"
        );
        let standing = |id, epoch, blocks| node.directory.standing(&id, ChainVersion { epoch, blocks });
        assert_eq!(standing(joined, 0, 10), Some(ListedStanding::Member));
        assert_eq!(standing(lost, 0, 10), Some(ListedStanding::Unknown));
        assert_eq!(standing(me, 7, 3), Some(ListedStanding::Member));
        assert_eq!(standing(joined, 7, 4), None);
    }
}
