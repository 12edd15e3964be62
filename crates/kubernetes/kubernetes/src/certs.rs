//! The operators' API for the CAs of Kubernetes: lists them with their expiry, and rotates them.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_core::payloads::ProgramSeen;
use revoada_core::timestamp::{Timestamp, milliseconds};
use revoada_mesh::consensus::ProposeError;
use revoada_node::stored_value::ReplaceValueError;
use revoada_store::admin::kubernetes::{AuthorityStatus, CERTS_PATH, CertsChange, CertsStatus, CertsWanted};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::KubernetesHost;
use super::keys::{CertificateAuthority, KeysError, KubernetesKeySet, KubernetesKeys};
use super::refusal::refused;
use crate::key_store::{self, BeginError, KeepError};

pub(super) fn routes() -> Router<Arc<KubernetesHost>> {
    Router::new().route(CERTS_PATH, get(status).post(change))
}

async fn status(State(host): State<Arc<KubernetesHost>>) -> Response {
    status_response(&host)
}

async fn change(State(host): State<Arc<KubernetesHost>>, Query(wanted): Query<CertsWanted>) -> Response {
    let half = Duration::from_secs(wanted.overlap_s);
    if !(limits::KUBERNETES_OVERLAP_MIN..=limits::KUBERNETES_CA_ROTATE_BEFORE).contains(&half) {
        let message = format!(
            "the overlap must be at least {}, because components have to restart meanwhile, and at most a year",
            humantime::format_duration(limits::KUBERNETES_OVERLAP_MIN)
        );
        return refused(ErrorKind::Invalid, &message);
    }
    match key_store::begin_change(&host.consensus, &host.key, half, host.now()).await {
        Ok(()) => status_response(&host),
        Err(error @ BeginError::Keys(KeysError::Changing)) => refused(ErrorKind::Conflict, &error.to_string()),
        Err(BeginError::Keep(KeepError::Replace(ReplaceValueError::Propose(ProposeError::OutcomeUnknown(why))))) => {
            refused(ErrorKind::OutcomeUnknown, &why)
        }
        Err(error) => refused(ErrorKind::Unavailable, &error.to_string()),
    }
}

fn status_response(host: &KubernetesHost) -> Response {
    match key_store::keys(host).and_then(|keys| certs_status(host, &keys)) {
        Ok(status) => Json(status).into_response(),
        Err(error) => refused(ErrorKind::Unavailable, &error.to_string()),
    }
}

fn certs_status(host: &KubernetesHost, keys: &KubernetesKeys) -> Result<CertsStatus, KeysError> {
    let mut authorities = Vec::new();
    for (at, signers) in keys.trusted().enumerate() {
        for authority in [&signers.cluster, &signers.front_proxy] {
            authorities.push(authority_status(authority, at == 0)?);
        }
    }
    let change = keys
        .change
        .as_ref()
        .zip(keys.due_ms())
        .map(|(change, due_ms)| CertsChange {
            next: if change.is_signed_by_next {
                CertsChange::FORMER_DISTRUSTED.to_owned()
            } else {
                CertsChange::NEXT_SIGN.to_owned()
            },
            is_known: change.is_signed_by_next || host.is_next_trusted(keys),
            due: Timestamp::from_ms(due_ms).rfc3339_seconds(),
            waits_for: host.outdated(),
        });
    Ok(CertsStatus { authorities, change })
}

fn authority_status(authority: &CertificateAuthority, signs: bool) -> Result<AuthorityStatus, KeysError> {
    Ok(AuthorityStatus {
        name: authority.name.clone(),
        signs,
        valid_until: Timestamp::from_ms(authority.valid_ms.until_ms).rfc3339_seconds(),
        sha256: sha256_of(authority)?,
    })
}

/// Returns the SHA-256 of a CA's certificate.
pub(super) fn sha256_of(authority: &CertificateAuthority) -> Result<String, KeysError> {
    let der = CertificateDer::from_pem_slice(authority.cert.as_bytes()).map_err(|_| KeysError::Damaged)?;
    Ok(revoada_net::tls::fingerprint(&der))
}

impl KubernetesHost {
    /// Returns true if the next CAs are trusted by all API servers, which reload them within moments, and by the
    /// components that had to restart for that.
    pub(super) fn is_next_trusted(&self, keys: &KubernetesKeys) -> bool {
        let is_first_half = keys.change.as_ref().is_some_and(|change| !change.is_signed_by_next);
        let age_ms = (self.clock_ms)().saturating_sub(keys.changed_ms);
        is_first_half && age_ms >= milliseconds(limits::KUBERNETES_OVERLAP_MIN) / 2 && self.has_nothing_outdated()
    }

    /// Returns the keys that sign a new kubeconfig. One that is created during a rotation of the CAs has to outlast that.
    pub(super) fn long_lived_signers<'a>(&self, keys: &'a KubernetesKeys) -> &'a KubernetesKeySet {
        let next = keys.change.as_ref().filter(|_| self.is_next_trusted(keys));
        next.map_or(&keys.signers, |change| &change.others)
    }

    /// Returns the components that wait for a restart, as `NODE/COMPONENT`.
    fn outdated(&self) -> Vec<String> {
        let programs = self.programs_of_all();
        let name = |node| {
            self.consensus
                .read(|state| state.roles().get(node).map(|record| record.name.clone()))
        };
        let of_node = |(node, programs): (_, &Vec<ProgramSeen>)| {
            let node = name(node).unwrap_or_default();
            let outdated = programs.iter().filter(|seen| seen.takes_its_turn());
            outdated.map(|seen| format!("{node}/{}", seen.name)).collect::<Vec<_>>()
        };
        programs.iter().flat_map(of_node).collect()
    }
}
