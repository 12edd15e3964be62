//! The configuration of a node: its name, its data folder, and the addresses of other nodes. It does not say who votes.

mod etcd;
mod jobs;
#[cfg(test)]
mod pinned;
mod registry;
mod seeds;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use revoada_core::cluster_file::InitialMember;
use revoada_core::limits;
use revoada_core::placement::NodeSite;
use serde::{Deserialize, Serialize};

pub use crate::web_origin::{AllowedOrigins, InvalidOrigin};
pub use etcd::{CompactionRule, EtcdApiConfig, EtcdBounds, EtcdTls};
pub use jobs::{JobsConfig, VolumeConfig};
pub use registry::RegistryConfig;
pub use revoada_store::{InvalidQuota, KubernetesConfig, Quota};
pub use seeds::{InvalidSeed, SeedName, SeedNodes};

/// A node's configuration file, in YAML or JSON. Unknown fields are errors; relative paths are relative to the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// Its name, as in the cluster file.
    pub name: String,
    /// Its data folder.
    pub folder: PathBuf,
    /// The cluster file. Files of earlier versions call it `genesis`.
    #[serde(rename = "cluster_file", alias = "genesis")]
    pub genesis: PathBuf,
    /// Address for connections from other nodes.
    pub listen: SocketAddr,
    /// Address under which other nodes reach it; `listen` by default. If that is `0.0.0.0` or `[::]`, the node finds it
    /// out, and announces it whenever it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise: Option<SocketAddr>,
    /// Addresses or host names of the nodes to contact first.
    #[serde(default)]
    pub seeds: SeedNodes,
    /// Its zone; by default that in the cluster file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Its rack; by default that in the cluster file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    /// Its control socket; `control.sock` in its folder by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control: Option<PathBuf>,
    /// The HTTP API on TCP; off by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<HttpConfig>,
    /// The etcd API; off by default, whatever the declaration says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<EtcdApiConfig>,
    /// Addresses of Kubernetes on this machine, for a cluster that declares that API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<KubernetesConfig>,
    /// Settings for jobs, in a cluster that declares the Nomad API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jobs: Option<JobsConfig>,
    /// The image registry; on `localhost:5555` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry: Option<RegistryConfig>,
    /// A watchdog device of the machine, for example `/dev/watchdog1`; none by default. It resets the machine if work that
    /// must not run twice cannot be stopped. No other program may use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watchdog: Option<PathBuf>,
    /// Origins of web pages that may use its HTTP APIs; only those of its own listeners by default.
    #[serde(default, skip_serializing_if = "AllowedOrigins::is_empty")]
    pub cors: AllowedOrigins,
    /// Periodic backups; none by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupConfig>,
    /// An operator started this process, so the downtime before it does not count as flapping.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub operator: bool,
}

/// The HTTP API on TCP: always TLS, always with a credential.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpConfig {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// Further host names and IP addresses for its certificate, such as those of a load balancer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// CAs whose client certificates identify users by their common names; none by default. Clients without a certificate
    /// can still use a token or an SSH key.
    #[serde(default, alias = "clientCa", skip_serializing_if = "Option::is_none")]
    pub client_ca: Option<PathBuf>,
}

impl HttpConfig {
    /// Returns the configuration with this address and all defaults.
    pub const fn at(listen: SocketAddr) -> Self {
        Self {
            listen,
            names: Vec::new(),
            client_ca: None,
        }
    }
}

/// Backups: snapshots in a folder, each verified after it was written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupConfig {
    /// Interval between two backups, for example `6h`.
    #[serde(with = "every")]
    pub every: Duration,
    /// Number of its own backups to keep; older ones are deleted.
    #[serde(default = "kept")]
    pub keep: usize,
    /// The folder, which is created if its parent exists. Several nodes may share one.
    pub to: PathBuf,
}

const fn kept() -> usize {
    limits::BACKUPS_KEPT
}

/// Serde format of the interval between two backups.
mod every {
    use std::time::Duration;

    use revoada_core::limits;
    use serde::de::{Deserialize as _, Deserializer, Error};
    use serde::ser::Serializer;

    #[allow(clippy::trivially_copy_pass_by_ref, reason = "as serde calls it")]
    pub(super) fn serialize<S: Serializer>(every: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&humantime::format_duration(*every))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        let text = String::deserialize(deserializer)?;
        let every = humantime::parse_duration(&text)
            .map_err(|error| D::Error::custom(format_args!("every: {text:?} is not a duration such as 6h: {error}")))?;
        if every < limits::BACKUP_EVERY_MIN {
            return Err(D::Error::custom("every: the interval must be one second or longer"));
        }
        Ok(every)
    }
}

/// A configuration file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// It cannot be read.
    #[error("cannot read the configuration {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The file system's error.
        #[source]
        source: std::io::Error,
    },
    /// It is not a valid configuration.
    #[error("the configuration {} is not valid: {what}", path.display())]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The problem, with its position.
        what: String,
    },
}

impl NodeConfig {
    /// Reads a file and resolves its relative paths.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let bytes = std::fs::read(path).map_err(|source| ConfigError::Read {
            path: path.to_owned(),
            source,
        })?;
        let invalid = |what: String| ConfigError::Invalid {
            path: path.to_owned(),
            what,
        };
        let text = revoada_core::resource::decode_text(&bytes).map_err(|error| invalid(error.to_string()))?;
        // Tools that generate such files quote numbers and booleans.
        let options = serde_saphyr::options! { coerce_quoted_scalars: true };
        let config: Self = serde_saphyr::from_str_with_options(&text, options)
            .map_err(|error| invalid(error.to_string().trim_start_matches("error: ").to_owned()))?;
        Ok(config.relative_to(path.parent().unwrap_or(Path::new(""))))
    }

    /// Resolves every relative path against `base`.
    #[must_use]
    pub fn relative_to(mut self, base: &Path) -> Self {
        // Without `.` inside the path, which would be in each message that names a file.
        self.folder = base.join(&self.folder).components().collect();
        self.genesis = base.join(&self.genesis);
        self.control = self.control.map(|path| base.join(path));
        if let Some(runtime) = self
            .kubernetes
            .as_mut()
            .and_then(|kubernetes| kubernetes.runtime.as_mut())
        {
            *runtime = base.join(&*runtime);
        }
        self.watchdog = self.watchdog.map(|path| base.join(path));
        // A program without a folder is looked up in PATH.
        let engine = self.jobs.as_mut().and_then(|jobs| jobs.engine.as_mut());
        if let Some(engine) = engine.filter(|engine| engine.components().count() > 1) {
            *engine = base.join(&*engine);
        }
        for volume in self.jobs.iter_mut().flat_map(|jobs| jobs.volumes.values_mut()) {
            volume.path = base.join(&volume.path);
        }
        if let Some(http) = &mut self.http {
            http.client_ca = http.client_ca.take().map(|path| base.join(path));
        }
        if let Some(backup) = &mut self.backup {
            backup.to = base.join(&backup.to);
        }
        if let Some(tls) = self.etcd.as_mut().and_then(|etcd| etcd.tls.as_mut()) {
            tls.cert = base.join(&tls.cert);
            tls.key = base.join(&tls.key);
            tls.client_ca = tls.client_ca.take().map(|path| base.join(path));
        }
        self
    }

    /// Returns its zone and rack. Those of the cluster file are the default, unless the node has moved to another zone.
    pub(crate) fn site<'a>(&'a self, initial_member: Option<&'a InitialMember>) -> NodeSite<'a> {
        let first =
            initial_member.filter(|first| self.zone.is_none() || first.zone.is_none() || first.zone == self.zone);
        NodeSite {
            zone: self.zone.as_deref().or_else(|| first?.zone.as_deref()),
            rack: self.rack.as_deref().or_else(|| first?.rack.as_deref()),
        }
    }

    /// Address under which other nodes reach it, as far as it is configured.
    pub fn address(&self) -> SocketAddr {
        self.advertise.unwrap_or(self.listen)
    }

    /// Address under which clients reach its HTTPS API. Where it is unspecified, that is the address that the node announces.
    pub fn https_address(&self) -> Option<SocketAddr> {
        let mut address = self.http.as_ref()?.listen;
        if address.ip() == self.listen.ip() {
            address.set_ip(self.address().ip());
        }
        Some(address)
    }

    /// Returns the TCP ports on which it listens, or may take over from another node of its machine.
    #[cfg(feature = "jobs")]
    pub(crate) fn listening_ports(&self) -> std::collections::BTreeSet<u16> {
        let jobs = self.jobs.clone().unwrap_or_default();
        let addresses = [
            Some(self.listen),
            self.http.as_ref().map(|http| http.listen),
            self.etcd.as_ref().map(|etcd| etcd.listen),
            self.registry.clone().unwrap_or_default().address(),
            jobs.listen,
            jobs.shared_address(),
        ];
        addresses.into_iter().flatten().map(|address| address.port()).collect()
    }

    /// Path of its control socket.
    pub fn control_socket(&self) -> PathBuf {
        self.control.clone().unwrap_or_else(|| self.folder.join("control.sock"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<NodeConfig, ConfigError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.yaml");
        std::fs::write(&path, text).unwrap();
        NodeConfig::load(&path)
    }

    const LEAST: &str = "name: a\nfolder: data\ngenesis: genesis.json\nlisten: 127.0.0.1:7101\n";

    #[test]
    fn relative_paths_are_relative_to_the_file() {
        let config = load(LEAST).unwrap();
        assert!(config.folder.is_absolute() && config.folder.ends_with("data"));
        assert_eq!(config.control_socket(), config.folder.join("control.sock"));
        assert_eq!(config.address(), config.listen);
        let engine = |path| {
            load(&format!("{LEAST}jobs: {{engine: {path}}}"))
                .unwrap()
                .jobs
                .unwrap()
                .engine
                .unwrap()
        };
        assert!(engine("./podman").is_absolute() && engine("podman").is_relative());
    }

    #[test]
    fn the_cluster_file_is_read_by_both_names_and_written_by_the_new_one() {
        let config = load(&LEAST.replace("genesis:", "cluster_file:")).unwrap();
        assert!(config.genesis.ends_with("genesis.json"));
        assert!(serde_json::to_value(&config).unwrap()["cluster_file"].is_string());
    }

    #[test]
    fn the_backup_interval_is_validated_and_twenty_backups_are_kept_by_default() {
        let config = load(&format!("{LEAST}backup: {{ every: 6h, to: backups }}\n")).unwrap();
        let backup = config.backup.clone().unwrap();
        assert_eq!((backup.every, backup.keep), (Duration::from_secs(21_600), 20));
        assert!(backup.to.is_absolute() && backup.to.ends_with("backups"));
        let written = serde_json::to_string(&config).unwrap();
        assert_eq!(serde_json::from_str::<NodeConfig>(&written).unwrap(), config);
        for every in ["0s", "10ms", "often", "-1h"] {
            let error = load(&format!("{LEAST}backup: {{ every: {every}, to: b }}\n")).unwrap_err();
            assert!(error.to_string().contains("every"), "{error}");
        }
    }

    #[test]
    fn kubernetes_listeners_default_to_the_upstream_ports() {
        let config = load(&format!("{LEAST}kubernetes: {{ address: 127.0.0.1:7443 }}\n")).unwrap();
        let kubernetes = config.kubernetes.unwrap();
        let expected = KubernetesConfig {
            address: SocketAddr::from(([127, 0, 0, 1], 7443)),
            ..KubernetesConfig::default()
        };
        assert_eq!(kubernetes, expected);
        assert_eq!(kubernetes.scheduler.port(), 10_259);
    }

    #[test]
    #[cfg(feature = "jobs")]
    fn each_listener_has_its_port_reserved() {
        let more =
            "http: {listen: '0.0.0.0:20001'}\njobs: {listen: '127.0.0.1:20002', shared_listen: '127.0.0.1:20003'}";
        let ports = |text: &str| load(text).unwrap().listening_ports();
        assert_eq!(ports(LEAST), [4646, 5555, 7101].into());
        assert_eq!(
            ports(&format!("{LEAST}{more}")),
            [5555, 7101, 20_001, 20_002, 20_003].into()
        );
    }

    #[test]
    fn an_unknown_field_is_named() {
        let error = load(&format!("{LEAST}quorum: 3\n")).unwrap_err();
        assert!(error.to_string().contains("quorum"), "{error}");
    }
    #[test]
    fn the_error_for_a_missing_or_invalid_config_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.yaml");
        let missing = NodeConfig::load(&path).unwrap_err();
        assert!(matches!(missing, ConfigError::Read { .. }) && missing.to_string().contains("node.yaml"));
        for bytes in [
            &b"\xff\xfe"[..],
            b"",
            b"name: a\n",
            b"listen: [",
            b"listen: here\nname: a\nfolder: b\ngenesis: c\n",
        ] {
            std::fs::write(&path, bytes).unwrap();
            let invalid = NodeConfig::load(&path).unwrap_err();
            assert!(matches!(invalid, ConfigError::Invalid { .. }), "{invalid:?}");
            assert!(invalid.to_string().contains("node.yaml"), "{invalid}");
        }
    }

    #[test]
    fn a_configured_advertise_address_and_control_socket_are_used() {
        let config = load(&format!(
            "{LEAST}advertise: 10.0.0.1:7\ncontrol: run/c.sock\nhttp:\n  listen: 127.0.0.1:8\n"
        ))
        .unwrap();
        assert_eq!(config.address(), "10.0.0.1:7".parse().unwrap());
        assert!(config.control_socket().is_absolute() && config.control_socket().ends_with("run/c.sock"));
        assert_eq!(config.http.unwrap().listen, "127.0.0.1:8".parse().unwrap());
    }

    #[test]
    fn the_client_ca_is_found_beside_the_configuration() {
        for field in ["client_ca", "clientCa"] {
            let config = load(&format!(
                "{LEAST}http: {{ listen: 127.0.0.1:8, {field}: people.crt }}\n"
            ))
            .unwrap();
            let file = config.http.unwrap().client_ca.unwrap();
            assert!(file.is_absolute() && file.ends_with("people.crt"));
        }
    }

    #[test]
    fn the_cluster_file_gives_the_zone_and_the_rack_unless_the_node_has_moved() {
        let first = InitialMember::named("a").in_zone("z").in_rack("r");
        for (fields, zone, rack) in [
            ("", "z", Some("r")),
            ("rack: s", "z", Some("s")),
            ("zone: z", "z", Some("r")),
            ("zone: y", "y", None),
        ] {
            let config = load(&format!("{LEAST}{fields}")).unwrap();
            let site = config.site(Some(&first));
            assert_eq!((site.zone, site.rack), (Some(zone), rack), "{fields}");
        }
    }
}
