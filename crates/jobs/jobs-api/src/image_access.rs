//! Decides which images of the cluster's registry a job can run. Its submitter has to be allowed to pull those.
//!
//! A node pulls without a login, and a container shows its files to the author of its job. A name with `${…}` stands for all
//! images that it can become. Rejected: replacing its variables first, to which a template can give other values on the node.

use std::net::IpAddr;

use revoada_core::access::{AccessRequest, AccessVerb, GROUP, IMAGES};
use revoada_core::host_port::HostAndPort;
use revoada_core::image_name::{USUAL_REGISTRY_PORT, namespace_of_repository};
use revoada_scheduler::JobSpec;

/// The facts by which the name of an image leads to the cluster's own repositories.
#[derive(Debug, Clone, Default)]
pub struct RegistryNames {
    /// The port of the registry on this machine.
    pub port: Option<u16>,
    /// The first components of the mirrored repositories, which need no permission.
    pub mirror_prefixes: Vec<String>,
}

/// The repositories that the image of a task can come from.
#[derive(Debug, Clone, Copy)]
pub struct UsedImage<'a> {
    /// The name in the job.
    name: &'a str,
    /// Empty for any.
    namespace: &'a str,
    /// Empty for any.
    repository: &'a str,
}

impl<'a> UsedImage<'a> {
    /// Returns the permission to pull it.
    pub const fn request(&self) -> AccessRequest<'a> {
        AccessRequest {
            verb: AccessVerb::Get,
            group: GROUP,
            resource: IMAGES,
            namespace: self.namespace,
            name: self.repository,
        }
    }

    /// Returns the refusal for a user who lacks that permission.
    pub fn refusal(&self, user: &str) -> String {
        let remedy = match self.repository {
            "" => "write its registry and its repository without variables",
            _ => "push it under a name that begins with your namespace",
        };
        format!(
            "the image {:.200?} can come from the cluster's registry, and {user:?} may not {}; {remedy}, or ask for a role \
             with that permission",
            self.name,
            self.request(),
        )
    }
}

impl RegistryNames {
    /// Returns the images of a job that are, or can become, those of the cluster's own repositories.
    pub fn used_by<'a>(&self, job: &'a JobSpec) -> Vec<UsedImage<'a>> {
        let tasks = job.task_groups.iter().flat_map(|group| &group.tasks);
        let names = tasks.filter_map(|task| task.config.get("image")?.as_str());
        names.filter_map(|name| self.resolve(name)).collect()
    }

    fn resolve<'a>(&self, name: &'a str) -> Option<UsedImage<'a>> {
        let used = |namespace: &'a str, repository: &'a str| UsedImage {
            name,
            namespace,
            repository,
        };
        let (fixed, has_variable) = name.split_once("${").map_or((name, false), |(fixed, _)| (fixed, true));
        let fixed = fixed.split_once("://").map_or(fixed, |(_, rest)| rest);
        let Some((registry, path)) = fixed.split_once('/') else {
            // After a colon, a variable can only choose the port of this host, or the rest of a scheme.
            let is_open = fixed.split_once(':').is_none_or(|(host, _)| {
                is_this_machine(host) || host.starts_with('[') || ["docker", "http", "https"].contains(&host)
            });
            return (has_variable && is_open).then(|| used("", ""));
        };
        if has_variable && registry.ends_with(':') {
            return Some(used("", ""));
        }
        let address = HostAndPort::split(registry)?;
        let is_port = address.port == USUAL_REGISTRY_PORT || Some(address.port) == self.port;
        let first = path.split_once('/').map(|(first, _)| first);
        let is_mirrored = self.mirror_prefixes.iter().any(|prefix| Some(prefix.as_str()) == first);
        if !is_port || !is_this_machine(address.bare_host()) || is_mirrored {
            return None;
        }
        let repository = path.split([':', '@']).next().unwrap_or(path);
        Some(match has_variable && repository == path {
            true => used(first.unwrap_or_default(), ""),
            false => used(namespace_of_repository(repository), repository),
        })
    }
}

/// Returns true for every host under which an engine reaches the registry's port by itself.
fn is_this_machine(host: &str) -> bool {
    let is_own = |address: IpAddr| address.to_canonical().is_loopback() || address.to_canonical().is_unspecified();
    let last = host.rsplit('.').next().unwrap_or(host);
    last.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(is_own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_needs_the_permission_for_every_repository_that_it_can_become() {
        let names = RegistryNames {
            port: Some(7000),
            mirror_prefixes: vec!["docker.io".to_owned()],
        };
        for (name, expected) in [
            ("localhost:5555/shop:1", Some(("default", "shop"))),
            ("docker://127.0.0.1:7000/team/shop", Some(("team", "team/shop"))),
            ("[::1]:5555/team/shop@sha256:12", Some(("team", "team/shop"))),
            ("a.LOCALHOST:5555/team/shop:${TAG}", Some(("team", "team/shop"))),
            ("0.0.0.0:5555/team/${APP}", Some(("team", ""))),
            ("localhost:5555/shop${MORE}", Some(("", ""))),
            ("localhost:${PORT}/team/shop", Some(("", ""))),
            ("local${REST}", Some(("", ""))),
            ("docker:/${REST}", Some(("", ""))),
            ("${IMAGE}", Some(("", ""))),
            ("localhost:5555/docker.io/nginx", None),
            ("localhost:5000/team/shop", None),
            ("registry.lan:5555/team/shop", None),
            ("ghcr.io/${APP}", None),
            ("nginx:${TAG}", None),
            ("nginx", None),
        ] {
            let found = names.resolve(name).map(|used| (used.namespace, used.repository));
            assert_eq!(found, expected, "{name}");
        }
    }
}
