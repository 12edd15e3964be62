//! Mapping between resources and the keys and values of an etcd.
//!
//! A key is the prefix and the four parts of a reference, separated by slashes, so that `etcdctl get --prefix` finds
//! it. No part may contain a slash, so no two resources share a key. The value has the same form as in all other
//! stores. It begins with the digest of the content, and so two comparisons in a transaction tell whether a write would
//! change anything. Rejected: the bare document, which is easier to read but has to be read before each write.
//! Documents that somebody wrote by hand are accepted all the same.

use bytes::Bytes;
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef, stored};
use revoada_etcd_proto::mvccpb::KeyValue;

/// Default prefix.
pub const PREFIX: &str = "/revoada/";

/// The range of all keys with the prefix.
pub(super) struct EtcdPrefixRange<'a> {
    /// The first key.
    pub prefix: &'a Bytes,
    /// The first key after the range.
    pub end: &'a Bytes,
}

/// Keys below one prefix.
#[derive(Debug, Clone)]
pub(super) struct EtcdKeyLayout {
    prefix: Bytes,
    end: Bytes,
    above: Bytes,
}

impl EtcdKeyLayout {
    /// Returns the layout below `prefix`, with a slash added at its end if necessary.
    pub(super) fn below(prefix: &str) -> Self {
        let prefix = format!("{}/", prefix.trim_end_matches('/'));
        let mut end = prefix.clone().into_bytes();
        // The prefix ends with a slash, so replacing that by the next character gives the end of the range.
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        Self {
            above: format!("{prefix}revisions-above").into(),
            prefix: prefix.into(),
            end: end.into(),
        }
    }

    /// Returns the first key and the end of the range.
    pub(super) fn range(&self) -> EtcdPrefixRange<'_> {
        EtcdPrefixRange {
            prefix: &self.prefix,
            end: &self.end,
        }
    }

    /// Returns the key with the offset of the revisions; see [`super::follow`].
    pub(super) fn above(&self) -> &Bytes {
        &self.above
    }

    /// Returns the key of a resource.
    pub(super) fn key(&self, reference: &ResourceRef) -> Bytes {
        let ResourceRef {
            group,
            kind,
            namespace,
            name,
        } = reference;
        let parts = format!("{group}/{kind}/{namespace}/{name}");
        [&*self.prefix, parts.as_bytes()].concat().into()
    }

    /// Returns the resource of a key; none for keys that [`Self::key`] does not produce.
    pub(super) fn reference(&self, key: &[u8]) -> Option<ResourceRef> {
        let parts = std::str::from_utf8(key.strip_prefix(&*self.prefix)?).ok()?;
        let mut parts = parts.split('/').map(str::to_owned);
        let reference = ResourceRef {
            group: parts.next()?,
            kind: parts.next()?,
            namespace: parts.next()?,
            name: parts.next()?,
        };
        (parts.next().is_none() && reference.check().is_ok()).then_some(reference)
    }
}

/// Parses the value at the key of `reference`; returns the reason if it is not valid.
pub(super) fn resource(kv: &KeyValue, reference: &ResourceRef) -> Result<Resource, String> {
    // The stored form begins with its version, a byte that no text begins with.
    if kv.value.first().is_none_or(|first| *first < b'\t') {
        return stored::decode(&kv.value, reference).map_err(|error| error.to_string());
    }
    let resource = Resource::parse_stored(kv.value.clone(), ResourceFormat::Yaml)
        .and_then(|resource| resource.with_default_namespace(&reference.namespace));
    match resource {
        Ok(resource) if resource.reference == *reference => Ok(resource),
        Ok(resource) => Err(format!("it contains the document of {}", resource.reference)),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_key_shows_what_it_holds() {
        let layout = EtcdKeyLayout::below("/revoada");
        let reference = ResourceRef {
            group: "apps".into(),
            kind: "Deployment".into(),
            namespace: "web".into(),
            name: "site".into(),
        };
        let key = layout.key(&reference);
        assert_eq!(key, "/revoada/apps/Deployment/web/site");
        let EtcdPrefixRange { prefix: start, end } = layout.range();
        assert!(*start < key && key < *end);
        for other in [
            "/revoada/",
            "/revoada/revisions-above",
            "/revoada/a/b/c",
            "/revoada/a/b/c/d/e",
            "/other/a/b/c/d",
        ] {
            assert_eq!(layout.reference(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn a_document_that_somebody_put_by_hand_is_read() {
        let layout = EtcdKeyLayout::below(PREFIX);
        let put = |key: &str, value: &str| {
            let kv = KeyValue {
                key: key.to_owned().into(),
                value: value.to_owned().into(),
                ..KeyValue::default()
            };
            resource(&kv, &layout.reference(&kv.key).unwrap())
        };
        let document = "kind: ConfigMap\nmetadata: {name: a}\n";
        assert_eq!(
            put("/revoada//ConfigMap/web/a", document).unwrap().reference.namespace,
            "web"
        );
        assert_eq!(
            put("/revoada//ConfigMap/web/b", document).unwrap_err(),
            "it contains the document of ConfigMap web/a"
        );
        assert!(put("/revoada//ConfigMap/web/a", "").is_err());
    }

    proptest! {
        #[test]
        fn no_two_resources_share_a_key(parts in prop::collection::vec("[a-z.-]{0,4}", 4)) {
            let mut parts = parts.into_iter();
            let mut part = || parts.next().unwrap();
            let reference = ResourceRef { group: part(), kind: part(), namespace: part(), name: part() };
            prop_assume!(reference.check().is_ok());
            let layout = EtcdKeyLayout::below("/a/b/");
            prop_assert_eq!(layout.reference(&layout.key(&reference)), Some(reference));
        }
    }
}
