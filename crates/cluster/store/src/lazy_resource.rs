//! A stored resource whose document is parsed on demand.
//!
//! A read that returns the document as it was applied needs no parsed content, and parsing would take a third of its
//! time. Rejected: a cache of parsed resources, which take several times the memory of their documents.

use bytes::Bytes;
use revoada_core::keyspace::KeyVersion;
use revoada_core::resource::stored::{self, StoredError, UnparsedDocument};
use revoada_core::resource::{Resource, ResourceRef};
use revoada_core::versions::fingerprint;

use crate::error::StoreError;
use crate::resources::StoredResource;

/// A [`StoredResource`] that may not be parsed yet.
#[derive(Debug)]
pub struct LazyResource {
    content: LazyContent,
    /// The document as it was applied.
    pub applied: UnparsedDocument,
    /// See [`StoredResource::create_revision`].
    pub create_revision: u64,
    /// See [`StoredResource::revision`].
    pub revision: u64,
    /// See [`StoredResource::version`].
    pub version: u64,
}

#[derive(Debug)]
enum LazyContent {
    Parsed(Box<Resource>),
    Encoded { reference: ResourceRef, value: Bytes },
}

impl LazyResource {
    /// Wraps the version that a keyspace has under the key of `reference`.
    ///
    /// # Errors
    /// `Unavailable` if the header of the stored value is damaged, or of a newer version.
    pub(crate) fn encoded(reference: ResourceRef, version: &KeyVersion) -> Result<Self, StoreError> {
        let value = version.value.clone();
        Ok(Self {
            applied: stored::document(&value).map_err(|damage| unreadable(&reference, damage))?,
            content: LazyContent::Encoded { reference, value },
            create_revision: version.create_revision,
            revision: version.mod_revision,
            version: version.version,
        })
    }

    /// Returns the address of the resource.
    pub fn reference(&self) -> &ResourceRef {
        match &self.content {
            LazyContent::Parsed(resource) => &resource.reference,
            LazyContent::Encoded { reference, .. } => reference,
        }
    }

    /// Returns true if [`Self::applied`] is known to need no edit for printing; see [`stored::is_printed_verbatim`].
    pub fn is_printed_verbatim(&self) -> bool {
        matches!(&self.content, LazyContent::Encoded { value, .. } if stored::is_printed_verbatim(value))
    }

    /// Returns the [`fingerprint`] of the content; 0, which matches no version, if the document cannot be parsed.
    pub fn fingerprint(&self) -> u64 {
        match &self.content {
            LazyContent::Parsed(resource) => fingerprint(resource),
            LazyContent::Encoded { reference, value } => {
                decode(reference, value).map_or(0, |resource| fingerprint(&resource))
            }
        }
    }

    /// Parses the document, unless the backend has done so.
    ///
    /// # Errors
    /// `Unavailable` if the stored document is damaged.
    pub fn parse(self) -> Result<StoredResource, StoreError> {
        Ok(StoredResource {
            resource: match self.content {
                LazyContent::Parsed(resource) => *resource,
                LazyContent::Encoded { reference, value } => decode(&reference, &value)?,
            },
            create_revision: self.create_revision,
            revision: self.revision,
            version: self.version,
        })
    }
}

impl From<StoredResource> for LazyResource {
    fn from(stored: StoredResource) -> Self {
        Self {
            applied: UnparsedDocument {
                format: stored.resource.format,
                document: stored.resource.document.clone(),
            },
            content: LazyContent::Parsed(Box::new(stored.resource)),
            create_revision: stored.create_revision,
            revision: stored.revision,
            version: stored.version,
        }
    }
}

/// Decodes the value that a keyspace has under the key of `reference`.
pub(crate) fn decode(reference: &ResourceRef, value: &Bytes) -> Result<Resource, StoreError> {
    stored::decode(value, reference).map_err(|damage| unreadable(reference, damage))
}

fn unreadable(reference: &ResourceRef, damage: StoredError) -> StoreError {
    StoreError::unavailable_because(
        format_args!("the stored document of {reference} cannot be read"),
        damage,
    )
}

#[cfg(test)]
mod tests {
    use revoada_core::error::ErrorKind;
    use revoada_core::keyspace::NO_LEASE;
    use revoada_core::resource::ResourceFormat;
    use serde_json::json;

    use super::*;

    fn resource(format: ResourceFormat) -> Resource {
        let resource = Resource::from_content(json!({"kind": "A", "metadata": {"name": "a"}}), format);
        resource.unwrap().with_default_namespace("team").unwrap()
    }

    fn encoded(resource: &Resource, value: Bytes) -> Result<LazyResource, StoreError> {
        let version = KeyVersion {
            value,
            create_revision: 2,
            mod_revision: 7,
            version: 3,
            lease: NO_LEASE,
        };
        LazyResource::encoded(resource.reference.clone(), &version)
    }

    #[test]
    fn an_encoded_resource_answers_as_the_parsed_one_does() {
        use ResourceFormat::{Hcl, Json, Native, Yaml};
        for resource in [Hcl, Json, Native, Yaml].map(resource) {
            let lazy = encoded(&resource, stored::encode(&resource)).unwrap();
            let expected = StoredResource {
                resource,
                create_revision: 2,
                revision: 7,
                version: 3,
            };
            let parsed = LazyResource::from(expected.clone());
            assert_eq!(lazy.reference(), parsed.reference());
            assert_eq!(lazy.applied, parsed.applied);
            assert_eq!(lazy.fingerprint(), parsed.fingerprint());
            assert_eq!(lazy.parse().unwrap(), expected);
            assert_eq!(parsed.parse().unwrap(), expected);
        }
    }

    #[test]
    fn a_document_is_verbatim_only_if_printing_keeps_it() {
        use ResourceFormat::{Hcl, Json, Native, Yaml};
        let is_verbatim = |resource: &Resource| {
            encoded(resource, stored::encode(resource))
                .unwrap()
                .is_printed_verbatim()
        };
        for format in [Hcl, Json, Native, Yaml] {
            assert!(!is_verbatim(&resource(format)), "printing adds the namespace");
            for metadata in [json!({"name": "a"}), json!({"name": "a", "namespace": "team"})] {
                let resource = Resource::from_content(json!({"kind": "A", "metadata": metadata}), format).unwrap();
                assert_eq!(is_verbatim(&resource), format != Yaml);
                assert_eq!(
                    resource.with_stated_namespace().render(format).unwrap(),
                    resource.document
                );
            }
        }
    }

    #[test]
    fn the_value_of_a_newer_version_is_not_returned_as_a_document() {
        let resource = resource(ResourceFormat::Json);
        let mut value = stored::encode(&resource).to_vec();
        value[0] += 1;
        let error = encoded(&resource, value.into()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }
}
