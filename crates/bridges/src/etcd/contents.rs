//! All keys below the prefix at one revision: resources, invalid entries, and the offset of the revisions.

use std::collections::BTreeMap;

use bytes::Bytes;
use revoada_core::resource::Resource;
use revoada_etcd_proto::mvccpb::KeyValue;

use super::layout::{EtcdKeyLayout, resource};
use crate::limits::ETCD_UNREADABLE_KEYS_MAX;

/// A received change that identifies the history.
#[derive(Debug, Clone)]
pub(super) struct HistoryLandmark {
    pub(super) key: Bytes,
    /// Revision of the key's last write; none if it was deleted.
    pub(super) written: Option<i64>,
}

/// Reason for a key that is not valid.
pub(super) const NO_RESOURCE: &str = "its key is not PREFIX/GROUP/KIND/NAMESPACE/NAME";

/// The offset that is added to etcd's revisions, as etcd stores it.
#[derive(Default)]
pub(super) struct StoredRevisionOffset {
    /// Smallest offset to use.
    pub least: u64,
    /// Revision at which it was written; 0 if it never was.
    pub mod_revision: i64,
}

/// All keys at one revision.
#[derive(Default)]
pub(super) struct EtcdContents {
    pub(super) revision: u64,
    pub(super) cluster: u64,
    pub(super) above: StoredRevisionOffset,
    pub(super) resources: Vec<(Resource, KeyValue)>,
    pub(super) unreadable: BTreeMap<Bytes, String>,
    pub(super) landmark: Option<HistoryLandmark>,
}

impl EtcdContents {
    pub(super) fn add(&mut self, layout: &EtcdKeyLayout, mut kv: KeyValue) {
        if self
            .landmark
            .as_ref()
            .is_none_or(|newest| newest.written < Some(kv.mod_revision))
        {
            self.landmark = Some(HistoryLandmark {
                key: kv.key.clone(),
                written: Some(kv.mod_revision),
            });
        }
        if kv.key == layout.above() {
            let above = std::str::from_utf8(&kv.value)
                .ok()
                .and_then(|text| text.trim().parse().ok());
            self.above = StoredRevisionOffset {
                least: above.unwrap_or(0),
                mod_revision: kv.mod_revision,
            };
            return;
        }
        let read = match layout.reference(&kv.key) {
            Some(reference) => resource(&kv, &reference),
            None => Err(NO_RESOURCE.to_owned()),
        };
        match read {
            Ok(resource) => {
                kv.value = Bytes::new();
                self.resources.push((resource, kv));
            }
            Err(why) => note_unreadable(&mut self.unreadable, &kv.key, why),
        }
    }
}

pub(super) fn note_unreadable(unreadable: &mut BTreeMap<Bytes, String>, key: &Bytes, why: String) {
    tracing::warn!(key = %key.escape_ascii(), %why, "an etcd key does not contain a valid resource");
    if unreadable.len() < ETCD_UNREADABLE_KEYS_MAX {
        unreadable.insert(key.clone(), why);
    }
}
