//! Creates a cluster in a folder, so that a crash at any point leaves nothing, or something that the next `up`
//! completes.
//!
//! Everything is made in `.forming` and synced; its `cluster.json`, written last there, says that it is complete. Then
//! the parts move to their places, `cluster.json` last again. A next `up` that finds a complete `.forming` moves what
//! is left in it; an incomplete one it throws away, since no node has ever run from it. Rejected: making each part in
//! its place, where a half-written key file is indistinguishable from a damaged one.

use std::fs;
use std::io;
use std::path::Path;

use revoada::node::config::{KubernetesConfig, RegistryConfig};
use revoada_core::access::token_digest;
use revoada_core::cluster_file::{ClusterFile, InitialMember};
use revoada_core::declaration::{ClusterDeclaration, FaceKind};
use revoada_core::error::ErrorKind;
use revoada_core::{Digest, FeatureLevel, NodeId};
use revoada_mesh::identity::load_or_create;
use revoada_net::random::random_bytes;
use revoada_system::durable_file::{self, FileReaders, sync_folder};

use super::folder::LocalClusterFolder;
use super::record::{LocalClusterRecord, NodeEntry};
use super::{config, jobs};
use crate::failure::CliError;
use crate::local::ports;

/// The parts of a cluster besides its record, in the order in which they move.
const PARTS: [&str; 3] = ["genesis.json", "token", "nodes"];

/// The cluster to create.
pub struct LocalClusterPlan {
    /// The validated declaration.
    pub declaration: ClusterDeclaration,
    /// Number of nodes.
    pub nodes: usize,
    /// Fields for every node's config.
    pub node_args: Vec<String>,
}

/// Completes the cluster of an interrupted `up`. Returns true if there was one to complete.
pub fn complete(folder: &LocalClusterFolder) -> Result<bool, CliError> {
    let forming = folder.forming();
    if LocalClusterRecord::read_file(&forming.join("cluster.json"))?.is_none() {
        return match fs::remove_dir_all(&forming) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(CliError::file(format!("cannot delete {}", forming.display()), &error))
            }
            _ => Ok(false),
        };
    }
    let moved = || -> io::Result<()> {
        for part in PARTS {
            move_part(&forming, folder.root(), part)?;
        }
        // The record comes last: a folder that has it is whole.
        sync_folder(folder.root())?;
        move_part(&forming, folder.root(), "cluster.json")?;
        fs::remove_dir(&forming)?;
        sync_folder(folder.root())
    };
    moved().map_err(|error| {
        CliError::file(
            format!("cannot complete the cluster in {}", folder.root().display()),
            &error,
        )
    })?;
    Ok(true)
}

fn move_part(from: &Path, to: &Path, part: &str) -> io::Result<()> {
    match fs::rename(from.join(part), to.join(part)) {
        // It was moved before the other `up` was interrupted.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        moved => moved,
    }
}

/// Creates a cluster in a folder that has none.
pub fn make(folder: &LocalClusterFolder, plan: &LocalClusterPlan) -> Result<LocalClusterRecord, CliError> {
    for part in PARTS {
        let path = folder.root().join(part);
        if path.exists() {
            let message = format!("{} exists without a cluster.json beside it", path.display());
            return Err(CliError::new(ErrorKind::Conflict, message)
                .hint("`up` creates a cluster only in a folder without such files: select another one with --dir"));
        }
    }
    let forming = folder.forming();
    let failed =
        |error: &io::Error| CliError::file(format!("cannot create a cluster in {}", folder.root().display()), error);
    fs::create_dir_all(forming.join("nodes")).map_err(|error| failed(&error))?;
    let token = random_hex().map_err(|error| failed(&error))?;
    durable_file::write(&forming.join("token"), token.as_bytes(), FileReaders::Owner)
        .map_err(|error| failed(&error))?;
    let names = node_names(&plan.declaration, plan.nodes);
    let mut initial_members: Vec<(NodeId, InitialMember)> = Vec::new();
    for name in &names {
        initial_members.push((
            make_key(&forming.join("nodes").join(name))?,
            InitialMember::named(name.as_str()),
        ));
    }
    let digest = token_digest(&token);
    let cluster_file = ClusterFile::validate(plan.declaration.clone(), initial_members.clone(), Some(digest))
        .map_err(|error| CliError::because(error.kind(), "these nodes do not fit the declaration", &error))?
        .at_level(FeatureLevel::NEWEST);
    durable_file::write(
        &forming.join("genesis.json"),
        cluster_file.render().as_bytes(),
        FileReaders::Owner,
    )
    .map_err(|error| failed(&error))?;
    let face = plan.declaration.face().kind();
    // Kubernetes has one address besides, which all nodes share.
    let (listeners, shared) = match face {
        FaceKind::Etcd => (3, 0),
        FaceKind::Kubernetes => (5, 1),
        _ => (2, 0),
    };
    let addresses = ports::choose(folder.root(), listeners * names.len() + shared, &[])?;
    let nowhere = || CliError::new(ErrorKind::Exhausted, "there are not enough free ports");
    let of = |listener: usize, node: usize| {
        let address = addresses.get(listener * names.len() + node);
        address.copied().ok_or_else(nowhere)
    };
    let kubernetes = |node| -> Result<KubernetesConfig, CliError> {
        Ok(KubernetesConfig {
            address: of(listeners, 0)?,
            api_server: Some(of(2, node)?),
            controller_manager: of(3, node)?,
            scheduler: of(4, node)?,
            ..KubernetesConfig::default()
        })
    };
    let mut record = LocalClusterRecord {
        version: LocalClusterRecord::version(),
        name: plan.declaration.name().to_owned(),
        topology: plan.declaration.topology().name().to_owned(),
        declaration: plan.declaration.digest(),
        cluster_file: cluster_file.digest(),
        node_args: plan.node_args.clone(),
        registry_port: Some(RegistryConfig::USUAL_PORT),
        nodes: initial_members
            .into_iter()
            .enumerate()
            .map(|(node, (id, initial_member))| {
                Ok(NodeEntry {
                    name: initial_member.name,
                    id,
                    mesh: of(0, node)?,
                    http: of(1, node)?,
                    etcd: (face == FaceKind::Etcd).then(|| of(2, node)).transpose()?,
                    kubernetes: (face == FaceKind::Kubernetes).then(|| kubernetes(node)).transpose()?,
                    jobs: None,
                })
            })
            .collect::<Result<_, CliError>>()?,
    };
    if face == FaceKind::Nomad {
        jobs::give_addresses(folder, &mut record)?;
    }
    sync_folder(&forming.join("nodes")).map_err(|error| failed(&error))?;
    config::check(folder, &record)?;
    record.write(&forming.join("cluster.json"))?;
    complete(folder)?;
    Ok(record)
}

/// `node-1`, `node-2`, …; a declared witness of another name is the last of them.
fn node_names(declaration: &ClusterDeclaration, count: usize) -> Vec<String> {
    let mut names: Vec<String> = (1..=count).map(|number| format!("node-{number}")).collect();
    if let (Some(witness), Some(last)) = (declaration.witness(), count.checked_sub(1))
        && !names.iter().any(|name| name == witness)
    {
        names[last] = witness.to_owned();
    }
    names
}

/// Returns the key of the node in a folder, which is made if need be.
pub fn make_key(node: &Path) -> Result<NodeId, CliError> {
    let made = durable_file::create_folder(node, FileReaders::Everyone);
    made.map_err(|error| CliError::file(format!("cannot create {}", node.display()), &error))?;
    let key = load_or_create(&node.join("node.key"), random_bytes)
        .map_err(|error| CliError::because(ErrorKind::Unavailable, "cannot create the key of a node", &error))?;
    Ok(key.id())
}

/// A token: thirty-two bytes from the system in hex.
pub fn random_hex() -> io::Result<String> {
    Ok(Digest::from_bytes(random_bytes()?).to_string())
}

/// Returns true if a folder contains a cluster that `up` created, complete or not.
pub fn is_anything_there(folder: &LocalClusterFolder) -> bool {
    folder.record().exists() || folder.forming().exists()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use revoada_core::declaration::prescribed_for;

    use super::*;

    fn plan(nodes: usize) -> LocalClusterPlan {
        let draft = prescribed_for("quorum-3m", nodes).unwrap();
        LocalClusterPlan {
            declaration: ClusterDeclaration::validate(draft).unwrap(),
            nodes,
            node_args: Vec::new(),
        }
    }

    fn folder() -> (tempfile::TempDir, LocalClusterFolder) {
        let dir = tempfile::tempdir().unwrap();
        let folder = LocalClusterFolder::new(dir.path()).unwrap();
        (dir, folder)
    }

    #[test]
    fn a_cluster_is_made_with_a_cluster_file_that_reads_back_and_secrets_for_its_owner_only() {
        let (_dir, folder) = folder();
        let record = make(&folder, &plan(3)).unwrap();
        assert_eq!(LocalClusterRecord::read(&folder).unwrap().unwrap(), record);
        let cluster_file = ClusterFile::parse(&fs::read(folder.cluster_file()).unwrap()).unwrap();
        assert_eq!(cluster_file.digest(), record.cluster_file);
        let token = fs::read_to_string(folder.token()).unwrap();
        assert_eq!(
            cluster_file.token_digest().unwrap().as_bytes(),
            blake3::hash(token.trim().as_bytes()).as_bytes()
        );
        for secret in [folder.token(), folder.node("node-2").join("node.key")] {
            assert_eq!(fs::metadata(&secret).unwrap().permissions().mode() & 0o777, 0o600);
        }
        assert!(!folder.forming().exists());
    }

    #[test]
    fn the_incomplete_files_of_an_interrupted_up_are_discarded() {
        let (_dir, folder) = folder();
        fs::create_dir_all(folder.forming().join("nodes/node-1")).unwrap();
        fs::write(folder.forming().join("nodes/node-1/node.key"), "").unwrap();
        assert!(!complete(&folder).unwrap());
        assert!(!folder.forming().exists());
        make(&folder, &plan(3)).unwrap();
    }

    #[test]
    fn an_up_that_was_cut_off_while_parts_moved_is_completed() {
        let (_dir, folder) = folder();
        let record = make(&folder, &plan(3)).unwrap();
        // Back to where it was after the first part had moved.
        fs::create_dir(folder.forming()).unwrap();
        for part in ["token", "nodes", "cluster.json"] {
            fs::rename(folder.root().join(part), folder.forming().join(part)).unwrap();
        }
        assert!(LocalClusterRecord::read(&folder).unwrap().is_none());
        assert!(complete(&folder).unwrap());
        assert_eq!(LocalClusterRecord::read(&folder).unwrap().unwrap(), record);
        assert!(folder.node("node-3").join("node.key").exists() && folder.token().exists());
    }

    #[test]
    fn a_folder_with_parts_of_something_else_is_left_alone() {
        let (_dir, folder) = folder();
        fs::write(folder.token(), "mine").unwrap();
        assert_eq!(make(&folder, &plan(3)).unwrap_err().code(), 6);
        assert_eq!(fs::read(folder.token()).unwrap(), b"mine");
    }
}
