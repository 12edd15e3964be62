//! The calls that read the audit logs.

use revoada_store::audit::{AuditLogKind, AuditPage, AuditQuery};

use super::error::ClientError;
use super::http::Client;
use super::path::PathBuilder;

impl Client {
    /// Reads a page of the audit log of any member, which `node` names by its name or its key.
    pub async fn audit_page(&self, node: &str, query: &AuditQuery) -> Result<AuditPage, ClientError> {
        let path = PathBuilder::new("/v1/audit")
            .segment(node)
            .parameter("cursor", query.cursor)
            .parameter("user", query.user.as_ref())
            .parameter("kind", query.kind.as_ref())
            .parameter("since_ms", query.since_ms)
            .parameter("client_ms", query.client_ms)
            .parameter("raw", query.raw.map(AuditLogKind::name));
        self.json(self.read(path.build())).await
    }
}
