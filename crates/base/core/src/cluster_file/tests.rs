use std::error::Error;

use ed25519_dalek::SigningKey;
use proptest::prelude::*;

use super::*;
use crate::declaration::{DraftDeclaration, FindingCode, Placement, prescribed_for};
use crate::topology::Pair;

fn key(seed: u8) -> NodeId {
    NodeId::from_bytes(SigningKey::from_bytes(&[seed; 32]).verifying_key().to_bytes())
}

fn initial_members(count: u8) -> Vec<(NodeId, InitialMember)> {
    (1..=count)
        .map(|nth| (key(nth), InitialMember::named(format!("node-{nth}"))))
        .collect()
}

fn draft(topology: &str) -> DraftDeclaration {
    prescribed_for(topology, 9).expect("nine are enough for all")
}

fn declaration(topology: &str) -> ClusterDeclaration {
    ClusterDeclaration::validate(draft(topology)).expect("valid")
}

fn cluster_file(topology: &str, count: u8) -> ClusterFile {
    ClusterFile::validate(declaration(topology), initial_members(count), None).expect("a cluster file")
}

/// The names of the first voters.
fn voters(cluster_file: &ClusterFile) -> String {
    let mut names: Vec<&str> = cluster_file
        .first_voters()
        .iter()
        .map(|id| cluster_file.initial_members()[id].name.as_str())
        .collect();
    names.sort_unstable();
    names.join(" ")
}

#[test]
fn the_first_voters_are_the_first_by_name() {
    assert_eq!(voters(&cluster_file("cluster-3m-nw", 12)), "node-1 node-2 node-3");
    assert_eq!(voters(&cluster_file("solo", 2)), "node-1");
    assert_eq!(voters(&cluster_file("pair", 2)), "node-1");
    assert_eq!(
        voters(&cluster_file("mesh-all-peers", 6)),
        "node-1 node-2 node-3 node-4 node-5"
    );
    assert_eq!(
        voters(&cluster_file("phalanx", 10)),
        "node-1 node-2 node-3 node-4 node-5"
    );
}

#[test]
fn the_first_voters_are_spread_as_the_strategy_places_them() {
    let places = [("a", "1"), ("a", "2"), ("a", "3"), ("b", "1"), ("b", "1"), ("c", "1")];
    let standing: Vec<(NodeId, InitialMember)> = initial_members(6)
        .into_iter()
        .zip(places)
        .map(|((id, initial_member), (zone, rack))| (id, initial_member.in_zone(zone).in_rack(rack)))
        .collect();
    let cases = [
        (Placement::ZoneAware, "node-1 node-4 node-6"),
        (Placement::RackAware, "node-1 node-2 node-3"),
        (Placement::Spread, "node-1 node-4 node-6"),
        (Placement::LatencyAware, "node-1 node-2 node-3"),
        (Placement::None, "node-1 node-2 node-3"),
    ];
    for (placement, expected) in cases {
        let mut draft = draft("quorum-3m");
        draft.strategy.placement = placement;
        let declaration = ClusterDeclaration::validate(draft).expect("valid");
        let cluster_file = ClusterFile::validate(declaration, standing.clone(), None).expect("a cluster file");
        assert_eq!(voters(&cluster_file), expected, "{placement:?}");
    }
}

#[test]
fn a_declared_witness_is_an_initial_voter_and_must_be_an_initial_member() {
    let mut draft = draft("pair");
    draft.topology = Arc::new(Pair::with_witness("node-4"));
    draft.strategy.consensus.size = 3;
    let declaration = ClusterDeclaration::validate(draft).expect("valid");
    let cluster_file = ClusterFile::validate(declaration.clone(), initial_members(4), None).expect("a cluster file");
    assert_eq!(voters(&cluster_file), "node-1 node-2 node-4");
    let error = ClusterFile::validate(declaration, initial_members(3), None).expect_err("no witness");
    assert_eq!(
        error.to_string(),
        "the witness node-4 is not among the initial members: add it, or declare another witness"
    );
}

#[test]
fn invalid_initial_members_are_refused_with_the_reason() {
    let refused = |initial_members: Vec<(NodeId, InitialMember)>| {
        let error = ClusterFile::validate(declaration("cluster-3m-nw"), initial_members, None).expect_err("refused");
        assert_eq!(error.kind(), crate::error::ErrorKind::Invalid);
        error.to_string()
    };
    assert_eq!(
        refused(initial_members(3)),
        "the topology cluster-3m-nw requires at least 4 initial members, and there are 3"
    );
    let mut twice = initial_members(4);
    twice[3].1.name = "node-1".to_owned();
    assert_eq!(
        refused(twice),
        "two initial members are named node-1: give each one a unique name"
    );
    let mut twice = initial_members(4);
    twice[3].0 = twice[0].0;
    assert!(refused(twice).starts_with("the initial member node-4 has the same key as another one: "));
    let mut bad = initial_members(4);
    bad[1].1.name = "../node".to_owned();
    assert!(refused(bad).starts_with("the name \"../node\" of an initial member is invalid"));
    let mut bad = initial_members(4);
    bad[1].1.zone = Some("a b".to_owned());
    assert!(refused(bad).starts_with("the zone \"a b\" of an initial member is invalid"));
    // One that is not a point of the curve, and two of small order.
    let no_point = (2..=255)
        .map(|byte| [byte; 32])
        .find(|key| ed25519_dalek::VerifyingKey::from_bytes(key).is_err());
    let mut one = [0; 32];
    one[0] = 1;
    for key in [no_point.expect("half of all texts are no point"), [0; 32], one] {
        let mut bad = initial_members(4);
        bad[2].0 = NodeId::from_bytes(key);
        assert!(refused(bad).starts_with("the key of the initial member node-3 is not an ed25519 public key"));
    }
}

#[test]
fn the_digest_covers_the_content_but_not_the_order_of_members() {
    let five = cluster_file("cluster-3m-nw", 5);
    let reversed = ClusterFile::validate(declaration("cluster-3m-nw"), initial_members(5).into_iter().rev(), None)
        .expect("a cluster file");
    assert_eq!(five, reversed, "the order of the initial members does not matter");
    let mut moved = initial_members(5);
    moved[4].1.zone = Some("b".to_owned());
    let others = [
        cluster_file("cluster-3m-nw", 4),
        cluster_file("quorum-3m", 5),
        ClusterFile::validate(
            declaration("cluster-3m-nw"),
            initial_members(5),
            Some(Digest::default()),
        )
        .expect("a cluster file"),
        ClusterFile::validate(declaration("cluster-3m-nw"), moved, None).expect("a cluster file"),
    ];
    for other in others {
        assert_ne!(five.digest(), other.digest());
    }
    assert_ne!(five.digest(), five.declaration().digest());
}

/// The digest names a cluster for good: a change here orphans every cluster that exists.
#[test]
fn the_digest_of_a_known_cluster_file_stays() {
    insta::assert_snapshot!(cluster_file("quorum-3m", 3).render());
    insta::assert_snapshot!(cluster_file("quorum-3m", 3).digest());
}

#[test]
fn a_cluster_file_names_the_feature_level_unless_it_is_the_first() {
    let first = cluster_file("quorum-3m", 3);
    assert!(!first.render().contains("featureLevel"));
    let newest = first.clone().at_level(FeatureLevel::NEWEST);
    assert_ne!(first.digest(), newest.digest());
    let read = ClusterFile::parse(newest.render().as_bytes()).expect("a cluster file");
    assert_eq!(
        (read.digest(), read.feature_level()),
        (newest.digest(), FeatureLevel::NEWEST)
    );
    assert_eq!(first, newest.clone().at_level(FeatureLevel::FIRST));
    let newer = newest.render().replace(
        &format!("\"featureLevel\": {}", FeatureLevel::NEWEST),
        "\"featureLevel\": 9",
    );
    let refusal = refused(&newer);
    assert!(refusal.contains("feature level 9"), "{refusal}");
}

/// Returns the error with its causes, as the command line prints it.
fn refused(text: &str) -> String {
    let error = ClusterFile::parse(text.as_bytes()).expect_err("no cluster file");
    assert_eq!(error.kind(), crate::error::ErrorKind::Invalid);
    let mut refusal = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        refusal = format!("{refusal}: {error}");
        cause = error.source();
    }
    refusal
}

#[test]
fn the_error_for_an_invalid_cluster_file_names_the_field() {
    let good = cluster_file("quorum-3m", 3).render();
    ClusterFile::parse(good.as_bytes()).expect("a cluster file");
    let first = key(1).to_string();
    let cases = [
        (
            "\"kind\": \"Genesis\"",
            "\"kind\": \"Cluster\"",
            "`kind` of the cluster file: it is \"Cluster\"",
        ),
        (
            "\"kind\": \"Genesis\",",
            "",
            "`kind` of the cluster file: it is missing",
        ),
        (
            "\"founders\"",
            "\"extra\": 1, \"founders\"",
            "`extra` of the cluster file: there is no such field",
        ),
        (
            "\"founders\"",
            "\"founders\": 1, \"f\"",
            "`founders` of the cluster file: it is the number 1, not a list",
        ),
        ("\"name\": \"node-2\"", "\"nam\": \"node-2\"", "`name` of founders["),
        ("\"name\": \"node-2\"", "\"name\": 2", "`name` of founders["),
        (
            "\"name\": \"node-2\"",
            "\"name\": \"node-1\"",
            "the initial members in the cluster file are invalid: two initial members are named",
        ),
        (&first, "zz", "`id` of founders["),
        (
            "\"size\": 3",
            "\"size\": 4",
            "the declaration in the cluster file cannot be used; create a new cluster file from a valid declaration: \
             the declaration is ",
        ),
        (
            "\"size\": 3",
            "\"size\": 3, \"size\": 3",
            "the cluster file cannot be parsed: it is not valid JSON: duplicate key \"size\"",
        ),
    ];
    for (from, to, expected) in cases {
        let refusal = refused(&good.replacen(from, to, 1));
        assert!(refusal.starts_with(expected), "{refusal}");
    }
    assert!(refused("{").starts_with("the cluster file cannot be parsed: it is not valid JSON: EOF"));
    assert!(refused("[]").starts_with("the cluster file: it is a list of 0 items, not an object"));
    assert!(refused(&good[..good.len() / 2]).starts_with("the cluster file cannot be parsed"));
}

/// Earlier versions also wrote the backend's defaults, even where the API declares another value.
#[test]
fn an_existing_cluster_file_with_conflicting_runtimes_parses_and_keeps_its_digest() {
    let made = |runtime: &str| {
        let declared = "\"kind\": \"bare-metal-supervisor\", \"runtime\": \"docker\"";
        let backend = format!("\"kind\": \"supervised-systemd\", \"runtime\": \"{runtime}\", \"userUnits\": false");
        let cluster_file = cluster_file("quorum-3m", 3).render();
        let cluster_file = cluster_file.replace("\"kind\": \"pure-raft\"", declared);
        ClusterFile::parse(cluster_file.replace("\"kind\": \"openraft\"", &backend).as_bytes()).expect("a cluster file")
    };
    let cluster = made("podman");
    assert_ne!(cluster.digest(), made("docker").digest(), "nothing of it is forgotten");
    let again = ClusterFile::parse(cluster.render().as_bytes()).expect("a cluster file");
    assert_eq!(again.digest(), cluster.digest());
    let error = ClusterDeclaration::validate(cluster.declaration().draft()).expect_err("nobody may declare it anew");
    assert_eq!(error.findings[0].code, FindingCode::SaidTwice);
}

proptest! {
    #[test]
    fn a_rendered_cluster_file_reads_back(
        count in 5..12_u8, topology in proptest::sample::select(&crate::topology::NAMES[..]),
        zones in proptest::collection::vec(proptest::option::of("[a-c]"), 12), token in proptest::option::of(any::<[u8; 32]>()),
    ) {
        let placed = initial_members(count).into_iter().zip(zones).map(|((id, initial_member), zone)| (id, InitialMember { zone, ..initial_member }));
        let token_digest = token.map(Digest::from_bytes);
        let cluster_file = ClusterFile::validate(declaration(topology), placed, token_digest).expect("a cluster file");
        let again = ClusterFile::parse(cluster_file.render().as_bytes()).expect("it was rendered");
        prop_assert_eq!(again.digest(), cluster_file.digest());
        prop_assert_eq!(again.initial_members(), cluster_file.initial_members());
        prop_assert_eq!(again.token_digest(), cluster_file.token_digest());
        prop_assert_eq!(again.first_voters(), cluster_file.first_voters());
        let wanted = cluster_file.declaration().topology().voters(usize::from(count));
        prop_assert_eq!(cluster_file.first_voters().len(), wanted);
    }

    /// As many zones have a voter as possible.
    #[test]
    fn zones_are_used_before_one_is_used_twice(zones in proptest::collection::vec("[a-e]", 4..12)) {
        let placed = initial_members(zones.len() as u8).into_iter().zip(&zones);
        let placed = placed.map(|((id, initial_member), zone)| (id, initial_member.in_zone(zone)));
        let cluster_file = ClusterFile::validate(declaration("cluster-3m-nw"), placed, None).expect("a cluster file");
        let all: BTreeSet<&String> = zones.iter().collect();
        let first = cluster_file.first_voters();
        let used: BTreeSet<_> = first.iter().map(|id| cluster_file.initial_members()[id].zone.clone()).collect();
        prop_assert_eq!(used.len(), all.len().min(3));
    }

    #[test]
    fn a_changed_byte_changes_the_digest_or_makes_the_cluster_file_invalid(
        at in any::<proptest::sample::Index>(), byte in any::<u8>(),
    ) {
        let cluster_file = cluster_file("quorum-3m", 3);
        let mut bytes = cluster_file.render().into_bytes();
        let at = at.index(bytes.len());
        let before = std::mem::replace(&mut bytes[at], byte);
        if let Ok(changed) = ClusterFile::parse(&bytes) {
            // Whitespace between tokens and the case of hexadecimal digits have no meaning.
            let meaningless = before.eq_ignore_ascii_case(&byte) || before.is_ascii_whitespace();
            prop_assert!(meaningless || changed.digest() != cluster_file.digest());
        }
    }
}
