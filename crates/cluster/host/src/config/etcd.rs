//! The section `etcd`: address, certificates, quota and compaction of the etcd API.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use revoada_store::Quota;
use serde::{Deserialize, Serialize};

/// The etcd API: etcd v3 over gRPC, for a cluster that declares it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EtcdApiConfig {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// URL under which clients reach it; derived from `listen` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise: Option<String>,
    /// Its certificates. Without them it serves plaintext, which is allowed on a loopback address only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<EtcdTls>,
    /// Serves clients on other machines although neither etcd's users nor `client_ca` identify them. False by default;
    /// `upgrade finish` closes no port for which it is not set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open: Option<bool>,
    /// Size limit for keys, values and history, above which puts are refused; 2 GiB by default. The node that a client
    /// writes to enforces it, so all nodes should have the same value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<Quota>,
    /// Rule for automatic compaction, which the leader applies, so all nodes should have the same one. None by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_compaction: Option<CompactionRule>,
}

/// Certificates of the etcd API, as PEM files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EtcdTls {
    /// The server's certificate, followed by its intermediate certificates.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// CAs that have to sign the certificates of clients. By default clients need no certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_ca: Option<PathBuf>,
}

/// The revisions that automatic compaction removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CompactionRule {
    /// Revisions older than this, for example `1h`.
    OlderThan(#[serde(with = "age")] Duration),
    /// All but this many of the newest revisions.
    AllBut(u64),
}

impl EtcdApiConfig {
    /// Plaintext on this address, with defaults for everything else.
    pub const fn at(listen: SocketAddr) -> Self {
        Self {
            listen,
            advertise: None,
            tls: None,
            open: None,
            quota: None,
            auto_compaction: None,
        }
    }

    /// Its quota and its compaction rule.
    pub const fn bounds(&self) -> EtcdBounds {
        EtcdBounds {
            quota: self.quota,
            auto_compaction: self.auto_compaction,
            recovers: false,
        }
    }

    /// URL under which clients reach it.
    pub fn url(&self) -> String {
        self.url_on(self.listen.ip())
    }

    /// As [`Self::url`], on a node with this address, which replaces an unspecified one.
    pub(crate) fn url_on(&self, node: IpAddr) -> String {
        let mut address = self.listen;
        if address.ip().is_unspecified() {
            address.set_ip(node);
        }
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        self.advertise
            .clone()
            .unwrap_or_else(|| format!("{scheme}://{address}"))
    }
}

/// Quota and compaction of an etcd API, as the node's configuration has them. The implementation of the API has its own
/// defaults for what is not set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EtcdBounds {
    /// Size limit of the keyspace.
    pub quota: Option<Quota>,
    /// Rule for automatic compaction.
    pub auto_compaction: Option<CompactionRule>,
    /// Puts are accepted again as soon as there is room, without disarming an alarm. This is for users who do not have
    /// etcd's own tools at hand.
    pub recovers: bool,
}

/// Serde format of the age of revisions to remove.
mod age {
    use std::time::Duration;

    use serde::de::{Deserialize as _, Deserializer, Error};
    use serde::ser::Serializer;

    #[allow(clippy::trivially_copy_pass_by_ref, reason = "as serde calls it")]
    pub(super) fn serialize<S: Serializer>(age: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&humantime::format_duration(*age))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        let text = String::deserialize(deserializer)?;
        match humantime::parse_duration(&text) {
            Ok(age) if !age.is_zero() => Ok(age),
            Ok(_) => Err(D::Error::custom(
                "older_than: the age must not be zero, or there would be no history",
            )),
            Err(error) => Err(D::Error::custom(format_args!(
                "older_than: {text:?} is not a duration such as 1h: {error}"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<EtcdApiConfig, String> {
        serde_saphyr::from_str(&format!("listen: 127.0.0.1:2379\n{text}")).map_err(|error| error.to_string())
    }

    #[test]
    fn quota_and_auto_compaction_are_parsed_with_units_and_round_trip() {
        let hour = CompactionRule::OlderThan(Duration::from_secs(3_600));
        for (text, quota, compacted) in [
            ("", None, None),
            (
                "quota: 8GiB\nauto_compaction: { older_than: 1h }\n",
                Some(Quota::Bytes(8 << 30)),
                Some(hour),
            ),
            (
                "quota: none\nauto_compaction: { all_but: 10000 }\n",
                Some(Quota::None),
                Some(CompactionRule::AllBut(10_000)),
            ),
            ("quota: 1536 MiB\n", Some(Quota::Bytes(1_536 << 20)), None),
        ] {
            let config = read(text).unwrap();
            assert_eq!((config.quota, config.auto_compaction), (quota, compacted), "{text}");
            let written = serde_json::to_string(&config).unwrap();
            assert_eq!(
                serde_json::from_str::<EtcdApiConfig>(&written).unwrap(),
                config,
                "{written}"
            );
        }
        assert_eq!(Quota::Bytes(1_536 << 20).to_string(), "1536MiB");
    }

    #[test]
    fn an_invalid_quota_or_compaction_age_is_refused_with_a_hint() {
        for quota in ["8", "8GB", "0GiB", "GiB", "-1GiB", "99999999999TiB"] {
            let error = read(&format!("quota: {quota}\n")).unwrap_err();
            assert!(error.contains("such as 8GiB"), "{error}");
        }
        for (compaction, expected) in [
            ("older_than: often", "1h"),
            ("older_than: 0s", "must not be zero"),
            ("newer_than: 1h", "older_than"),
        ] {
            let error = read(&format!("auto_compaction: {{ {compaction} }}\n")).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_listener_on_all_addresses_is_published_at_that_of_its_node() {
        let (mut config, node) = (read("").unwrap(), "fd00::1".parse().unwrap());
        assert_eq!(config.url_on(node), "http://127.0.0.1:2379");
        config.listen = "0.0.0.0:2379".parse().unwrap();
        assert_eq!(config.url_on(node), "http://[fd00::1]:2379");
    }
}
