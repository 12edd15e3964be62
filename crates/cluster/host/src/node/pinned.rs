//! The small files in a node's folder.

use revoada_attest::NodeKey;
use revoada_core::cluster_file::InitialMember;
use revoada_core::declaration::{ClusterDeclaration, prescribed_for};
use revoada_core::roster::RosterMember;
use revoada_mesh::files::SystemFiles;
use std::os::unix::fs::PermissionsExt as _;

use revoada_attest::NodeId;
use revoada_core::cluster_file::ClusterFile;
use revoada_mesh::identity;
use revoada_node::generation;
use std::path::Path;

use super::folder::check_cluster;
use super::*;
use crate::introduction::MemberIdentity;
use crate::pinned_file::compare_pinned;

const NODE: NodeId = NodeId::from_bytes([0xe1; 32]);

fn cluster_file() -> ClusterFile {
    let key = NodeKey::from_seed([1; 32]);
    let declaration = ClusterDeclaration::validate(prescribed_for("solo", 1).unwrap()).unwrap();
    ClusterFile::validate(declaration, [(key.id(), InitialMember::named("node-1"))], None).unwrap()
}

fn pins() -> MemberIdentity {
    let member = RosterMember {
        id: 0x0123_4567_89ab_cdef,
        name: "m1".to_owned(),
        peer_urls: vec!["http://10.0.0.1:2380".to_owned()],
        client_urls: vec!["http://10.0.0.1:2379".to_owned()],
        learner: true,
        node: Some(NODE),
    };
    MemberIdentity::new(member.id, "etcd-cluster".to_owned(), vec![member])
}

#[test]
fn the_small_files_of_a_node_are_pinned() {
    let next_generation = |folder: &Path, started_ms| {
        let path = folder.join("generation");
        generation::next(&SystemFiles::default(), &path, started_ms).unwrap()
    };

    let written = tempfile::tempdir().unwrap();
    let folder = written.path();
    check_cluster(folder, &cluster_file()).unwrap();
    next_generation(folder, 1_764_000_000_000);
    pins().save(folder, None).unwrap();
    identity::load_or_create(&folder.join("node.key"), || Ok([1; 32])).unwrap();

    let stored = tempfile::tempdir().unwrap();
    compare_pinned("node-files.txt", |file| {
        for name in ["cluster", "generation", "members.json", "node.key"] {
            let bytes = file.written(name, &fs::read(folder.join(name)).unwrap());
            fs::write(stored.path().join(name), bytes).unwrap();
        }
    });
    let folder = stored.path();
    check_cluster(folder, &cluster_file()).unwrap();
    assert_eq!(next_generation(folder, 0), 1_764_000_000_001);
    assert_eq!(MemberIdentity::load(folder).unwrap(), Some(pins()));
    let key = folder.join("node.key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    assert_eq!(identity::load(&key).unwrap().id(), NodeKey::from_seed([1; 32]).id());
}
