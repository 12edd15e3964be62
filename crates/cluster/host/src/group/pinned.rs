//! The numbers by which clients of etcd know a cluster and its members.

use super::*;
use crate::pinned_file::compare_pinned;

#[test]
fn the_numbers_of_a_cluster_for_clients_of_etcd_are_pinned() {
    compare_pinned("etcd-numbers.txt", |file| {
        let node = NodeId::from_bytes(std::array::from_fn(|nth| nth as u8));
        file.written("member", format!("{:x}", number(node.as_bytes())).as_bytes());
    });
}
