//! The cluster's users in its Kubernetes, where each is `revoada:user:NAME` and has the permissions of the native API.
//!
//! A user's kubeconfig holds a token that stands for the key or token with which it was requested ([`credentials`]). Each API
//! server asks the node beside it about that token and about every request ([`webhook`]). A watch is authorized only when
//! it begins, so the node that forwards the connection closes it when a permission is lost ([`connections`]). Rejected:
//! client certificates, which Kubernetes cannot revoke, and copies of the roles as RBAC objects, which are a second decision.

pub(super) mod connections;
pub(super) mod credentials;
pub(super) mod kubeconfig;
mod request;
pub(super) mod webhook;

use revoada_core::declaration::FaceSpec;
use revoada_core::payloads::KUBE_APISERVER;

use super::KubernetesHost;
use super::programs::KubernetesMinorVersion;

impl KubernetesHost {
    /// Returns the reason why the API servers cannot ask about users; none if they can.
    pub(super) fn users_unserved(&self) -> Option<String> {
        let version = self.programs.as_ref()?.reached();
        unserved(&self.cluster_file.declaration().face().spec, version)
    }
}

fn unserved(face: &FaceSpec, version: KubernetesMinorVersion) -> Option<String> {
    let oldest = KubernetesMinorVersion::WITH_AUTHORIZATION_CONFIG;
    if version < oldest {
        return Some(format!("it has version {version}: upgrade it to {oldest} or later"));
    }
    let FaceSpec::Kubernetes { flags, .. } = face else {
        return None;
    };
    // An API server has one token webhook, and refuses `--authorization-webhook-…` beside `--authorization-config`.
    let conflicts = |flag: &&String| {
        flag.starts_with("authentication-token-webhook-") || flag.starts_with("authorization-webhook-")
    };
    let flag = flags.get(KUBE_APISERVER)?.keys().find(conflicts)?;
    Some(format!(
        "the declaration gives {KUBE_APISERVER} the flag {flag:?}: remove it"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_version_and_an_operators_own_webhook_leave_users_unserved() {
        let why = |version: &str, flag: &str| {
            let mut face = FaceSpec::kubernetes(version);
            if let FaceSpec::Kubernetes { flags, .. } = &mut face {
                flags.insert(KUBE_APISERVER.to_owned(), [(flag.to_owned(), String::new())].into());
            }
            unserved(&face, KubernetesMinorVersion::of(version).unwrap())
        };
        assert_eq!(why("1.32", "oidc-issuer-url"), None);
        assert!(why("1.31", "v").unwrap().contains("1.32"));
        for flag in [
            "authentication-token-webhook-config-file",
            "authorization-webhook-version",
        ] {
            assert!(why("1.36", flag).unwrap().contains(flag));
        }
    }
}
