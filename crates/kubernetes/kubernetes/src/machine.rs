//! The components that make a machine a node of Kubernetes: its kubelet, its kube-proxy and its DNS. They run if there
//! is a container runtime.
//!
//! They depend on no role, and outlive the node's process, so Pods are not affected when a worker is promoted, or when
//! a node is upgraded or killed. The components reach the cluster through the local endpoint of the API. To change the
//! settings of a single kubelet, put a `.conf` file into `kubelet.conf.d`, which upstream reads last.

mod credentials;

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt as _;
use revoada_core::keyspace::Revision;
use revoada_core::payloads::{ComponentObservations, ProgramSeen, ProgramState};
use revoada_supervise::{
    ComponentLaunch, ComponentLifetime, ComponentProbe, FoundBinary, ReadinessProbe, RetryBackoff, SupervisedComponent,
    greet,
};
use serde_json::json;

use self::credentials::{CredentialsFolder, CredentialsWritten};
use super::declared_settings::{merged, metrics_address};
use super::dns::{self, COREDNS, DnsSettings};
use super::flags::{self, KubernetesAddresses};
use super::keys::is_certified;
use super::kubelet::{KUBELET, WaitingKubelet};
use super::{KubernetesHost, containerd, files, in_full};

/// The component that routes the addresses of Services to Pods.
pub(super) const KUBE_PROXY: &str = "kube-proxy";
/// Default socket of containerd.
const CONTAINERD: &str = "/run/containerd/containerd.sock";
/// The folder of their keys and settings, in that of the node's Kubernetes.
pub(super) const FOLDER: &str = "machine";
/// The folder for the operator's own kubelet settings.
const DROP_INS: &str = "kubelet.conf.d";
/// Name of the condition that reports files which cannot be written.
const FILES: &str = "kubelet-files";
/// The folder of the certificates that the kubelet has requested, and the one in it that identifies its node.
const PKI: &str = "pki";
const SHOWN: &str = "kubelet-client-current.pem";
/// Makes clients of Kubernetes 1.34 read their first list from the storage, as later ones do by default. The cache of an API
/// server may still have Pods that have moved to another machine.
const CONSISTENT_LISTS: [(&str, &str); 1] = [("KUBE_FEATURE_WatchListClient", "true")];
/// Ports of their health endpoints, on loopback.
const KUBELET_HEALTH: u16 = 10_248;
const KUBE_PROXY_HEALTH: u16 = 10_256;
/// Upstream's address of kube-proxy's metrics.
const KUBE_PROXY_METRICS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 10_249);

/// The part of a node that runs Pods.
#[derive(Default)]
pub(super) struct PodComponents {
    programs: Vec<SupervisedComponent>,
    /// Revision of the credentials that were written last, if any were received since the start.
    stored: Option<Revision>,
    write: Option<CredentialsWrite>,
    /// The settings that were written last include the cluster's DNS; none before they are written.
    has_dns: Option<bool>,
    /// The kubelet was stopped in order to restart it.
    is_renewed: bool,
    waits: WaitingKubelet,
    retry: RetryBackoff,
}

/// A write of credentials that is under way.
struct CredentialsWrite {
    revision: Revision,
    work: tokio::task::JoinHandle<CredentialsWritten>,
}

impl PodComponents {
    /// Returns the state of its components.
    pub fn seen(&self) -> impl Iterator<Item = ProgramSeen> {
        self.programs.iter().map(|program| {
            let mut seen = program.seen();
            if seen.name == KUBELET && seen.detail.is_empty() && !seen.is_outdated() {
                (seen.next, seen.detail) = (self.waits.next.clone(), self.waits.why.clone());
            }
            seen
        })
    }

    /// Starts or adopts missing components, on a machine with a container runtime, and restarts outdated ones when it
    /// is this node's turn.
    pub fn reconcile(&mut self, host: &KubernetesHost, sight: &ComponentObservations<'_>) {
        self.programs.retain(|program| !program.has_stopped());
        self.waits = host.kubelet.waits();
        let control_plane: Vec<_> = host.payloads.iter().map(|payload| payload.program).collect();
        for program in &self.programs {
            let seen = program.seen();
            if seen.name == KUBELET && host.kubelet.take_restart_request() {
                program.stop();
            }
            if program.may_restart() && !program.is_stopping() && sight.is_next(&seen.name, &control_plane) {
                tracing::info!(
                    component = seen.name,
                    next = seen.next,
                    "restarting an outdated component"
                );
                self.is_renewed |= seen.name == KUBELET;
                program.stop();
            }
        }
        if is_witness_without_pods(host) {
            let why = "this node is the witness, so its machine runs no Pods";
            host.conditions.set_state(KUBELET, ProgramState::Unused, why);
            return;
        }
        let Some(runtime) = runtime(&host.place) else {
            miss_runtime(host);
            return;
        };
        host.conditions.works(KUBELET);
        if !self
            .programs
            .iter()
            .any(|program| program.seen().name == containerd::CONTAINERD)
        {
            self.programs.extend(containerd::start(host));
        }
        if !self.retry.is_due() {
            return;
        }
        let folder = host.folder.join(FOLDER);
        match self.keep(host, &runtime, &folder) {
            // A write that has only begun may fail like the one before.
            Ok(()) if self.write.is_some() => {}
            Ok(()) => {
                self.retry.reset();
                host.conditions.works(FILES);
            }
            Err(error) => {
                self.retry.failed();
                let why = in_full(&error);
                let why = format!("cannot write what the kubelet needs into {}: {why}", folder.display());
                host.conditions.fails(FILES, &why);
            }
        }
    }

    /// Waits for a write of credentials that is under way: the process does not when it exits.
    pub async fn finish_write(&mut self) {
        if let Some(write) = self.write.take() {
            // The next start writes them again.
            drop(write.work.await);
        }
    }

    /// Stores the newest credentials on another thread, because this one sends the heartbeats. Returns true if the
    /// components can start.
    fn store_credentials(&mut self, host: &KubernetesHost, path: &Path) -> io::Result<bool> {
        let folder = CredentialsFolder {
            path: path.to_owned(),
            api: host.place.api,
        };
        if let Some(write) = &mut self.write {
            let Some(outcome) = (&mut write.work).now_or_never() else {
                return Ok(false);
            };
            let revision = write.revision;
            self.write = None;
            let written = outcome?;
            if written.has_deleted_former {
                // Their certificates may be of a CA that is no longer trusted. The next tick starts them again.
                self.programs.iter().for_each(SupervisedComponent::stop);
            }
            written.result?;
            self.stored = Some(revision);
        }
        // Without a leader, a node that has restarted uses the credentials that it received before.
        let Some(received) = host.received.borrow().credentials.clone() else {
            return Ok(folder.is_complete());
        };
        if folder.is_foreign(&received.value) {
            let why = format!(
                "{} held another cluster's CA: this node replaced it, and the kubelet's certificates from that cluster",
                path.join("ca.crt").display()
            );
            host.conditions.report_repaired("changed-authority", &why);
        } else if self.stored == Some(received.revision) {
            return Ok(folder.is_complete());
        }
        let (revision, now) = (received.revision, host.now());
        let work = tokio::task::spawn_blocking(move || folder.write(&received.value, now));
        // If it fails, the next tick has to write them again, whatever is left in the folder.
        self.stored = None;
        self.write = Some(CredentialsWrite { revision, work });
        Ok(false)
    }

    fn keep(&mut self, host: &KubernetesHost, runtime: &Path, folder: &Path) -> io::Result<()> {
        if !self.store_credentials(host, folder)? {
            return Ok(());
        }
        let written = PodComponentFiles { folder, host, runtime };
        let is_missing = |name| !self.programs.iter().any(|program| program.seen().name == name);
        let [kubelet_is, proxy_is, dns_is] = [KUBELET, KUBE_PROXY, COREDNS].map(is_missing);
        let has_dns = !dns_is || written.has_dns();
        if kubelet_is || proxy_is || self.has_dns != Some(has_dns) {
            written.settings(has_dns)?;
            report_dns(host, has_dns);
            self.has_dns = Some(has_dns);
        }
        if kubelet_is && std::mem::take(&mut self.is_renewed) {
            written.renew_kubelet()?;
        }
        self.programs.extend((dns_is && has_dns).then(|| coredns(host)));
        self.programs.extend(kubelet_is.then(|| kubelet(host, runtime)));
        self.programs.extend(proxy_is.then(|| kube_proxy(host)));
        Ok(())
    }
}

/// Reports if Pods have no cluster DNS. To install one is the operator's decision.
fn report_dns(host: &KubernetesHost, has_dns: bool) {
    if has_dns {
        host.conditions.works(COREDNS);
        return;
    }
    let why = "the binary is missing, so Pods cannot resolve the names of Services: add it to the other binaries (see the \
               releases of CoreDNS), or install another DNS and set it as clusterDNS in kubelet.conf.d";
    host.conditions.set_state(COREDNS, ProgramState::Unused, why);
}

pub(super) fn has_run_kubelet(host: &KubernetesHost) -> bool {
    host.folder.join(format!("{KUBELET}.pid")).exists()
}

/// Returns true if this node has been the witness from its start. One that became it later keeps its Pods.
fn is_witness_without_pods(host: &KubernetesHost) -> bool {
    host.cluster_file.declaration().witness() == Some(host.place.name.as_str()) && !has_run_kubelet(host)
}

/// Reports a missing container runtime: as a failure on a machine that has run Pods, and as normal on one that never
/// has.
fn miss_runtime(host: &KubernetesHost) {
    if !host.place.has_own_machine() {
        return;
    }
    let missing = format!("there is no container runtime at {CONTAINERD}");
    let other = "set kubernetes.runtime to its socket in this node's configuration";
    if has_run_kubelet(host) {
        let why = format!("{missing}: start it (`systemctl start containerd`), or {other}");
        host.conditions.fails(KUBELET, &why);
    } else {
        let why = format!("{missing}, so this machine runs no Pods: to change that, install containerd, or {other}");
        host.conditions.set_state(KUBELET, ProgramState::Unused, &why);
    }
}

/// Returns the socket of the container runtime, if the node is alone on its machine. The default socket counts only if
/// it exists, a configured one in any case.
pub(super) fn runtime(place: &KubernetesAddresses) -> Option<PathBuf> {
    let usual = || Some(PathBuf::from(CONTAINERD)).filter(|usual| usual.exists());
    let found = place.runtime.clone().or_else(usual);
    found.filter(|_| place.has_own_machine())
}

fn kubelet(host: &KubernetesHost, runtime: &Path) -> SupervisedComponent {
    let place = &host.place;
    let folder = host.folder.join(FOLDER);
    let path = |name: &str| folder.join(name).display().to_string();
    let declared = flags::declared(&host.cluster_file.declaration().face().spec, KUBELET);
    let mut arguments = vec![
        format!("--config={}", path("kubelet.json")),
        format!("--config-dir={}", host.folder.join(DROP_INS).display()),
        format!("--bootstrap-kubeconfig={}", path("kubelet-first.kubeconfig")),
        format!("--kubeconfig={}", path("kubelet.kubeconfig")),
        format!("--cert-dir={}", path(PKI)),
        format!("--hostname-override={}", place.name),
        format!("--node-ip={}", place.node),
    ];
    arguments.extend(containerd::kubelet_flag(host));
    arguments.extend(declared.arguments);
    let managed = containerd::programs(host);
    let (runtime, own, fencing) = (runtime.to_owned(), host.kubelet.clone(), host.fencing.clone());
    let find = move || {
        fencing.check_may_start()?;
        let greeted = greet(&runtime);
        greeted.map_err(|error| format!("no container runtime responds at {}: {error}", runtime.display()))?;
        let imported = managed.as_deref().map_or(Ok(()), containerd::import_sandbox);
        imported.map_err(|error| format!("cannot import the sandbox image: {error}"))?;
        own.find()
    };
    let reads = ["kubelet.json", "ca.crt"].map(|name| folder.join(name));
    let reads = reads.into_iter().chain([host.folder.join(DROP_INS)]);
    let reads = reads.chain(declared.reads).collect();
    start(host, KUBELET, arguments, reads, (KUBELET_HEALTH, "/healthz"), find)
}

fn kube_proxy(host: &KubernetesHost) -> SupervisedComponent {
    let reads = ["kube-proxy.json", "ca.crt"].map(|name| host.folder.join(FOLDER).join(name));
    let arguments = vec![
        format!("--config={}", reads[0].display()),
        format!("--hostname-override={}", host.place.name),
    ];
    let programs = host.programs.clone();
    let find = move || super::find(programs.as_deref(), KUBE_PROXY);
    start(
        host,
        KUBE_PROXY,
        arguments,
        reads.into(),
        (KUBE_PROXY_HEALTH, "/healthz"),
        find,
    )
}

fn coredns(host: &KubernetesHost) -> SupervisedComponent {
    let folder = host.folder.join(FOLDER);
    let arguments = vec![format!("-conf={}", folder.join(dns::COREFILE).display())];
    let reads = vec![folder.join("ca.crt")];
    let programs = host.programs.clone();
    let settings = DnsSettings::of(host.options(), host.place.node, host.place.dns_service());
    let find = move || dns::find(programs.as_deref(), &folder, &settings);
    start(host, COREDNS, arguments, reads, (dns::HEALTH, "/ready"), find)
}

fn start(
    host: &KubernetesHost,
    name: &'static str,
    arguments: Vec<String>,
    reads: Vec<PathBuf>,
    (health, path): (u16, &'static str),
    find: impl Fn() -> Result<FoundBinary, String> + Send + Sync + 'static,
) -> SupervisedComponent {
    SupervisedComponent::start(ComponentLaunch {
        name,
        find: Arc::new(find),
        arguments,
        reads,
        folder: host.folder.clone(),
        log: host.folder.join(format!("{name}.log")),
        environment: CONSISTENT_LISTS.map(|(name, value)| (name, value.to_owned())).into(),
        probe: ComponentProbe::Http(ReadinessProbe {
            address: SocketAddr::from((Ipv4Addr::LOCALHOST, health)),
            path,
            tls: None,
        }),
        see: host.see(name),
        address_from: None,
        address: None,
        lifetime: ComponentLifetime::OfMachine,
        clock_ms: host.clock_ms.clone(),
    })
}

/// Files of these components.
struct PodComponentFiles<'a> {
    folder: &'a Path,
    host: &'a KubernetesHost,
    runtime: &'a Path,
}

impl PodComponentFiles<'_> {
    /// Makes a stopped kubelet request a certificate again, unless it has one of the CA that signs now: other CAs may
    /// be removed soon.
    fn renew_kubelet(&self) -> io::Result<()> {
        let authorities = fs::read_to_string(self.folder.join("ca.crt"))?;
        match fs::read_to_string(self.folder.join(PKI).join(SHOWN)) {
            Ok(shown) if !is_certified(&shown, &authorities, 1, self.host.now()) => {
                fs::remove_dir_all(self.folder.join(PKI))?;
                fs::remove_file(self.folder.join("kubelet.kubeconfig"))
            }
            _ => Ok(()),
        }
    }

    /// Returns true if there are a DNS binary and credentials for it.
    fn has_dns(&self) -> bool {
        let programs = self.host.programs.as_ref();
        self.folder.join(dns::KUBECONFIG).exists() && programs.is_some_and(|programs| programs.has(COREDNS))
    }

    /// Writes the settings of kubelet and kube-proxy.
    fn settings(&self, has_dns: bool) -> io::Result<()> {
        fs::create_dir_all(self.host.folder.join(DROP_INS))?;
        let options = self.host.options();
        self.put(
            "kubelet.json",
            &merged(self.kubelet(has_dns), &options.kubelet).to_string(),
        )?;
        let mut kube_proxy = merged(self.kube_proxy(), &options.kube_proxy);
        if options.metrics.kube_proxy.is_some() {
            let address = metrics_address(options.metrics.kube_proxy, self.host.place.node, KUBE_PROXY_METRICS);
            kube_proxy["metricsBindAddress"] = address.to_string().into();
        }
        self.put("kube-proxy.json", &kube_proxy.to_string())
    }

    /// `KubeletConfiguration` of kubelet.config.k8s.io/v1beta1.
    fn kubelet(&self, has_dns: bool) -> serde_json::Value {
        json!({
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": format!("unix://{}", self.runtime.display()),
            "authentication": {
                "x509": {"clientCAFile": self.folder.join("ca.crt")},
                "anonymous": {"enabled": false},
                "webhook": {"enabled": true},
            },
            "authorization": {"mode": "Webhook"},
            "rotateCertificates": true,
            "serverTLSBootstrap": true,
            "clusterDomain": "cluster.local",
            "clusterDNS": has_dns.then_some(dns::ADDRESS).as_slice(),
            "resolvConf": dns::resolver(),
            // Both work, and are the choice of the machine's operator.
            "failSwapOn": false,
            "failCgroupV1": false,
        })
    }

    /// `KubeProxyConfiguration` of kubeproxy.config.k8s.io/v1alpha1.
    fn kube_proxy(&self) -> serde_json::Value {
        json!({
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
            "kind": "KubeProxyConfiguration",
            "clientConnection": {"kubeconfig": self.folder.join("kube-proxy.kubeconfig")},
            "clusterCIDR": self.host.place.pods.to_string(),
            "healthzBindAddress": format!("127.0.0.1:{KUBE_PROXY_HEALTH}"),
            // The machine's own limits for connection tracking stay in force.
            "conntrack": {"maxPerCore": 0, "min": 0},
        })
    }

    fn put(&self, name: &str, text: &str) -> io::Result<()> {
        files::put(&self.folder.join(name), text)
    }
}
