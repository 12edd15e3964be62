//! Labels of credentials, and the tokens of kubeconfigs.
//!
//! A label is a keyed hash of a credential and of the revision at which its user was created. Every node computes the labels
//! from its copy of the users, so a label disappears with its key, its token or its user, and a later user of the same name
//! has other ones. A label is no secret: it is sent as the TLS server name. The token of a kubeconfig is a label and an expiry,
//! authenticated by the keys of Kubernetes. Rejected: a stored `Token` for each kubeconfig, which any user could pile up.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use revoada_core::access::{AccessKind, AccessObject};
use revoada_store::StoreError;
use revoada_store::access::{AccessControl, AccessState, AuthenticatedCaller, CallerApi, Credential};
use tokio::time::Instant;

use crate::keys::KubernetesKeySet;

/// The beginning of a kubeconfig's token.
pub(super) const TOKEN_PREFIX: &str = "revoada-kube.";
/// Length of a label in hexadecimal digits; a part of a DNS name has at most 63.
const LABEL_DIGITS: usize = 32;

/// Returns the label of a user's credential; none if there is no such user.
pub(super) fn label_of(state: &AccessState, user: &str, credential: &Credential) -> Option<String> {
    let created = state
        .objects()
        .get(&AccessKind::User.reference("", user))?
        .create_revision;
    let (kind, bytes): (u8, &[u8]) = match credential {
        Credential::Token(digest) => (0, digest.as_bytes()),
        Credential::SshKey(key) => (1, key.as_bytes()),
        Credential::Certificate(name) => (2, name.as_bytes()),
    };
    let mut hasher = blake3::Hasher::new_keyed(&state.derive_key("revoada.dev kubernetes credential label"));
    hasher.update(&created.to_be_bytes()).update(&[kind]);
    hasher.update(blake3::hash(user.as_bytes()).as_bytes()).update(bytes);
    Some(hasher.finalize().to_hex()[..LABEL_DIGITS].to_owned())
}

/// The credentials of the cluster's users, by label.
pub(crate) struct LabelledCredentials {
    access: AccessControl,
    known: Mutex<(Arc<AccessState>, BTreeMap<String, Credential>)>,
}

impl LabelledCredentials {
    /// Makes them for a node's copy of the users.
    pub fn new(access: AccessControl) -> Self {
        Self {
            access,
            known: Mutex::default(),
        }
    }

    /// Returns the node's access control.
    pub fn access(&self) -> &AccessControl {
        &self.access
    }

    /// Returns the credential that has this label in `state`.
    pub(super) fn find(&self, state: &Arc<AccessState>, label: &str) -> Option<Credential> {
        let mut known = self.known.lock();
        if !Arc::ptr_eq(&known.0, state) {
            *known = (Arc::clone(state), by_label(state));
        }
        known.1.get(label).cloned()
    }

    /// Returns the user whose credential has this label.
    pub(super) async fn caller(&self, label: &str) -> Result<AuthenticatedCaller, StoreError> {
        let arrived = Instant::now();
        let found = match self.find(&self.access.recent().await, label) {
            None => self.find(&self.access.confirmed_since(arrived).await, label),
            found => found,
        };
        let credential = found.ok_or_else(|| {
            StoreError::unauthenticated("the user, key or token from which this credential came was removed")
        })?;
        self.authenticate(credential).await
    }

    /// Returns the user of a credential. An API server does not report the client's address.
    pub(super) async fn authenticate(&self, credential: Credential) -> Result<AuthenticatedCaller, StoreError> {
        self.access
            .authenticate(credential, "".into(), CallerApi::Kubernetes)
            .await
    }
}

fn by_label(state: &AccessState) -> BTreeMap<String, Credential> {
    let mut labels = BTreeMap::new();
    let mut add = |user: &str, credential: Credential| {
        labels.extend(label_of(state, user, &credential).map(|label| (label, credential)));
    };
    for (reference, object) in state.policy().documents() {
        match object {
            AccessObject::User(spec) => {
                let user = reference.name.as_str();
                add(user, Credential::Certificate(user.into()));
                for key in spec.encoded_keys() {
                    add(user, Credential::SshKey(key.into()));
                }
            }
            AccessObject::Token(spec) => add(&spec.user, Credential::Token(spec.digest)),
            AccessObject::Role(_) | AccessObject::Binding(_) => {}
        }
    }
    labels
}

/// The key that authenticates the tokens of kubeconfigs. It is rotated with the CAs.
pub(crate) struct KubeconfigTokenKey([u8; blake3::KEY_LEN]);

impl KubeconfigTokenKey {
    /// Derives it from a set of root keys.
    pub fn of(keys: &KubernetesKeySet) -> Self {
        Self(blake3::derive_key(
            "revoada.dev kubeconfig token",
            keys.accounts.as_bytes(),
        ))
    }

    /// Returns the token for a label, which expires at `until_ms`, in milliseconds since 1970.
    pub(super) fn sign(&self, label: &str, until_ms: u64) -> String {
        let signed = format!("{TOKEN_PREFIX}{label}.{until_ms}");
        format!("{signed}.{}", blake3::keyed_hash(&self.0, signed.as_bytes()))
    }

    /// Returns the label of a token that this key has signed and that has not expired.
    pub(super) fn verify<'a>(&self, token: &'a str, now_ms: u64) -> Option<&'a str> {
        let (signed, tag) = token.rsplit_once('.')?;
        // blake3's comparison takes the same time whatever differs.
        let is_signed = blake3::Hash::from_hex(tag).ok()? == blake3::keyed_hash(&self.0, signed.as_bytes());
        let (label, until_ms) = signed.strip_prefix(TOKEN_PREFIX)?.split_once('.')?;
        (is_signed && now_ms < until_ms.parse::<u64>().ok()?).then_some(label)
    }
}

#[cfg(test)]
mod tests {
    use revoada_store::MemoryKeyspace;
    use revoada_store::access::testing::{TestNode, add_user};

    use super::*;

    #[test]
    fn a_token_is_valid_for_its_key_and_its_time_and_only_unchanged() {
        let key = KubeconfigTokenKey([1; 32]);
        let token = key.sign("abc", 1_000);
        assert_eq!(key.verify(&token, 999), Some("abc"));
        assert_eq!(key.verify(&token, 1_000), None);
        assert_eq!(KubeconfigTokenKey([2; 32]).verify(&token, 0), None);
        for changed in [
            token.replacen(".abc.", ".abd.", 1),
            token.replacen(".1000.", ".2000.", 1),
            token[..token.len() - 1].to_owned(),
            TOKEN_PREFIX.to_owned(),
        ] {
            assert_eq!(key.verify(&changed, 0), None, "{changed}");
        }
    }

    #[tokio::test]
    async fn a_label_names_one_credential_of_one_user() {
        let access = AccessControl::new(Arc::new(MemoryKeyspace::new()), Arc::new(TestNode::default()), None);
        let ada = add_user(&access, "ada", "view", "").await.unwrap();
        add_user(&access, "bob", "view", "").await.unwrap();
        let state = access.newest().await.unwrap();
        let credentials = LabelledCredentials::new(access);
        let token = ada.credential().unwrap();
        let label = label_of(&state, "ada", token).unwrap();
        let found = credentials.caller(&label).await.unwrap();
        assert_eq!((&**found.user(), found.credential()), ("ada", Some(token)));
        credentials
            .caller(&label_of(&state, "bob", token).unwrap())
            .await
            .unwrap_err();
        assert_eq!(label_of(&state, "eve", token), None);
    }
}
