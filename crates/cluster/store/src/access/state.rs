//! The users, roles, bindings and tokens of a cluster at one revision.

use std::collections::BTreeMap;

use bytes::Bytes;
use revoada_core::access::{AccessDocuments, AccessObject, AccessPolicy, AccessSubject, OPERATOR, is_local_user};
use revoada_core::keyspace::{KeyEntry, KeyRange, KeyspaceView, RangeQuery, Revision, space};
use revoada_core::resource::{ResourceRef, key, parse_key, stored};
use serde::{Deserialize, Serialize};

use crate::resources::StoredResource;

/// The record that revokes the operator's token.
pub(super) const REVOKED_RECORD: &[u8] = b"revoked";

/// Returns the key of an object.
pub(super) fn key_of(reference: &ResourceRef) -> Bytes {
    [space::ACCESS, &key(reference)].concat().into()
}

/// The revisions of the last changes of the objects and of the operator's token; 0 before the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct AccessGeneration {
    pub objects: Revision,
    pub operator_token: Revision,
}

impl AccessGeneration {
    pub(super) fn of(view: &KeyspaceView) -> Self {
        let changed = |key| view.get(key).map_or(0, |version| version.mod_revision);
        Self {
            objects: changed(space::ACCESS_GENERATION),
            operator_token: changed(space::API_TOKEN),
        }
    }
}

/// The keys behind a state, as a node fetches and remembers them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct AccessRecords {
    /// The revision of the keyspace at which they were read.
    pub revision: Revision,
    pub entries: Vec<KeyEntry>,
}

impl AccessRecords {
    /// Returns the reads that yield the entries.
    pub(super) fn queries() -> [RangeQuery; 2] {
        let objects = KeyRange::Prefix(Bytes::from_static(space::ACCESS));
        [objects, KeyRange::One(Bytes::from_static(space::API_TOKEN))].map(RangeQuery::of)
    }

    pub(super) fn of(view: &KeyspaceView) -> Self {
        // Only a read at an old revision can fail.
        let ranges = Self::queries().into_iter().filter_map(|query| view.range(&query).ok());
        Self {
            revision: view.revision(),
            entries: ranges.flat_map(|range| range.entries).collect(),
        }
    }
}

/// The users, roles, bindings and tokens of a cluster at one revision. It never changes.
#[derive(Debug, Default)]
pub struct AccessState {
    pub(super) records: AccessRecords,
    pub(super) generation: AccessGeneration,
    /// Random bytes that the nodes share; empty before the first object.
    pub(super) secret: Bytes,
    /// The record of the operator's token, if that was renewed or revoked.
    pub(super) operator_token: Option<Bytes>,
    objects: BTreeMap<ResourceRef, StoredResource>,
    policy: AccessPolicy,
}

impl AccessState {
    /// Reads the state in a view of the keyspace. It parses all documents.
    pub fn of(view: &KeyspaceView) -> Self {
        Self::read(AccessRecords::of(view), &Self::default())
    }

    /// Reads the records. Documents that `former` has at the same revision are not parsed again.
    pub(super) fn read(records: AccessRecords, former: &Self) -> Self {
        let mut state = Self::default();
        let mut documents = AccessDocuments::new();
        for KeyEntry { key, version } in &records.entries {
            if key == space::ACCESS_GENERATION {
                (state.generation.objects, state.secret) = (version.mod_revision, version.value.clone());
            } else if key == space::API_TOKEN {
                state.generation.operator_token = version.mod_revision;
                state.operator_token = Some(version.value.clone());
            }
            let Some(reference) = key.strip_prefix(space::ACCESS).and_then(parse_key) else {
                continue;
            };
            let is_same = |known: &&StoredResource| {
                let document = stored::document(&version.value);
                known.revision == version.mod_revision
                    && document.is_ok_and(|new| new.document == known.resource.document)
            };
            let resource = match former.objects.get(&reference).filter(is_same) {
                Some(known) => Ok(known.resource.clone()),
                None => stored::decode(&version.value, &reference).map_err(|error| error.to_string()),
            };
            let read = resource.and_then(|resource| {
                let object = AccessObject::parse(&reference, &resource.content).map_err(|error| error.why)?;
                Ok((resource, object))
            });
            match read {
                Ok((resource, object)) => {
                    documents.insert(reference.clone(), object);
                    let stored = StoredResource {
                        resource,
                        create_revision: version.create_revision,
                        revision: version.mod_revision,
                        version: version.version,
                    };
                    state.objects.insert(reference, stored);
                }
                // Objects only add permissions, so one that is left out grants too little and never too much.
                Err(why) => tracing::error!(%reference, why, "cannot read this object, so it grants nothing"),
            }
        }
        state.policy = AccessPolicy::new(documents);
        state.records = records;
        state
    }

    /// Returns the policy.
    pub fn policy(&self) -> &AccessPolicy {
        &self.policy
    }

    /// Derives a key for one purpose from the secret that all nodes share. It stays the same from the first object on.
    pub fn derive_key(&self, purpose: &str) -> [u8; blake3::KEY_LEN] {
        blake3::derive_key(purpose, &self.secret)
    }

    /// Returns the documents.
    pub fn objects(&self) -> &BTreeMap<ResourceRef, StoredResource> {
        &self.objects
    }

    /// Returns the revision of the keyspace at which they were read.
    pub fn revision(&self) -> Revision {
        self.records.revision
    }

    /// Returns true if the caller with this name may do everything. `operator` may until its token is revoked.
    pub fn is_administrator(&self, name: &str) -> bool {
        match name {
            OPERATOR => !self.is_operator_revoked(),
            _ => is_local_user(name) || self.policy.is_administrator(AccessSubject::User(name)),
        }
    }

    pub(super) fn is_operator_revoked(&self) -> bool {
        self.operator_token.as_deref() == Some(REVOKED_RECORD)
    }

    /// Returns true if the cluster has users besides `operator`.
    pub fn has_users(&self) -> bool {
        !self.policy.users().is_empty()
    }
}
