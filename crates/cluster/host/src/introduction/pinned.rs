//! The messages of the introduction, and the ids of members.

use std::fmt::Debug;

use revoada_attest::Digest;
use revoada_node::member_ids::number;
use serde::de::DeserializeOwned;

use super::messages::{
    FOUND, InitialMemberMessage, IntroductionRefusal, IntroductionRefusalKind, JOIN, JoinRequest, JoinResponse,
    MembershipQuery, PROTOCOL, STANDING,
};
use super::*;
use crate::pinned_file::{PinnedFile, compare_pinned};

const NODE: NodeId = NodeId::from_bytes([0xe1; 32]);

fn pin<T: Serialize + DeserializeOwned + PartialEq + Debug>(file: &mut PinnedFile, name: &str, value: &T) {
    let encode = |value: &T| serde_json::to_vec(value).unwrap();
    file.case(name, value, encode, |bytes| serde_json::from_slice::<T>(bytes));
}

#[test]
fn introductions_are_pinned() {
    let peer_urls = vec!["http://10.0.0.1:2380".to_owned(), "http://10.0.0.2:2380".to_owned()];
    let member = RosterMember {
        id: 5,
        name: "m1".to_owned(),
        peer_urls: peer_urls.clone(),
        client_urls: vec!["http://10.0.0.1:2379".to_owned()],
        learner: false,
        node: None,
    };
    compare_pinned("introduction.txt", |file| {
        for (name, path) in [("found", FOUND), ("join", JOIN), ("standing", STANDING)] {
            file.written(&format!("path of {name}"), path.as_bytes());
        }
        // Read, so that a version with more fields has their defaults here.
        let initial_member = serde_json::json!({
            "protocol": PROTOCOL, "id": 5, "node": NODE, "group": Digest::from_bytes([0xd1; 32]),
        });
        let initial_member: InitialMemberMessage = serde_json::from_value(initial_member).unwrap();
        pin(file, "found", &initial_member);
        let join = JoinRequest {
            protocol: PROTOCOL,
            peer_urls,
            node: NODE,
        };
        pin(file, "join", &join);
        let welcome = JoinResponse {
            id: 5,
            token: "etcd-cluster".to_owned(),
            cluster_file: "{}".to_owned(),
            members: vec![member],
        };
        pin(file, "welcome", &welcome);
        pin(file, "standing", &MembershipQuery { id: 5, node: NODE });
        let standings = vec![
            MembershipStatus::Member,
            MembershipStatus::Removed,
            MembershipStatus::Unknown,
        ];
        pin(file, "standings", &standings);
        let kinds = [
            IntroductionRefusalKind::Later,
            IntroductionRefusalKind::OtherGroup,
            IntroductionRefusalKind::Bootstrapped,
            IntroductionRefusalKind::NotAdded,
        ];
        let refusals = kinds.map(|kind| {
            let why = "why".to_owned();
            IntroductionRefusal { kind, why }
        });
        pin(file, "refusals", &refusals.to_vec());
    });
}

/// Members of different versions must derive the same ids, and the same identity of the cluster.
#[test]
fn the_numbers_of_members_are_pinned() {
    let url = |host: u8| vec![format!("http://10.0.0.{host}:2380")];
    let group = InitialCluster {
        token: "etcd-cluster".to_owned(),
        members: [("m1".to_owned(), url(1)), ("m2".to_owned(), url(2))].into(),
    };
    let initial_members = [1, 2].map(|host| RosterMember {
        id: group.number(&url(host)),
        name: String::new(),
        peer_urls: url(host),
        client_urls: Vec::new(),
        learner: false,
        node: Some(revoada_attest::NodeKey::from_seed([host; 32]).id()),
    });
    compare_pinned("member-numbers.txt", |file| {
        file.written("group", group.digest().to_string().as_bytes());
        file.written("founder", node_name(initial_members[0].id).as_bytes());
        let added = number(&group.token, &url(3), Some(1_764_000_000_000));
        file.written("added member", node_name(added).as_bytes());
        let cluster_file = cluster_file(&group, &initial_members).unwrap();
        file.written("cluster", cluster_file.digest().to_string().as_bytes());
        let own: [Arc<dyn revoada_core::topology::TopologyStrategy>; 1] = [Arc::new(AsAsked)];
        let stored = file.written("genesis.json", cluster_file.render().as_bytes());
        assert_eq!(ClusterFile::parse_with(&stored, &own).unwrap(), cluster_file);
    });
}
