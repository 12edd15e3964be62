//! The data that a task's templates read: its environment, its variables, and the services of its namespace.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use revoada_core::timestamp::Timestamp;
use revoada_go_template::{Evaluated, GoMap, GoValue, RENDER_TIME_MAX, format_utc};
use revoada_scheduler::{JobVariable, NamespaceService, NodeAssignment};

use crate::task::TaskContext;

/// The path of the variable that all tasks of a namespace read.
const JOBS_PATH: &str = "nomad/jobs";

/// The view of one task.
pub(super) struct TemplateSources<'a> {
    task: &'a TaskContext,
    pub assignment: &'a NodeAssignment,
    /// The paths of the variables that the task may read, its own first.
    paths: [String; 4],
    /// The variables and keys that templates asked for, and that do not exist.
    pub missing: RefCell<BTreeSet<String>>,
    /// A template has read something here, so its text may differ from one rendering to the next.
    pub is_read: Cell<bool>,
    /// The end of the time for rendering.
    pub deadline: Instant,
}

impl<'a> TemplateSources<'a> {
    pub fn new(task: &'a TaskContext, assignment: &'a NodeAssignment) -> Self {
        let job = &task.of.version.job;
        let id = if job.parent_id.is_empty() {
            &job.id
        } else {
            &job.parent_id
        };
        let of_job = format!("{JOBS_PATH}/{id}");
        let of_group = format!("{of_job}/{}", task.of.group.name);
        Self {
            task,
            assignment,
            paths: [
                format!("{of_group}/{}", task.spec.name),
                of_group,
                of_job,
                JOBS_PATH.into(),
            ],
            missing: RefCell::default(),
            is_read: Cell::default(),
            deadline: Instant::now() + RENDER_TIME_MAX,
        }
    }

    fn namespace(&self) -> &str {
        &self.task.of.allocation.job.namespace
    }

    fn wait_for(&self, name: String) {
        self.missing.borrow_mut().insert(name);
    }

    /// Returns a value of the task's environment or of the node, and never one of the node's own environment.
    pub fn env(&self, name: &str) -> Option<&str> {
        (self.task.env.get(name).or_else(|| self.task.node_values.get(name))).map(String::as_str)
    }

    pub fn required_env(&self, name: &str) -> Evaluated {
        let value = self.env(name).filter(|value| !value.is_empty()).map(GoValue::from);
        value.ok_or_else(|| format!("required environment variable {name} is empty"))
    }

    /// Returns the time of the allocation's creation. The current time would restart the task at each rendering.
    pub fn timestamp(&self, layout: Option<&GoValue>) -> Evaluated {
        let create_ns = self.task.of.allocation.create_ns;
        let text = match layout.map(GoValue::text).transpose()? {
            None => Timestamp::from_ns(create_ns).rfc3339_seconds(),
            Some("unix") => Duration::from_nanos(create_ns).as_secs().to_string(),
            Some(layout) => format_utc(create_ns, layout)?,
        };
        Ok(text.into())
    }

    /// Returns the path of `PATH` or `PATH@NAMESPACE`.
    fn own_path<'p>(&self, name: &'p str) -> Result<&'p str, String> {
        match name.split_once('@') {
            Some((_, namespace)) if namespace != self.namespace() => Err(self.refusal(name)),
            other => Ok(other.map_or(name, |(path, _)| path).trim_matches('/')),
        }
    }

    fn refusal(&self, path: &str) -> String {
        let ([task, group, job, jobs], namespace) = (&self.paths, self.namespace());
        format!(
            "Permission denied for {path:?}: this task reads only the variables {jobs}, {job}, {group} and {task} \
             of namespace {namespace:?}"
        )
    }

    fn stored(&self, path: &str) -> Option<&'a JobVariable> {
        let is_it = |variable: &&JobVariable| variable.key.name == path && variable.key.namespace == self.namespace();
        self.assignment.variables.iter().map(AsRef::as_ref).find(is_it)
    }

    pub fn variable(&self, name: &str) -> Result<Option<&'a JobVariable>, String> {
        let path = self.own_path(name)?;
        let is_allowed = self.paths.iter().any(|allowed| allowed == path);
        is_allowed.then(|| self.stored(path)).ok_or_else(|| self.refusal(path))
    }

    pub fn required_variable(&self, name: &str) -> Evaluated {
        let Some(variable) = self.variable(name)? else {
            self.wait_for(format!("the secrets in the variable {}", self.own_path(name)?));
            return Ok(GoValue::Nil);
        };
        Ok(items_of(variable))
    }

    /// Lists the variables that the task may read. With `waits`, an empty list counts as missing.
    pub fn variable_list(&self, prefix: Option<&GoValue>, waits: bool) -> Evaluated {
        let prefix = self.own_path(prefix.map_or(Ok(""), GoValue::text)?)?;
        let paths = self.paths.iter().rev().filter(|path| path.starts_with(prefix));
        let found: Vec<GoValue> = paths.filter_map(|path| self.stored(path)).map(metadata_of).collect();
        if waits && found.is_empty() {
            self.wait_for(format!("a variable whose path begins with {prefix:?}"));
        }
        Ok(GoValue::list(found))
    }

    /// Returns a key of Consul's store. `nomad/jobs/PATH/ITEM` is an item of that variable; any other key is the item with the
    /// key's whole name in the variable of the task, the group, the job or all jobs, whichever has it first.
    pub fn key(&self, key: &str) -> Result<Option<&'a str>, String> {
        let key = key.trim_start_matches('/');
        let item = match key.rsplit_once('/').filter(|_| key.starts_with("nomad/jobs/")) {
            Some((path, item)) => self.variable(path)?.and_then(|variable| variable.items.get(item)),
            None => self.paths.iter().find_map(|path| self.stored(path)?.items.get(key)),
        };
        Ok(item.map(String::as_str))
    }

    pub fn required_key(&self, key: &str) -> Evaluated {
        let value = self.key(key)?;
        match (value, key.starts_with("nomad/jobs/")) {
            (Some(_), _) => {}
            (None, true) => self.wait_for(format!("the key {key}")),
            (None, false) => self.wait_for(format!("the key {key} in the variable {}", self.paths[2])),
        }
        Ok(value.unwrap_or_default().into())
    }

    fn services(&self) -> impl Iterator<Item = &'a NamespaceService> {
        self.assignment
            .services
            .iter()
            .filter(|found| found.job.namespace == self.namespace())
    }

    /// Returns the instances for `[TAG.]NAME[@PLACE][~NEAR]`, in an order that does not depend on the assignment's.
    fn instances(&self, query: &str) -> Vec<&'a NamespaceService> {
        let query = query.split(['@', '~']).next().unwrap_or_default();
        let is_wanted = |found: &&NamespaceService| match query.strip_suffix(&found.service.name) {
            Some("") => true,
            Some(tag) => found.service.tags.iter().any(|own| tag.strip_suffix('.') == Some(own)),
            None => false,
        };
        let mut found: Vec<_> = self.services().filter(is_wanted).collect();
        found.sort_by_cached_key(|found| (&found.node_name, id_of(found)));
        found
    }

    /// Returns all instances of a service, or `COUNT KEY NAME` of them by rendezvous hashing.
    pub fn nomad_service(&self, arguments: &[GoValue]) -> Evaluated {
        let found = match arguments {
            [query] => self.instances(query.text()?),
            [count, key, query] => {
                let (mut found, key) = (self.instances(query.text()?), blake3::hash(key.text()?.as_bytes()));
                found.sort_by_cached_key(|found| {
                    *blake3::keyed_hash(key.as_bytes(), id_of(found).as_bytes()).as_bytes()
                });
                found.truncate(count.size()?);
                found
            }
            _ => return Err("expected NAME, or COUNT KEY NAME".into()),
        };
        let described = |found: &NamespaceService| {
            let mut fields = instance_fields(found, found.node.to_string());
            fields.push(("JobID", found.job.name.as_str().into()));
            fields.push(("AllocID", found.allocation.to_string().into()));
            GoValue::record(fields, None)
        };
        Ok(GoValue::List(found.into_iter().map(described).collect()))
    }

    /// Returns the healthy instances of a service, or those with the states after `|` or in the second argument.
    pub fn consul_service(&self, arguments: &[GoValue]) -> Evaluated {
        let query = arguments[0].text()?;
        let (query, states) = query.split_once('|').unwrap_or((query, "passing"));
        let states = arguments.get(1).map_or(Ok(states), GoValue::text)?;
        let described = |found: &NamespaceService| {
            let status = if found.service.healthy { "passing" } else { "critical" };
            let mut fields = instance_fields(found, found.node_name.clone());
            fields.extend([
                ("NodeID", found.node.to_string().into()),
                ("NodeAddress", found.service.address.as_str().into()),
                ("NodeMeta", GoValue::map(BTreeMap::new())),
                ("ServiceMeta", GoValue::map(BTreeMap::new())),
                ("Status", status.into()),
            ]);
            let is_wanted = states.split(',').any(|state| [status, "any"].contains(&state.trim()));
            is_wanted.then(|| GoValue::record(fields, None))
        };
        Ok(GoValue::List(
            self.instances(query).into_iter().filter_map(described).collect(),
        ))
    }

    /// Returns the names of the services, each with the tags of all its instances.
    pub fn catalog(&self) -> GoValue {
        let mut tags: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for NamespaceService { service, .. } in self.services() {
            tags.entry(&service.name)
                .or_default()
                .extend(service.tags.iter().map(String::as_str));
        }
        let described = |(name, tags): (&str, BTreeSet<&str>)| {
            let tags = GoValue::List(tags.into_iter().map(GoValue::from).collect());
            GoValue::record(vec![("Name", name.into()), ("Tags", tags)], None)
        };
        GoValue::List(tags.into_iter().map(described).collect())
    }
}

fn id_of(found: &NamespaceService) -> String {
    let service = &found.service;
    let owner = if service.task.is_empty() {
        "group"
    } else {
        &service.task
    };
    format!(
        "_nomad-task-{}-{owner}-{}-{}",
        found.allocation, service.name, service.port_label
    )
}

fn instance_fields(found: &NamespaceService, node: String) -> Vec<(&'static str, GoValue)> {
    let mut tags = found.service.tags.clone();
    tags.sort();
    vec![
        ("ID", id_of(found).into()),
        ("Name", found.service.name.as_str().into()),
        ("Node", node.into()),
        ("Address", found.service.address.as_str().into()),
        ("Port", GoValue::Int(found.service.port.into())),
        ("Datacenter", found.datacenter.as_str().into()),
        ("Tags", GoValue::strings(&tags)),
    ]
}

fn metadata_fields(variable: &JobVariable) -> Vec<(&'static str, GoValue)> {
    let index = |index: u64| GoValue::Int(i64::try_from(index).unwrap_or(i64::MAX));
    let time = |ns| {
        Timestamp::from_ns(ns)
            .rfc3339()
            .replace('T', " ")
            .replace('Z', " +0000 UTC")
            .into()
    };
    vec![
        ("Namespace", variable.key.namespace.as_str().into()),
        ("Path", variable.key.name.as_str().into()),
        ("CreateIndex", index(variable.indexes.create)),
        ("ModifyIndex", index(variable.indexes.modify)),
        ("CreateTime", time(variable.create_ns)),
        ("ModifyTime", time(variable.modify_ns)),
    ]
}

fn metadata_of(variable: &JobVariable) -> GoValue {
    GoValue::record(metadata_fields(variable), Some(&variable.key.name))
}

fn items_of(variable: &JobVariable) -> GoValue {
    let (mut entries, mut plain) = (BTreeMap::new(), BTreeMap::new());
    let (mut keys, mut tuples) = (Vec::new(), Vec::new());
    for (name, text) in &variable.items {
        let (key, value) = (GoValue::from(name.as_str()), GoValue::from(text.as_str()));
        entries.insert(
            name.clone(),
            GoValue::record(vec![("Key", key.clone()), ("Value", value.clone())], Some(text)),
        );
        tuples.push(GoValue::record(vec![("K", key.clone()), ("V", value.clone())], None));
        plain.insert(name.clone(), value);
        keys.push(key);
    }
    let mut parent = metadata_fields(variable);
    parent.push(("Items", GoValue::map(entries.clone())));
    let methods = vec![
        ("Keys", GoValue::list(keys)),
        ("Values", GoValue::List(plain.values().cloned().collect())),
        ("Tuples", GoValue::list(tuples)),
        ("ItemsMap", GoValue::map(plain)),
        ("Metadata", metadata_of(variable)),
        ("Parent", GoValue::record(parent, None)),
    ];
    GoValue::Map(Rc::new(GoMap { entries, methods }))
}
