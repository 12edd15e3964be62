//! Values that a declaration can state and that this version does not act on.
//!
//! Each is refused for a new cluster: what is declared is kept or refused, never ignored. Rejected: to remove the fields. A
//! cluster that states one would no longer open, and a later version acts on them.

use std::time::Duration;

use super::{DeclarationValidator, FindingCode, HEARTBEAT, OPERATOR_SIGNATURE, REQUIRES_SIGNATURE, SEAL_INTERVAL};
use crate::declaration::backend::BackendConfig;
use crate::declaration::duration;
use crate::declaration::strategy::{FabricStrategy, Placement};

const PLACEMENT: &str = "strategy.placement";
const PATIENT: &str = "backend.patient";

impl DeclarationValidator<'_> {
    /// Finds the values that differ from their default and have no effect.
    pub(super) fn not_served(&mut self) {
        let (strategy, usual) = (self.parts.strategy, FabricStrategy::prescribed_homelab());
        let (attestation, usual) = (&strategy.attestation, usual.attestation.seal_interval);
        if attestation.seal_interval != usual {
            let remedy = format!("remove it, or write the default, {}", duration::text(usual));
            self.report_not_served(SEAL_INTERVAL, "this version does not act on it", remedy);
        }
        let signatures = [
            (OPERATOR_SIGNATURE, attestation.operator_signature),
            (REQUIRES_SIGNATURE, self.parts.face.requires_operator_signature),
        ];
        for (path, _) in signatures.into_iter().filter(|(_, asked)| *asked) {
            let message = "this version does not ask an operator for a signature: the nodes sign each change";
            self.report_not_served(path, message, "remove it, or write the default, false");
        }
        if strategy.placement == Placement::LatencyAware {
            let message = "this version does not measure latency, and places voters as with `none`";
            self.report_not_served(PLACEMENT, message, "use zone-aware, rack-aware, spread or none");
        }
        let backend = self.parts.backend;
        if !backend.patient && !backend.kind().is_foreign() && self.were_parsed(&["backend.kind"]) {
            let message = format!("the backend {} has no other system to wait for", backend.kind().name());
            self.report_not_served(PATIENT, &message, "remove it, or write the default, true");
        }
        let heartbeat = strategy.consensus.heartbeat;
        if !heartbeat.is_zero() && heartbeat < Duration::from_millis(1) {
            self.report_not_served(
                HEARTBEAT,
                "Raft counts in whole milliseconds",
                "write 1ms or more, e.g. 50ms",
            );
        }
        self.unused_certificates();
    }

    /// Reports TLS files whose addresses all begin with `http://`: the operator would assume an encrypted connection.
    fn unused_certificates(&mut self) {
        let is_plain = |address: &String| address.trim().starts_with("http://");
        let (address, files) = match &self.parts.backend.config {
            BackendConfig::Etcd {
                endpoints, ca, cert, ..
            } if !endpoints.is_empty() && endpoints.iter().all(is_plain) => {
                ("backend.endpoints", vec![("backend.ca", ca), ("backend.cert", cert)])
            }
            BackendConfig::NomadHttp { address, ca, .. } if is_plain(address) => {
                ("backend.address", vec![("backend.ca", ca)])
            }
            BackendConfig::KubeApiserver { endpoint, ca, .. } if endpoint.as_ref().is_some_and(is_plain) => {
                ("backend.endpoint", vec![("backend.ca", ca)])
            }
            _ => return,
        };
        // An address that could not be read has a finding already, and may begin with `https://`.
        if self.parts.unread.iter().any(|unread| unread.starts_with(address)) {
            return;
        }
        for (path, _) in files.into_iter().filter(|(_, file)| file.is_some()) {
            let message = "a connection to an address with http:// is not encrypted, and uses no certificate";
            self.report_not_served(
                path,
                message,
                format!("remove the files for TLS; or, for a new cluster, write https:// in {address}"),
            );
        }
    }

    fn report_not_served(&mut self, path: &str, message: &str, remedy: impl Into<String>) {
        if self.were_parsed(&[path]) {
            self.report(FindingCode::NotServed, path, message, remedy);
        }
    }
}
