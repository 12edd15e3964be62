//! An access control in memory, for the tests of APIs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use revoada_core::Digest;
use revoada_core::access::{AccessKind, AccessObject, AccessSubject, BindingSpec, TokenSpec, UserSpec, token_digest};

use super::{
    AccessControl, AccessFileWrite, AccessSurroundings, AccessWrite, AuthenticatedCaller, CallerApi, CallerBackends,
    Credential, PlannedAccessChange,
};
use crate::audit::AuditTrail;
use crate::backend::StoreBackend;
use crate::error::StoreError;
use crate::memory::MemoryKeyspace;
use crate::versions::ResourceVersions;

/// The operator's token of a [`TestNode`].
pub const OPERATOR_TOKEN: &str = "secret";

/// A node whose clock a test sets.
#[derive(Debug, Default)]
pub struct TestNode {
    /// The time, in milliseconds.
    pub now_ms: AtomicU64,
    drawn: AtomicU64,
}

#[async_trait]
impl AccessSurroundings for TestNode {
    fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }

    fn draw(&self, random: &mut [u8]) -> io::Result<()> {
        let count = self.drawn.fetch_add(1, Ordering::Relaxed);
        blake3::Hasher::new()
            .update(&count.to_le_bytes())
            .finalize_xof()
            .fill(random);
        Ok(())
    }

    fn operator_token(&self, renewed: Option<&[u8]>) -> Result<Digest, String> {
        match renewed {
            None => Ok(token_digest(OPERATOR_TOKEN)),
            Some(_) => Err("the operator's token was revoked".to_owned()),
        }
    }

    async fn remember(&self, _: AccessFileWrite) -> io::Result<()> {
        Ok(())
    }
}

/// A backend that records nothing.
struct WithoutVersions(Arc<dyn StoreBackend>);

impl ResourceVersions for WithoutVersions {
    fn backend_of(&self, _: &Arc<str>, _: AccessSubject<'_>) -> Arc<dyn StoreBackend> {
        Arc::clone(&self.0)
    }
}

/// Returns the backends of callers for a cluster without users, versions and audit log.
pub fn backends(backend: Arc<dyn StoreBackend>) -> CallerBackends {
    CallerBackends {
        versions: Arc::new(WithoutVersions(backend)),
        access: AccessControl::new(Arc::new(MemoryKeyspace::new()), Arc::new(TestNode::default()), None),
        audit: AuditTrail::default(),
    }
}

/// Authenticates a bearer token.
pub async fn bearer(access: &AccessControl, token: &str) -> Result<AuthenticatedCaller, StoreError> {
    access
        .authenticate(
            Credential::Token(token_digest(token)),
            "127.0.0.1:1".into(),
            CallerApi::Https,
        )
        .await
}

/// Adds a user whose token is its name, with a `ClusterRole` in a namespace or the whole cluster, and returns it as a caller.
pub async fn add_user(
    access: &AccessControl,
    name: &str,
    role: &str,
    namespace: &str,
) -> Result<AuthenticatedCaller, StoreError> {
    let token = TokenSpec {
        user: name.to_owned(),
        digest: token_digest(name),
        created_ms: 0,
        expires_ms: None,
    };
    let binding = BindingSpec {
        users: vec![name.to_owned()],
        role: AccessKind::ClusterRole.reference("", role),
    };
    let scope = if namespace.is_empty() {
        AccessKind::ClusterRoleBinding
    } else {
        AccessKind::RoleBinding
    };
    let planned = PlannedAccessChange {
        writes: vec![
            AccessWrite::of(
                &AccessKind::User.reference("", name),
                &AccessObject::User(UserSpec::default()),
            )?,
            AccessWrite::of(&AccessKind::Token.reference("", name), &AccessObject::Token(token))?,
            AccessWrite::of(&scope.reference(namespace, name), &AccessObject::Binding(binding))?,
        ],
        ..PlannedAccessChange::default()
    };
    access
        .change(&AuthenticatedCaller::local(0), &|_| Ok(planned.clone()))
        .await?;
    bearer(access, name).await
}
