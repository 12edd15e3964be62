//! The data that an instance has claimed, and that its present version does not mount.
//!
//! Such data keeps the instance on no node. A rollback needs it again, so an instance that goes elsewhere leaves a former claim
//! behind. That is an ordinary claim of the group `GROUP@NODE`, which releases, deletions and moves treat as any other. Rejected:
//! a list of former nodes in each claim, which all of those would have to edit.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use revoada_core::text::enumerated;

use super::data_claims::{DataPin, EPHEMERAL_DISK, NAMED_VOLUME, are_shared, shared_volume, volumes_of};
use super::system_paths::may_hold_data;
use crate::{DataClaim, DataClaimKey, WorkId, WorkNode, WorkState, limits};

/// Returns true if an entry of a claim is among the `mounted` ones. A path also counts with a part of it, or a folder above it.
fn is_mounted(entry: &str, mounted: &BTreeSet<String>) -> bool {
    let path = Path::new(entry);
    let overlaps = |other: &String| path.starts_with(other) || Path::new(other).starts_with(path);
    let mut paths = mounted.iter().filter(|other| other.starts_with('/'));
    mounted.contains(entry) || (path.is_absolute() && may_hold_data(entry) && paths.any(overlaps))
}

impl DataClaim {
    /// Returns the name of its group, also for a former claim.
    pub(crate) fn group_name(&self) -> &str {
        let parts = self.key.group.rsplit_once('@');
        let parts = parts.filter(|(_, node)| node.parse::<WorkId>().is_ok());
        parts.map_or(self.key.group.as_str(), |(group, _)| group)
    }

    /// Returns the claim on those of its entries that are `mounted`, under the key of its instance; none if there is none.
    pub(crate) fn limited_to(&self, mounted: &BTreeSet<String>) -> Option<Self> {
        let mut part = self.clone();
        self.group_name().clone_into(&mut part.key.group);
        part.volumes.retain(|entry| is_mounted(entry, mounted));
        (!part.volumes.is_empty()).then_some(part)
    }
}

impl WorkState {
    /// Returns the claim of an instance, followed by its former ones.
    fn claims_of_instance(&self, key: &DataClaimKey) -> Vec<Arc<DataClaim>> {
        let prefix = format!("{}@", key.group);
        let first = DataClaimKey {
            job: key.job.clone(),
            group: prefix.clone(),
            index: 0,
        };
        let former = self
            .range::<DataClaim>(first..)
            .take_while(|claim| claim.key.job == key.job && claim.key.group.starts_with(&prefix))
            .filter(|claim| claim.key.index == key.index && claim.group_name() == key.group);
        self.get::<DataClaim>(key).into_iter().chain(former).cloned().collect()
    }

    /// Returns the part of a claim that the newest version of its job mounts; all of it if the job was purged.
    pub(crate) fn mounted_part(&self, claim: &DataClaim) -> Option<DataClaim> {
        let Some(version) = self.newest_version(&claim.key.job) else {
            return Some(claim.clone());
        };
        claim.limited_to(&volumes_of(version.job.group(claim.group_name())?, claim.key.index))
    }

    /// Returns the pin to the data among `mounted` that an instance has claimed for good.
    pub(crate) fn own_pin(&self, key: &DataClaimKey, mounted: &BTreeSet<String>) -> Option<DataPin> {
        let claims = self.claims_of_instance(key);
        let settled = claims.iter().filter(|claim| !claim.provisional);
        let pins = settled
            .filter_map(|claim| claim.limited_to(mounted))
            .map(|claim| DataPin::new(self, Arc::new(claim)));
        // Named volumes have records, which find them on any node.
        let has_no_record = |pin: &DataPin| {
            pin.only_node().is_some() && pin.claim.volumes.iter().any(|entry| !entry.starts_with(NAMED_VOLUME))
        };
        let (unrecorded, others): (Vec<DataPin>, Vec<DataPin>) = pins.partition(has_no_record);
        let mut pin = unrecorded.first().or(others.first())?.clone();
        if let Some(other) = unrecorded.iter().find(|other| other.claim.node != pin.claim.node) {
            let place = |claim: &DataClaim| format!("{} on {}", enumerated(&claim.volumes), claim.node_name);
            pin.obstacle = Some(format!(
                "needs data of several nodes ({}; {}); copy it to {}, and then run: {}",
                place(&pin.claim),
                place(&other.claim),
                pin.claim.node_name,
                other.release_command()
            ));
        }
        Some(pin)
    }

    /// Claims `mounted` on a node for an instance. Its other data gets former claims, unless the new claim can hold it.
    pub(crate) fn put_claim(
        &mut self,
        key: DataClaimKey,
        node: &WorkNode,
        mounted: &BTreeSet<String>,
        provisional: bool,
    ) {
        let (mut volumes, mut former) = (mounted.clone(), BTreeMap::<WorkId, DataClaim>::new());
        for claim in self.claims_of_instance(&key) {
            if claim.key != key {
                self.remove::<DataClaim>(&claim.key);
            }
            // A provisional claim may end, and must not take older data along.
            if claim.node == node.id && (claim.provisional || !provisional) {
                volumes.extend(claim.volumes.iter().cloned());
            } else if !claim.provisional {
                let left = former.entry(claim.node).or_insert_with(|| DataClaim {
                    key: DataClaimKey {
                        group: format!("{}@{}", key.group, claim.node),
                        ..key.clone()
                    },
                    volumes: Vec::new(),
                    ..(*claim).clone()
                });
                // A sticky disk ends with the last allocation that has it.
                let stays = |entry: &&String| *entry != EPHEMERAL_DISK && !is_mounted(entry, mounted);
                left.volumes.extend(claim.volumes.iter().filter(stays).cloned());
            }
        }
        for claim in former.into_values().filter(|claim| !claim.volumes.is_empty()) {
            self.put(claim);
        }
        let mut volumes: Vec<String> = volumes.into_iter().collect();
        let shared = are_shared(node, &volumes);
        volumes.sort_by_key(|volume| (shared_volume(node, volume).is_some(), !mounted.contains(volume)));
        volumes.truncate(limits::CLAIM_VOLUMES_MAX);
        self.put(DataClaim {
            key,
            node: node.id,
            node_name: node.name.clone(),
            volumes,
            shared,
            provisional,
            ..DataClaim::default()
        });
    }
}
