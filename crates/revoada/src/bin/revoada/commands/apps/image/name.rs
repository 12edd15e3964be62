//! The names of images in the cluster's registry.

use std::fmt;

use revoada_core::access::{AccessRequest, AccessVerb, GROUP, IMAGES};
use revoada_core::image_name::{DOCKER_HUB, RegistryAndPath};

use crate::failure::CliError;

/// The registry by which every job names the cluster's own, whichever port its node has.
pub const CLUSTER_REGISTRY: &str = "localhost:5555";

/// A tag of a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterImageName {
    pub repository: String,
    pub tag: String,
}

impl ClusterImageName {
    /// Returns the name that an image gets in the cluster: its own, without its registry.
    pub fn of(name: &str) -> Result<Self, CliError> {
        let RegistryAndPath { registry, path } = RegistryAndPath::split(name);
        let official = path.strip_prefix("library/").filter(|_| registry == DOCKER_HUB);
        let path = official.unwrap_or(path);
        let (repository, tag) = path.split_once(':').unwrap_or((path, "latest"));
        let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        let is_component = |text: &str| {
            text.starts_with(is_plain)
                && text.ends_with(is_plain)
                && text.chars().all(|c| is_plain(c) || "._-".contains(c))
        };
        let is_tag = !tag.is_empty() && tag.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        if !repository.split('/').all(is_component) || !is_tag || repository == "sha256" {
            return Err(
                CliError::invalid(format!("{name:?} cannot be the name of an image in the cluster")).hint(
                    "a name has lower-case letters and digits, as in team/shop:1; `image push --as NAME` sets one",
                ),
            );
        }
        let (repository, tag) = (repository.to_owned(), tag.to_owned());
        Ok(Self { repository, tag })
    }

    /// Asks for a verb on its repository, whose namespace is the first component of its name.
    pub fn permission(&self, verb: AccessVerb) -> AccessRequest<'_> {
        AccessRequest {
            verb,
            group: GROUP,
            resource: IMAGES,
            namespace: self.repository.split_once('/').map_or("default", |(first, _)| first),
            name: &self.repository,
        }
    }
}

/// Writes the name as a job has to.
impl fmt::Display for ClusterImageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{CLUSTER_REGISTRY}/{}:{}", self.repository, self.tag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_keeps_its_name_without_its_registry() {
        for (local, expected) in [
            ("shop", "shop:latest"),
            ("localhost/shop:1", "shop:1"),
            ("localhost:5555/team/shop:1", "team/shop:1"),
            ("docker.io/library/nginx:1.27", "nginx:1.27"),
            ("ghcr.io/library/a:V2", "library/a:V2"),
        ] {
            assert_eq!(
                ClusterImageName::of(local).unwrap().to_string(),
                format!("localhost:5555/{expected}")
            );
        }
        for local in ["", "Shop", "a:", "a/../b", "a@sha256:12", "sha256:12", "-a", "a b"] {
            assert!(ClusterImageName::of(local).is_err(), "{local}");
        }
    }
}
