//! The declaration in force: that of the cluster file, or the newest one that an operator has applied.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use revoada_attest::Digest;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::declaration::{ClusterDeclaration, CommittedDeclaration, RaftPosition, differences, needs_restart};
use revoada_core::error::ErrorChain;
use revoada_mesh::consensus::Consensus;
use revoada_mesh::runtime::Runtime;

use crate::directory::StoredDirectory;

/// Reads each declaration once. Its users ask for it each time, so a leader never plans with one that was replaced.
pub(crate) struct DeclarationInForce {
    /// The cluster with the declaration that this node has started with.
    cluster_file: Arc<ClusterFile>,
    directory: Arc<StoredDirectory>,
    newest: Mutex<Option<ReadDeclaration>>,
}

#[derive(Clone)]
struct ReadDeclaration {
    /// The digest under which the log has it.
    digest: Digest,
    declaration: ClusterDeclaration,
    /// It differs from the one that this node has started with in a field that nodes read when they start.
    needs_restart: bool,
}

impl DeclarationInForce {
    pub fn new(cluster_file: Arc<ClusterFile>, directory: Arc<StoredDirectory>) -> Self {
        Self {
            cluster_file,
            directory,
            newest: Mutex::default(),
        }
    }

    /// Returns the declaration that the applied entries of the log have put in force. A node that does not replicate the
    /// log receives it from others.
    pub fn get<R: Runtime>(&self, consensus: &Consensus<R>) -> ClusterDeclaration {
        let newest = self.newest(consensus);
        newest.map_or_else(|| self.cluster_file.declaration().clone(), |newest| newest.declaration)
    }

    /// Returns true if this node has to restart to act on it, and has stored it, so that it starts with it.
    pub fn needs_restart<R: Runtime>(&self, consensus: &Consensus<R>) -> bool {
        let applied = consensus.read_versioned(|chain, state| Some((chain.epoch, state.declared()?.position())));
        let stored = (self.directory.version().epoch, self.directory.declared_at());
        let is_stored = applied.is_none_or(|applied| stored >= applied);
        is_stored && self.newest(consensus).is_some_and(|newest| newest.needs_restart)
    }

    /// Returns the position of the newest change, if it is one for which nodes have to restart.
    pub fn restarts_for<R: Runtime>(&self, consensus: &Consensus<R>) -> Option<RaftPosition> {
        let newest = self.newest(consensus).filter(|newest| newest.needs_restart);
        newest.and_then(|_| consensus.read(|state| state.declared().map(|declared| declared.position())))
    }

    /// Returns the position of the change that this node has stored; zeros if there was none.
    pub fn stored(&self) -> RaftPosition {
        self.directory.declared_at()
    }

    /// Returns the reason why this node cannot start with the newest declaration, and runs with the former one.
    pub fn refusal(&self) -> Option<String> {
        self.directory.refusal()
    }

    /// Returns true if this node has started with the newest declaration, and may yet go back to the former one.
    pub fn is_trying(&self) -> bool {
        self.directory.is_trying()
    }

    /// Records the outcome of the checks before a restart: the names of the components that are ready, or the reason why
    /// there is no restart.
    pub async fn note_check<R: Runtime>(&self, checked: Result<Vec<String>, String>) -> io::Result<()> {
        let directory = self.directory.clone();
        let noted = R::blocking(move || match checked {
            Ok(ready) => directory.attempt(ready),
            Err(why) => directory.refuse(why).map(drop),
        });
        noted.await?
    }

    /// Forgets a refusal, so that this node restarts with the newest declaration when it is its turn.
    pub async fn forget_refusal<R: Runtime>(&self) -> io::Result<()> {
        let directory = self.directory.clone();
        R::blocking(move || directory.retry()).await?
    }

    fn newest<R: Runtime>(&self, consensus: &Consensus<R>) -> Option<ReadDeclaration> {
        let (chain, applied) = consensus.read_versioned(|chain, state| (chain, state.declared().cloned()));
        let applied_at = applied.as_ref().map(|declared| declared.position()).unwrap_or_default();
        let stored_epoch = self.directory.version().epoch;
        let read = |declared: &CommittedDeclaration| self.read(declared.change.digest, &declared.change.text);
        let newest = match (stored_epoch, self.directory.declared_at()) > (chain.epoch, applied_at) {
            true => self.directory.declared().as_ref().map(read),
            false => applied.as_deref().map(read),
        };
        // A recovery may have lost the change with which this node has started.
        let first = self.cluster_file.first_declaration();
        let is_lost = || stored_epoch > 0 && self.cluster_file.declaration().digest() != first.digest();
        newest.or_else(|| is_lost().then(|| self.read(first.digest(), &first.canonical_json())))
    }

    fn read(&self, digest: Digest, text: &str) -> ReadDeclaration {
        let mut newest = self.newest.lock();
        if let Some(known) = newest.as_ref().filter(|known| known.digest == digest) {
            return known.clone();
        }
        let started_with = self.cluster_file.declaration();
        // Without a readable one the node goes on with the last: a leader that stopped would help nobody.
        let declaration = self.cluster_file.read_declaration(text).unwrap_or_else(|error| {
            tracing::error!(error = %ErrorChain(&error), "cannot read the declaration; continuing with the previous one");
            let last = newest.as_ref().map(|last| &last.declaration);
            last.unwrap_or(started_with).clone()
        });
        let read = ReadDeclaration {
            digest,
            needs_restart: needs_restart(&differences(started_with, &declaration)),
            declaration,
        };
        newest.insert(read).clone()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use revoada_attest::NodeKey;
    use revoada_core::cluster_file::InitialMember;
    use revoada_core::declaration::prescribed_for;
    use revoada_mesh::files::SystemFiles;

    use super::*;

    #[test]
    fn a_declaration_that_cannot_be_read_leaves_the_last_one_in_force() {
        let mut draft = prescribed_for("solo", 1).unwrap();
        let first = ClusterDeclaration::validate(draft.clone()).unwrap();
        let initial_member = (NodeKey::from_seed([1; 32]).id(), InitialMember::named("node-1"));
        let cluster_file = Arc::new(ClusterFile::validate(first.clone(), [initial_member], None).unwrap());
        let folder = tempfile::tempdir().unwrap();
        let directory = StoredDirectory::open(Arc::new(SystemFiles::default()), folder.path().join("directory.json"));
        let in_force = DeclarationInForce::new(cluster_file, Arc::new(directory.unwrap()));
        let digest = |n| Digest::from_bytes([n; 32]);
        assert_eq!(in_force.read(digest(1), "{").declaration, first);
        draft.strategy.standbys = 0;
        let second = ClusterDeclaration::validate(draft.clone()).unwrap();
        let read = in_force.read(digest(2), &second.canonical_json());
        assert_eq!((&read.declaration, read.needs_restart), (&second, false));
        assert_eq!(in_force.read(digest(3), "{}").declaration, second);
        draft.strategy.reconciliation += Duration::from_millis(1);
        let third = ClusterDeclaration::validate(draft).unwrap();
        assert!(in_force.read(digest(4), &third.canonical_json()).needs_restart);
    }
}
