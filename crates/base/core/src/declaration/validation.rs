//! The rules of a valid declaration, each with its finding.
//!
//! The same rules apply to a file and to a draft that a program made, so neither bypasses them. A rule applies only if
//! every value that it relates was read: a placeholder would give findings about values that nobody wrote.

mod content;
mod kubernetes;
mod kubernetes_options;
mod served;

use std::sync::Arc;
use std::time::Duration;

use super::backend::{BackendConfig, BackendKind, BackendSpec};
use super::duration;
use super::face::{FabricFace, FaceKind, FaceSpec};
use super::finding::{DeclarationFinding, FindingCode};
use super::reader::listed;
use super::strategy::FabricStrategy;
use super::tree::quoted;
use crate::limits::{DECLARED_DURATION_MAX, DECLARED_NAME_BYTES_MAX};
use crate::topology::{self, TopologyStrategy, losses_survived};

/// Number of cluster sizes, from its minimum on, with which a custom topology is tested.
const NODES_TRIED: usize = 64;

/// The parts of a declaration that are validated.
#[derive(Debug, Clone, Copy)]
pub(super) struct DeclarationParts<'a> {
    pub(super) name: &'a str,
    pub(super) strategy: &'a FabricStrategy,
    pub(super) face: &'a FabricFace,
    /// None if the file names no known topology.
    pub(super) topology: Option<&'a Arc<dyn TopologyStrategy>>,
    pub(super) backend: &'a BackendSpec,
    /// The paths whose values are placeholders.
    pub(super) unread: &'a [String],
}

/// Returns all findings, in no particular order.
pub(super) fn judge(parts: DeclarationParts<'_>) -> Vec<DeclarationFinding> {
    let mut validator = DeclarationValidator {
        parts,
        findings: Vec::new(),
    };
    validator.names();
    validator.durations();
    validator.content();
    validator.detector();
    validator.consensus();
    validator.promises();
    validator.not_served();
    validator.duplicates();
    validator.pods_of_a_user();
    validator.strings();
    if let Some(topology) = parts.topology
        && validator.topology_is_sound(topology.as_ref())
    {
        validator.quorum(topology.as_ref());
    }
    validator.findings
}

struct DeclarationValidator<'a> {
    parts: DeclarationParts<'a>,
    findings: Vec<DeclarationFinding>,
}

const SIZE: &str = "strategy.consensus.size";
const ELECTION_TIMEOUT: &str = "strategy.consensus.electionTimeout";
const HEARTBEAT: &str = "strategy.consensus.heartbeat";
const SNAPSHOT_INTERVAL: &str = "strategy.consensus.snapshotInterval";
const GOSSIP_CADENCE: &str = "strategy.membership.gossipCadence";
const PHI: &str = "strategy.membership.phiThreshold";
const FAILSAFE_TIMEOUT: &str = "strategy.membership.failsafeTimeout";
const SYNC_CADENCE: &str = "strategy.content.syncCadence";
const RETENTION: &str = "strategy.content.retention";
const SEAL_INTERVAL: &str = "strategy.attestation.sealInterval";
const OPERATOR_SIGNATURE: &str = "strategy.attestation.operatorSignature";
const RECONCILIATION: &str = "strategy.reconciliation";
const REQUIRES_SIGNATURE: &str = "face.requiresOperatorSignature";

impl<'a> DeclarationValidator<'a> {
    fn report(&mut self, code: FindingCode, path: &str, message: impl Into<String>, remedy: impl Into<String>) {
        self.findings.push(DeclarationFinding::new(code, path, message, remedy));
    }

    /// Returns true if the values at all these paths were parsed.
    fn were_parsed(&self, paths: &[&str]) -> bool {
        paths.iter().all(|path| {
            !self.parts.unread.iter().any(|unread| {
                let below = path.strip_prefix(unread.as_str());
                unread.is_empty() || below.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
            })
        })
    }

    fn names(&mut self) {
        let DeclarationParts {
            name,
            strategy,
            face,
            topology,
            ..
        } = self.parts;
        self.name("name", name);
        self.name("strategy.name", &strategy.name);
        self.name("face.name", &face.name);
        if let Some(topology) = topology {
            self.name("topology.kind", topology.name());
            if let Some(witness) = topology.witness() {
                self.name("topology.witness", witness);
            }
        }
    }

    fn name(&mut self, path: &str, name: &str) {
        if self.were_parsed(&[path]) && !is_name(name) {
            self.report(
                FindingCode::InvalidValue,
                path,
                format!("{} is not a name", quoted(name)),
                format!(
                    "use at most {DECLARED_NAME_BYTES_MAX} letters, digits, dots, dashes and underscores, \
                     a letter or digit first and last"
                ),
            );
        }
    }

    fn durations(&mut self) {
        let strategy = self.parts.strategy;
        let prescribed = FabricStrategy::prescribed_homelab();
        let of = |s: &FabricStrategy| {
            [
                (ELECTION_TIMEOUT, s.consensus.election_timeout),
                (HEARTBEAT, s.consensus.heartbeat),
                (GOSSIP_CADENCE, s.membership.gossip_cadence),
                (FAILSAFE_TIMEOUT, s.membership.failsafe_timeout),
                (SYNC_CADENCE, s.content.sync_cadence),
                (RETENTION, s.content.retention),
                (SEAL_INTERVAL, s.attestation.seal_interval),
                (RECONCILIATION, s.reconciliation),
            ]
        };
        for ((path, given), (_, usual)) in of(strategy).into_iter().zip(of(&prescribed)) {
            if !self.were_parsed(&[path]) {
                continue;
            }
            let remedy = format!("write a duration above zero, e.g. {}", duration::text(usual));
            if given > DECLARED_DURATION_MAX {
                let message = format!("{} is longer than a hundred years", duration::text(given));
                self.report(FindingCode::NumberOutOfRange, path, message, remedy);
            } else if given.is_zero() && path != RETENTION {
                self.report(FindingCode::CadenceZero, path, "it is zero", remedy);
            }
        }
        if strategy.consensus.snapshot_interval == 0 && self.were_parsed(&[SNAPSHOT_INTERVAL]) {
            let remedy = format!(
                "write a number of entries, e.g. {}",
                prescribed.consensus.snapshot_interval
            );
            self.report(FindingCode::CadenceZero, SNAPSHOT_INTERVAL, "it is zero", remedy);
        }
    }

    fn detector(&mut self) {
        let strategy = self.parts.strategy;
        let (failsafe, cadence) = (strategy.membership.failsafe_timeout, strategy.reconciliation);
        if failsafe >= cadence && self.were_parsed(&[FAILSAFE_TIMEOUT, RECONCILIATION]) {
            self.report(
                FindingCode::DetectorOutpacesReconciliation,
                FAILSAFE_TIMEOUT,
                format!(
                    "a failure is detected after {}, and the next decision is made after {}",
                    duration::text(failsafe),
                    duration::text(cadence)
                ),
                "make failsafeTimeout shorter than reconciliation, e.g. 300ms and 500ms",
            );
        }
        let phi = strategy.membership.phi_threshold;
        if !self.were_parsed(&[PHI]) {
            return;
        }
        if !phi.is_finite() || phi.is_sign_negative() && phi != 0.0 {
            let message = format!("{phi} is not a finite number of at least zero");
            self.report(
                FindingCode::NumberOutOfRange,
                PHI,
                message,
                "write a number from 1 to 16, e.g. 8.0",
            );
        }
        if !(1.0..=16.0).contains(&phi) {
            let message = format!("{phi} is not between 1 and 16");
            self.report(
                FindingCode::PhiOutOfRange,
                PHI,
                message,
                "write a number from 1 to 16, e.g. 8.0",
            );
        }
    }

    fn consensus(&mut self) {
        let consensus = &self.parts.strategy.consensus;
        let (election, heartbeat) = (consensus.election_timeout, consensus.heartbeat);
        if heartbeat.saturating_mul(2) > election && self.were_parsed(&[ELECTION_TIMEOUT, HEARTBEAT]) {
            self.report(
                FindingCode::HeartbeatTooSlow,
                HEARTBEAT,
                format!(
                    "two heartbeats of {} take longer than the election timeout of {}",
                    duration::text(heartbeat),
                    duration::text(election)
                ),
                "make heartbeat at most half of electionTimeout, e.g. a third: 50ms of 150ms",
            );
        }
        if election < Duration::from_millis(100) && self.were_parsed(&[ELECTION_TIMEOUT]) {
            self.report(
                FindingCode::ElectionTimeoutBelowFsync,
                ELECTION_TIMEOUT,
                format!(
                    "a slow disk may need longer than {} for one sync",
                    duration::text(election)
                ),
                "use 100ms or more, unless the disks are known to be fast",
            );
        }
        let size = consensus.size;
        if size.is_multiple_of(2) && size > 0 && self.were_parsed(&[SIZE]) {
            self.report(
                FindingCode::ConsensusSizeEven,
                SIZE,
                format!(
                    "{size} voters tolerate {} failures, as many as {} would",
                    losses_survived(size as usize),
                    size - 1
                ),
                format!("write an odd number, e.g. {}", if size < 4 { 3 } else { size - 1 }),
            );
        }
    }

    fn promises(&mut self) {
        let DeclarationParts {
            strategy,
            face,
            backend,
            ..
        } = self.parts;
        if face.requires_operator_signature
            && !strategy.attestation.operator_signature
            && self.were_parsed(&[REQUIRES_SIGNATURE, OPERATOR_SIGNATURE])
        {
            self.report(
                FindingCode::SignaturePromiseUnmet,
                REQUIRES_SIGNATURE,
                "the API guarantees an operator's signature on every attested change, and the strategy requires none",
                "remove it: this version does not ask an operator for a signature",
            );
        }
        let (kind, backend_kind) = (face.kind(), backend.kind());
        let lacks = backend_kind.lacks(kind);
        if !lacks.is_empty() && self.were_parsed(&["face.kind", "backend.kind"]) {
            let lacks = listed(lacks.iter().map(|need| need.name()));
            // Other backends have the capabilities that these APIs need, but no node serves them there.
            let needs_raft = matches!(kind, FaceKind::Etcd | FaceKind::Kubernetes | FaceKind::Nomad);
            let fit = BackendKind::ALL
                .into_iter()
                .filter(|backend| backend.serves(kind) && (!needs_raft || *backend == BackendKind::Openraft))
                .map(BackendKind::name);
            self.report(
                FindingCode::FaceBackendMismatch,
                "backend.kind",
                format!("the API {kind} needs capabilities that the backend {backend_kind} lacks: {lacks}"),
                format!("use a backend that serves it ({}), or the API pure-raft", listed(fit)),
            );
        }
    }

    /// Checks that the API and its backend agree on a setting that both have: otherwise it would be unclear which one
    /// is meant.
    fn duplicates(&mut self) {
        let units = |user: &bool| if *user { "true" } else { "false" };
        let (key, of_face, of_backend) = match (&self.parts.face.spec, &self.parts.backend.config) {
            (
                FaceSpec::Systemd { user_units: face },
                BackendConfig::SystemdDbus {
                    user_units: Some(backend),
                    ..
                },
            ) => ("userUnits", units(face), units(backend)),
            (
                FaceSpec::BareMetalSupervisor { runtime: face },
                BackendConfig::SupervisedSystemd {
                    runtime: Some(backend), ..
                },
            ) => ("runtime", face.name(), backend.name()),
            _ => return,
        };
        let path = format!("backend.{key}");
        if of_face != of_backend && self.were_parsed(&[&path, &format!("face.{key}")]) {
            self.report(
                FindingCode::SaidTwice,
                &path,
                format!("it is {of_backend}, and face.{key} is {of_face}"),
                "set it only under `face`, and remove it here",
            );
        }
    }

    /// Refuses rootless containers: other nodes cannot reach their addresses, and all their files belong to one user.
    fn pods_of_a_user(&mut self) {
        let BackendConfig::SupervisedSystemd { user_units, .. } = &self.parts.backend.config else {
            return;
        };
        let paths = [
            ("backend.userUnits", *user_units == Some(true)),
            (
                "face.userUnits",
                matches!(self.parts.face.spec, FaceSpec::Systemd { user_units: true }),
            ),
        ];
        for (path, _) in paths.into_iter().filter(|(_, is_set)| *is_set) {
            self.report(
                FindingCode::InvalidValue,
                path,
                "the backend supervised-systemd does not support user units: Pods run under the system's systemd",
                "remove it, and run the nodes as root",
            );
        }
    }

    fn strings(&mut self) {
        self.kubernetes(&self.parts.face.spec);
        if let FaceSpec::Nomad { region } = &self.parts.face.spec {
            self.name("face.region", region);
        }
        let backend = &self.parts.backend.config;
        for field in backend.string_fields() {
            self.usable_text(&format!("backend.{}", field.key), field.value);
        }
        if let BackendConfig::Etcd { endpoints, .. } = backend {
            self.endpoints(endpoints);
        }
    }

    fn endpoints(&mut self, endpoints: &[String]) {
        let path = "backend.endpoints";
        // An item that could not be read has a finding already, and is not in the list.
        let all_read = self.were_parsed(&[path]) && !self.parts.unread.iter().any(|unread| unread.starts_with(path));
        if endpoints.is_empty() && all_read {
            let remedy = "write at least one, e.g. [\"http://127.0.0.1:2379\"]";
            self.report(FindingCode::InvalidValue, path, "there is no endpoint", remedy);
        }
        for (nth, endpoint) in endpoints.iter().enumerate().filter(|_| all_read) {
            let path = format!("{path}[{nth}]");
            if endpoint.contains('@') {
                // The message does not repeat it: declarations are shown to many people, and logged.
                let message = "it contains a user name, and perhaps a password, which everybody could read";
                let remedy = "write the address alone, and set `user` and `passwordFile`";
                self.report(FindingCode::InvalidValue, &path, message, remedy);
            } else {
                self.usable_text(&path, endpoint);
            }
        }
    }

    /// Checks a path, an address or a foreign name: not empty, and without control characters.
    fn usable_text(&mut self, path: &str, text: &str) {
        let usable = !text.trim().is_empty() && !text.chars().any(char::is_control);
        if !usable && self.were_parsed(&[path]) {
            let message = format!("{} is empty or has control characters", quoted(text));
            self.report(
                FindingCode::InvalidValue,
                path,
                message,
                "write a string, or remove the field",
            );
        }
    }

    /// Checks that a topology keeps the rules on which the policy relies; the built-in ones do.
    fn topology_is_sound(&mut self, topology: &dyn TopologyStrategy) -> bool {
        let (name, nodes_min) = (topology.name(), topology.nodes_min());
        let tried = nodes_min..nodes_min.saturating_add(NODES_TRIED);
        let unsound = tried
            .into_iter()
            .find(|&nodes| !(1..=nodes).contains(&topology.voters(nodes)));
        let wrong = match (unsound, built_in(topology)) {
            (Some(nodes), _) => format!("{name} of {nodes} nodes has {} voters", topology.voters(nodes)),
            (_, Some(known)) if (0..NODES_TRIED).any(|nodes| known.voters(nodes) != topology.voters(nodes)) => {
                format!("it differs from the built-in topology {name}")
            }
            _ => return true,
        };
        let remedy = "give it at least one voter, at most as many as nodes, and a unique name";
        self.report(FindingCode::TopologyUnsound, "topology.kind", wrong, remedy);
        false
    }

    fn quorum(&mut self, topology: &dyn TopologyStrategy) {
        let (name, nodes_min) = (topology.name(), topology.nodes_min());
        let voters = topology.voters(nodes_min);
        let size = self.parts.strategy.consensus.size;
        if self.were_parsed(&[SIZE, "topology.witness"]) {
            let size_min = if voters > 1 { 3 } else { 1 };
            if size < size_min {
                self.report(
                    FindingCode::ConsensusSizeTooSmall,
                    SIZE,
                    format!("{name} requires at least {size_min} initial voters, not {size}"),
                    format!("write {size_min}"),
                );
            }
            if nodes_min < size as usize {
                let larger = listed(larger_topologies(size as usize));
                let or = if larger.is_empty() {
                    String::new()
                } else {
                    format!(", or use one of {larger}")
                };
                self.report(
                    FindingCode::TopologyTooSmallForQuorum,
                    "topology.kind",
                    format!("{name} can start with fewer nodes ({nodes_min}) than the {size} initial voters"),
                    format!("set {SIZE} to {}{or}", if nodes_min < 3 { 1 } else { 3 }),
                );
            }
        }
        if !self.were_parsed(&["topology.witness"]) {
            return;
        }
        if name == "pair" && topology.witness().is_none() {
            self.report(
                FindingCode::PairWithoutWitness,
                "topology",
                "a pair without a witness does not tolerate the failure of its voter",
                "name a third node as topology.witness, and set strategy.consensus.size to 3",
            );
        }
        if losses_survived(voters) == 0 {
            self.report(
                FindingCode::SurvivesNone,
                "topology.kind",
                format!(
                    "{name} has {voters} voter{} and tolerates no failure",
                    if voters == 1 { "" } else { "s" }
                ),
                "use quorum-3m or cluster-3m-nw to tolerate a failure",
            );
        }
    }
}

fn larger_topologies(size: usize) -> impl Iterator<Item = &'static str> {
    topology::NAMES
        .into_iter()
        .filter(move |name| topology::by_name(name).is_some_and(|topology| topology.nodes_min() >= size))
}

/// Returns the built-in topology with the same name.
fn built_in(topology: &dyn TopologyStrategy) -> Option<Arc<dyn TopologyStrategy>> {
    match (topology.name(), topology.witness()) {
        ("pair", Some(witness)) => Some(Arc::new(topology::Pair::with_witness(witness))),
        (name, _) => topology::by_name(name),
    }
}

/// Returns true if the string is a valid name of a cluster, a strategy, an API, a topology or a node.
pub(crate) fn is_name(text: &str) -> bool {
    let ends = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    text.len() <= DECLARED_NAME_BYTES_MAX
        && ends(text.chars().next())
        && ends(text.chars().next_back())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_'))
}
