//! The keys of the records. A NUL ends a repository or a name, so that the keys of each are one range, in the order of names.
//!
//! | key below `\0content/` | value |
//! |---|---|
//! | `blob/ADDRESS` | size, digest and holders |
//! | `link/REPOSITORY\0DIGEST` | a blob of a repository |
//! | `manifest/REPOSITORY\0DIGEST`, `tag/REPOSITORY\0TAG` | a manifest, a tag |
//! | `referrer/REPOSITORY\0SUBJECT\0DIGEST` | none |
//! | `file/ADDRESS` | a file with its names and its pin |
//! | `name/NAME\0ADDRESS` | none; its revision orders the files of one name |
//! | `side/NAME` | the bytes of a user of the service |
//! | `clock` | the collector's clock |
//! | `rescue` | none; written whenever a record that waits for its deletion is used again |

use bytes::Bytes;
use revoada_core::keyspace::space;

use crate::{ContentAddress, ImageDigest};

/// The name of the record of a cluster's Kubernetes. The files in its list `keeps` are neither collected nor removed.
pub const KUBERNETES_RELEASE_RECORD: &str = "kubernetes-release";
/// The side records whose `keeps` are not deleted, each with the reason.
pub const KEEPERS: [(&str, &str); 2] = [
    ("rollout", "`revoada upgrade --to` needs it"),
    (
        KUBERNETES_RELEASE_RECORD,
        "the cluster's Kubernetes needs it until an administrator replaces it with `revoada kubernetes upgrade`",
    ),
];

pub fn of(rest: &str) -> Bytes {
    [space::CONTENT, rest.as_bytes()].concat().into()
}

pub fn blobs() -> Bytes {
    of("blob/")
}

pub fn blob(address: ContentAddress) -> Bytes {
    of(&format!("blob/{address}"))
}

pub fn links(repository: &str) -> Bytes {
    of(&format!("link/{repository}\0"))
}

pub fn link(repository: &str, digest: ImageDigest) -> Bytes {
    of(&format!("link/{repository}\0{digest}"))
}

pub fn manifests(repository: &str) -> Bytes {
    of(&format!("manifest/{repository}\0"))
}

pub fn manifest(repository: &str, digest: ImageDigest) -> Bytes {
    of(&format!("manifest/{repository}\0{digest}"))
}

pub fn tags(repository: &str) -> Bytes {
    tag(repository, "")
}

pub fn tag(repository: &str, tag: &str) -> Bytes {
    of(&format!("tag/{repository}\0{tag}"))
}

pub fn referrers(repository: &str, subject: ImageDigest) -> Bytes {
    of(&format!("referrer/{repository}\0{subject}\0"))
}

pub fn referrer(repository: &str, subject: ImageDigest, digest: ImageDigest) -> Bytes {
    of(&format!("referrer/{repository}\0{subject}\0{digest}"))
}

/// Returns the prefix of the files whose addresses begin with these digits.
pub fn files(digits: &str) -> Bytes {
    of(&format!("file/{digits}"))
}

pub fn file(address: ContentAddress) -> Bytes {
    files(&address.to_string())
}

pub fn names(name: &str) -> Bytes {
    of(&format!("name/{name}\0"))
}

pub fn name(name: &str, address: ContentAddress) -> Bytes {
    of(&format!("name/{name}\0{address}"))
}

pub fn side(name: &str) -> Bytes {
    of(&format!("side/{name}"))
}

pub fn clock() -> Bytes {
    of("clock")
}

pub fn rescue() -> Bytes {
    of("rescue")
}

/// Returns a key without the prefix of its kind.
pub fn within_kind(key: &[u8]) -> &str {
    let text = std::str::from_utf8(key.strip_prefix(space::CONTENT).unwrap_or_default()).unwrap_or_default();
    text.split_once('/').map_or("", |(_, rest)| rest)
}

/// Returns the repository of a link, a manifest or a tag.
pub fn repository_of(key: &[u8]) -> &str {
    within_kind(key).split('\0').next().unwrap_or_default()
}

/// Returns the last part of a key: a tag, a digest or an address.
pub fn last_part(key: &[u8]) -> &str {
    within_kind(key).rsplit('\0').next().unwrap_or_default()
}
