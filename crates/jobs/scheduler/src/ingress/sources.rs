//! The `x-ports`, labels and tags of a job, in the form that [`routes_of`] reads.

use revoada_routes::{BackendPort, RouteSet, RouteSource, RoutedService, is_traefik_label, routes_of};
use serde_json::Value;

use crate::{DEFAULT_NAMESPACE, JobSpec, ServiceSpec, StringMap, TaskGroup, TaskSpec};

/// The longest label or tag in which variables are replaced.
const INTERPOLATED_BYTES_MAX: usize = 64 << 10;

/// Returns the routes that a job asks for, of which those are closed that borrow a middleware. The names of their services are
/// those of its groups.
pub fn routes_of_job(job: &JobSpec) -> RouteSet {
    routes_of(RouteSource::Services(&services_of(job)))
}

/// Returns the names in the lists of middlewares of a job's routers and chains, each with the label of its list.
pub fn named_middlewares(job: &JobSpec) -> std::collections::BTreeSet<(String, String)> {
    let mut named = std::collections::BTreeSet::new();
    for (label, list) in services_of(job).iter().flat_map(|service| &service.labels) {
        let label = label.to_ascii_lowercase();
        if label.ends_with(".middlewares") {
            named.extend(
                list.split(',')
                    .map(|name| (label.clone(), name.trim().to_ascii_lowercase())),
            );
        }
    }
    named
}

/// Returns true if a part of a job leaves its labels to another proxy.
pub(super) fn ignores_any_labels(job: &JobSpec) -> bool {
    let in_group =
        |group: &TaskGroup| group.meta.ignores_labels() || group.tasks.iter().any(|task| task.meta.ignores_labels());
    job.meta.ignores_labels() || job.task_groups.iter().any(in_group)
}

/// Returns the services of a job that have `x-ports`, labels or tags.
pub(super) fn services_of(job: &JobSpec) -> Vec<RoutedService> {
    // Each child of a periodic or parameterized job would ask for the same routes.
    if job.has_children() || !job.parent_id.is_empty() {
        return Vec::new();
    }
    let mut services = Vec::new();
    for group in &job.task_groups {
        let scope = GroupScope { job, group };
        let of_tasks = group
            .tasks
            .iter()
            .flat_map(|task| task.services.iter().map(move |one| (one, Some(task))));
        let with_tags = group.services.iter().map(|one| (one, None)).chain(of_tasks);
        services.extend(with_tags.map(|(service, task)| scope.of_tags(service, task)));
        services.extend(
            group
                .tasks
                .iter()
                .enumerate()
                .map(|(at, task)| scope.of_task(task, at == 0)),
        );
    }
    services.retain(|service| !service.labels.is_empty() || !service.ports.is_empty());
    services
}

/// Returns a name as one part of a host name.
fn host_label(name: &str) -> String {
    let name = name
        .to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    format!("{name:.63}").trim_matches('-').to_owned()
}

struct GroupScope<'a> {
    job: &'a JobSpec,
    group: &'a TaskGroup,
}

impl GroupScope<'_> {
    /// Returns the value of a variable that is the same for all allocations.
    fn variable<'a>(&'a self, name: &str, task: Option<&'a TaskSpec>) -> Option<&'a String> {
        match name {
            "NOMAD_JOB_NAME" | "JOB" => Some(&self.job.name),
            "NOMAD_JOB_ID" => Some(&self.job.id),
            "NOMAD_NAMESPACE" => Some(&self.job.namespace),
            "NOMAD_GROUP_NAME" | "TASKGROUP" => Some(&self.group.name),
            "NOMAD_TASK_NAME" | "TASK" => task.map(|task| &task.name),
            _ => {
                let key = name.strip_prefix("NOMAD_META_")?;
                let scopes = [
                    task.map(|task| task.meta.entries()),
                    Some(self.group.meta.entries()),
                    Some(self.job.meta.entries()),
                ];
                scopes.into_iter().flatten().find_map(|meta| meta.get(key))
            }
        }
    }

    /// Replaces those variables once, as a node does, and leaves the others.
    fn interpolated(&self, mut text: &str, task: Option<&TaskSpec>) -> String {
        let mut result = String::new();
        while let Some((before, rest)) = text.split_once("${").filter(|_| result.len() < INTERPOLATED_BYTES_MAX) {
            let Some((name, after)) = rest.split_once('}') else {
                break;
            };
            match self.variable(name, task) {
                Some(value) => result.extend([before, value]),
                None => result.extend([before, "${", name, "}"]),
            }
            text = after;
        }
        result + text
    }

    fn labels<'a>(&self, all: impl Iterator<Item = (&'a str, &'a str)>, task: Option<&TaskSpec>) -> StringMap {
        let is_ignored = self.job.meta.ignores_labels()
            || self.group.meta.ignores_labels()
            || task.is_some_and(|task| task.meta.ignores_labels());
        let own = all.filter(|(key, _)| !is_ignored && is_traefik_label(key));
        own.map(|(key, value)| (self.interpolated(key, task), self.interpolated(value, task)))
            .collect()
    }

    fn of_tags(&self, service: &ServiceSpec, task: Option<&TaskSpec>) -> RoutedService {
        let pairs = service.tags.iter().map(|tag| tag.split_once('=').unwrap_or((tag, "")));
        let label = Some(&service.port_label).filter(|label| !label.is_empty());
        let port = label.map(|label| {
            label
                .parse()
                .map_or_else(|_| BackendPort::Name(label.clone()), BackendPort::Number)
        });
        RoutedService {
            name: self.group.name.clone(),
            place: format!("service {:?}", service.name),
            labels: self.labels(pairs.map(|(key, value)| (key.trim(), value.trim())), task),
            declared_ports: port.into_iter().collect(),
            ..RoutedService::default()
        }
    }

    /// Describes a task with its container's labels. The first one also has the settings of its group.
    fn of_task(&self, task: &TaskSpec, is_first: bool) -> RoutedService {
        let blocks = task.config.get("labels").map_or(&[][..], |labels| match labels {
            Value::Array(blocks) => blocks,
            single => std::slice::from_ref(single),
        });
        // A job file may have numbers and booleans among them.
        let pairs = blocks.iter().filter_map(Value::as_object).flatten();
        let pairs = pairs.filter(|(key, _)| is_traefik_label(key));
        let texts: Vec<_> = pairs
            .map(|(key, value)| (key, value.as_str().map_or_else(|| value.to_string(), Into::into)))
            .collect();
        let mut labels = self.labels(
            texts.iter().map(|(key, value)| (key.as_str(), value.as_str())),
            Some(task),
        );
        let own = self.group.ingress.clone().filter(|_| is_first).unwrap_or_default();
        labels.extend(own.labels);
        let numbers = own
            .exposed
            .iter()
            .filter_map(|port| port.parse().ok())
            .map(BackendPort::Number);
        let mapped = task
            .config
            .get("ports")
            .and_then(Value::as_array)
            .filter(|_| !self.job.is_from_compose());
        let names = mapped.into_iter().flatten().filter_map(Value::as_str);
        let namespace = Some(&self.job.namespace).filter(|namespace| *namespace != DEFAULT_NAMESPACE);
        let parts = [&self.group.name, &self.job.id].into_iter().chain(namespace);
        RoutedService {
            name: self.group.name.clone(),
            place: match self.job.is_from_compose() {
                true => format!("services.{}", task.name),
                false => format!("task {:?}", task.name),
            },
            default_host: parts.map(|part| host_label(part)).collect::<Vec<_>>().join("."),
            ports: own.ports,
            proxy_protocol: own.proxy_protocol,
            labels,
            declared_ports: numbers
                .chain(names.map(|name| BackendPort::Name(name.to_owned())))
                .collect(),
        }
    }
}
