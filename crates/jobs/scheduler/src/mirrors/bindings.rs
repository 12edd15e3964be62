//! The commands for the volumes of PersistentVolumes, mirrored or not.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::limits::{MIRRORS_MAX, VOLUMES_PER_NODE_MAX};
use crate::volumes::transfers::is_plain_volume_name;
use crate::{
    BindingCommand, BoundVolume, FOLDER_ENGINE, MirrorOptions, MirroredVolume, NamespacedName, PersistentVolumeNames,
    VolumeKey, VolumeRecord, VolumeStatus, WorkId, WorkNode, WorkNodeStatus, WorkRefused, WorkState,
    engine_volume_name,
};

impl WorkState {
    pub(crate) fn run_binding_command(&mut self, command: BindingCommand) -> Result<(), WorkRefused> {
        match command {
            BindingCommand::Create {
                volume,
                owner,
                node,
                mirror,
            } => self.create_bound_volume(volume, owner, &node, mirror)?,
            BindingCommand::Bind { volume, owner } => self.bind_volume(volume, owner)?,
            BindingCommand::Release(volume) => drop(self.unbind_volume(&volume)?),
            BindingCommand::Delete(volume) => {
                let record = self.current_volume(&volume).cloned();
                if let Some((_, record)) = self.unbind_volume(&volume)?.zip(record) {
                    self.delete_volume(&record.key)?;
                }
            }
            BindingCommand::SetOutOfService(nodes) => self.set_out_of_service(nodes),
        }
        Ok(())
    }

    /// Returns the record of the data that a name stands for.
    pub fn current_volume(&self, volume: &NamespacedName) -> Option<&Arc<VolumeRecord>> {
        let records = self.volumes_named(&volume.namespace, &volume.name);
        let active = records.filter(|record| record.status == VolumeStatus::Active);
        active.min_by_key(|record| !record.is_mirrored())
    }

    /// Returns the PersistentVolume that uses a volume.
    pub fn binding_of(&self, volume: &VolumeRecord) -> Option<&Arc<BoundVolume>> {
        let bound = self.get::<BoundVolume>(&NamespacedName::new(&volume.key.namespace, &volume.key.name));
        bound.filter(|_| volume.status == VolumeStatus::Active)
    }

    /// Returns the names of the nodes on which a Pod can have a volume. They may be down, unless another one can take over.
    pub fn nodes_for_pods(&self, volume: &VolumeRecord) -> BTreeSet<String> {
        let nodes = match self.mirror_of(volume) {
            _ if self.wait_for_transfer(volume).is_some() => BTreeSet::new(),
            Some(mirror) => mirror.possible_writers(),
            None => BTreeSet::from([volume.key.node]),
        };
        let name = |node: WorkId| Some(self.member_node(node)?.name.clone());
        let deserted = self.deserted_by_pods(volume);
        nodes
            .into_iter()
            .filter_map(name)
            .filter(|name| !deserted.contains(name))
            .collect()
    }

    fn create_bound_volume(
        &mut self,
        volume: NamespacedName,
        owner: PersistentVolumeNames,
        node: &str,
        mirror: Option<MirrorOptions>,
    ) -> Result<(), WorkRefused> {
        let NamespacedName { namespace, name } = &volume;
        if !is_plain_volume_name(name) {
            let reason = format!("{name:?} is not a name for a volume; use letters, digits, '_', '.' and '-'");
            return Err(WorkRefused::Invalid(reason));
        }
        // No Pod has had a volume whose node has never confirmed it, so it may begin again elsewhere.
        let is_unmade = (self.get::<BoundVolume>(&volume)).is_some_and(|bound| bound.creating_on.is_some());
        let unmade = self.current_volume(&volume).filter(|_| is_unmade).cloned();
        if let Some(unmade) = unmade {
            self.remove::<VolumeRecord>(&unmade.key);
        }
        if self.volumes_named(namespace, name).next().is_some() {
            return self.bind_volume(volume, owner);
        }
        let node = self.node_for_new_volume(node)?;
        match mirror {
            Some(options) => self.create_bound_mirror(&volume, options, &node)?,
            None => drop(self.put(VolumeRecord {
                key: VolumeKey {
                    namespace: namespace.clone(),
                    name: name.clone(),
                    node: node.id,
                },
                node_name: node.name.clone(),
                engine: FOLDER_ENGINE.to_owned(),
                engine_name: engine_volume_name(node.id, namespace, name),
                missing: true,
                create_ns: self.now_ns(),
                ..VolumeRecord::default()
            })),
        }
        self.put(BoundVolume {
            volume,
            owner,
            mirror,
            creating_on: mirror.is_none().then_some(node.id),
            ..BoundVolume::default()
        });
        Ok(())
    }

    fn node_for_new_volume(&self, name: &str) -> Result<Arc<WorkNode>, WorkRefused> {
        let named = self.all::<WorkNode>().filter(|node| node.name == name && !node.purged);
        let problem = match named.max_by_key(|node| node.indexes.create) {
            None => "does not belong to the cluster",
            Some(node) if node.status != WorkNodeStatus::Ready => "is not responding",
            Some(node) if node.witness => "is the witness, which holds no volumes",
            Some(node) if self.volumes_on_node(node.id).count() >= VOLUMES_PER_NODE_MAX => "has too many volumes",
            Some(node) => return Ok(node.clone()),
        };
        Err(WorkRefused::Invalid(format!("the node {name} {problem}")))
    }

    fn create_bound_mirror(
        &mut self,
        volume: &NamespacedName,
        options: MirrorOptions,
        node: &WorkNode,
    ) -> Result<(), WorkRefused> {
        self.require_nodes(&volume.name, options, &[])?;
        if let Some(obstacle) = self.new_mirror_obstacle(node, options) {
            return Err(WorkRefused::Invalid(obstacle));
        }
        let mirror = self.new_mirror(volume.clone(), options, node.id);
        self.write_mirror(mirror);
        Ok(())
    }

    /// Returns the reason why a node cannot be the first writer of a new mirrored volume.
    pub(super) fn new_mirror_obstacle(&self, node: &WorkNode, options: MirrorOptions) -> Option<String> {
        if self.all::<MirroredVolume>().len() >= MIRRORS_MAX {
            return Some(format!("a cluster may have at most {MIRRORS_MAX} mirrored volumes"));
        }
        let obstacle = self.present_obstacle(node, options.size_bytes)?;
        Some(format!("the node {} {obstacle}", node.name))
    }

    fn bind_volume(&mut self, volume: NamespacedName, owner: PersistentVolumeNames) -> Result<(), WorkRefused> {
        let record = match self.current_volume(&volume) {
            Some(record) => record.clone(),
            None => self.find_volume(&volume.namespace, &volume.name, None)?.clone(),
        };
        if record.status == VolumeStatus::Deleting {
            let reason = format!("the volume {:?} is being deleted", volume.name);
            return Err(WorkRefused::Conflict(reason));
        }
        self.set_volume_status(&record, VolumeStatus::Active);
        let known = self.get::<BoundVolume>(&volume).map(|known| (**known).clone());
        self.put(BoundVolume {
            volume,
            owner,
            ..known.unwrap_or_default()
        });
        Ok(())
    }

    /// Removes a binding, and returns it.
    fn unbind_volume(&mut self, volume: &NamespacedName) -> Result<Option<Arc<BoundVolume>>, WorkRefused> {
        let bound = self.remove::<BoundVolume>(volume);
        match bound.as_ref().and_then(|bound| self.member_node(bound.holder?.node)) {
            Some(node) => Err(WorkRefused::Conflict(format!(
                "a Pod on {} still has the volume {:?} mounted",
                node.name, volume.name
            ))),
            None => Ok(bound),
        }
    }
}
