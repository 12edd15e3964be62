//! The registry in the name of an image, by Docker's rules, which podman and containerd follow.
//!
//! The agent, the mirror and the collection of unused images have to agree on them, or an image in use is deleted.
//! Rejected: one parser of whole names. The agent has to refuse odd ones, and the collection has to accept them.

/// The registry of names that have none.
pub const DOCKER_HUB: &str = "docker.io";
/// The port that names the cluster's registry in an image, whichever port a node has.
pub const USUAL_REGISTRY_PORT: u16 = 5555;

/// An image's name, split after its registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegistryAndPath<'a> {
    /// The host, with its port if the name has one.
    pub registry: &'a str,
    /// The rest of the name.
    pub path: &'a str,
}

impl<'a> RegistryAndPath<'a> {
    /// Splits a name without a scheme. A first component without a dot or a port is an account at Docker Hub.
    pub fn split(name: &'a str) -> Self {
        let (registry, path) = match name.split_once('/') {
            Some(("index.docker.io", path)) => (DOCKER_HUB, path),
            Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
            _ => (DOCKER_HUB, name),
        };
        Self { registry, path }
    }

    /// Returns the path at the registry: Docker Hub has its official images below `library/`.
    pub fn full_path(self) -> String {
        match self.registry == DOCKER_HUB && !self.path.contains('/') {
            true => format!("library/{}", self.path),
            false => self.path.to_owned(),
        }
    }
}

/// Returns the namespace of a repository of the cluster's registry: the first component of its name.
pub fn namespace_of_repository(repository: &str) -> &str {
    repository.split_once('/').map_or("default", |(first, _)| first)
}

/// Returns true for the hosts by which an image names the registry of its own machine.
pub fn is_loopback_host(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host == "127.0.0.1"
}
