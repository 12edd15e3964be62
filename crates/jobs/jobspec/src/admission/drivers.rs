//! Validates the options of a task's driver: their names and their types.

use revoada_scheduler::TaskSpec;
use serde_json::{Map, Value};

use super::{JobFindings, is_zero};

/// The type of an option. As in HCL, a number or a boolean may stand for a string, and a string for those.
#[derive(Clone, Copy)]
enum DriverOptionKind {
    Text,
    Flag,
    Number,
    Texts,
    /// A string, or a list of them.
    Words,
    /// An object, or a list of objects.
    Blocks,
    /// Blocks in the driver `docker`, and a list of strings in `podman`.
    BlocksOrTexts,
}

/// The names of options, separated by spaces, by their type.
type DriverOptions = &'static [(DriverOptionKind, &'static str)];

const CONTAINER_OPTIONS: DriverOptions = &[
    (
        DriverOptionKind::Text,
        "image command work_dir working_dir hostname image_pull_timeout network_mode ipc_mode pid_mode uts_mode userns_mode \
         userns cgroupns runtime isolation load mac_address ipv4_address ipv6_address static_mac volume_driver cpuset_cpus \
         init_path apparmor_profile memory_reservation memory_swap shm_size os arch variant cpus",
    ),
    (
        DriverOptionKind::Flag,
        "auth_soft_fail force_pull interactive tty init readonly_rootfs cpu_hard_limit privileged advertise_ipv6_address",
    ),
    (
        DriverOptionKind::Number,
        "pids_limit memory_hard_limit cpu_cfs_period memory_swappiness oom_score_adj container_exists_attempts",
    ),
    (
        DriverOptionKind::Texts,
        "args ports dns dns_servers dns_search_domains dns_options extra_hosts cap_add cap_drop group_add security_opt \
         selinux_opts tmpfs volumes network_aliases static_ips uidmap gidmap",
    ),
    (DriverOptionKind::Words, "entrypoint"),
    (
        DriverOptionKind::Blocks,
        "auth port_map labels healthchecks mount mounts logging sysctl ulimit storage_opt pod",
    ),
    (DriverOptionKind::BlocksOrTexts, "devices"),
];

const EXEC_OPTIONS: DriverOptions = &[
    (DriverOptionKind::Text, "command pid_mode ipc_mode work_dir"),
    (DriverOptionKind::Texts, "args cap_add cap_drop"),
];

const RAW_EXEC_OPTIONS: DriverOptions = &[
    (DriverOptionKind::Text, "command work_dir"),
    (DriverOptionKind::Texts, "args"),
];

pub(super) fn check_driver(task: &TaskSpec, found: &mut JobFindings) {
    let driver = task.driver.as_str();
    let (options, required) = match driver {
        "docker" | "podman" => (CONTAINER_OPTIONS, "image"),
        "exec" => (EXEC_OPTIONS, "command"),
        "raw_exec" => (RAW_EXEC_OPTIONS, "command"),
        "" => return found.refuse(format_args!("Missing task driver")),
        _ => {
            return found.refuse(format_args!(
                "driver {driver:?} is not supported by revoada; use docker, podman, exec or raw_exec"
            ));
        }
    };
    found.require(
        task.config.get(required).is_some_and(|value| !is_zero(value)),
        format_args!("failed to parse config: Missing required argument: The argument {required:?} is required"),
    );
    for (name, value) in &task.config {
        match options
            .iter()
            .find(|(_, names)| names.split(' ').any(|known| known == name))
        {
            None => found.refuse(format_args!(
                "failed to parse config: No argument or block type is named {name:?} in the driver {driver}"
            )),
            Some(&(kind, _)) => {
                if let Some(expected) = mismatch(kind, value) {
                    found.refuse(format_args!(
                        "failed to parse config: Incorrect attribute value type: {name:?} must be {expected}"
                    ));
                }
            }
        }
    }
}

fn mismatch(kind: DriverOptionKind, value: &Value) -> Option<&'static str> {
    let is_text = |value: &Value| matches!(value, Value::String(_) | Value::Number(_) | Value::Bool(_));
    let is_texts = value.as_array().is_some_and(|items| items.iter().all(is_text));
    let is_late = value.as_str().is_some_and(|text| text.contains("${"));
    let is_number = value.is_number() || value.as_str().is_some_and(|text| text.parse::<i64>().is_ok());
    let (holds, expected) = match kind {
        DriverOptionKind::Text => (is_text(value), "a string"),
        DriverOptionKind::Flag => (
            value.is_boolean() || value == "true" || value == "false" || is_late,
            "true or false",
        ),
        DriverOptionKind::Number => (is_number || is_late, "a number"),
        DriverOptionKind::Texts => (is_texts, "a list of strings"),
        DriverOptionKind::Words => (is_texts || is_text(value), "a list of strings"),
        DriverOptionKind::Blocks => (option_blocks(value).is_some(), "a block"),
        DriverOptionKind::BlocksOrTexts => (is_texts || option_blocks(value).is_some(), "a list"),
    };
    (!holds).then_some(expected)
}

/// Returns the objects of an option that is an object or a list of objects.
pub(super) fn option_blocks(value: &Value) -> Option<Vec<&Map<String, Value>>> {
    match value {
        Value::Array(items) => items.iter().map(Value::as_object).collect(),
        _ => Some(vec![value.as_object()?]),
    }
}
