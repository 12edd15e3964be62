//! The APIs that a node of this build serves, and how they are mounted.

use std::sync::Arc;

use axum::Router;
use axum::http::Extensions;
use futures::FutureExt as _;
use revoada_api::{Failure, NativeFace, boot_failed};
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::KeyspaceView;
use revoada_etcd_server::{AutoCompaction, CertificateName, EtcdFace, EtcdOptions, NodeOperator};
use revoada_host::config::{CompactionRule, EtcdBounds, Quota};
use revoada_host::{ApiContext, EtcdApiContext, EtcdRequestHandler, NodeApis, PeerCertificate};
use revoada_store::KeyspaceRoom;
use tower::Service as _;

/// The native HTTP API, which every node serves whatever else its declaration asks for.
#[derive(Debug, Clone, Default)]
pub struct NativeFaces {
    /// Options of the etcd API, on a node that serves it.
    pub etcd: EtcdOptions,
}

impl NodeApis for NativeFaces {
    fn serve(&self, parts: ApiContext) -> Router {
        let metrics = parts.metrics;
        NativeFace::new(parts.backends, parts.admin, parts.spool)
            .with_metrics(move || metrics())
            .with_stopping(parts.stopping)
            .router_with(parts.routes)
    }

    #[cfg(feature = "web")]
    fn serve_with_page(&self, mut parts: ApiContext, node: revoada_host::PageContext) -> revoada_host::NodeRouters {
        let page = revoada_web::WebPage::new(revoada_web::PageDependencies {
            node: node.name,
            address: node.address,
            cluster_file: node.genesis,
            roles: node.roles,
            nodes_digest: node.nodes_digest,
            revision: node.revision,
            clock_ms: node.clock_ms,
            entropy: node.entropy,
            stopping: parts.stopping.clone(),
        });
        parts.routes = parts.routes.merge(page.api_routes());
        let api = self.serve(parts);
        revoada_host::NodeRouters {
            page: Some(page.router(api.clone())),
            api,
        }
    }

    fn serve_etcd(&self, parts: EtcdApiContext) -> EtcdRequestHandler {
        let metrics = parts.metrics;
        let options = within(self.etcd.clone(), &parts.bounds);
        let face = EtcdFace::new(parts.keyspace, parts.group, parts.clock_ms, parts.entropy)
            .with_metrics(move || metrics())
            .with_stopping(parts.stopping)
            .with_options(options)
            .with_callers(if self.etcd.certificate_names {
                operators_and_names
            } else {
                operators
            });
        tokio::spawn(face.clone().run_maintenance());
        let service = face.service();
        Arc::new(move |call| service.clone().call(call).boxed())
    }

    fn bounds_history(&self, bounds: &EtcdBounds) -> bool {
        within(self.etcd.clone(), bounds).auto_compaction.is_none()
    }

    fn room(&self, bounds: &EtcdBounds, keys: &KeyspaceView) -> KeyspaceRoom {
        revoada_etcd_server::room(keys, &within(self.etcd.clone(), bounds))
    }

    fn unavailable(&self, what: &str, causes: Vec<String>) -> Router {
        boot_failed(Failure {
            causes,
            ..Failure::new(ErrorKind::Unavailable, what)
        })
    }
}

/// Overrides the options with a node's own configuration.
fn within(mut options: EtcdOptions, bounds: &EtcdBounds) -> EtcdOptions {
    options.recovers |= bounds.recovers;
    match bounds.quota {
        Some(Quota::Bytes(bytes)) => options.quota_bytes = Some(bytes),
        Some(Quota::None) => options.quota_bytes = None,
        None => {}
    }
    match bounds.auto_compaction {
        Some(CompactionRule::OlderThan(age)) => options.auto_compaction = Some(AutoCompaction::Periodic(age)),
        Some(CompactionRule::AllBut(kept)) => options.auto_compaction = Some(AutoCompaction::Revisions(kept)),
        None => {}
    }
    options
}

/// Marks an operator's calls for the etcd API. Only the listeners of the native API identify callers, and its guard lets
/// only administrators reach this API.
fn operators(call: &mut Extensions) {
    if call.get::<revoada_store::access::AuthenticatedCaller>().is_some() {
        call.insert(NodeOperator);
    }
}

/// Also adds the name in the client's certificate.
fn operators_and_names(call: &mut Extensions) {
    operators(call);
    let shown = call.get::<PeerCertificate>();
    if let Some(name) = shown.and_then(|shown| CertificateName::of(&shown.0)) {
        call.insert(name);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_node_configuration_overrides_quota_and_auto_compaction() {
        let usual = EtcdOptions::default();
        let options = within(usual.clone(), &EtcdBounds::default());
        assert_eq!(
            (options.quota_bytes, options.auto_compaction),
            (usual.quota_bytes, None)
        );
        let hour = Duration::from_secs(3_600);
        let bounds = EtcdBounds {
            quota: Some(Quota::None),
            auto_compaction: Some(CompactionRule::OlderThan(hour)),
            recovers: false,
        };
        let options = within(usual, &bounds);
        assert_eq!(
            (options.quota_bytes, options.auto_compaction),
            (None, Some(AutoCompaction::Periodic(hour)))
        );
    }
}
