//! The introduction: members that are configured with each other's URLs, as in etcd, exchange the keys of their nodes.
//!
//! With etcd's flags, each member is started with a name, its own URLs and those of all others, but without keys. So on
//! the port of its peer URLs a member answers not only other nodes, but also introductions ([`port`]): three HTTP
//! requests, over TLS with the peer certificates or in plaintext, as the URL says. A member stores the result and never
//! asks again ([`MemberIdentity`]).
//!
//! *Initial members* exchange their keys, and a digest of the token and of all members that each was started with
//! ([`meet::initial_members`]). A member is done when all others have answered, and all of them build the same cluster
//! file from the same answers. A member that loses its disk meanwhile, and with it its key, builds another one. At most
//! one of the two cluster files has a majority, because each member uses only one.
//!
//! *A member that is added later* sends its key to an existing one. That commits the key for the member with those
//! URLs, once, and answers with the cluster file and all keys ([`meet::join`]).
//!
//! Rejected: deriving the keys of nodes from peer certificates. Plain HTTP has none, and one certificate often serves
//! all members.

pub mod meet;
mod messages;
#[cfg(test)]
mod pinned;
pub mod port;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use revoada_attest::NodeId;
use revoada_core::cluster_file::{ClusterFile, InitialMember};
use revoada_core::declaration::{BackendSpec, ClusterDeclaration, DraftDeclaration, FabricFace, FabricStrategy};
use revoada_core::roster::RosterMember;
use revoada_core::topology::AsAsked;
use revoada_system::durable_file::{self, FileReaders};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub use meet::{GroupBootstrapError, JoinError};
pub use messages::MembershipStatus;
pub use port::{IntroductionServer, PeerListenAddress, PeerPort, PeerTls};
pub use revoada_node::member_ids::InitialCluster;

/// Name of the cluster in the cluster file of a group.
const CLUSTER: &str = "etcd";

/// Returns the name of a member's node: its id as etcd prints it, because members may share a name.
pub fn node_name(id: u64) -> String {
    format!("{id:016x}")
}

/// Builds the cluster file of a group with these initial members, each with its key.
fn cluster_file(group: &InitialCluster, initial_members: &[RosterMember]) -> Result<ClusterFile, String> {
    let declaration = ClusterDeclaration::validate(DraftDeclaration {
        name: CLUSTER.to_owned(),
        strategy: FabricStrategy::prescribed_homelab().with_size(1),
        face: FabricFace::etcd(),
        topology: Arc::new(AsAsked),
        backend: BackendSpec::openraft(),
    });
    let declaration = declaration.map_err(|error| error.to_string())?;
    let initial_members = initial_members
        .iter()
        .filter_map(|member| Some((member.node?, InitialMember::named(node_name(member.id)))));
    ClusterFile::validate(declaration, initial_members, Some(group.digest())).map_err(|error| error.to_string())
}

/// Stored identity of a member, with what it knows of the others. It stays the same member, whatever flags it is
/// started with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberIdentity {
    /// Version of the file format: 1.
    format: u32,
    /// Its member id.
    pub id: u64,
    /// The token of its group.
    pub token: String,
    /// The newest member list that it has seen, with the keys that are known.
    pub members: Vec<RosterMember>,
}

/// The stored identity of a member cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum MemberIdentityError {
    /// The file cannot be accessed.
    #[error("cannot {verb} {}", path.display())]
    Io {
        /// The operation, as a verb.
        verb: &'static str,
        /// The file.
        path: PathBuf,
        /// The file system's error.
        #[source]
        source: io::Error,
    },
    /// The file.
    #[error("{} is not a valid member file: {what}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The problem with its contents.
        what: String,
    },
}

const PINS: &str = "members.json";
const CLUSTER_FILE: &str = "genesis.json";

impl MemberIdentity {
    pub(crate) fn new(id: u64, token: String, members: Vec<RosterMember>) -> Self {
        let format = 1;
        Self {
            format,
            id,
            token,
            members,
        }
    }

    /// Path of a member's cluster file in its data folder.
    pub fn cluster_file_path(folder: &Path) -> PathBuf {
        folder.join(CLUSTER_FILE)
    }

    /// Reads the stored identity of a member; none if it was never introduced.
    ///
    /// # Errors
    /// [`MemberIdentityError`] names the file.
    pub fn load(folder: &Path) -> Result<Option<Self>, MemberIdentityError> {
        let path = folder.join(PINS);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => {
                let verb = "read";
                return Err(MemberIdentityError::Io { verb, path, source });
            }
        };
        let malformed = |what: String| MemberIdentityError::Malformed {
            path: path.clone(),
            what,
        };
        let pins: Self = serde_json::from_slice(&bytes).map_err(|error| malformed(error.to_string()))?;
        if pins.format != 1 {
            return Err(malformed(format!(
                "it has format {}, and this version reads format 1 only",
                pins.format
            )));
        }
        Ok(Some(pins))
    }

    /// Stores it durably, after the cluster file: a member with a stored identity always has a cluster file.
    pub(crate) fn save(&self, folder: &Path, cluster_file: Option<&str>) -> Result<(), MemberIdentityError> {
        if let Some(cluster_file) = cluster_file {
            replace(&Self::cluster_file_path(folder), cluster_file.as_bytes())?;
        }
        let text = serde_json::to_vec_pretty(self).expect("names and numbers can be written");
        replace(&folder.join(PINS), &text)
    }

    /// Returns the known keys of members.
    pub fn acquaintances(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().filter_map(|member| member.node)
    }
}

/// Replaces a file atomically and durably.
fn replace(path: &Path, bytes: &[u8]) -> Result<(), MemberIdentityError> {
    durable_file::write(path, bytes, FileReaders::Everyone).map_err(|source| MemberIdentityError::Io {
        verb: "write",
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use revoada_attest::NodeKey;
    use revoada_node::member_ids::number;

    use super::*;

    fn group(token: &str, members: &[(&str, &str)]) -> InitialCluster {
        let members = members
            .iter()
            .map(|(name, url)| ((*name).to_owned(), vec![(*url).to_owned()]));
        InitialCluster {
            token: token.to_owned(),
            members: members.collect(),
        }
    }

    const TWO: &[(&str, &str)] = &[("a", "http://10.0.0.1:2380"), ("b", "http://10.0.0.2:2380")];

    #[test]
    fn the_cluster_digest_and_member_ids_depend_on_the_token_and_the_members() {
        let one = group("t", TWO);
        assert_eq!(one.digest(), group("t", TWO).digest());
        assert_ne!(one.digest(), group("u", TWO).digest());
        assert_ne!(one.digest(), group("t", &TWO[..1]).digest());
        let urls = &one.members["a"];
        assert_eq!(one.number(urls), group("t", &TWO[..1]).number(urls));
        assert_ne!(one.number(urls), group("u", TWO).number(urls));
        assert_ne!(one.number(urls), number("t", urls, Some(1)));
    }

    #[test]
    fn a_saved_member_identity_and_cluster_file_are_loaded_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(MemberIdentity::load(dir.path()).unwrap(), None);
        let group = group("t", TWO);
        let members: Vec<RosterMember> = (1..)
            .zip(&group.members)
            .map(|(n, (_, urls))| RosterMember {
                id: group.number(urls),
                name: String::new(),
                peer_urls: urls.clone(),
                client_urls: Vec::new(),
                learner: false,
                node: Some(NodeKey::from_seed([n; 32]).id()),
            })
            .collect();
        let cluster_file = cluster_file(&group, &members).unwrap();
        assert_eq!(cluster_file.first_voters().len(), 2);
        let pins = MemberIdentity::new(members[0].id, group.token.clone(), members);
        pins.save(dir.path(), Some(&cluster_file.render())).unwrap();
        assert_eq!(MemberIdentity::load(dir.path()).unwrap().as_ref(), Some(&pins));
        let own: [Arc<dyn revoada_core::topology::TopologyStrategy>; 1] = [Arc::new(AsAsked)];
        let read = fs::read(MemberIdentity::cluster_file_path(dir.path())).unwrap();
        assert_eq!(
            ClusterFile::parse_with(&read, &own).unwrap().digest(),
            cluster_file.digest()
        );
        fs::write(dir.path().join(PINS), "{}").unwrap();
        let error = MemberIdentity::load(dir.path()).unwrap_err();
        assert!(error.to_string().contains(PINS), "{error}");
    }
}
