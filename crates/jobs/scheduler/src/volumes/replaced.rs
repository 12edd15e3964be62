//! The data that a restore or an import has replaced, and that may be newer than its replacement.
//!
//! It stays listed under another name, and only `volume delete` deletes it. Rejected: to keep the name. Every command about the
//! volume would then need `--node`, and the volume could not return to that node.

use crate::{EngineCopy, VolumeKey, VolumeRecord, VolumeStatus, WorkState};

/// Follows the former name of such a volume.
const REPLACED: &str = ".replaced-";

impl VolumeRecord {
    /// Returns true if it only keeps data that a restore or an import has replaced.
    pub fn is_replaced(&self) -> bool {
        self.status == VolumeStatus::Released && self.key.name.contains(REPLACED)
    }
}

impl WorkState {
    /// Lists the data of a record that was replaced, unless it is missing. Returns its new name.
    pub(crate) fn keep_replaced(&mut self, old: &VolumeRecord) -> String {
        let name = format!("{}{REPLACED}{}", old.key.name, self.draw().short());
        let kept = VolumeRecord {
            key: VolumeKey {
                name: name.clone(),
                ..old.key.clone()
            },
            job: String::new(),
            image: None,
            ..old.clone()
        };
        self.set_volume_status(&kept, VolumeStatus::Released);
        name
    }

    /// Lists a replaced copy of a volume again, after the restore of a snapshot that lacks its record.
    pub(super) fn keep_unlisted(&mut self, volume: &VolumeKey, copy: &EngineCopy) {
        if self.record_of(copy).is_none() {
            // The next report of its node adds the engine.
            self.keep_replaced(&VolumeRecord {
                key: VolumeKey {
                    node: copy.node,
                    ..volume.clone()
                },
                node_name: copy.node_name.clone(),
                engine_name: copy.engine_name.clone(),
                create_ns: self.now_ns(),
                ..VolumeRecord::default()
            });
        }
    }
}
