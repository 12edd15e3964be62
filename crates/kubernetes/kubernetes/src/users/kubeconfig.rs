//! The routes at which users get their kubeconfigs and check them.
//!
//! The node that is asked knows the caller and the address that reaches it. A node that has the keys of Kubernetes signs the
//! token, at a route that only other nodes can call.

use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::{Query, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Uri, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use revoada_core::access::{AccessRequest, AccessSubject};
use revoada_core::error::ErrorKind;
use revoada_core::host_port::HostAndPort;
use revoada_core::limits;
use revoada_core::timestamp::{Timestamp, milliseconds};
use revoada_store::access::{AuthenticatedCaller, Credential};
use revoada_store::admin::kubernetes::{
    CERTS_PATH, KUBECONFIG_CREDENTIAL_PATH, USER_KUBECONFIG_PATH, UserKubeconfigWanted,
};
use serde::{Deserialize, Serialize};

use super::credentials::{KubeconfigTokenKey, label_of};
use crate::flags::{KubernetesAddresses, USERS_DOMAIN};
use crate::keys::KeysError;
use crate::kubeconfig::{self, KubeconfigCredentials, KubeconfigMade};
use crate::refusal::{refuse_validity, refused};
use crate::{KubernetesHost, certs, key_store};

const SIGN_PATH: &str = "/v1/kubernetes/signed-token";

/// A request for the token of a kubeconfig, between nodes.
#[derive(Deserialize)]
struct KubeconfigTokenWanted {
    label: String,
    valid_s: u64,
}

/// The answer to a [`KubeconfigTokenWanted`].
#[derive(Serialize, Deserialize)]
struct SignedKubeconfigToken {
    token: String,
    /// The certificates of the CAs, in PEM.
    authorities: String,
    /// See [`KubeconfigMade`].
    valid_until: String,
    signed_by: String,
}

/// The `tls-server-name` of a kubeconfig.
#[derive(Deserialize)]
struct KubeconfigServerName {
    name: String,
}

/// Returns the routes for users.
pub(crate) fn routes() -> Router<Arc<KubernetesHost>> {
    Router::new()
        .route(USER_KUBECONFIG_PATH, get(create))
        .route(KUBECONFIG_CREDENTIAL_PATH, get(check))
}

/// Returns the route for other nodes.
pub(crate) fn signing() -> Router<Arc<KubernetesHost>> {
    Router::new().route(SIGN_PATH, get(sign))
}

async fn create(
    State(host): State<Arc<KubernetesHost>>,
    Extension(caller): Extension<AuthenticatedCaller>,
    Query(wanted): Query<UserKubeconfigWanted>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let (user, credential, allowed) = match (wanted.user.as_deref(), caller.subject(), caller.credential()) {
        (other, AccessSubject::User(user), Some(credential)) if other.is_none_or(|other| other == user) => {
            (user, credential.clone(), caller.check(|_| Ok(())).await)
        }
        // It came from none of the user's keys or tokens, so it ends with the user, as a client certificate does.
        (Some(user), ..) => {
            let allowed = caller.require(&AccessRequest::EVERYTHING).await;
            (user, Credential::Certificate(user.into()), allowed)
        }
        (None, ..) => {
            let message =
                "root and operator are not regular users: they get a client certificate at /v1/kubernetes/kubeconfig";
            return refused(ErrorKind::NotFound, message);
        }
    };
    if let Err(error) = allowed {
        return refused(error.kind(), &error.to_string());
    }
    if let Some(refusal) = refuse_validity(Duration::from_secs(wanted.valid_s)) {
        return refusal;
    }
    let state = host
        .credentials
        .access()
        .confirmed_since(tokio::time::Instant::now())
        .await;
    let Some(label) = label_of(&state, user, &credential) else {
        let message = format!("there is no user {user:?}: `revoada user list` shows them");
        return refused(ErrorKind::Invalid, &message);
    };
    let named = || headers.get(header::HOST)?.to_str().ok()?.parse().ok();
    let reached_at = uri.authority().cloned().or_else(named);
    let reached_at = reached_at.filter(|_| caller.credential().is_some());
    let Some(address) = server_address(&host.place, reached_at.as_ref(), wanted.outside) else {
        let message = "a user's kubeconfig for clients outside of the cluster needs face.outside in the declaration, and \
                       http.listen in this node's configuration";
        return refused(ErrorKind::Unsupported, message);
    };
    let answer = host
        .ask_with_keys(&format!("{SIGN_PATH}?label={label}&valid_s={}", wanted.valid_s))
        .await;
    if !answer.status().is_success() {
        return answer;
    }
    let body = to_bytes(answer.into_body(), limits::LINK_FRAME_BYTES_MAX).await;
    let Ok(signed) = serde_json::from_slice::<SignedKubeconfigToken>(&body.unwrap_or_default()) else {
        return refused(ErrorKind::Unavailable, "this node cannot decode the leader's response");
    };
    let credentials = KubeconfigCredentials::User {
        authority: &signed.authorities,
        token: &signed.token,
        server_name: &format!("{label}{USERS_DOMAIN}"),
    };
    let made = KubeconfigMade {
        user: user.to_owned(),
        group: "system:authenticated".to_owned(),
        valid_until: signed.valid_until,
        signed_by: signed.signed_by,
    };
    tracing::info!(user, by = ?caller, made.valid_until, "created a user's kubeconfig");
    let cluster = host.cluster_file.declaration().name();
    let text = kubeconfig::render_with(cluster, user, address, &credentials, Some(&made));
    ([(header::CONTENT_TYPE, "application/yaml")], text).into_response()
}

/// Returns the address of a proxy for users: the one at which the caller has reached the HTTPS API, or else this node's own.
fn server_address(place: &KubernetesAddresses, reached_at: Option<&Authority>, outside: bool) -> Option<String> {
    if outside {
        // Its own port leads to the API servers, past every proxy.
        let host = HostAndPort::split(place.outside.as_ref()?)?.host;
        return Some(format!("{host}:{}", place.https?.port()));
    }
    Some(reached_at.map_or_else(|| place.https.unwrap_or(place.api).to_string(), Authority::to_string))
}

/// Answers with the state of the CAs if the credential behind a kubeconfig still exists, and with a conflict otherwise.
async fn check(State(host): State<Arc<KubernetesHost>>, Query(server): Query<KubeconfigServerName>) -> Response {
    let label = server.name.strip_suffix(USERS_DOMAIN).unwrap_or_default();
    match host.credentials.caller(label).await {
        Ok(_) => host.ask_with_keys(CERTS_PATH).await,
        Err(error) => refused(ErrorKind::Conflict, &error.to_string()),
    }
}

async fn sign(State(host): State<Arc<KubernetesHost>>, Query(wanted): Query<KubeconfigTokenWanted>) -> Response {
    if let Some(why) = host.users_unserved() {
        let message = format!("this Kubernetes does not serve the cluster's users, because {why}");
        return refused(ErrorKind::Unsupported, &message);
    }
    let valid = Duration::from_secs(wanted.valid_s).min(limits::KUBERNETES_USER_VALID_MAX);
    let signed = key_store::keys(&host).and_then(|keys| {
        let signers = host.long_lived_signers(&keys);
        let until_ms = (host.clock_ms)() + milliseconds(valid);
        Ok::<_, KeysError>(SignedKubeconfigToken {
            token: KubeconfigTokenKey::of(signers).sign(&wanted.label, until_ms),
            authorities: keys.authorities(),
            valid_until: Timestamp::from_ms(until_ms).rfc3339_seconds(),
            signed_by: certs::sha256_of(&signers.cluster)?,
        })
    });
    match signed {
        Ok(signed) => Json(signed).into_response(),
        Err(error) => refused(ErrorKind::Unavailable, &error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::KubernetesPlace;

    #[test]
    fn the_server_of_a_kubeconfig_is_a_proxy_that_its_user_reaches() {
        let place = |https: Option<&str>, outside: Option<&str>| {
            let here = KubernetesPlace {
                name: "a".to_owned(),
                folder: "f".into(),
                address: [10, 0, 0, 1].into(),
                https: https.map(|https| https.parse().unwrap()),
                watchdog: None,
                config: None,
            };
            KubernetesAddresses {
                outside: outside.map(str::to_owned),
                ..KubernetesAddresses::of(&here).unwrap()
            }
        };
        let (open, closed) = (
            place(Some("0.0.0.0:7200"), Some("api.example.org:6444")),
            place(None, None),
        );
        let named = Authority::from_static("lab.example.org:443");
        assert_eq!(
            server_address(&open, Some(&named), false).unwrap(),
            "lab.example.org:443"
        );
        assert_eq!(server_address(&open, None, false).unwrap(), "10.0.0.1:7200");
        assert_eq!(server_address(&open, None, true).unwrap(), "api.example.org:7200");
        assert_eq!(server_address(&closed, None, false).unwrap(), "127.0.0.1:6443");
        assert_eq!(server_address(&closed, None, true), None);
    }
}
