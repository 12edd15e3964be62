//! Remembers each issuer of service account tokens that the cluster has declared, so that its tokens stay valid after a
//! change. To accept a former issuer admits nobody else: only the cluster's own key signs tokens.

use std::collections::BTreeSet;
use std::sync::Arc;

use revoada_core::keyspace::{Revision, space};
use revoada_core::limits;
use revoada_node::stored_value::{read_value, replace_value};
use tokio::time::sleep;

use super::KubernetesHost;

/// The issuer of a cluster that declares none.
const USUAL: &str = "https://kubernetes.default.svc.cluster.local";

/// Returns the issuers that this node's API server accepts. It signs with the first.
pub(super) fn accepted(host: &KubernetesHost) -> Vec<String> {
    in_order(host.options().service_account_issuer.as_deref(), stored(host).1)
}

fn in_order(declared: Option<&str>, mut former: BTreeSet<String>) -> Vec<String> {
    let signing = declared.unwrap_or(USUAL);
    former.insert(USUAL.to_owned());
    former.remove(signing);
    [signing.to_owned()].into_iter().chain(former).collect()
}

fn stored(host: &KubernetesHost) -> (Revision, BTreeSet<String>) {
    let stored = read_value(&host.consensus, space::KUBERNETES_ISSUERS);
    stored.map_or_else(Default::default, |stored| {
        (stored.revision, stored.value.unwrap_or_default())
    })
}

/// Stores the declared issuer once this node votes. The leader alone could miss one, because it restarts last.
pub(super) async fn remember(host: Arc<KubernetesHost>) {
    let Some(issuer) = &host.options().service_account_issuer else {
        return;
    };
    loop {
        let (revision, mut issuers) = stored(&host);
        if !issuers.insert(issuer.clone()) {
            return;
        }
        if host.consensus.view().voters.contains(&host.me)
            && let Err(error) =
                replace_value(&host.consensus, space::KUBERNETES_ISSUERS, revision, &issuers, None).await
        {
            tracing::debug!(%error, "cannot store the issuer of service account tokens yet");
        }
        sleep(limits::KUBERNETES_KEYS_POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_declared_issuer_signs_and_all_former_ones_are_accepted_once() {
        let (a, b) = ("https://a.example", "https://b.example");
        let former = || BTreeSet::from([a, b].map(str::to_owned));
        assert_eq!(in_order(None, BTreeSet::new()), [USUAL]);
        assert_eq!(in_order(Some(b), former()), [b, a, USUAL]);
        assert_eq!(in_order(None, former()), [USUAL, a, b]);
    }
}
