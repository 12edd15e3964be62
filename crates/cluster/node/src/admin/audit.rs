//! Pages of the audit log of any member, over the links between nodes.
//!
//! Rejected: a client that calls each node itself. It would need an address and a credential for every one of them.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use revoada_attest::NodeId;
use revoada_mesh::consensus::{Consensus, ProposeError};
use revoada_mesh::runtime::Runtime;
use revoada_store::Unavailable;
use revoada_store::admin::AdminError;
use revoada_store::audit::{AuditPage, AuditQuery};
use revoada_store::limits::AUDIT_PAGE_MS_MAX;

use super::NodeAdmin;
use crate::directory::NamedMember;
use crate::subsystem::{Subsystem, SubsystemRequest};

/// A page, or the reason why the node cannot read it.
type AuditAnswer = Result<AuditPage, String>;

type ReadsAuditPage = dyn Fn(AuditQuery) -> BoxFuture<'static, io::Result<AuditPage>> + Send + Sync;

/// The subsystem that serves this node's audit log, with the function that reads a page from its disk.
pub struct AuditPages(pub Box<ReadsAuditPage>);

impl Subsystem for AuditPages {
    fn name(&self) -> &'static str {
        "audit"
    }

    fn answer(&self, request: SubsystemRequest, body: &Bytes) -> Option<BoxFuture<'static, Bytes>> {
        let read = (request == SubsystemRequest::AuditPage).then(|| serde_json::from_slice(body).map(&self.0))?;
        Some(Box::pin(async move {
            let answer: AuditAnswer = match read {
                Ok(read) => read.await.map_err(|error| error.to_string()),
                Err(error) => Err(error.to_string()),
            };
            serde_json::to_vec(&answer).expect("a page has string keys only").into()
        }))
    }
}

/// Boxed, because only then does the compiler see that the future is `Send` for any runtime.
fn ask<R: Runtime>(
    consensus: Consensus<R>,
    node: NodeId,
    query: Bytes,
) -> BoxFuture<'static, Result<Bytes, ProposeError>> {
    let limit = Duration::from_millis(AUDIT_PAGE_MS_MAX);
    Box::pin(async move {
        consensus
            .ask(node, SubsystemRequest::AuditPage.verb(), query, limit)
            .await
    })
}

impl<R: Runtime> NodeAdmin<R> {
    pub(super) async fn ask_for_audit_page(&self, node: &str, query: AuditQuery) -> Result<AuditPage, AdminError> {
        let NamedMember { id, name } = self.find(node)?;
        let query = Bytes::from(serde_json::to_vec(&query).expect("a query has string keys only"));
        let here = match id == self.driver.me {
            true => self.subsystems.answer(SubsystemRequest::AuditPage, &query),
            false => None,
        };
        let answer = match here {
            Some(answer) => answer.await,
            None => ask(self.driver.consensus.clone(), id, query)
                .await
                .map_err(|error| Unavailable::because(format!("{} cannot reach {name}", self.name), error))?,
        };
        match serde_json::from_slice::<AuditAnswer>(&answer) {
            Ok(Ok(page)) => Ok(page),
            Ok(Err(why)) => Err(Unavailable::new(format!("{name} cannot read its audit log: {why}")).into()),
            Err(_) => Err(Unavailable::new(format!("{name} does not serve its audit log now: try again")).into()),
        }
    }
}
