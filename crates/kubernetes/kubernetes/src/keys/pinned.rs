//! The keys of Kubernetes as they are stored, sealed to the keys of nodes.

use revoada_attest::NodeKey;
use revoada_node::sealed_secret::SealedSecret;

use super::*;
use crate::pinned_file::compare_pinned;

fn signers(nth: u64) -> KubernetesKeySet {
    let authority = |name: &str| CertificateAuthority {
        name: name.to_owned(),
        valid_ms: AuthorityValidity {
            from_ms: nth,
            until_ms: nth + 1,
        },
        cert: format!("certificate {nth}"),
        key: format!("key {nth}"),
    };
    KubernetesKeySet {
        cluster: authority("kubernetes"),
        front_proxy: authority("kubernetes-front-proxy"),
        accounts: format!("accounts {nth}"),
    }
}

#[test]
fn the_keys_of_kubernetes_are_pinned() {
    let keys = KubernetesKeys {
        signers: signers(1),
        change: Some(KeyRotation {
            others: signers(2),
            is_signed_by_next: true,
            half_ms: 3,
        }),
        changed_ms: 4,
    };
    let calm = KubernetesKeys {
        change: None,
        ..keys.clone()
    };
    let node = NodeKey::from_seed([1; 32]);
    compare_pinned("kubernetes-keys.txt", |file| {
        for (name, keys) in [("changing", &keys), ("calm", &calm)] {
            let stored = file.written(name, &serde_json::to_vec(keys).unwrap());
            assert!(
                serde_json::from_slice::<KubernetesKeys>(&stored).unwrap() == *keys,
                "{name}"
            );
        }
        // Sealed with a key that is drawn each time.
        let sealed = file.stored("sealed", || {
            let sealed = SealedSecret::seal(&calm, &BTreeSet::from([node.id()])).unwrap();
            serde_json::to_vec(&sealed).unwrap()
        });
        let sealed: SealedSecret = serde_json::from_slice(&sealed).unwrap();
        assert!(sealed.open::<KubernetesKeys>(&node).unwrap() == calm);
    });
}
