//! The copy of a job under another name or in another namespace, which shares no volume, network, route or port with it.
//!
//! The copy is made of the stored job, because the cluster does not have a job's files. Names that begin with that of the job get
//! that of the copy, as they would if its Compose file were deployed under that name. So a later deploy continues with the
//! copy's data. A job that cannot be kept apart from its copy is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::slice::IterMut;

use revoada_core::text::enumerated;
use revoada_routes::is_traefik_label;
use serde_json::{Value, json};

use super::commands::{GroupMounts, as_arguments};
use super::data_claims::{ALLOCATION_INDEX, NAMED_VOLUME, data_patterns};
use super::job_restores::COPY_AUTHOR;
use super::transfers::is_plain_volume_name;
use crate::jobs::submissions::edited;
use crate::nodes::assignments::{JOB_VARIABLES, reads_services, variable_paths};
use crate::{
    Allocation, ImageFolder, JobDocument, JobRecord, JobRegistration, JobSpec, JobVariable, JobVersion, MetaEntry,
    MirrorOptions, NamespacedName, SingleInstances, StringMap, TaskGroup, VolumeOwner, VolumeRecord, VolumeStatus,
    WorkOutcome, WorkRefused, WorkState, is_volume_name,
};

/// The copy of a job, which is not stored yet.
#[derive(Debug, Clone)]
pub struct JobCopy {
    /// The copy.
    pub job: JobDocument,
    original: JobDocument,
    /// The items of its variables, by path.
    variables: BTreeMap<String, StringMap>,
}

/// The volume of a copy that gets the files of one of the original.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiedVolume {
    /// Its name, in the copy's namespace.
    pub name: String,
    /// Its owner, by which the copy finds the volume of an image.
    pub owner: VolumeOwner,
}

/// Returns the names of the volumes that a job mounts, with their variables.
fn volume_patterns<'a>(groups: impl IntoIterator<Item = &'a TaskGroup>) -> BTreeSet<String> {
    let entries = groups.into_iter().flat_map(data_patterns);
    let names = entries.filter_map(|entry| entry.strip_prefix(NAMED_VOLUME).map(str::to_owned));
    names.collect()
}

fn network_names(job: &JobSpec) -> BTreeSet<String> {
    let networks = job.task_groups.iter().flat_map(|group| job.networks_of(group));
    networks.map(|network| network.name).collect()
}

/// Returns the items of a list, or the one that stands for it.
fn items_mut<'a>(owner: &'a mut Value, field: &str) -> IterMut<'a, Value> {
    match owner.get_mut(field) {
        None | Some(Value::Null) => IterMut::default(),
        Some(Value::Array(items)) => items.iter_mut(),
        Some(single) => std::slice::from_mut(single).iter_mut(),
    }
}

/// Turns the fixed ports of a group or a task into dynamic ones. Their numbers in the containers stay.
fn draw_ports(owner: &mut Value) {
    for network in items_mut(owner, "Networks") {
        let mut ports = Vec::from_iter(items_mut(network, "ReservedPorts").map(Value::take));
        if ports.is_empty() {
            continue;
        }
        for port in &mut ports {
            let number = std::mem::replace(&mut port["Value"], json!(0));
            if port["To"].as_i64().is_none_or(|to| to <= 0) {
                port["To"] = number;
            }
        }
        ports.extend(items_mut(network, "DynamicPorts").map(Value::take));
        network["ReservedPorts"] = Value::Null;
        network["DynamicPorts"] = ports.into();
    }
}

/// Makes the names and the JSON of a copy.
struct CopyTranslation<'a> {
    original: &'a JobSpec,
    copy: NamespacedName,
}

impl CopyTranslation<'_> {
    fn is_in_same_namespace(&self) -> bool {
        self.original.namespace == self.copy.namespace
    }

    /// Returns the copy's name for a volume or a network.
    fn renamed(&self, name: &str) -> String {
        let rest = name.strip_prefix(self.original.id.as_str());
        match rest.filter(|rest| rest.starts_with('_')) {
            Some(rest) => format!("{}{rest}", self.copy.name),
            // With `_`, the external volume `db` would get the same name as the project's `shop_db`.
            None if self.is_in_same_namespace() => format!("{}-{name}", self.copy.name),
            None => name.to_owned(),
        }
    }

    /// Returns the reason why a group cannot be kept apart from its copy.
    fn obstacle(&self, group: &TaskGroup) -> Option<String> {
        let (service, entries) = (&group.name, data_patterns(group));
        let host_volumes = group.volumes.values().filter(|volume| !volume.read_only);
        let paths = entries.iter().filter(|entry| !entry.starts_with(NAMED_VOLUME));
        let paths = Vec::from_iter(paths.chain(host_volumes.map(|volume| &volume.source)).cloned());
        let has_variable = |entry: &&String| entry.replace(ALLOCATION_INDEX, "").contains("${");
        let is_on_host = group.tasks.iter().any(|task| {
            let mode = task.config.get("network_mode").and_then(Value::as_str);
            !matches!(task.driver.as_str(), "docker" | "podman")
                || !matches!(mode, None | Some("" | "bridge" | "default" | "none"))
        });
        let is_of_job_file = !self.original.is_from_compose() && !group.meta.is_pod;
        if !paths.is_empty() {
            Some(format!(
                "{service:?} writes to the host path {}, and its copy would write there too; put that data into a volume",
                enumerated(&paths)
            ))
        } else if let Some(share) = group.written_shares().first() {
            Some(format!(
                "{service:?} writes to the network share {share}, and its copy would write there too; put that data into a \
                 volume without driver_opts"
            ))
        } else if let Some(entry) = entries.iter().find(has_variable) {
            Some(format!(
                "only its node knows the name of the volume {:?} of {service:?}; write that name without variables",
                entry.trim_start_matches(NAMED_VOLUME)
            ))
        } else if is_on_host {
            Some(format!(
                "{service:?} runs outside the networks of containers, so its copy would share its ports"
            ))
        } else if is_of_job_file && self.is_in_same_namespace() && reads_services(group) {
            Some(format!(
                "a template of {service:?} may look up services, and would find those of the original; use --to-namespace"
            ))
        } else {
            None
        }
    }

    fn edit_job(&self, job: &mut Value) {
        job["Namespace"] = self.copy.namespace.as_str().into();
        if self.copy.name != self.original.id {
            job["ID"] = self.copy.name.as_str().into();
            job["Name"] = self.copy.name.as_str().into();
        }
        for (json, group) in items_mut(job, "TaskGroups").zip(&self.original.task_groups) {
            self.edit_group(json, group);
        }
    }

    fn edit_group(&self, json: &mut Value, group: &TaskGroup) {
        if group.ingress.is_some() {
            json["Ingress"] = Value::Null;
        }
        draw_ports(json);
        self.edit_services(json);
        // The group keeps all its names, because the settings of the others may have any of them.
        let mut networks = self.original.networks_of(group);
        if self.copy.name != self.original.id && !networks.is_empty() {
            for network in &mut networks {
                network.name = self.renamed(&network.name);
            }
            json["Connectivity"]["Networks"] = json!(networks);
        }
        if self.is_in_same_namespace() && group.pod_identity().is_some() {
            // The original's Services select by them.
            json["Connectivity"]["Pod"]["Labels"] = json!({});
        }
        let mirrors = group.meta.valid_mirrors();
        let mirrors: BTreeMap<String, MirrorOptions> =
            mirrors.map(|(name, options)| (self.renamed(name), *options)).collect();
        MetaEntry::Mirrors(&mirrors).write_to(json);
        for task in items_mut(json, "Tasks") {
            self.edit_services(task);
            self.edit_templates(task);
            if let Some(resources) = task.get_mut("Resources") {
                draw_ports(resources);
            }
            if let Some(config) = task.get_mut("Config") {
                self.edit_config(config);
            }
        }
    }

    /// Removes the routes from the services of a group or a task. Those who look for the original must not find the copy.
    fn edit_services(&self, owner: &mut Value) {
        let prefix = self.copy.name.replace(['_', '.'], "-");
        for service in items_mut(owner, "Services") {
            if self.is_in_same_namespace() {
                service["Name"] = format!("{prefix}-{}", service["Name"].as_str().unwrap_or_default()).into();
            }
            for field in ["Tags", "CanaryTags"] {
                if let Some(tags) = service.get_mut(field).and_then(Value::as_array_mut) {
                    tags.retain(|tag| !is_traefik_label(tag.as_str().unwrap_or_default().trim()));
                }
            }
        }
    }

    /// Points a task's templates at the copy's variables. A task can read only those of its own job.
    fn edit_templates(&self, task: &mut Value) {
        let [old, new] = [&self.original.id, &self.copy.name].map(|job| format!("\"{JOB_VARIABLES}/{job}"));
        for template in items_mut(task, "Templates") {
            if let Some(Value::String(text)) = template.get_mut("EmbeddedTmpl") {
                for end in ['/', '"'] {
                    *text = text.replace(&format!("{old}{end}"), &format!("{new}{end}"));
                }
            }
        }
    }

    /// Renames the volumes of a container, and removes the routes from its labels.
    fn edit_config(&self, config: &mut Value) {
        for option in ["mount", "mounts"] {
            for mount in items_mut(config, option) {
                let is_volume = matches!(mount["type"].as_str(), None | Some("" | "volume"));
                if let Some(Value::String(source)) = mount.get_mut("source")
                    && is_volume
                    && !source.is_empty()
                {
                    *source = self.renamed(source);
                }
            }
        }
        let has_driver = config["volume_driver"]
            .as_str()
            .is_some_and(|driver| !driver.is_empty());
        for bind in items_mut(config, "volumes").filter(|_| has_driver) {
            let parts = bind.as_str().and_then(|text| text.split_once(':'));
            if let Some((source, rest)) = parts.filter(|(source, _)| is_volume_name(source)) {
                *bind = format!("{}:{rest}", self.renamed(source)).into();
            }
        }
        for labels in items_mut(config, "labels").filter_map(Value::as_object_mut) {
            labels.retain(|key, _| !is_traefik_label(key));
        }
    }
}

impl JobCopy {
    /// Returns the copy's volume for one of the original.
    ///
    /// # Errors
    /// It is the volume of an image, and its record does not say of which task and folder.
    pub fn volume_for(&self, volume: &VolumeRecord) -> Result<CopiedVolume, WorkRefused> {
        let translation = CopyTranslation {
            original: &self.original,
            copy: self.job.key(),
        };
        let name = match &volume.image {
            None => {
                let mut mounted = volume_patterns(&self.original.task_groups).into_iter();
                let spelled = mounted.find(|name| volume.has_name(name));
                translation.renamed(spelled.as_ref().unwrap_or(&volume.key.name))
            }
            Some(_) if self.job.id == self.original.id => volume.key.name.clone(),
            Some(_) => self.name_of_image_volume(volume).ok_or_else(|| {
                WorkRefused::Invalid(format!(
                    "the backup does not say where the volume {:?} of an image belongs; choose a newer backup, or use \
                     --to-namespace without --as",
                    volume.key.name
                ))
            })?,
        };
        let owner = VolumeOwner {
            job: self.job.id.clone(),
            image: volume.image.clone(),
        };
        Ok(CopiedVolume { name, owner })
    }

    fn name_of_image_volume(&self, volume: &VolumeRecord) -> Option<String> {
        let owner = volume.image.as_ref()?;
        let instance_of = |job: &JobSpec| Allocation {
            job: job.key(),
            group: owner.group.clone(),
            index: owner.index,
            ..Allocation::default()
        };
        let tasks = self.original.group(&owner.group)?.tasks.iter();
        let mut folders = tasks.map(|task| ImageFolder {
            task: task.name.clone(),
            folder: owner.folder.clone(),
        });
        let folder = folders.find(|folder| folder.volume_name(&instance_of(&self.original)) == volume.key.name)?;
        Some(folder.volume_name(&instance_of(&self.job)))
    }

    /// Returns the paths of its variables that exist already with other items. Those stay as they are.
    pub fn prepared_variables(&self, state: &WorkState) -> Vec<String> {
        let differing = self.variables.iter().filter(|&(path, items)| {
            let present = state.get::<JobVariable>(&NamespacedName::new(&self.job.namespace, path));
            present.is_some_and(|present| present.items != *items)
        });
        differing.map(|(path, _)| path.clone()).collect()
    }
}

impl WorkState {
    /// Makes the copy of a job's newest version. [`WorkCommand::CreateCopy`](crate::WorkCommand::CreateCopy) stores it.
    ///
    /// # Errors
    /// The job does not exist or cannot be kept apart from a copy, or the copy or one of its volumes exists.
    pub fn plan_copy(&self, job: &NamespacedName, copy: &NamespacedName) -> Result<JobCopy, WorkRefused> {
        let NamespacedName { namespace, name } = job;
        let missing = || WorkRefused::NotFound(format!("there is no job {name:?} in the namespace {namespace:?}"));
        let original = &self.newest_version(job).ok_or_else(missing)?.job;
        let translation = CopyTranslation {
            original,
            copy: copy.clone(),
        };
        let obstacle = if !original.parent_id.is_empty() {
            Some(format!("it was launched by {:?}; copy that job", original.parent_id))
        } else if copy.name != *name && !is_plain_volume_name(&copy.name) {
            Some(format!(
                "{:.200?} is not a name for a job; use letters, digits, '_', '.' and '-'",
                copy.name
            ))
        } else {
            let mut groups = original.task_groups.iter();
            groups.find_map(|group| translation.obstacle(group))
        };
        if let Some(obstacle) = obstacle {
            return Err(WorkRefused::Invalid(format!(
                "the job {name:?} cannot be copied: {obstacle}"
            )));
        }
        let copied = edited(original, |json| translation.edit_job(json))?;
        if let Some(conflict) = self.conflict_of_copy(original, &copied) {
            return Err(WorkRefused::Conflict(conflict));
        }
        let (own, groups) = (format!("{JOB_VARIABLES}/{name}"), original.task_groups.iter());
        let variables = groups.flat_map(|group| variable_paths(original, group));
        let variables = variables.filter_map(|path| {
            let items = &self.get::<JobVariable>(&NamespacedName::new(namespace, &path))?.items;
            let rest = path.strip_prefix(&own)?;
            Some((format!("{JOB_VARIABLES}/{}{rest}", copy.name), items.clone()))
        });
        Ok(JobCopy {
            job: copied,
            original: original.clone(),
            variables: variables.collect(),
        })
    }

    /// Returns the reason why a copy, or one of its volumes or networks, would not be new.
    fn conflict_of_copy(&self, original: &JobSpec, copy: &JobSpec) -> Option<String> {
        let (namespace, name) = (&copy.namespace, &copy.id);
        if self.get::<JobRecord>(&copy.key()).is_some() {
            return Some(format!(
                "the job {name:?} exists in the namespace {namespace:?}; choose another name with --as"
            ));
        }
        let groups = Vec::from_iter(copy.task_groups.iter().map(|group| GroupMounts::new(copy, group)));
        let mut volumes = self.volumes_in(namespace);
        if let Some(volume) = volumes.find(|volume| groups.iter().any(|group| group.uses(volume))) {
            let name = &volume.key.name;
            return Some(match volume.status {
                VolumeStatus::Deleting => format!("the volume {name:?} is still being deleted; try again in a moment"),
                _ => format!(
                    "the copy needs a new volume {name:?}, and that exists; choose another name or namespace, or run: \
                     revoada volume delete {}",
                    as_arguments(namespace, name)
                ),
            });
        }
        let patterns = volume_patterns(&copy.task_groups);
        let of_others = volume_patterns(self.mounts_in(namespace).iter().map(|mounts| mounts.group));
        if let Some(shared) = patterns.intersection(&of_others).next() {
            return Some(format!(
                "the copy needs a new volume {shared:?}, and another job mounts that; choose another name or namespace"
            ));
        }
        let (old, new) = (network_names(original), network_names(copy));
        let is_apart = patterns.len() == volume_patterns(&original.task_groups).len()
            && old.len() == new.len()
            && (original.namespace != *namespace || old.is_disjoint(&new));
        (!is_apart).then(|| format!("a volume or a network of the job is named after {name:?}; choose another name"))
    }

    /// Stores a copy with its variables, and stops it before anything is placed. A rollback starts it.
    pub(crate) fn create_copy(&mut self, copy: JobCopy) -> Result<WorkOutcome, WorkRefused> {
        let key = copy.job.key();
        self.register(JobRegistration {
            job: copy.job,
            enforce_index: Some(0),
            create_namespace: true,
            author: COPY_AUTHOR.to_owned(),
            ..JobRegistration::default()
        })?;
        // The copy runs no resource, from which the rule would follow.
        if self
            .newest_version(&copy.original.key())
            .map(|original| original.single)
            == Some(SingleInstances::All)
        {
            let version = self.newest_for(&key)?;
            self.put(JobVersion {
                single: SingleInstances::All,
                ..(*version).clone()
            });
        }
        for (path, items) in copy.variables {
            let variable = NamespacedName::new(&key.namespace, path);
            if self.get::<JobVariable>(&variable).is_none() {
                self.put_variable(variable, items, None)?;
            }
        }
        Ok(self.deregister(&key, false, false, COPY_AUTHOR.to_owned()))
    }
}
