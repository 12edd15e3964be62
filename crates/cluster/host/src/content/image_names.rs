//! Finds the names of images in documents, and maps them to the repositories of the cluster's registry.
//!
//! The search knows no schemas: a name too many only keeps an image longer. Rejected: a list of the kinds with Pod templates,
//! which custom resources would be missing from.

use std::collections::BTreeSet;

use revoada_content::{ImageReference, NeededImage};
use revoada_core::declaration::UpstreamRegistry;
use revoada_core::image_name::{DOCKER_HUB, RegistryAndPath, is_loopback_host};
use serde_json::Value;

/// The longest name of an image.
const NAME_BYTES_MAX: usize = 512;
/// The deepest nesting of protobuf messages that is searched.
const DEPTH_MAX: usize = 32;
/// The numbers of `image` and `imagePullPolicy` in a `Container` (k8s.io/api/core/v1/generated.proto).
const IMAGE_FIELD: u64 = 2;
const PULL_POLICY_FIELD: u64 = 14;

/// Returns the image of the cluster's registry that a name stands for, if it is one of its own or of a mirrored registry.
pub(super) fn needed(name: &str, upstreams: &[UpstreamRegistry]) -> Option<NeededImage> {
    let schemes = ["docker://", "https://", "http://", "docker-pullable://"];
    let name = schemes.iter().find_map(|it| name.strip_prefix(it)).unwrap_or(name);
    let RegistryAndPath { registry, path } = RegistryAndPath::split(name);
    let (tagged, digest) = path.split_once('@').unwrap_or((path, ""));
    let (path, tag) = tagged.split_once(':').unwrap_or((tagged, "latest"));
    let is_plain =
        |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-/".contains(c));
    if name.len() > NAME_BYTES_MAX || !is_plain(path) || !is_plain(tag) {
        return None;
    }
    let mut repository = match upstreams.iter().find(|upstream| upstream.name == registry) {
        Some(upstream) => format!("{}/{path}", upstream.prefix()),
        None if is_loopback(registry) => path.to_owned(),
        None => return None,
    };
    if let Some(path) = repository.strip_prefix("docker.io/") {
        let registry = DOCKER_HUB;
        repository = format!("{registry}/{}", RegistryAndPath { registry, path }.full_path());
    }
    let reference = match digest {
        "" => ImageReference::Tag(tag.to_owned()),
        digest => ImageReference::Digest(digest.parse().ok()?),
    };
    Some(NeededImage { repository, reference })
}

/// Any port counts, because machines may differ in theirs.
fn is_loopback(name: &str) -> bool {
    name.split_once(':').is_some_and(|(host, _)| is_loopback_host(host))
}

/// The names that a search has found.
#[derive(Debug, Default)]
pub(super) struct FoundImageNames(pub BTreeSet<String>);

impl FoundImageNames {
    /// Adds a string from any field if it can only be an image, such as the `imageID` of a container that runs.
    fn add_if_certain(&mut self, text: &str) {
        if text.len() <= NAME_BYTES_MAX && (text.contains("@sha256:") || (is_loopback(text) && text.contains('/'))) {
            self.0.insert(text.to_owned());
        }
    }

    /// Searches a document.
    pub fn search_json(&mut self, value: &Value) {
        match value {
            Value::String(text) => self.add_if_certain(text),
            Value::Array(items) => items.iter().for_each(|item| self.search_json(item)),
            Value::Object(fields) => {
                for (key, field) in fields {
                    match field.as_str().filter(|_| key.eq_ignore_ascii_case("image")) {
                        Some(name) => drop(self.0.insert(name.to_owned())),
                        None => self.search_json(field),
                    }
                }
            }
            _ => {}
        }
    }

    /// Searches an object as Kubernetes stores it: JSON, or protobuf after a prefix.
    pub fn search_stored(&mut self, bytes: &[u8]) {
        self.search_bytes(bytes.strip_prefix(b"k8s\0").unwrap_or(bytes), 0);
    }

    fn search_bytes(&mut self, bytes: &[u8], depth: usize) {
        if bytes.starts_with(b"{")
            && let Ok(value) = serde_json::from_slice(bytes)
        {
            return self.search_json(&value);
        }
        if let Some(text) = str::from_utf8(bytes)
            .ok()
            .filter(|text| !text.contains(char::is_control))
        {
            self.add_if_certain(text);
        }
        let Some(fields) = message_fields(bytes).filter(|_| depth < DEPTH_MAX) else {
            return;
        };
        let is_policy = |bytes: &[u8]| matches!(bytes, b"Always" | b"IfNotPresent" | b"Never");
        let is_container = fields
            .iter()
            .any(|(number, bytes)| *number == PULL_POLICY_FIELD && is_policy(bytes));
        for (number, bytes) in fields {
            match is_container && number == IMAGE_FIELD {
                true => self.0.extend(str::from_utf8(bytes).map(str::to_owned)),
                false => self.search_bytes(bytes, depth + 1),
            }
        }
    }
}

/// Returns the numbers and the bytes of the strings and messages in a protobuf message; none if it is no message.
fn message_fields(mut bytes: &[u8]) -> Option<Vec<(u64, &[u8])>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let key = take_varint(&mut bytes)?;
        let length = match key & 7 {
            0 => take_varint(&mut bytes).map(|_| 0)?,
            1 => 8,
            2 => usize::try_from(take_varint(&mut bytes)?).ok()?,
            5 => 4,
            _ => return None,
        };
        let field = bytes.split_off(..length)?;
        if key & 7 == 2 {
            fields.push((key >> 3, field));
        }
    }
    Some(fields)
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let last = bytes.iter().take(10).position(|byte| byte & 0x80 == 0)?;
    let digits = bytes.split_off(..=last)?.iter().rev();
    Some(digits.fold(0, |value, byte| (value << 7) | u64::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_that_of_a_pushed_image_or_of_a_mirrored_one_or_of_neither() {
        let upstreams = ["docker.io", "http://localhost:5000"].map(|text| UpstreamRegistry::parse(text).unwrap());
        let digest = format!("sha256:{}", "ab".repeat(32));
        let found = |name: &str| {
            needed(name, &upstreams).map(|image| match image.reference {
                ImageReference::Tag(tag) => format!("{} {tag}", image.repository),
                ImageReference::Digest(digest) => format!("{} {digest}", image.repository),
            })
        };
        for (name, expected) in [
            ("localhost:5555/shop:1", "shop 1"),
            ("docker://127.0.0.1:7000/team/shop", "team/shop latest"),
            (&*format!("localhost:5555/shop:1@{digest}"), &*format!("shop {digest}")),
            ("nginx:1", "docker.io/library/nginx 1"),
            ("localhost:5555/docker.io/nginx:1", "docker.io/library/nginx 1"),
            ("localhost:5000/a/b:2", "localhost_5000/a/b 2"),
        ] {
            assert_eq!(found(name).as_deref(), Some(expected));
        }
        for name in ["quay.io/a:1", "localhost/built:1", "", "a b", "a@sha256:1", "a:${TAG}"] {
            assert_eq!(found(name), None, "{name}");
        }
    }

    #[test]
    fn the_images_of_an_object_of_kubernetes_are_found_at_any_depth_and_its_labels_are_not() {
        let field = |number: u8, bytes: &[u8]| {
            let length = [bytes.len() as u8 | 0x80, (bytes.len() >> 7) as u8];
            [&[(number << 3) | 2][..], &length, bytes].concat()
        };
        let container = [
            field(1, b"web"),
            field(2, b"nginx:1"),
            field(14, b"Always"),
            vec![0x80, 1, 0],
        ]
        .concat();
        let label = [field(1, b"app"), field(2, b"shop")].concat();
        let revision = br#"{"spec": {"containers": [{"image": "redis"}]}}"#;
        let spec = [
            field(2, &field(2, &container)),
            field(11, &label),
            field(3, revision),
            field(7, b"r.test/a@sha256:1"),
        ];
        let mut found = FoundImageNames::default();
        found.search_stored(&[&b"k8s\0"[..], &field(2, &spec.concat())].concat());
        found.search_stored(br#"{"spec": {"agentImage": "localhost:5555/agent:1", "url": "localhost:80"}}"#);
        found.search_stored(&[0x12, 0xff, 0xff, 0xff]);
        assert_eq!(
            Vec::from_iter(found.0),
            ["localhost:5555/agent:1", "nginx:1", "r.test/a@sha256:1", "redis"]
        );
    }
}
