//! Forwards the connections of users to an API server, and closes them when the user loses a credential or a permission.
//!
//! A user's kubeconfig has the label of its credential as the TLS server name, the only part of a connection that a proxy can
//! read. So the port of the node's HTTPS API can take these connections too: users reach that already, on every node, whereas
//! the local endpoint is on loopback and no proxy stands before an API server's own port. Rejected: a further port to open in
//! every firewall.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::access::{AccessObject, AccessPolicy, RoleGrant};
use revoada_core::limits;
use revoada_store::StoreError;
use revoada_store::access::AuthenticatedCaller;
use rustls::server::Acceptor;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::credentials::LabelledCredentials;
use crate::flags::USERS_DOMAIN;
use crate::proxy::{self, ApiServerAddresses, KubernetesUserProxy};

/// The largest TLS record in plain text, with its header (RFC 8446 §5.1).
const RECORD_BYTES_MAX: usize = (1 << 14) + 5;
/// The fatal TLS alert `access_denied` (RFC 8446 §6), which clients print and do not retry.
const ACCESS_DENIED: [u8; 7] = [21, 3, 3, 0, 2, 2, 49];
/// Pause before another check of a `ClientHello` of which only a part has arrived.
const AGAIN: Duration = Duration::from_millis(5);

/// Makes the proxy of a node.
pub(crate) fn user_proxy(
    credentials: Arc<LabelledCredentials>,
    servers: watch::Receiver<ApiServerAddresses>,
) -> KubernetesUserProxy {
    let turns = AtomicUsize::new(0);
    Arc::new(move |mut client| {
        let (credentials, servers) = (credentials.clone(), servers.clone());
        let turn = turns.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            let Ok(Some(label)) = timeout(limits::KUBERNETES_HELLO_MAX, peek_label(&client)).await else {
                return Some(client);
            };
            let Ok(caller) = credentials.caller(&label).await else {
                // Unread bytes would turn the close into a reset, which can overtake the alert.
                drop(client.read(&mut vec![0; RECORD_BYTES_MAX]).await);
                drop(client.write_all(&ACCESS_DENIED).await);
                return None;
            };
            tokio::select! {
                // It takes note of the permissions before a request can use them.
                biased;
                why = lost(&credentials, &label, &caller) => {
                    tracing::info!(user = ?caller.user(), %why, "closed a connection to Kubernetes");
                }
                () = proxy::pass(client, servers, turn) => {}
            }
            None
        })
    })
}

/// Returns the label in the server name of a connection's `ClientHello`, and leaves the bytes unread.
async fn peek_label(client: &TcpStream) -> Option<String> {
    client.readable().await.ok()?;
    let mut bytes = vec![0; RECORD_BYTES_MAX];
    loop {
        let count = client.peek(&mut bytes).await.ok()?;
        // The first record of TLS has the type `handshake`.
        if count == 0 || bytes[0] != 22 {
            return None;
        }
        let (mut acceptor, mut rest) = (Acceptor::default(), &bytes[..count]);
        while acceptor.read_tls(&mut rest).ok()? > 0 {}
        if let Some(accepted) = acceptor.accept().ok()? {
            let hello = accepted.client_hello();
            return hello.server_name()?.strip_suffix(USERS_DOMAIN).map(str::to_owned);
        }
        sleep(AGAIN).await;
    }
}

/// Resolves when the caller loses its credential or any permission: the proxy cannot see which ones a connection uses.
async fn lost(credentials: &LabelledCredentials, label: &str, caller: &AuthenticatedCaller) -> StoreError {
    let access = credentials.access();
    let former = Mutex::new(access.at_hand());
    let lost = caller.lost(|_| {
        let (state, mut former) = (access.at_hand(), former.lock());
        if Arc::ptr_eq(&state, &former) {
            return Ok(());
        }
        if credentials.find(&state, label).is_none() || !keeps_all(caller.user(), former.policy(), state.policy()) {
            return Err(StoreError::denied("the user has lost a credential or a permission"));
        }
        *former = state;
        Ok(())
    });
    lost.await
}

/// Returns true if the user still has each of its roles in the same namespace, with all of their rules.
fn keeps_all(user: &str, former: &AccessPolicy, now: &AccessPolicy) -> bool {
    let grants = now.grants_of(user);
    former.grants_of(user).iter().all(|held| {
        let is_same = |grant: &RoleGrant| grant.role == held.role && grant.binding.namespace == held.binding.namespace;
        let keeps_rules = match (former.documents().get(&held.role), now.documents().get(&held.role)) {
            (Some(AccessObject::Role(before)), Some(AccessObject::Role(after))) => {
                before == after || before.iter().all(|rule| after.contains(rule))
            }
            // A built-in role has no document.
            (before, _) => before.is_none(),
        };
        keeps_rules && grants.iter().any(is_same)
    })
}

#[cfg(test)]
mod tests {
    use revoada_core::access::{AccessDocuments, AccessKind, AccessVerb, BindingSpec, PolicyRule};
    use rustls::{ClientConfig, ClientConnection, RootCertStore};
    use tokio::net::TcpListener;

    use super::*;

    fn policy(namespace: &str, role: &str, resources: &[&str]) -> AccessPolicy {
        let rule = |resource: &&str| PolicyRule {
            api_groups: vec![String::new()],
            resources: vec![(*resource).to_owned()],
            verbs: vec![AccessVerb::Watch],
            resource_names: Vec::new(),
        };
        let binding = BindingSpec {
            users: vec!["ada".to_owned()],
            role: AccessKind::ClusterRole.reference("", role),
        };
        AccessPolicy::new(AccessDocuments::from([
            (
                AccessKind::ClusterRole.reference("", "own"),
                AccessObject::Role(resources.iter().map(rule).collect()),
            ),
            (
                AccessKind::RoleBinding.reference(namespace, "b"),
                AccessObject::Binding(binding),
            ),
        ]))
    }

    #[test]
    fn losing_a_rule_role_or_namespace_reduces_permissions_and_adding_a_rule_does_not() {
        let former = policy("a", "own", &["pods"]);
        assert!(keeps_all("ada", &former, &policy("a", "own", &["secrets", "pods"])));
        assert!(keeps_all(
            "ada",
            &policy("a", "view", &["pods"]),
            &policy("a", "view", &[])
        ));
        for now in [
            policy("a", "own", &["secrets"]),
            policy("b", "own", &["pods"]),
            policy("a", "metrics", &["pods"]),
            AccessPolicy::default(),
        ] {
            assert!(!keeps_all("ada", &former, &now));
            assert!(keeps_all("bob", &former, &now));
        }
    }

    #[tokio::test]
    async fn the_label_is_found_in_a_hello_that_arrives_in_parts_and_stays_unread() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = ClientConfig::builder_with_provider(Arc::new(revoada_net::tls::ring_provider()));
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = Arc::new(
            config
                .with_root_certificates(RootCertStore::empty())
                .with_no_client_auth(),
        );
        for (name, label) in [
            ("abc.users.revoada.internal", Some("abc")),
            ("localhost", None),
            ("127.0.0.1", None),
        ] {
            let mut hello = Vec::new();
            let mut tls = ClientConnection::new(config.clone(), name.try_into().unwrap()).unwrap();
            tls.write_tls(&mut hello).unwrap();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (mut server, _) = listener.accept().await.unwrap();
            client.write_all(&hello[..20]).await.unwrap();
            server.readable().await.unwrap();
            let (found, rest) = tokio::join!(biased; peek_label(&server), client.write_all(&hello[20..]));
            rest.unwrap();
            assert_eq!(found.as_deref(), label);
            let mut read = vec![0; hello.len()];
            server.read_exact(&mut read).await.unwrap();
            assert_eq!(read, hello);
        }
    }
}
