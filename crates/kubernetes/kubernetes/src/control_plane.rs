//! Starts the control-plane components of a node. Their keys and certificates are files, which the node keeps up to
//! date while they run and deletes when its role ends.
//!
//! A failed write, as on a full disk, is retried with growing pauses and reported in `status` and `health`. A node
//! outside of the control plane reports in advance what it would lack there.

use std::net::SocketAddr;
use std::sync::Arc;

use revoada_core::keyspace::Revision;
use revoada_core::limits;
use revoada_core::payloads::{KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, ProgramState};
use revoada_net::tls::{ClientTls, ServerTrust, TlsError, TlsRules};
use revoada_supervise::{
    ComponentLaunch, ComponentLifetime, ComponentProbe, FoundBinary, ReadinessProbe, RetryBackoff, SupervisedComponent,
};
use rustls::ClientConfig;
use tokio::time::Instant;

use super::declared_settings::{metrics_address, scheduler_config};
use super::files::{self, KubernetesKeyFiles, KubernetesKeyFilesError};
use super::keys::{KeysError, KubernetesKeys};
use super::programs::KubernetesBinaries;
use super::users::webhook::UserWebhook;
use super::{KubernetesHost, RunningComponents, flags, in_full, issuers, pod_security};
use crate::key_store;

/// Names of the conditions about these files: a problem with them, and a change by somebody else.
const KEYS: &str = "keys";
const CHANGED_KEYS: &str = "changed-keys";

/// Files that the control-plane components read.
pub(super) struct ControlPlaneFiles {
    files: Option<(KubernetesKeyFiles, Arc<ClientConfig>)>,
    /// Revision at which the keys in them were stored.
    keys_at: Option<Revision>,
    /// The folder may contain secrets, which include those of a process that was killed.
    may_lie: bool,
    retry: RetryBackoff,
    /// Time of the last check that nobody else has changed them.
    compared: Option<Instant>,
}

impl Default for ControlPlaneFiles {
    fn default() -> Self {
        Self {
            files: None,
            keys_at: None,
            may_lie: true,
            retry: RetryBackoff::default(),
            compared: None,
        }
    }
}

/// A component cannot be started.
#[derive(Debug, thiserror::Error)]
pub(super) enum ComponentStartError {
    #[error(transparent)]
    Keys(#[from] KeysError),
    #[error(transparent)]
    Files(#[from] KubernetesKeyFilesError),
    #[error("cannot set up TLS")]
    Tls(#[source] rustls::Error),
    #[error("cannot create or read a certificate: {what}")]
    Certificate { what: String },
}

impl From<TlsError> for ComponentStartError {
    fn from(error: TlsError) -> Self {
        match error {
            TlsError::Certificates(source) => Self::Tls(source),
            TlsError::File { path, source } => Self::Certificate {
                what: format!("{}: {source}", path.display()),
            },
            TlsError::Pem(_) | TlsError::NoAuthorities | TlsError::CipherSuites(_) => Self::Certificate {
                what: error.to_string(),
            },
        }
    }
}

impl KubernetesHost {
    /// Starts a component, if its files exist or can be written.
    pub(super) fn start(self: &Arc<Self>, runs: &mut RunningComponents, name: &'static str) {
        if let Some(tls) = self.supply(&mut runs.component_files) {
            tracing::info!(component = name, "starting a control-plane component");
            let observer = (name != KUBE_APISERVER).then(|| runs.leases.follow(self, name));
            let started = SupervisedComponent::start_observed(self.launch(name, tls), observer);
            runs.programs.insert(name, started);
        }
    }

    /// Writes the components' files, unless they exist. Returns a TLS configuration that trusts the cluster's CA, or
    /// none if the write has to be tried again.
    fn supply(&self, component_files: &mut ControlPlaneFiles) -> Option<Arc<ClientConfig>> {
        if let Some((_, tls)) = &component_files.files {
            return Some(tls.clone());
        }
        if !component_files.retry.is_due() {
            return None;
        }
        match self.write(component_files) {
            Ok(tls) => {
                component_files.retry.reset();
                self.conditions.works(KUBE_APISERVER);
                Some(tls)
            }
            // The keys are created, or sealed to this node, within moments of its promotion.
            Err(ComponentStartError::Keys(error)) => {
                let why = in_full(&error);
                if self.conditions.set_state(KUBE_APISERVER, ProgramState::Failing, &why) {
                    tracing::info!(why, "the control plane cannot be started here yet");
                }
                None
            }
            Err(error) => {
                component_files.retry.failed();
                self.conditions.fails(KUBE_APISERVER, &in_full(&error));
                // Some of them may have been written. If they cannot be deleted now, they are deleted when the role
                // ends.
                if let Err(error) = files::remove(&self.folder) {
                    tracing::warn!(%error, "cannot delete unused Kubernetes keys in this node's folder");
                }
                None
            }
        }
    }

    fn write(&self, component_files: &mut ControlPlaneFiles) -> Result<Arc<ClientConfig>, ComponentStartError> {
        let keys = key_store::keys(self)?;
        component_files.may_lie = true;
        let mut settings = self.webhook.as_ref().map(UserWebhook::files).unwrap_or_default();
        settings.extend(scheduler_config(self.options()));
        settings.push(self.admission_file());
        let files = KubernetesKeyFiles::write(&self.folder, keys, &self.place, settings, self.now())?;
        let tls = self.trusting()?;
        self.trust_tokens(Some(files.keys()));
        component_files.files = Some((files, tls.clone()));
        // Keys that were stored since then are read at the next tick.
        component_files.keys_at = None;
        Ok(tls)
    }

    fn trust_tokens(&self, keys: Option<&KubernetesKeys>) {
        if let Some(webhook) = &self.webhook {
            webhook.trust(keys);
        }
    }

    /// Deletes the files on a node outside of the control plane.
    pub(super) fn delete_files(&self, component_files: &mut ControlPlaneFiles) {
        let were_used = component_files.files.take().is_some();
        if !component_files.may_lie || !were_used && !component_files.retry.is_due() {
            return;
        }
        self.trust_tokens(None);
        match files::remove(&self.folder) {
            Ok(()) => {
                component_files.may_lie = false;
                component_files.retry.reset();
                self.conditions.works(KEYS);
            }
            Err(error) => {
                component_files.retry.failed();
                let folder = self.folder.join(flags::KEYS);
                let why = format!(
                    "this node is not in the control plane, and cannot delete the Kubernetes keys in {}: {error}",
                    folder.display()
                );
                self.conditions.fails(KEYS, &why);
            }
        }
    }

    /// Keeps the files of running components up to date.
    pub(super) fn renew(&self, component_files: &mut ControlPlaneFiles) {
        if component_files.files.is_none() || !component_files.retry.is_due() {
            return;
        }
        match self.renew_now(component_files) {
            Ok(is_new) => {
                component_files.retry.reset();
                self.conditions.works(KEYS);
                if is_new {
                    tracing::info!("renewed the certificates of the control-plane components");
                }
            }
            Err(error) => {
                component_files.retry.failed();
                let why = format!(
                    "the control plane keeps its old keys and certificates: {}",
                    in_full(&error)
                );
                self.conditions.fails(KEYS, &why);
            }
        }
    }

    fn renew_now(&self, component_files: &mut ControlPlaneFiles) -> Result<bool, ComponentStartError> {
        let Some((files, tls)) = &mut component_files.files else {
            return Ok(false);
        };
        let written_at = key_store::written_at(&self.consensus);
        if component_files.keys_at != written_at {
            // The keys are no longer sealed to this node when it is about to leave the control plane.
            if let Ok(keys) = key_store::keys(self) {
                files.change(keys, self.now())?;
                self.trust_tokens(Some(files.keys()));
                *tls = self.trusting()?;
            }
            component_files.keys_at = written_at;
        }
        let is_due = |compared: Instant| compared.elapsed() >= limits::COMPONENT_OUTDATED_POLL;
        if component_files.compared.is_none_or(is_due) {
            component_files.compared = Some(Instant::now());
            files.update(self.admission_file())?;
            if let Some(path) = files.repair(&self.place, self.now())? {
                let why = format!(
                    "{} was changed by somebody else, and this node has restored it: Kubernetes trusts only the \
                     cluster's own CAs (`revoada certs status`)",
                    path.display()
                );
                self.conditions.report_repaired(CHANGED_KEYS, &why);
            }
        }
        Ok(files.renew(self.now())?)
    }

    fn launch(&self, name: &'static str, tls: Arc<ClientConfig>) -> ComponentLaunch {
        let place = &self.place;
        let (options, lease) = (self.options(), self.controller_lease());
        // One that listens on all addresses is probed on loopback.
        let probed = |bound: SocketAddr, loopback| if bound.ip().is_unspecified() { loopback } else { bound };
        let (arguments, address, path, address_from) = match name {
            KUBE_APISERVER => {
                let serves_users = self.webhook.is_some() && self.users_unserved().is_none();
                let arguments = flags::api_server(place, serves_users, &issuers::accepted(self));
                (arguments, place.api_server, "/readyz", "kubernetes.api_server")
            }
            KUBE_CONTROLLER_MANAGER => {
                let bound = metrics_address(options.metrics.controller_manager, place.node, place.controller_manager);
                let address = probed(bound, place.controller_manager);
                let arguments = flags::controller_manager(bound, lease);
                (arguments, address, "/healthz", "kubernetes.controller_manager")
            }
            _ => {
                let bound = metrics_address(options.metrics.scheduler, place.node, place.scheduler);
                let arguments = flags::scheduler(bound, lease, !options.scheduler.is_empty());
                (
                    arguments,
                    probed(bound, place.scheduler),
                    "/readyz",
                    "kubernetes.scheduler",
                )
            }
        };
        let mut declared = flags::declared(&self.cluster_file.declaration().face().spec, name);
        if name == KUBE_APISERVER && self.has_admission_file() {
            // It includes a declared file, and the last flag counts.
            let file = format!("{}/{}", flags::KEYS, pod_security::FILE);
            declared.arguments.push(format!("--{}={file}", pod_security::FLAG));
            declared.reads.push(self.folder.join(file));
        }
        let own = ["ca.crt", "accounts.pub", "accounts.key"].map(|file| self.folder.join(flags::KEYS).join(file));
        let programs = self.programs.clone();
        ComponentLaunch {
            name,
            find: Arc::new(move || find(programs.as_deref(), name)),
            arguments: arguments.into_iter().chain(declared.arguments).collect(),
            reads: own.into_iter().chain(declared.reads).collect(),
            folder: self.folder.clone(),
            log: self.folder.join(format!("{name}.log")),
            environment: Vec::new(),
            probe: ComponentProbe::Http(ReadinessProbe {
                address,
                path,
                tls: Some(tls),
            }),
            see: self.see(name),
            address_from: Some(address_from),
            address: (name == KUBE_APISERVER).then_some(address),
            lifetime: ComponentLifetime::OfNode,
            clock_ms: self.clock_ms.clone(),
        }
    }

    /// Returns the command that shows the log of a component of this node.
    pub(super) fn see(&self, program: &str) -> String {
        format!("revoada logs {} {program}", self.place.name)
    }

    /// Returns a TLS configuration that trusts the cluster's CA.
    fn trusting(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let tls = ClientTls {
            shown: None,
            trust: ServerTrust::Roots(self.folder.join(flags::KEYS).join("ca.crt")),
            rules: TlsRules::default(),
        };
        tls.config(&[])
    }

    /// Looks for the binaries on a node that may need them at any moment. A promotion then does not have to ask them
    /// for their versions, and missing ones are reported in time.
    pub(super) fn prepare(self: &Arc<Self>, looked_for: &mut Option<Instant>) {
        if looked_for.is_some_and(|looked| looked.elapsed() < limits::COMPONENT_OUTDATED_POLL) {
            return;
        }
        *looked_for = Some(Instant::now());
        let host = self.clone();
        tokio::task::spawn_blocking(move || {
            for payload in host.payloads {
                match find(host.programs.as_deref(), payload.program) {
                    Ok(_) => host.conditions.works(payload.program),
                    Err(why) => {
                        let why = format!("this node could not join the control plane: {why}");
                        if host.conditions.set_state(payload.program, ProgramState::Missing, &why) {
                            tracing::warn!(component = payload.program, why);
                        }
                    }
                }
            }
        });
    }
}

/// Finds the binary of a component, or returns the reason why none can be used.
pub(super) fn find(programs: Option<&KubernetesBinaries>, name: &str) -> Result<FoundBinary, String> {
    let programs = programs.ok_or("the declared API needs no components")?;
    let found = programs.find(name);
    found.map_err(|finding| format!("{}: {} ({})", finding.code, finding.message, finding.remedy))
}
