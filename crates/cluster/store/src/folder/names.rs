//! The names of files: every reference has one path, no two share one, and none leads out of the folder.
//!
//! A path is `KIND[@GROUP]/NAMESPACE/NAME.resource`. Small letters, digits and `-` are kept, so that a person finds
//! `_config_map/default/app.resource`. A capital becomes `_` and the small letter, because some file systems ignore
//! case; every other byte becomes `%` and its hex. Names with a meaning of their own (`..`, a leading dot, `con`) never
//! appear unescaped. Rejected: hex for everything, which nobody can read.

use revoada_core::resource::ResourceRef;

/// Suffix of the file of a resource.
pub(super) const SUFFIX: &str = ".resource";
/// The name of a file while it is written. `%` and two letters that are no hex never appear in an escaped name.
pub(super) const TEMPORARY: &str = "%tmp";
/// The folder of resources that have no namespace.
const NO_NAMESPACE: &str = "%none";
/// File systems allow 255 bytes, some of which the suffix needs.
const NAME_BYTES_MAX: usize = 240;
/// Length of the readable beginning of a name that is too long; a digest replaces the rest.
const LONG_NAME_KEPT_BYTES: usize = 160;
/// Names that some systems reserve for devices, with any extension.
const RESERVED: [&str; 6] = ["con", "prn", "aux", "nul", "com", "lpt"];

/// Path of a resource's file: the names of two folders and the file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResourceFilePath {
    pub(super) kind: String,
    pub(super) namespace: String,
    pub(super) file: String,
}

impl ResourceFilePath {
    pub(super) fn of(reference: &ResourceRef) -> Self {
        let kind = if reference.group.is_empty() {
            shortened(escaped(&reference.kind))
        } else {
            shortened(format!("{}@{}", escaped(&reference.kind), escaped(&reference.group)))
        };
        let namespace = if reference.namespace.is_empty() {
            NO_NAMESPACE.to_owned()
        } else {
            shortened(escaped(&reference.namespace))
        };
        Self {
            kind,
            namespace,
            file: shortened(escaped(&reference.name)) + SUFFIX,
        }
    }
}

impl std::fmt::Display for ResourceFilePath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}/{}", self.kind, self.namespace, self.file)
    }
}

/// Escapes a name injectively, into characters that every file system stores unchanged.
fn escaped(name: &str) -> String {
    let stem = name.split('.').next().unwrap_or(name);
    let device = RESERVED.iter().any(|reserved| {
        let rest = stem.to_ascii_lowercase();
        rest.strip_prefix(reserved).is_some_and(|rest| rest.len() <= 1)
    });
    let mut text = String::with_capacity(name.len());
    for (index, byte) in name.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'0'..=b'9' | b'-' if !(device && index == 0) => text.push(char::from(byte)),
            // A dot inside is harmless; at an end it is not.
            b'.' if index > 0 && index + 1 < name.len() => text.push('.'),
            b'A'..=b'Z' if !(device && index == 0) => {
                text.push('_');
                text.push(char::from(byte.to_ascii_lowercase()));
            }
            _ => text.push_str(&format!("%{byte:02x}")),
        }
    }
    text
}

/// Shortens an escaped name that is too long to its beginning and a digest of all of it (in hex, behind a mark that no
/// escaped name has).
fn shortened(escaped: String) -> String {
    if escaped.len() <= NAME_BYTES_MAX {
        return escaped;
    }
    let digest = blake3::hash(escaped.as_bytes()).to_hex();
    // Escaped names are ASCII: every index is a character boundary.
    format!("{}%~{digest}", &escaped[..LONG_NAME_KEPT_BYTES])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn reference(kind: &str, namespace: &str, name: &str) -> ResourceRef {
        ResourceRef {
            group: String::new(),
            kind: kind.into(),
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    fn place(kind: &str, namespace: &str, name: &str) -> String {
        ResourceFilePath::of(&reference(kind, namespace, name)).to_string()
    }

    #[test]
    fn ordinary_names_can_be_read() {
        assert_eq!(
            place("ConfigMap", "default", "app-1.v2"),
            "_config_map/default/app-1.v2.resource"
        );
        assert_eq!(place("Node", "", "n1"), "_node/%none/n1.resource");
        let grouped = ResourceRef {
            group: "apps".into(),
            ..reference("Deployment", "web", "site")
        };
        assert_eq!(
            ResourceFilePath::of(&grouped).to_string(),
            "_deployment@apps/web/site.resource"
        );
    }

    #[test]
    fn no_name_leads_out_of_its_folder() {
        assert_eq!(
            place("..", ".", "../../etc/passwd"),
            "%2e%2e/%2e/%2e.%2f..%2fetc%2fpasswd.resource"
        );
    }

    #[test]
    fn reserved_device_names_are_escaped() {
        assert_eq!(place("con", "aux", "lpt1.txt"), "%63on/%61ux/%6cpt1.txt.resource");
        assert_eq!(place("CON", "nul", "COM9"), "%43_o_n/%6eul/%43_o_m9.resource");
        assert_eq!(
            place("console", "auxiliary", "comet"),
            "console/auxiliary/comet.resource"
        );
    }

    #[test]
    fn the_longest_names_fit_in_a_file_name_and_stay_distinct() {
        let long = "É".repeat(126);
        let (one, other) = (
            place("K", "n", &format!("{long}a")),
            place("K", "n", &format!("{long}b")),
        );
        assert_ne!(one, other);
        assert!(one.split('/').all(|part| part.len() <= 255), "{one}");
    }

    proptest! {
        #[test]
        fn invariant_two_names_never_share_a_file_whatever_the_case(one in "\\PC{1,8}", other in "\\PC{1,8}") {
            prop_assume!(one != other);
            prop_assert_ne!(
                place("K", "n", &one).to_ascii_lowercase(),
                place("K", "n", &other).to_ascii_lowercase()
            );
        }

        #[test]
        fn invariant_a_path_has_three_safe_components(name in "\\PC{1,80}", namespace in "\\PC{0,80}") {
            let place = place("Kind", &namespace, &name);
            prop_assert_eq!(place.split('/').count(), 3);
            for part in place.split('/') {
                prop_assert!(!part.is_empty() && part.len() <= 255 && !part.starts_with('.') && part != TEMPORARY);
                prop_assert!(part.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\'));
            }
        }
    }
}
