//! Tells the names of mirrored repositories from the cluster's own.
//!
//! A first component that could be declared as an upstream is reserved, declared or not. Rejected: pushes to such a name until
//! it is declared. A pushed `quay.io/app` would then be served as quay's image while quay is down.

use revoada_core::declaration::UpstreamRegistry;
use revoada_core::image_name::{RegistryAndPath, is_loopback_host};

use super::MirroredRepository;
use crate::{RegistryCode, RegistryError};

/// The lowest port of a registry, so that `team_1/app` stays an ordinary name.
const PORT_MIN: u16 = 80;

/// Returns the mirrored repository of a valid name; none for one of the cluster's own.
pub(super) fn resolve(
    upstreams: &[UpstreamRegistry],
    name: &str,
    namespace: Option<&str>,
) -> Result<Option<MirroredRepository>, RegistryError> {
    if let Some(namespace) = namespace.filter(|namespace| !namespace.is_empty()) {
        if let Some(upstream) = upstreams.iter().find(|upstream| upstream.name == namespace) {
            // With `override_path`, containerd sends the prefix and the parameter.
            let path = name.strip_prefix(&format!("{}/", upstream.prefix()));
            return Ok(Some(repository(upstream, path.unwrap_or(name))));
        }
        // containerd also sends this registry's own name if its configuration spells the address differently.
        if !namespace.split(':').next().is_some_and(is_loopback_host) {
            return Err(undeclared(namespace));
        }
    }
    let Some((first, path)) = name.split_once('/') else {
        return Ok(None);
    };
    match upstreams.iter().find(|upstream| upstream.prefix() == first) {
        Some(upstream) => Ok(Some(repository(upstream, path))),
        None => registry_of(first).map_or(Ok(None), |registry| Err(undeclared(&registry))),
    }
}

fn repository(upstream: &UpstreamRegistry, path: &str) -> MirroredRepository {
    let registry = &upstream.name;
    MirroredRepository {
        upstream: upstream.clone(),
        path: RegistryAndPath { registry, path }.full_path(),
    }
}

/// Returns the name of the registry that would have this prefix.
fn registry_of(prefix: &str) -> Option<String> {
    let is_low = |port: &str| port.parse().is_ok_and(|port: u16| port < PORT_MIN);
    if prefix.split_once('_').is_some_and(|(_, port)| is_low(port)) {
        return None;
    }
    UpstreamRegistry::parse(&prefix.replace('_', ":")).map(|upstream| upstream.name)
}

fn undeclared(registry: &str) -> RegistryError {
    let registry: String = registry.chars().take(255).collect();
    let message = format!(
        "the cluster does not mirror {registry:?}: add it to strategy.content.upstreams; \
         an image of your own needs a name that does not begin like a host"
    );
    RegistryError::new(RegistryCode::NameUnknown, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_mirrored_the_clusters_own_or_reserved() {
        let upstreams = ["docker.io", "http://registry.lan:5000"].map(|text| UpstreamRegistry::parse(text).unwrap());
        for (name, namespace, expected) in [
            ("docker.io/nginx", None, "docker.io/library/nginx"),
            ("docker.io/grafana/loki", None, "docker.io/grafana/loki"),
            ("library/nginx", Some("docker.io"), "docker.io/library/nginx"),
            ("docker.io/library/nginx", Some("docker.io"), "docker.io/library/nginx"),
            ("app", Some("registry.lan:5000"), "registry.lan_5000/app"),
            ("registry.lan_5000/app", Some(""), "registry.lan_5000/app"),
            ("docker.io/nginx", Some("localhost:5555"), "docker.io/library/nginx"),
            ("shop", Some("localhost:5555"), "own"),
            ("shop.v2", None, "own"),
            ("docker.io", None, "own"),
            ("team/shop.v2", None, "own"),
            ("team_1/shop", None, "own"),
            ("my_team/shop", None, "own"),
            ("quay.io/app", None, "reserved"),
            ("registry.lan/app", None, "reserved"),
            ("registry_5000/app", None, "reserved"),
            ("shop", Some("quay.io"), "reserved"),
            ("docker.io/nginx", Some("quay.io"), "reserved"),
        ] {
            let resolved = match resolve(&upstreams, name, namespace) {
                Ok(Some(repository)) => repository.name(),
                Ok(None) => "own".to_owned(),
                Err(_) => "reserved".to_owned(),
            };
            assert_eq!(resolved, expected, "{name} in {namespace:?}");
        }
    }
}
