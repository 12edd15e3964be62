//! Warns of valid settings that would not do what they say.
//!
//! No data and no isolation depends on them. The settings on which some does are refused in `protections.rs`.

use revoada_scheduler::{TaskGroup, TaskSpec};
use serde_json::{Map, Value};

use super::drivers::option_blocks;
use super::{JobFindings, is_zero, items, text};

/// The options of containers that no node reads.
const UNREAD_OPTIONS: [&str; 3] = ["logging", "advertise_ipv6_address", "container_exists_attempts"];

/// The fields of a service that are not registered, with their names in a job file.
const UNREGISTERED_FIELDS: [(&str, &str); 4] = [
    ("Meta", "meta"),
    ("CanaryMeta", "canary_meta"),
    ("TaggedAddresses", "tagged_addresses"),
    ("EnableTagOverride", "enable_tag_override"),
];

/// Describes the tokens of a job, which are removed before it is stored.
pub(super) fn dropped_tokens(job: &Value) -> impl Iterator<Item = String> {
    let tokens = [("ConsulToken", "consul_token"), ("VaultToken", "vault_token")].into_iter();
    let given = tokens.filter(|(key, _)| !is_zero(&job[key]));
    given.map(|(_, name)| format!("{name} has no effect"))
}

pub(super) fn check_group(group: &TaskGroup, fields: &Value, found: &mut JobFindings) {
    let name = &group.name;
    let of_tasks = items(&fields["Tasks"]).iter().map(|task| &task["Resources"]);
    for network in of_tasks.chain([fields]).flat_map(|owner| items(&owner["Networks"])) {
        for key in ["MBits", "Device", "CIDR", "IP"]
            .into_iter()
            .filter(|key| !is_zero(&network[key]))
        {
            found.warn(format_args!(
                "Group {name:?}: {} of a network has no effect",
                key.to_lowercase()
            ));
        }
    }
    check_services(&fields["Services"], found);
    for (task, of_task) in group.tasks.iter().zip(items(&fields["Tasks"])) {
        for setting in settings_of_task(task, of_task, &fields["Networks"][0]) {
            found.warn(format_args!("Task {:?}: {setting}", task.name));
        }
        check_services(&of_task["Services"], found);
    }
}

/// Describes the settings that a task's driver ignores, among its own and those of its group's `network`.
fn settings_of_task(task: &TaskSpec, fields: &Value, network: &Value) -> Vec<String> {
    let mut settings = Vec::new();
    let is_set = |option: &&str| task.config.get(*option).is_some_and(|value| !is_zero(value));
    let asks_for_network = !is_zero(&network["Hostname"]) || !is_zero(&network["DNS"]);
    if asks_for_network && matches!(&*task.driver, "exec" | "raw_exec") {
        let driver = &task.driver;
        settings.push(format!(
            "{driver} has the node's network; the group's hostname and dns have no effect"
        ));
    }
    if !is_zero(&fields["Resources"]["Cores"]) {
        settings.push("cores reserves their MHz, but does not pin the task to them".to_owned());
    }
    if items(&fields["Templates"])
        .iter()
        .any(|template| !is_zero(&template["VaultGrace"]))
    {
        settings.push("vault_grace has no effect".to_owned());
    }
    let unread = UNREAD_OPTIONS.into_iter().filter(is_set);
    settings.extend(unread.map(|option| format!("{option} has no effect")));
    let of_platform = ["os", "variant"]
        .into_iter()
        .filter(is_set)
        .filter(|_| !is_set(&"arch"));
    settings.extend(of_platform.map(|option| format!("{option} has no effect without arch")));
    if uses_volume_plugin(&task.config) {
        settings.push(
            "volume plugins are not supported, and a task with such a volume fails; use a host volume".to_owned(),
        );
    }
    settings
}

fn uses_volume_plugin(config: &Map<String, Value>) -> bool {
    fn blocks<'a>(block: &'a Map<String, Value>, name: &str) -> Vec<&'a Map<String, Value>> {
        block.get(name).and_then(option_blocks).unwrap_or_default()
    }
    let is_plugin = |driver: Option<&Value>| !matches!(driver.map_or("", text), "" | "local");
    let mounts = ["mount", "mounts"].into_iter().flat_map(|name| blocks(config, name));
    let options = mounts.flat_map(|mount| blocks(mount, "volume_options"));
    let mut drivers = options.flat_map(|options| blocks(options, "driver_config"));
    let has_options = |driver| blocks(driver, "options").iter().any(|options| !options.is_empty());
    is_plugin(config.get("volume_driver")) || drivers.any(|driver| is_plugin(driver.get("name")) || has_options(driver))
}

fn check_services(services: &Value, found: &mut JobFindings) {
    for service in items(services) {
        let (name, checks) = (text(&service["Name"]), items(&service["Checks"]));
        let mut warn = |setting: &str| found.warn(format_args!("Service {name:?}: {setting} has no effect"));
        for (_, setting) in UNREGISTERED_FIELDS.iter().filter(|(key, _)| !is_zero(&service[key])) {
            warn(setting);
        }
        let mut modes = checks.iter().chain([service]).map(|owner| text(&owner["AddressMode"]));
        if modes.any(|mode| !matches!(mode, "" | "auto" | "host")) {
            warn("an address_mode other than \"host\"");
        }
        if checks
            .iter()
            .any(|check| check["CheckRestart"]["IgnoreWarnings"] == true)
        {
            warn("ignore_warnings of check_restart");
        }
    }
}
