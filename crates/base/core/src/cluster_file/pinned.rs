//! Pins a cluster file in which every field is used, and its digest.

use super::*;
use crate::declaration::prescribed_for;
use crate::pinned_file::compare_pinned;

#[test]
fn a_cluster_file_with_zones_racks_and_a_token_is_pinned() {
    let key = |seed| revoada_attest::NodeKey::from_seed([seed; 32]).id();
    let declaration = ClusterDeclaration::validate(prescribed_for("quorum-3m", 3).unwrap()).unwrap();
    let initial_members = [
        (key(1), InitialMember::named("node-1").in_zone("a").in_rack("r1")),
        (key(2), InitialMember::named("node-2").in_zone("b")),
        (key(3), InitialMember::named("node-3")),
    ];
    let cluster_file =
        ClusterFile::validate(declaration, initial_members, Some(Digest::from_bytes([0xd1; 32]))).unwrap();
    compare_pinned("genesis.txt", |file| {
        let render = |cluster_file: &ClusterFile| cluster_file.render().into_bytes();
        file.case("file", &cluster_file, render, ClusterFile::parse);
        file.written("digest", cluster_file.digest().to_string().as_bytes());
    });
}
