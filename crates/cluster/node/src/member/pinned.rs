//! The number that ties a log to its node: with another one, no log that exists is read.

use revoada_core::cluster_file::InitialMember;
use revoada_core::declaration::{ClusterDeclaration, prescribed_for};

use super::*;
use crate::pinned_file::compare_pinned;

#[test]
fn the_identity_of_a_log_is_pinned() {
    let key = NodeKey::from_seed([1; 32]);
    let declaration = ClusterDeclaration::validate(prescribed_for("solo", 1).unwrap()).unwrap();
    let cluster_file = ClusterFile::validate(declaration, [(key.id(), InitialMember::named("node-1"))], None).unwrap();
    compare_pinned("log-identity.txt", |file| {
        file.written("identity", &log_identity(&cluster_file, &key).to_be_bytes());
    });
}
