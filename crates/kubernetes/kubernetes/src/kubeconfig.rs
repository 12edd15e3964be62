//! Kubeconfig files: the address of the API, the CAs to trust, and the client's credentials.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Credentials in a kubeconfig, or the names of the files that they are in, beside it.
pub(super) enum KubeconfigCredentials<'a> {
    /// Files that are read again when they change.
    Files {
        authority: &'a str,
        cert: &'a str,
        key: &'a str,
    },
    /// Contents in PEM.
    Texts {
        authority: &'a str,
        cert: &'a str,
        key: &'a str,
    },
    /// The file of the CAs, and a bearer token.
    Webhook { authority: &'a str, token: &'a str },
    /// The CAs in PEM, a bearer token, and the TLS server name that tells a proxy whose connection it forwards.
    User {
        authority: &'a str,
        token: &'a str,
        server_name: &'a str,
    },
}

/// Name of the extension in which a kubeconfig describes itself (`extensions` of client-go's `api/v1/types.go`).
pub const KUBECONFIG_EXTENSION: &str = "revoada.dev/kubeconfig";

/// A kubeconfig's description of itself, so that nobody has to decode its certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KubeconfigMade {
    /// The user's name.
    pub user: String,
    /// The group that the user is in.
    pub group: String,
    /// End of its validity, in RFC 3339.
    pub valid_until: String,
    /// The SHA-256 of the CA that signed the user's certificate, or whose keys signed its token, as in `certs status`.
    pub signed_by: String,
}

/// Renders a kubeconfig in YAML, for the user `user` of the cluster `cluster`.
pub(super) fn render(
    cluster: &str,
    user: &str,
    address: impl fmt::Display,
    credentials: &KubeconfigCredentials<'_>,
) -> String {
    render_with(cluster, user, address, credentials, None)
}

/// Renders a kubeconfig that describes itself.
pub(super) fn render_with(
    cluster: &str,
    user: &str,
    address: impl fmt::Display,
    credentials: &KubeconfigCredentials<'_>,
    made: Option<&KubeconfigMade>,
) -> String {
    let encoded = |text: &str| STANDARD.encode(text);
    let server = format!("https://{address}");
    let (of_cluster, of_user) = match credentials {
        KubeconfigCredentials::Files { authority, cert, key } => (
            json!({"server": server, "certificate-authority": authority}),
            json!({"client-certificate": cert, "client-key": key}),
        ),
        KubeconfigCredentials::Texts { authority, cert, key } => (
            json!({"server": server, "certificate-authority-data": encoded(authority)}),
            json!({"client-certificate-data": encoded(cert), "client-key-data": encoded(key)}),
        ),
        KubeconfigCredentials::Webhook { authority, token } => (
            json!({"server": server, "certificate-authority": authority}),
            json!({"token": token}),
        ),
        KubeconfigCredentials::User {
            authority,
            token,
            server_name,
        } => (
            json!({"server": server, "certificate-authority-data": encoded(authority), "tls-server-name": server_name}),
            json!({"token": token}),
        ),
    };
    let context = format!("{user}@{cluster}");
    let mut of_context = json!({"cluster": cluster, "user": context});
    if let Some(made) = made {
        of_context["extensions"] = json!([{"name": KUBECONFIG_EXTENSION, "extension": made}]);
    }
    let config: Value = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": cluster, "cluster": of_cluster}],
        "users": [{"name": context, "user": of_user}],
        "contexts": [{"name": context, "context": of_context}],
        "current-context": context,
    });
    // Where it cannot be written as YAML it is JSON, which is YAML as well.
    serde_saphyr::to_string(&config).unwrap_or_else(|_| config.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kubeconfig_names_one_cluster_one_user_and_the_context_of_both() {
        let texts = KubeconfigCredentials::Texts {
            authority: "authority",
            cert: "cert",
            key: "key",
        };
        let text = render("lab", "no: \"body\"", "127.0.0.1:6443", &texts);
        let config: Value = serde_saphyr::from_str(&text).unwrap();
        let context = "no: \"body\"@lab";
        assert_eq!(config["current-context"], context);
        assert_eq!(config["contexts"][0]["context"]["user"], context);
        assert_eq!(config["users"][0]["name"], context);
        assert_eq!(config["clusters"][0]["cluster"]["server"], "https://127.0.0.1:6443");
        assert_eq!(config["users"][0]["user"]["client-key-data"], STANDARD.encode("key"));
    }
}
