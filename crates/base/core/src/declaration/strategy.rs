//! The strategy of a cluster: consensus, membership, content, attestation, placement, reconciliation.
//!
//! These are drafts with public fields, so that a predefined strategy can be adapted in place; only a validated one is
//! run by a cluster. Rejected: a validating builder per field. Half of the rules relate two fields, so a builder would
//! either refuse too early or check nothing.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

use super::duration::{self, DurationText};
use super::upstream::UpstreamRegistry;

/// The strategy of a cluster: its timeouts, intervals and placement. The default is `homelab-3node`.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(deny_unknown_fields)]
pub struct FabricStrategy {
    /// Its name, the second part of the cluster's id.
    pub name: String,
    /// The settings of Raft.
    pub consensus: ConsensusStrategy,
    /// The settings of gossip and of the failure detector.
    pub membership: MembershipStrategy,
    /// The settings of the images and files that the nodes share.
    pub content: ContentStrategy,
    /// The settings of the signed chain.
    pub attestation: AttestationStrategy,
    /// The placement of the voters.
    pub placement: Placement,
    /// The interval at which the leader compares the cluster with its declaration.
    #[serde(serialize_with = "duration::serialize")]
    #[schemars(with = "DurationText")]
    pub reconciliation: Duration,
    /// The number of workers that replicate as learners, so that a promotion needs no catch-up.
    pub standbys: u32,
}

/// The settings of Raft.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(deny_unknown_fields)]
pub struct ConsensusStrategy {
    /// The number of voters that the cluster must be able to start from. The topology decides how many nodes vote.
    #[schemars(range(min = 1))]
    pub size: u32,
    /// A follower starts an election once its leader is silent for about twice this time.
    #[serde(serialize_with = "duration::serialize")]
    #[schemars(with = "DurationText")]
    pub election_timeout: Duration,
    /// The interval of the leader's heartbeats; at most half of the election timeout.
    #[serde(serialize_with = "duration::serialize")]
    #[schemars(with = "DurationText")]
    pub heartbeat: Duration,
    /// The number of log entries after which a snapshot is taken, once the log has grown by 16 MiB and by the size of the
    /// data with its history and earlier versions. A log that outgrows that size by 128 MiB causes one sooner.
    pub snapshot_interval: u64,
}

/// The settings of gossip and of the failure detector.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(deny_unknown_fields)]
pub struct MembershipStrategy {
    /// The interval at which a node gossips.
    #[serde(serialize_with = "duration::serialize")]
    #[schemars(with = "DurationText")]
    pub gossip_cadence: Duration,
    /// The suspicion level of the phi-accrual detector from which a node counts as dead; 1 to 16.
    #[schemars(range(min = 1.0, max = 16.0))]
    pub phi_threshold: f64,
    /// The silence after which the leader counts a node as unreachable, or three heartbeats if they take longer; shorter
    /// than the reconciliation interval. A dead node has also been silent for five gossip intervals, and is past
    /// `phiThreshold`.
    #[serde(serialize_with = "duration::serialize")]
    #[schemars(with = "DurationText")]
    pub failsafe_timeout: Duration,
}

/// The settings of the images and files that the nodes share.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(deny_unknown_fields)]
pub struct ContentStrategy {
    /// The interval at which the leader looks for missing copies of content.
    #[serde(serialize_with = "duration::serialize")]
    #[schemars(with = "DurationText")]
    pub sync_cadence: Duration,
    /// The time for which unreferenced content is kept; zero deletes it at once.
    #[serde(serialize_with = "duration::serialize")]
    #[schemars(with = "DurationText")]
    pub retention: Duration,
    /// The greatest size of a file or of an image's layer, in MiB; default: 32768.
    #[serde(rename = "maxBlobMiB", skip_serializing_if = "is_usual_blob_size")]
    #[schemars(range(min = 1))]
    pub blob_mib_max: u32,
    /// The registries that the cluster mirrors, such as `docker.io`; one without TLS is written `http://registry.lan:5000`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub upstreams: Vec<String>,
    /// The public keys of minisign that may sign a program for `revoada upgrade --to`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub release_keys: Vec<String>,
}

impl ContentStrategy {
    const USUAL_BLOB_MIB_MAX: u32 = 32 * 1024;

    /// Returns the greatest size of a blob.
    pub fn blob_bytes_max(&self) -> u64 {
        u64::from(self.blob_mib_max) << 20
    }

    /// Returns the valid entries of `upstreams`: all, in a validated declaration.
    pub fn upstream_registries(&self) -> Vec<UpstreamRegistry> {
        self.upstreams
            .iter()
            .filter_map(|text| UpstreamRegistry::parse(text))
            .collect()
    }
}

/// The default is not written, so that the digest of an older declaration stays the same.
fn is_usual_blob_size(mib: &u32) -> bool {
    *mib == ContentStrategy::USUAL_BLOB_MIB_MAX
}

/// The settings of the signed chain.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(deny_unknown_fields)]
pub struct AttestationStrategy {
    /// Has no effect: witnesses sign the blocks that they have applied. Only the default is served.
    #[serde(serialize_with = "duration::serialize")]
    #[schemars(with = "DurationText")]
    pub seal_interval: Duration,
    /// Every attested change carries an operator's signature. Only the default is served.
    pub operator_signature: bool,
}

/// The placement of the voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Placement {
    /// Distribute them over zones.
    ZoneAware,
    /// Distribute them over racks.
    RackAware,
    /// Place them close to each other by measured latency. This version does not serve it.
    LatencyAware,
    /// Distribute them over zones, and within a zone over racks.
    Spread,
    /// Anywhere.
    None,
}

impl Placement {
    /// Every placement with its name in declarations.
    pub const NAMES: [(&str, Self); 5] = [
        ("zone-aware", Self::ZoneAware),
        ("rack-aware", Self::RackAware),
        ("latency-aware", Self::LatencyAware),
        ("spread", Self::Spread),
        ("none", Self::None),
    ];
}

/// The interval at which the leader compares the cluster with its declaration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReconciliationCadence(Duration);

impl ReconciliationCadence {
    /// The interval of `homelab-3node`: 500 ms.
    pub const PRESCRIBED: Self = Self(Duration::from_millis(500));

    /// Returns an interval of `period`; the validation refuses zero.
    pub const fn every(period: Duration) -> Self {
        Self(period)
    }

    /// Returns the time between two comparisons.
    pub const fn period(self) -> Duration {
        self.0
    }
}

impl From<Duration> for ReconciliationCadence {
    fn from(period: Duration) -> Self {
        Self(period)
    }
}

impl FabricStrategy {
    /// The names of the predefined strategies, which a declaration can use instead of an object.
    pub const NAMES: [&str; 1] = ["homelab-3node"];

    /// Returns `homelab-3node`: three voters, a failure detector at 300 ms, decisions every 500 ms.
    pub fn prescribed_homelab() -> Self {
        Self {
            name: "homelab-3node".to_owned(),
            consensus: ConsensusStrategy::default(),
            membership: MembershipStrategy::default(),
            content: ContentStrategy::default(),
            attestation: AttestationStrategy::default(),
            placement: Placement::ZoneAware,
            reconciliation: ReconciliationCadence::PRESCRIBED.period(),
            standbys: 2,
        }
    }

    /// Returns the predefined strategy with this name.
    pub fn by_name(name: &str) -> Option<Self> {
        (name == "homelab-3node").then(Self::prescribed_homelab)
    }

    /// Sets the number of voters from which the cluster must be able to start.
    pub fn with_size(mut self, size: u32) -> Self {
        self.consensus.size = size;
        self
    }

    /// Sets the interval at which the leader compares the cluster with its declaration.
    pub fn with_reconciliation(mut self, cadence: impl Into<ReconciliationCadence>) -> Self {
        self.reconciliation = cadence.into().period();
        self
    }
}

impl Default for FabricStrategy {
    fn default() -> Self {
        Self::prescribed_homelab()
    }
}

impl Default for ConsensusStrategy {
    fn default() -> Self {
        Self {
            size: 3,
            election_timeout: Duration::from_millis(150),
            heartbeat: Duration::from_millis(50),
            snapshot_interval: 10_000,
        }
    }
}

impl Default for MembershipStrategy {
    fn default() -> Self {
        Self {
            gossip_cadence: Duration::from_millis(100),
            phi_threshold: 8.0,
            failsafe_timeout: Duration::from_millis(300),
        }
    }
}

impl Default for ContentStrategy {
    fn default() -> Self {
        Self {
            sync_cadence: Duration::from_secs(1),
            retention: Duration::from_secs(7 * 86_400),
            blob_mib_max: Self::USUAL_BLOB_MIB_MAX,
            upstreams: Vec::new(),
            release_keys: Vec::new(),
        }
    }
}

impl Default for AttestationStrategy {
    fn default() -> Self {
        Self {
            seal_interval: Duration::from_secs(1),
            operator_signature: false,
        }
    }
}
