//! The environment of a task, and its `config` with `${…}` replaced.
//!
//! There are four layers: Nomad's variables, the metadata, the task's `env`, and its templates. The values of a layer
//! see only those below it. Rejected: entries of `env` that see each other, whose result would depend on their order.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use revoada_scheduler::{StringMap, TaskSpec};
use serde_json::Value;

use crate::processes::DEFAULT_PATH;
use crate::task::{AllocationContext, TaskContext};

/// The most text that replaced variables may add to one task.
const GROWTH_BYTES_MAX: usize = 4 << 20;

/// Returns a name that a shell can read, as far as Nomad makes it one.
fn clean(name: &str) -> String {
    name.replace(|letter: char| !letter.is_ascii_alphanumeric() && letter != '.', "_")
}

/// Returns the port inside a container that the old option `port_map` gives a label.
fn mapped_port(spec: &TaskSpec, label: &str) -> Option<u64> {
    let map = spec.config.get("port_map")?;
    let maps = map.as_array().map_or(std::slice::from_ref(map), Vec::as_slice);
    maps.iter().find_map(|map| map.get(label)?.as_u64())
}

fn port_variables(of: &AllocationContext, spec: &TaskSpec, variables: &mut StringMap) {
    for port in &of.allocation.ports {
        let ip = match port.host_ip.parse().unwrap_or(of.settings.address.get()) {
            // Services and checks use the node's address, so the task has to listen on that family.
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) if of.settings.address.get().is_ipv6() => Ipv6Addr::UNSPECIFIED.into(),
            ip => ip,
        };
        let address = SocketAddr::new(ip, port.value).to_string();
        let inside = if port.to == 0 { port.value } else { port.to };
        let inside = mapped_port(spec, &port.label).unwrap_or(inside.into()).to_string();
        let values = [
            ("IP", ip.to_string()),
            ("HOST_IP", ip.to_string()),
            ("PORT", inside.clone()),
            ("ALLOC_PORT", inside),
            ("HOST_PORT", port.value.to_string()),
            ("ADDR", address.clone()),
            ("HOST_ADDR", address),
        ];
        variables.extend(values.map(|(kind, value)| (format!("NOMAD_{kind}_{}", port.label), value)));
    }
}

/// Returns Nomad's variables of a task, without its metadata.
fn nomad_variables(of: &AllocationContext, spec: &TaskSpec, has_own_root: bool) -> StringMap {
    let (allocation, job) = (&of.allocation, &of.version.job);
    let folder = of.folder.join(&spec.name);
    let seen = |parent: &Path, name| {
        if has_own_root { Path::new("/") } else { parent }
            .join(name)
            .display()
            .to_string()
    };
    let reserved = allocation.reserved.get(&spec.name);
    let values = [
        ("ALLOC_ID", allocation.id.to_string()),
        ("SHORT_ALLOC_ID", allocation.id.short()),
        ("ALLOC_NAME", allocation.name()),
        ("ALLOC_INDEX", allocation.index.to_string()),
        ("ALLOC_DIR", seen(&of.folder, "alloc")),
        ("TASK_DIR", seen(&folder, "local")),
        ("SECRETS_DIR", seen(&folder, "secrets")),
        ("TASK_NAME", spec.name.clone()),
        ("GROUP_NAME", allocation.group.clone()),
        ("JOB_ID", job.id.clone()),
        ("JOB_NAME", job.name.clone()),
        ("JOB_PARENT_ID", job.parent_id.clone()),
        ("NAMESPACE", job.namespace.clone()),
        ("REGION", of.settings.region.clone()),
        ("DC", of.settings.datacenter.clone()),
        ("PARENT_CGROUP", crate::cgroups::PARENT.to_owned()),
        (
            "CPU_LIMIT",
            reserved.map_or(spec.resources.cpu_mhz, |own| own.cpu_mhz).to_string(),
        ),
        ("MEMORY_LIMIT", spec.resources.memory_mb.to_string()),
    ];
    let highest =
        (spec.resources.memory_max_mb > 0).then(|| ("MEMORY_MAX_LIMIT", spec.resources.memory_max_mb.to_string()));
    let given = values.into_iter().chain(highest).filter(|(_, value)| !value.is_empty());
    let mut variables = given.map(|(name, value)| (format!("NOMAD_{name}"), value)).collect();
    port_variables(of, spec, &mut variables);
    variables
}

/// A task whose environment is being built.
struct ContextBuilder {
    task: TaskContext,
    growth_bytes: usize,
}

impl ContextBuilder {
    fn replace(&mut self, text: &str) -> String {
        if self.growth_bytes > GROWTH_BYTES_MAX {
            return text.to_owned();
        }
        let replaced = self.task.interpolate(text);
        self.growth_bytes += replaced.len().saturating_sub(text.len());
        replaced
    }

    /// Adds Nomad's variables. `${…}` also finds them by their own names, such as `NOMAD_PORT_admin-ui`.
    fn add_own(&mut self, variables: StringMap) {
        for (name, value) in variables {
            let cleaned = clean(&name);
            if cleaned != name {
                Arc::make_mut(&mut self.task.node_values).insert(name, value.clone());
            }
            self.task.env.insert(cleaned, value);
        }
    }

    /// Replaces the variables in the strings of a value. Only the keys of labels have any: other keys decide on
    /// permissions.
    fn replace_in(&mut self, value: &mut Value, in_keys: bool) {
        match value {
            Value::String(text) => *text = self.replace(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.replace_in(item, in_keys)),
            Value::Object(fields) => {
                for (key, mut field) in std::mem::take(fields) {
                    self.replace_in(&mut field, false);
                    fields.insert(if in_keys { self.replace(&key) } else { key }, field);
                }
            }
            _ => {}
        }
    }
}

/// Returns a task as its driver sees it.
///
/// # Errors
/// Its variables make it too large.
pub(crate) fn task_context(
    of: &Arc<AllocationContext>,
    spec: &TaskSpec,
    has_own_root: bool,
    mut node_values: StringMap,
    template_env: &StringMap,
) -> Result<TaskContext, String> {
    let address = of.allocation.address.map_or(of.settings.address.get(), IpAddr::V4);
    node_values.insert(revoada_scheduler::ADDRESS_VALUE.to_owned(), address.to_string());
    let task = TaskContext {
        of: Arc::clone(of),
        spec: spec.clone(),
        folder: of.folder.join(&spec.name),
        env: StringMap::new(),
        node_values: Arc::new(node_values),
    };
    let mut builder = ContextBuilder { task, growth_bytes: 0 };
    builder.add_own(nomad_variables(of, spec, has_own_root));
    // A container has the search path of its image.
    if matches!(spec.driver.as_str(), "raw_exec" | "exec") {
        let path = std::env::var("PATH").ok().filter(|_| !has_own_root);
        builder.add_own([("PATH".to_owned(), path.unwrap_or_else(|| DEFAULT_PATH.to_owned()))].into());
    }
    let mut meta = StringMap::new();
    let job = &of.version.job;
    let optional = job
        .parameterized_job
        .iter()
        .flat_map(|parameters| &parameters.meta_optional);
    let absent = optional.map(|key| (key, ""));
    let shared = job.meta.entries().iter().chain(of.group.meta.entries());
    let given = shared.chain(spec.meta.for_environment());
    for (key, value) in absent.chain(given.map(|(key, value)| (key, value.as_str()))) {
        let value = builder.replace(value);
        meta.extend([key.to_uppercase(), key.clone()].map(|key| (format!("NOMAD_META_{key}"), value.clone())));
    }
    builder.add_own(meta);
    let own: Vec<_> = spec
        .env
        .iter()
        .map(|(name, value)| (name.replace('=', "_"), builder.replace(value)))
        .collect();
    builder.task.env.extend(own);
    builder.task.env.extend(template_env.clone());
    for (key, mut value) in std::mem::take(&mut builder.task.spec.config) {
        builder.replace_in(&mut value, key == "labels");
        builder.task.spec.config.insert(key, value);
    }
    if builder.growth_bytes > GROWTH_BYTES_MAX {
        return Err(format!(
            "`${{…}}` adds more than {} MiB to the task's env and config: put large values into a template",
            GROWTH_BYTES_MAX >> 20
        ));
    }
    Ok(builder.task)
}
