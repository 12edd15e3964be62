//! Authenticates the requests of one HTTPS connection.
//!
//! A bearer token counts for its request. A signature of an SSH key and a client certificate belong to the connection, and
//! count for each request on it that has no `Authorization` header. Only the proof is kept: the user is looked up for every
//! request, so that a removed one is refused on an open connection too. Rejected: a signed time stamp, which can be replayed
//! within its window, and fails with a wrong clock.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, header};
use parking_lot::Mutex;
use revoada_attest::Digest;
use revoada_core::access::{bearer_token, token_digest};
use revoada_net::{ssh, tls};
use revoada_store::StoreError;
use revoada_store::access::login::{SSH_NAMESPACE, TLS_EXPORTER_LABEL, login_message};
use revoada_store::access::{AccessControl, AuthenticatedCaller, CallerApi, Credential};

/// The refusal of a request without a credential.
const NEEDED: &str = "a token is needed: Authorization: Bearer TOKEN; people log in with `revoada login`";

/// The facts of a connection by which its requests are authenticated.
pub(crate) struct ConnectionCredentials {
    access: AccessControl,
    address: Arc<str>,
    cluster: Digest,
    /// The bytes that bind a signature to this connection. None before TLS 1.3, where two connections can share them.
    exported: Option<[u8; 32]>,
    /// The common name of the client certificate, which the handshake has verified; empty if it has none.
    certified: Option<Arc<str>>,
    signed: Mutex<Option<VerifiedSshSignature>>,
}

/// The last valid signature on a connection.
struct VerifiedSshSignature {
    encoded: String,
    key: Credential,
}

impl ConnectionCredentials {
    /// Reads them after the handshake. `cluster` is the digest of the cluster file.
    pub fn of(
        access: AccessControl,
        cluster: Digest,
        client: SocketAddr,
        connection: &rustls::ServerConnection,
    ) -> Self {
        let is_1_3 = connection.protocol_version() == Some(rustls::ProtocolVersion::TLSv1_3);
        let exported = connection.export_keying_material([0; 32], TLS_EXPORTER_LABEL, None);
        let certificate = connection.peer_certificates().and_then(<[_]>::first);
        Self {
            access,
            address: client.to_string().into(),
            cluster,
            exported: exported.ok().filter(|_| is_1_3),
            certified: certificate.map(|shown| tls::common_name(shown).unwrap_or_default().into()),
            signed: Mutex::default(),
        }
    }

    /// Returns the `WWW-Authenticate` header of a refusal, with the digest that an SSH key has to sign.
    pub fn challenge(&self) -> String {
        format!("Bearer, SSHSIG cluster=\"{}\"", self.cluster)
    }

    /// Returns the caller of a request with these headers.
    pub async fn authenticate(&self, headers: &HeaderMap) -> Result<AuthenticatedCaller, StoreError> {
        let authorization = headers.get(header::AUTHORIZATION);
        let credential = self.credential(authorization).inspect_err(|_| {
            // A client without any credential asks for the challenge.
            if authorization.is_some() {
                self.access.record_refused_login(None, &self.address, CallerApi::Https);
            }
        })?;
        self.access
            .authenticate(credential, Arc::clone(&self.address), CallerApi::Https)
            .await
    }

    fn credential(&self, authorization: Option<&HeaderValue>) -> Result<Credential, StoreError> {
        let Some(authorization) = authorization else {
            let key = self.signed.lock().as_ref().map(|signed| signed.key.clone());
            let credential = key.or_else(|| self.certified.clone().map(Credential::Certificate));
            return credential.ok_or_else(|| StoreError::unauthenticated(NEEDED));
        };
        let authorization = authorization.to_str().unwrap_or_default();
        if let Some(token) = bearer_token(authorization) {
            return Ok(Credential::Token(token_digest(token)));
        }
        match authorization.split_once(' ') {
            Some(("SSHSIG", signature)) => self.key_of(signature.trim()),
            _ => Err(StoreError::unauthenticated(NEEDED)),
        }
    }

    /// Returns the key that has signed for this connection.
    fn key_of(&self, signature: &str) -> Result<Credential, StoreError> {
        let mut signed = self.signed.lock();
        if let Some(known) = signed.as_ref().filter(|known| known.encoded == signature) {
            return Ok(known.key.clone());
        }
        *signed = None;
        let Some(exported) = &self.exported else {
            return Err(StoreError::unauthenticated(
                "logging in with an SSH key requires TLS 1.3",
            ));
        };
        let key = ssh::verify(signature, SSH_NAMESPACE, &login_message(self.cluster, exported));
        let key = key.map_err(|error| match error {
            ssh::SshError::Mismatch => StoreError::unauthenticated(
                "the SSH signature is for another cluster or connection: run `revoada login` again, without a proxy \
                 that terminates TLS",
            ),
            other => StoreError::unauthenticated(format_args!("the SSH signature is not valid: {other}")),
        })?;
        let key = Credential::SshKey(key.encoded().into());
        *signed = Some(VerifiedSshSignature {
            encoded: signature.to_owned(),
            key: key.clone(),
        });
        Ok(key)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use revoada_core::error::ErrorKind;
    use revoada_store::MemoryKeyspace;
    use revoada_store::access::AccessSurroundings;
    use revoada_store::access::testing::{TestNode, add_user};

    use super::*;

    const KEY: &str = "AAAAC3NzaC1lZDI1NTE5AAAAIB6bGp7Xd+UrZnjEkKSOgSs8nQtNguWfZTzDUUbINmYX";
    /// Its signature by `ssh-keygen -Y sign -n revoada.dev`, of 32 bytes 1 and 32 bytes 2.
    const SIGNED: &str = "SSHSIG \
        U1NIU0lHAAAAAQAAADMAAAALc3NoLWVkMjU1MTkAAAAgHpsantd35StmeMSQpI6BKzydC02C5Z9lPMNRRsg2ZhcAAA\
        ALcmV2b2FkYS5kZXYAAAAAAAAABnNoYTUxMgAAAFMAAAALc3NoLWVkMjU1MTkAAABAyGTygrIfwsJsm99kAsdUW8dt\
        q+ApI+jSOYbjebIV28RBqW0FPBcqjOR7CRdm5SFJOyArCXOQHU+UEX6yBwhwDQ==";

    fn connection(cluster: u8, exported: Option<u8>) -> ConnectionCredentials {
        ConnectionCredentials {
            access: AccessControl::new(Arc::new(MemoryKeyspace::new()), Arc::new(TestNode::default()), None),
            address: "127.0.0.1:1".into(),
            cluster: Digest::from_bytes([cluster; 32]),
            exported: exported.map(|byte| [byte; 32]),
            certified: None,
            signed: Mutex::default(),
        }
    }

    async fn user(connection: &ConnectionCredentials, authorization: Option<&str>) -> Result<String, String> {
        let header = authorization.map(|value| (header::AUTHORIZATION, value.parse().unwrap()));
        let caller = connection.authenticate(&header.into_iter().collect()).await;
        caller.map(|caller| caller.user().to_string()).map_err(|error| {
            assert_eq!(error.kind(), ErrorKind::Unauthenticated, "{error}");
            error.to_string()
        })
    }

    struct NodeWithoutToken;

    #[async_trait::async_trait]
    impl AccessSurroundings for NodeWithoutToken {
        fn now_ms(&self) -> u64 {
            0
        }

        fn draw(&self, _: &mut [u8]) -> io::Result<()> {
            Ok(())
        }

        fn operator_token(&self, _: Option<&[u8]>) -> Result<Digest, String> {
            Err("renew it".to_owned())
        }

        async fn remember(&self, _: revoada_store::access::AccessFileWrite) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_clusters_token_opens_the_api() {
        let mut connection = connection(1, Some(2));
        for given in ["Bearer secret", "bearer secret", "BEARER  secret "] {
            assert_eq!(user(&connection, Some(given)).await.unwrap(), "operator");
        }
        let refused = [
            None,
            Some(""),
            Some("Bearer"),
            Some("Bearer "),
            Some("Basic secret"),
            Some("SSHSIG secret"),
            Some("Bearer secrets"),
            Some("Bearer secre"),
            Some("Bearer Secret"),
        ];
        for given in refused {
            let why = user(&connection, given).await.unwrap_err();
            assert!(!why.contains("secret"), "{given:?}: {why}");
        }
        // A cluster without a token refuses all clients.
        connection.access = AccessControl::new(Arc::new(MemoryKeyspace::new()), Arc::new(NodeWithoutToken), None);
        for given in ["Bearer secret", "Bearer "] {
            let why = user(&connection, Some(given)).await.unwrap_err();
            assert!(why.contains("renew it"), "{why}");
        }
    }

    #[test]
    fn a_signature_counts_for_one_connection_to_one_cluster() {
        let (signed, key) = (HeaderValue::from_static(SIGNED), Credential::SshKey(KEY.into()));
        let own = connection(1, Some(2));
        assert!(own.credential(None).is_err());
        for authorization in [Some(&signed), Some(&signed), None] {
            assert_eq!(own.credential(authorization).unwrap(), key);
        }
        assert!(own.credential(Some(&HeaderValue::from_static("SSHSIG AAAA"))).is_err());
        assert!(own.credential(None).is_err());
        for other in [connection(9, Some(2)), connection(1, Some(9)), connection(1, None)] {
            assert!(other.credential(Some(&signed)).is_err() && other.credential(None).is_err());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_certificate_names_a_user_unless_the_request_has_a_credential() {
        let mut connection = connection(1, Some(2));
        connection.certified = Some("ada".into());
        assert!(user(&connection, None).await.unwrap_err().contains("not a known user"));
        add_user(&connection.access, "ada", "view", "").await.unwrap();
        assert_eq!(user(&connection, None).await.unwrap(), "ada");
        assert_eq!(user(&connection, Some("Bearer secret")).await.unwrap(), "operator");
        assert!(user(&connection, Some("Bearer wrong")).await.is_err());
    }
}
