//! The choice of the node whose Pods may mount the volume of a PersistentVolume.
//!
//! A holder loses a mirrored volume only when it reports that it has unmounted it, when it is out of service, or when it is
//! removed. Silence is enough only if its Pods rely on promises.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use revoada_core::text::enumerated;

use super::copies::unfit_reason;
use crate::{
    BoundVolume, MirrorUpgrade, MirroredVolume, NamespacedName, VolumeHolder, VolumeRecord, VolumeWish, WorkId,
    WorkNode, WorkNodeStatus, WorkState,
};

/// The time for which a volume whose holder was fenced waits for the next Pod. A writer that is chosen without it drops
/// all other copies, on one of which Kubernetes may have placed that Pod.
const NEXT_POD_WAIT: Duration = Duration::from_secs(30);

/// The wishes for one volume: the ticket of each node.
type WishTickets = BTreeMap<WorkId, u64>;

impl WorkState {
    /// Returns true if the scheduler knows that exactly these nodes are out of service.
    pub fn knows_out_of_service(&self, nodes: &BTreeSet<WorkId>) -> bool {
        self.memory.mirrors.out_of_service == *nodes
    }

    pub(super) fn set_out_of_service(&mut self, nodes: BTreeSet<WorkId>) {
        let memory = &mut self.memory.mirrors;
        for node in nodes.difference(&memory.out_of_service) {
            memory.wishes.remove(node);
        }
        memory.out_of_service = nodes;
    }

    pub(crate) fn note_wishes(&mut self, node: WorkId, wishes: Vec<VolumeWish>) {
        self.memory.mirrors.wishes.insert(node, wishes.into());
    }

    /// Returns the node whose Pods may have a volume mounted.
    pub(crate) fn holder_of(&self, volume: &NamespacedName) -> Option<WorkId> {
        Some(self.get::<BoundVolume>(volume)?.holder?.node)
    }

    /// Returns true while the writer of a volume should not change, because its next Pod is being placed.
    pub(super) fn awaits_next_pod(&mut self, volume: &NamespacedName) -> bool {
        let fenced_ns = self.get::<BoundVolume>(volume).and_then(|bound| bound.fenced_ns);
        fenced_ns.is_some_and(|since_ns| !self.has_lasted(since_ns, NEXT_POD_WAIT))
    }

    /// Compares each bound volume with the wishes of the nodes. Returns true if one has changed.
    pub(super) fn advance_holders(&mut self) -> bool {
        let mut wishes: BTreeMap<NamespacedName, WishTickets> = BTreeMap::new();
        for (node, own) in &self.memory.mirrors.wishes {
            for wish in own.iter() {
                let tickets = wishes.entry(wish.volume.clone()).or_default();
                tickets.insert(*node, wish.ticket);
            }
        }
        let mut has_changed = false;
        for bound in Vec::from_iter(self.all::<BoundVolume>().cloned()) {
            let (mut bound, tickets) = ((*bound).clone(), wishes.remove(&bound.volume).unwrap_or_default());
            self.follow_volume(&mut bound);
            self.dismiss_holder(&mut bound, &tickets);
            self.answer_wishes(&mut bound, &tickets);
            has_changed |= self.put(bound);
        }
        has_changed
    }

    /// Notes that the folder exists, and the options with which an import has to be mirrored again.
    fn follow_volume(&self, bound: &mut BoundVolume) {
        let record = self.current_volume(&bound.volume);
        if record.is_none_or(|record| !record.missing || Some(record.key.node) != bound.creating_on) {
            bound.creating_on = None;
        }
        if let Some(mirror) = record.and_then(|record| self.mirror_of(record)) {
            bound.mirror.insert(mirror.options).size_bytes = mirror.record.wanted_size_bytes;
        }
    }

    fn dismiss_holder(&self, bound: &mut BoundVolume, tickets: &WishTickets) {
        let Some(VolumeHolder { node, ticket }) = bound.holder else {
            return;
        };
        let memory = &self.memory.mirrors;
        let has_unmounted = memory.wishes.contains_key(&node) && tickets.get(&node) != Some(&ticket);
        // Nobody else can write to an ordinary volume, and a restore on another node must not wait for a dead one.
        let is_gone =
            (self.member_node(node)).is_none_or(|node| node.status == WorkNodeStatus::Down && bound.mirror.is_none());
        let mirror = self.mirror_named(&bound.volume.namespace, &bound.volume.name);
        let is_deserted = bound.is_guarded && mirror.is_some_and(|one| self.deserted_nodes(one).contains(&node));
        bound.deserted = bound.holder.filter(|_| is_deserted).or(bound.deserted);
        if is_deserted || memory.out_of_service.contains(&node) {
            (bound.holder, bound.fenced_ns) = (None, Some(self.now_ns()));
        } else if has_unmounted || is_gone {
            bound.holder = None;
        }
    }

    fn answer_wishes(&mut self, bound: &mut BoundVolume, tickets: &WishTickets) {
        bound.waiting.clear();
        for (&id, &ticket) in tickets {
            let node = self.member_node(id).filter(|node| node.status == WorkNodeStatus::Ready);
            let Some(node) = node.cloned() else { continue };
            let holder = Some(VolumeHolder { node: id, ticket });
            let given_up = (holder == bound.deserted)
                .then(|| format!("its Pods on {} were given up, and have to end first", node.name));
            if let Some(obstacle) = given_up.or_else(|| self.holding_obstacle(bound, &node)) {
                bound.waiting.insert(id, obstacle);
                continue;
            }
            let NamespacedName { namespace, name } = &bound.volume;
            if let Some(options) = bound.mirror.filter(|_| self.mirror_named(namespace, name).is_none()) {
                let mirror = self.new_mirror(bound.volume.clone(), options, id);
                self.write_mirror(mirror);
            }
            if bound.holder != holder {
                bound.is_guarded = self.prepare_for_pods(bound) && node.can_freeze();
            }
            (bound.holder, bound.fenced_ns) = (holder, None);
        }
    }

    /// Uses the moment between two holders for the upgrade of a volume. Returns true if the next Pods can rely on promises.
    fn prepare_for_pods(&mut self, bound: &BoundVolume) -> bool {
        let Some(mirror) = self.mirror_named(&bound.volume.namespace, &bound.volume.name) else {
            return false;
        };
        let mut mirror = (**mirror).clone();
        self.begin_unmount_for_upgrade(&mut mirror);
        let has_promises = mirror.record.promise_ms.is_some() || mirror.upgrade.is_some();
        self.write_mirror(mirror);
        has_promises
    }

    /// Returns the names of the nodes whose Pods have lost a volume, and have to be deleted without their help.
    pub fn deserted_by_pods(&self, volume: &VolumeRecord) -> BTreeSet<String> {
        let mirror = self.mirror_of(volume).filter(|one| one.record.promise_ms.is_some());
        let nodes = mirror.into_iter().flat_map(|mirror| {
            let holder = self.holder_of(&mirror.volume);
            (self.deserted_nodes(mirror).into_iter()).filter(move |node| Some(*node) != holder)
        });
        nodes
            .filter_map(|node| Some(self.member_node(node)?.name.clone()))
            .collect()
    }

    /// Returns true if the Pods of a volume's next holder rely on promises, whichever node that is.
    pub fn guards_pods(&self, volume: &VolumeRecord) -> bool {
        let can_freeze = |node| self.member_node(node).is_none_or(|node| node.can_freeze());
        let mirror = self.mirror_of(volume).filter(|_| !self.is_upgrading());
        mirror.is_some_and(|mirror| mirror.served().all(|(_, copy)| can_freeze(copy.node)))
    }

    /// Returns the reason why a node cannot have a volume now.
    fn holding_obstacle(&self, bound: &BoundVolume, node: &WorkNode) -> Option<String> {
        let Some(record) = self.current_volume(&bound.volume) else {
            return Some(
                "the cluster has no record of its data; `revoada volume list -A` shows what exists".to_owned(),
            );
        };
        if self.memory.mirrors.out_of_service.contains(&node.id) {
            return Some(format!("{} is out of service", node.name));
        } else if let Some(sentence) = self.wait_for_transfer(record) {
            return Some(format!("the Pod {sentence}"));
        }
        let holder = bound.holder.and_then(|holder| self.member_node(holder.node));
        let of_data = match self.mirror_of(record) {
            Some(mirror) => self.copy_in_sync_obstacle(mirror, node),
            None => self.folder_obstacle(bound, record, node),
        };
        of_data.or_else(|| match holder {
            Some(holder) if holder.id == node.id => None,
            Some(holder) => Some(format!(
                "a Pod on {} has it mounted, and that node has neither unmounted it nor gone out of service",
                holder.name
            )),
            None => (bound.mirror.and_then(|_| unfit_reason(node))).map(|reason| format!("{} {reason}", node.name)),
        })
    }

    fn copy_in_sync_obstacle(&self, mirror: &MirroredVolume, node: &WorkNode) -> Option<String> {
        let possible = mirror.possible_writers();
        if mirror.upgrade == Some(MirrorUpgrade::Stopping) {
            return Some("it is being upgraded".to_owned());
        } else if possible.contains(&node.id) {
            return None;
        }
        let names = (possible.iter()).filter_map(|id| Some(self.member_node(*id)?.name.clone()));
        let elsewhere = || format!("it can be mounted only on {}", enumerated(&Vec::from_iter(names)));
        Some(self.unavailability(mirror).unwrap_or_else(elsewhere))
    }

    fn folder_obstacle(&self, bound: &BoundVolume, record: &VolumeRecord, node: &WorkNode) -> Option<String> {
        if record.key.node != node.id {
            Some(format!("its data is on {}", record.node_name))
        } else if bound.creating_on.is_some() {
            Some("its folder is being created".to_owned())
        } else if record.missing {
            Some(format!(
                "its folder on {} is missing; put it back, or run: revoada volume restore {}",
                node.name,
                crate::volumes::commands::as_arguments(&record.key.namespace, &record.key.name)
            ))
        } else {
            let obstacle = self.new_mirror_obstacle(node, bound.mirror?)?;
            Some(format!("it cannot be mirrored again: {obstacle}"))
        }
    }
}
