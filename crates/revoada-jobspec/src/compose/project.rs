//! The project as a whole: its name, the services that its profiles enable, and their relations.

use std::collections::{BTreeMap, BTreeSet};

use revoada_scheduler::limits::VARIABLE_PATH_BYTES_MAX;
use revoada_scheduler::{META_ALIASES, META_DEPENDS_ON, META_GROUP_NAMES, META_IMAGE_VOLUMES, StringMap};
use serde_json::{Value, json};

use super::fields::{ComposeField, ComposeSection};
use super::limits::SERVICES_MAX;
use super::mounts::{ProjectStorage, ServiceMounts};
use super::{ComposeInput, ComposeJob, DOLLAR_KEY, container, ports, scheduling, secrets_path, variables};

/// The variable with the name of the project.
pub const NAME_VARIABLE: &str = "COMPOSE_PROJECT_NAME";

/// Returns the name that the user has set outside the Compose file. An empty one counts as none.
pub fn given_name<'a>(input: ComposeInput<'a>, variables: &'a StringMap) -> Option<&'a str> {
    let sources = [input.project_name, variables.get(NAME_VARIABLE).map(String::as_str)];
    sources.into_iter().flatten().find(|name| !name.is_empty())
}

/// Returns the name of the project, which is the id of its job.
pub fn name(input: ComposeInput<'_>, file: &Value, variables: &StringMap) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '_' | '-');
    let name = match (given_name(input, variables), file["name"].as_str()) {
        (Some(name), _) => name.to_owned(),
        (None, Some(name)) => variables::substitute(name, variables).map_err(|why| format!("name: {why}"))?,
        (None, None) => {
            let name: String = input.folder_name.to_lowercase().matches(is_allowed).collect();
            name.trim_start_matches(['_', '-']).to_owned()
        }
    };
    match name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_allowed) {
        true => Ok(name),
        false => Err(format!(
            "name: {name:?} is not a valid project name, which may contain only lower-case letters, digits, - and _; \
             set `name:`, or pass --project-name"
        )),
    }
}

/// Returns the name of a service's group and task. A dot cannot be in the path of a variable.
fn group_name(service: &str) -> String {
    service.replace('.', "-")
}

fn is_host_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.len() <= 253 && name.chars().all(is_allowed)
}

/// Translates a file whose variables are replaced. The result counts only if the file's report has no problems.
pub fn translate(input: ComposeInput<'_>, name: &str, variables: &StringMap, file: &ComposeField<'_>) -> ComposeJob {
    let top = file.section();
    // The specification keeps `version` only for old files.
    let _ = (top.get("name"), top.get("version"));
    top.refuse("include", ": `docker compose config` prints one file with everything");
    top.refuse("models", "");
    let networks = top.get("networks");
    if networks.is_set() {
        networks.warn("has no effect: all services of the project share one network, with no fixed addresses");
    }
    let services = top.get("services");
    let enabled = enabled_services(input, variables, &services);
    let relations = ServiceRelations::read(&services, &enabled);
    let mut storage = ProjectStorage::new(input, name, variables, &top);
    let volumes: Vec<_> = enabled
        .iter()
        .map(|(_, section)| storage.read_volumes(section))
        .collect();
    let (mut groups, mut secrets, mut modes) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
    for ((service, section), volumes) in enabled.iter().zip(&volumes) {
        let group_name = group_name(service);
        let path = secrets_path(name, &group_name);
        let mounts = ServiceMounts::read(&mut storage, section, volumes, service, &path);
        let ports = container::published_ports(section);
        let mut task = container::task(input, variables, section, &group_name, &ports);
        if let Some(items) = mounts.add_to(&mut task) {
            if path.len() > VARIABLE_PATH_BYTES_MAX {
                let names_max = VARIABLE_PATH_BYTES_MAX - secrets_path("", "").len();
                section.get("secrets").refuse(format!(
                    "need shorter names: those of the project and the service may have at most {names_max} characters together"
                ));
            }
            secrets.insert(path, items);
        }
        let mut group = json!({"Name": group_name, "Meta": relations.meta(service)});
        if discards_image_volumes(section) {
            group["Meta"][META_IMAGE_VOLUMES] = "discard".into();
        }
        if !ports.is_empty() {
            group["Networks"] = json!([ports::network(&ports)]);
        }
        modes.insert(scheduling::add(
            section,
            relations.is_awaited(service),
            &mut group,
            &mut task,
        ));
        group["Tasks"] = json!([task]);
        groups.push(group);
    }
    if modes.len() > 1 {
        services.refuse("`deploy.mode: global` must be set on all services or on none: move them to a separate file");
    }
    let job = json!({
        "ID": name, "Name": name, "Type": modes.first(), "Meta": {META_GROUP_NAMES: "true", DOLLAR_KEY: "$"},
        "TaskGroups": groups,
    });
    let warnings = Vec::new();
    ComposeJob { job, secrets, warnings }
}

/// Reads `x-revoada` of a service.
fn discards_image_volumes(service: &ComposeSection<'_>) -> bool {
    let rule = service.get("x-revoada").section().get("image_volumes");
    let discards = rule.parsed("keep or discard", |text| match text {
        "keep" => Some(false),
        "discard" => Some(true),
        _ => None,
    });
    discards == Some(true)
}

/// Returns the services without profiles, and those with an enabled one.
fn enabled_services<'a>(
    input: ComposeInput<'_>,
    variables: &StringMap,
    services: &ComposeField<'a>,
) -> Vec<(&'a str, ComposeSection<'a>)> {
    let mut profiles: Vec<&str> = input.profiles.iter().map(String::as_str).collect();
    if let (true, Some(listed)) = (profiles.is_empty(), variables.get("COMPOSE_PROFILES")) {
        profiles = listed.split(',').map(str::trim).collect();
    }
    let mut all = services.entries();
    all.retain(|(_, service)| {
        let own = service.child("profiles").texts();
        own.is_empty() || profiles.contains(&"*") || own.iter().any(|profile| profiles.contains(profile))
    });
    if all.is_empty() {
        services.refuse("has no service to run; --profile NAME enables those of a profile");
    } else if all.len() > SERVICES_MAX {
        services.refuse(format!("has more than {SERVICES_MAX} services"));
        all.clear();
    }
    let open = |(name, service): (&'a str, ComposeField<'a>)| {
        if !is_host_name(name) {
            service.refuse("a service name may contain only letters, digits, ., - and _");
        }
        let section = service.section();
        section.get("profiles");
        (name, section)
    };
    all.into_iter().map(open).collect()
}

/// The further names of services, and the order of their starts.
#[derive(Default)]
struct ServiceRelations<'a> {
    aliases: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// The services that each one waits for, with the conditions.
    awaited: BTreeMap<&'a str, BTreeMap<&'a str, &'static str>>,
}

impl<'a> ServiceRelations<'a> {
    fn read(all: &ComposeField<'a>, enabled: &[(&'a str, ComposeSection<'a>)]) -> Self {
        let mut relations = Self::default();
        for (name, _) in enabled {
            relations.awaited.insert(name, BTreeMap::new());
        }
        for (name, service) in enabled {
            relations.read_names(name, service);
            for link in service.get("links").items() {
                let Some(text) = link.required() else { continue };
                let (other, alias) = text.split_once(':').unwrap_or((text, text));
                relations.wait(name, other, "started", &link);
                relations.alias(other, alias, &link);
            }
            relations.read_dependencies(all, name, &service.get("depends_on"));
        }
        relations.refuse_cycles(all);
        relations
    }

    fn read_names(&mut self, name: &'a str, service: &ComposeSection<'a>) {
        self.aliases.entry(name).or_default().insert(name);
        let mut names = vec![service.get("container_name"), service.get("hostname")];
        let networks = service.get("networks");
        if networks.value.is_object() {
            for (_, network) in networks.entries() {
                let network = network.section();
                names.extend(network.get("aliases").items());
                network.ignore("ipv4_address ipv6_address", ": reach the service by its name");
                network.ignore(
                    "link_local_ips mac_address priority gw_priority driver_opts interface_name",
                    "",
                );
            }
        } else {
            networks.texts();
        }
        for field in names {
            if let Some(alias) = field.text().filter(|alias| !alias.is_empty()) {
                self.alias(name, alias, &field);
            }
        }
    }

    fn alias(&mut self, service: &'a str, alias: &'a str, field: &ComposeField<'_>) {
        if !is_host_name(alias) {
            field.refuse(format!("{alias:?} is not a host name"));
        }
        self.aliases.entry(service).or_default().insert(alias);
    }

    fn read_dependencies(&mut self, all: &ComposeField<'a>, name: &'a str, depends_on: &ComposeField<'a>) {
        if !depends_on.value.is_object() {
            for other in depends_on.texts() {
                self.wait(name, other, "started", depends_on);
            }
            return;
        }
        for (other, field) in depends_on.entries() {
            let section = field.section();
            let form = "service_started, service_healthy or service_completed_successfully";
            let condition = section.get("condition").parsed(form, |text| match text {
                "service_started" => Some("started"),
                "service_healthy" => Some("healthy"),
                "service_completed_successfully" => Some("completed"),
                _ => None,
            });
            if section.get("restart").flag() == Some(true) {
                section.ignore("restart", "");
            }
            if section.get("required").flag() == Some(false) && !self.awaited.contains_key(other) {
                continue;
            }
            if condition == Some("healthy") && all.value[other]["healthcheck"]["test"].is_null() {
                field.warn(format!(
                    "{other} has no healthcheck.test, so it is healthy as soon as it runs"
                ));
            }
            self.wait(name, other, condition.unwrap_or("started"), &field);
        }
    }

    fn wait(&mut self, name: &'a str, other: &'a str, condition: &'static str, field: &ComposeField<'_>) {
        if !self.awaited.contains_key(other) {
            return field.refuse(format!("there is no service {other:?}, or its profile is not enabled"));
        }
        self.awaited.entry(name).or_default().insert(other, condition);
    }

    /// Removes the services that can start, one after another. Those that remain wait for each other.
    fn refuse_cycles(&self, all: &ComposeField<'_>) {
        let mut waiting: BTreeSet<&str> = self.awaited.keys().copied().collect();
        let can_start =
            |name: &str, waiting: &BTreeSet<&str>| self.awaited[name].keys().all(|on| !waiting.contains(on));
        while let Some(name) = waiting.iter().copied().find(|name| can_start(name, &waiting)) {
            waiting.remove(name);
        }
        if !waiting.is_empty() {
            let names = Vec::from_iter(waiting).join(", ");
            all.refuse(format!(
                "depends_on or links form a cycle, so these never start: {names}"
            ));
        }
    }

    /// Returns true if another service waits for this one to exit.
    fn is_awaited(&self, service: &str) -> bool {
        self.awaited.values().any(|on| on.get(service) == Some(&"completed"))
    }

    fn meta(&self, service: &str) -> StringMap {
        let group = group_name(service);
        let aliases = self.aliases.get(service).into_iter().flatten();
        let aliases: Vec<&str> = aliases.copied().filter(|alias| *alias != group).collect();
        let awaited = self.awaited.get(service).into_iter().flatten();
        let awaited: Vec<String> = awaited
            .map(|(on, condition)| format!("{}:{condition}", group_name(on)))
            .collect();
        let meta = [(META_ALIASES, aliases.join(",")), (META_DEPENDS_ON, awaited.join(","))];
        let meta = meta.into_iter().filter(|(_, value)| !value.is_empty());
        meta.map(|(key, value)| (key.to_owned(), value)).collect()
    }
}
