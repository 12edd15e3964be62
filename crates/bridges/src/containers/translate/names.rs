//! Names of a Pod's units and containers.
//!
//! A container has the name of its unit, so that `systemctl status` and `podman logs` need no table between them. The
//! parts of a name are joined by `_`, which no Kubernetes name contains. Only the end of a name that is too long for a
//! file is replaced by a digest. Rejected: a digest for all of them, which tells nobody anything.

use revoada_core::resource::{ResourceRef, content_digest};
use serde_json::json;

use super::problems::ManifestProblems;
use crate::systemd::names::UNIT_NAME_BYTES_MAX;

/// Prefix of all names of this backend.
const PREFIX: &str = "revoada";
const SUFFIX: &str = ".service";
/// Length of the longest DNS label.
const LABEL_BYTES_MAX: usize = 63;
/// Length of the longest [`pod_name`]: the longest name of a container, `.service` and the `.d` of a drop-in fit behind
/// it.
const POD_NAME_BYTES_MAX: usize = UNIT_NAME_BYTES_MAX - 1 - LABEL_BYTES_MAX - SUFFIX.len() - 2;
/// Joins the beginning of a long name and its digest. No Kubernetes name contains it.
const SHORTENED: &str = ".-";
const DIGEST_BYTES: usize = 16;

/// Returns the name of a Pod's network container and first unit, which is the prefix of its other names.
pub(crate) fn pod_name(pod: &ResourceRef) -> String {
    let name = format!("{PREFIX}_{}_{}", pod.namespace, pod.name);
    if name.len() <= POD_NAME_BYTES_MAX {
        return name;
    }
    let digest = content_digest(&json!(name)).to_string();
    let digest = &digest[digest.len() - DIGEST_BYTES..];
    let mut end = POD_NAME_BYTES_MAX - SHORTENED.len() - DIGEST_BYTES;
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}{SHORTENED}{digest}", &name[..end])
}

/// Returns the name of a container.
pub(crate) fn container_name(pod: &ResourceRef, container: &str) -> String {
    format!("{}_{container}", pod_name(pod))
}

/// Returns the unit that runs a container.
pub(crate) fn unit_of(container_name: &str) -> String {
    format!("{container_name}{SUFFIX}")
}

/// Returns the Pod that a unit belongs to, in the form of [`pod_name`].
pub(crate) fn pod_name_of_unit(unit: &str) -> Option<&str> {
    let name = unit.strip_suffix(SUFFIX)?;
    let parts = name.strip_prefix(PREFIX)?.strip_prefix('_')?;
    let pod = parts.split('_').nth(1)?;
    let namespace = parts.split('_').next()?;
    name.get(..PREFIX.len() + namespace.len() + pod.len() + 2)
}

/// Returns true for a DNS label, the form in which Kubernetes names containers, volumes and hosts.
pub(super) fn is_label(name: &str) -> bool {
    name.len() <= LABEL_BYTES_MAX && is_part(name)
}

/// Returns true for a part between the dots of a Pod's name, which may be longer than a label.
fn is_part(name: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !name.is_empty() && name.bytes().all(fits) && !name.starts_with('-') && !name.ends_with('-')
}

/// Refuses a Pod if its names are not valid for units and containers.
pub(super) fn check(
    pod: &ResourceRef,
    containers: impl Iterator<Item = (String, String)>,
    findings: &mut ManifestProblems,
) {
    if !pod.name.split('.').all(is_part) {
        findings.refuse(
            "metadata.name",
            "must consist of lowercase letters, digits, '-' and '.', as in Kubernetes",
        );
    }
    if !pod.namespace.is_empty() && !is_label(&pod.namespace) {
        findings.refuse(
            "metadata.namespace",
            "must consist of lowercase letters, digits and '-', as in Kubernetes",
        );
    }
    let mut seen = Vec::new();
    for (path, name) in containers {
        if !is_label(&name) {
            findings.refuse(
                &format!("{path}.name"),
                "must consist of lowercase letters, digits and '-'",
            );
        } else if seen.contains(&name) {
            findings.refuse(
                &format!("{path}.name"),
                format_args!("is {name}, which is already used by another container"),
            );
        }
        seen.push(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_found_from_the_units_of_its_containers() {
        let pod = ResourceRef {
            group: String::new(),
            kind: "Pod".into(),
            namespace: "web-1".into(),
            name: "site.v2".into(),
        };
        let name = pod_name(&pod);
        assert_eq!(name, "revoada_web-1_site.v2");
        for unit in [unit_of(&name), unit_of(&container_name(&pod, "nginx"))] {
            assert_eq!(pod_name_of_unit(&unit), Some(&*name));
        }
        for other in [
            "ssh.service",
            "revoada.service",
            "revoada_x.service",
            "revoada_a_b.socket",
        ] {
            assert_eq!(pod_name_of_unit(other), None, "{other}");
        }
    }

    #[test]
    fn the_longest_names_of_pods_fit_into_those_of_units_and_differ() {
        let pod = |end: &str| ResourceRef {
            group: String::new(),
            kind: "Pod".into(),
            namespace: "n".repeat(63),
            name: "p".repeat(253 - end.len()) + end,
        };
        let name = pod_name(&pod("a"));
        assert_ne!(name, pod_name(&pod("b")));
        assert!(name.starts_with(&format!("revoada_{}_ppp", "n".repeat(63))), "{name}");
        let unit = unit_of(&container_name(&pod("a"), &"c".repeat(63)));
        assert!(unit.len() + ".d".len() <= 255, "{unit}");
        assert_eq!(pod_name_of_unit(&unit), Some(&*name));
    }
}
