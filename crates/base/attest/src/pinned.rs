//! The bytes of blocks, chains, exports and trusted keys.

use crate::pinned_file::compare_pinned;
use crate::{
    Block, BlockBody, Digest, NodeId, NodeKey, Role, SealedBlock, Signature, Transition, TransitionChain,
    TransitionKind, TrustedKeys, Witness, canonical, verify,
};

const CLUSTER: Digest = Digest::from_bytes([0xc1; 32]);

fn key(number: u8) -> NodeKey {
    NodeKey::from_seed([number; 32])
}

fn admission(number: u8) -> Transition {
    Transition {
        node: key(number).id(),
        name: format!("node-{number}"),
        kind: TransitionKind::Admit,
        from: None,
        to: Some(Role::Bootstrap),
        reason: "it founded the cluster".to_owned(),
    }
}

/// Three admissions, the last of which another node has co-signed.
fn chain() -> TransitionChain {
    let mut chain = TransitionChain::new(CLUSTER);
    for number in 1..=3 {
        let body = BlockBody {
            cluster: CLUSTER,
            index: chain.len(),
            parent: chain.head(),
            term: 2,
            time_ms: 1_764_000_000_000,
            proposer: key(1).id(),
            transition: admission(number),
        };
        chain.append(Block::seal(body, &key(1)), 2).unwrap();
    }
    let head = chain.head();
    assert!(chain.add_witness(2, &head, Witness::sign(&head, &key(2))).unwrap());
    chain
}

fn cbor<T: serde::Serialize>(value: &T) -> Vec<u8> {
    cbor4ii::serde::to_vec(Vec::new(), value).unwrap()
}

fn json<T: serde::Serialize>(value: &T) -> Vec<u8> {
    serde_json::to_vec(value).unwrap()
}

#[test]
fn the_signed_form_of_every_transition_is_pinned() {
    let cases = [
        ("admit", TransitionKind::Admit, None, Some(Role::Bootstrap)),
        (
            "promote",
            TransitionKind::Promote,
            Some(Role::Worker),
            Some(Role::ControlPlane),
        ),
        (
            "demote",
            TransitionKind::Demote,
            Some(Role::ControlPlane),
            Some(Role::Observer),
        ),
        (
            "reassign",
            TransitionKind::Reassign,
            Some(Role::Observer),
            Some(Role::Worker),
        ),
        (
            "quarantine",
            TransitionKind::Quarantine,
            Some(Role::Worker),
            Some(Role::Worker),
        ),
        (
            "restore",
            TransitionKind::Restore,
            Some(Role::Worker),
            Some(Role::Worker),
        ),
        ("evict", TransitionKind::Evict, Some(Role::Worker), None),
    ];
    compare_pinned("blocks.txt", |file| {
        for (name, kind, from, to) in cases {
            let body = BlockBody {
                cluster: CLUSTER,
                index: 7,
                parent: Digest::from_bytes([0xd1; 32]),
                term: 300,
                time_ms: 1_764_000_000_000,
                proposer: NodeId::from_bytes([0xe1; 32]),
                transition: Transition {
                    node: NodeId::from_bytes([0xe2; 32]),
                    name: "node-2".to_owned(),
                    kind,
                    from,
                    to,
                    reason: "é".to_owned(),
                },
            };
            file.case(name, &body, canonical::encode, canonical::decode);
            file.case(&format!("{name} in CBOR"), &body, cbor, |bytes| {
                cbor4ii::serde::from_slice::<BlockBody>(bytes)
            });
        }
    });
}

#[test]
fn the_signatures_of_a_fixed_key_are_pinned() {
    compare_pinned("signatures.txt", |file| {
        let key = key(1);
        file.written("public key", key.id().as_bytes());
        file.written("PKCS #8", &key.to_pkcs8_der());
        let chain = chain();
        let SealedBlock { block, witnesses } = chain.get(2).unwrap();
        let digest = block.digest();
        file.written("digest of a block", digest.as_bytes());
        let stored = file.written("signature of a proposer", block.signature.as_bytes());
        let signature = Signature::from_bytes(stored.try_into().unwrap());
        let body = block.body.clone();
        assert!(Block { body, signature }.is_signed());
        let stored = file.written("signature of a witness", witnesses[0].signature.as_bytes());
        let signature = Signature::from_bytes(stored.try_into().unwrap());
        let node = witnesses[0].node;
        assert!(Witness { node, signature }.is_signed(&digest));
    });
}

#[test]
fn the_chain_and_its_export_are_pinned() {
    compare_pinned("chain.txt", |file| {
        let chain = chain();
        file.case("in CBOR", &chain, cbor, |bytes| {
            cbor4ii::serde::from_slice::<TransitionChain>(bytes)
        });
        file.case("in JSON", &chain, json, |bytes| {
            serde_json::from_slice::<TransitionChain>(bytes)
        });
        let export = file.written("export", &chain.export());
        let mut trust = TrustedKeys::of_cluster(CLUSTER);
        (1..=3).for_each(|number| trust.insert(key(number).id(), &format!("node-{number}")));
        let report = verify(&export, &trust, &[chain.head()]);
        assert!(report.valid, "{report:?}");
        assert_eq!((report.blocks, report.head), (3, Some(chain.head())));
        file.case(
            "trusted keys",
            &trust,
            |trust| trust.to_string().into_bytes(),
            |bytes| std::str::from_utf8(bytes).unwrap().parse::<TrustedKeys>(),
        );
    });
}
