//! Refuses the settings of Nomad that no node obeys, and on which data or isolation depends.

use revoada_scheduler::{JobSpec, TaskGroup};
use serde_json::Value;

use super::{JobFindings, is_zero, items, services, text};

/// The remedy for settings about nodes that are cut off.
pub(super) const USE_EXCLUSIVE: &str = "to keep work from running twice, write `meta { exclusive = \"true\" }` instead";

/// Returns true for a field of a newer Nomad that keeps a group from running twice.
pub(super) fn forbids_second_copy(key: &str, value: &Value) -> bool {
    match key {
        "PreventRescheduleOnLost" => value == true,
        "Disconnect" => value["Replace"] == false || !is_zero(&value["StopOnClientAfter"]),
        _ => false,
    }
}

pub(super) fn check_group(group: &TaskGroup, fields: &Value, job: &JobSpec, found: &mut JobFindings) {
    for network in services::networks(group) {
        for port in network.reserved_ports.iter().chain(&network.dynamic_ports) {
            found.require(
                matches!(&*port.host_network, "" | "default" | "loopback" | "all"),
                format_args!(
                    "Port {:?}: host_network {:?} is not supported by revoada; write \"default\" for the node's main \
                     address, \"loopback\" or \"all\"",
                    port.label, port.host_network
                ),
            );
        }
    }
    found.require(
        is_zero(&fields["StopAfterClientDisconnect"]) || job.is_exclusive(group),
        format_args!("stop_after_client_disconnect is not supported by revoada; {USE_EXCLUSIVE}"),
    );
    let mode = text(&fields["Networks"][0]["Mode"]);
    for (task, of_task) in group.tasks.iter().zip(items(&fields["Tasks"])) {
        let (name, driver) = (&task.name, task.driver.as_str());
        found.require(
            !(matches!(mode, "bridge" | "none") && matches!(driver, "exec" | "raw_exec")),
            format_args!(
                "Task {name:?}: {driver} always has the node's network, so the mode {mode:?} cannot isolate it; use a \
                 container, or the mode \"host\""
            ),
        );
        let mut mounts = items(&of_task["VolumeMounts"]).iter();
        found.require(
            mounts.all(|mount| matches!(text(&mount["PropagationMode"]), "" | "private")),
            format_args!(
                "Task {name:?}: propagation_mode is not supported by revoada; use a bind mount with \
                 bind_options.propagation"
            ),
        );
    }
    let volumes = fields["Volumes"].as_object().into_iter().flatten();
    for (name, volume) in volumes.filter(|(_, volume)| volume["Type"] == "host") {
        let access = text(&volume["AccessMode"]);
        let limits_writers = access.ends_with("reader-only") || access.ends_with("single-writer");
        found.require(
            !limits_writers || volume["ReadOnly"] == true,
            format_args!(
                "Volume {name:?}: access_mode {access:?} is not supported by revoada; remove it, or set read_only"
            ),
        );
        let options = &volume["MountOptions"];
        let mut blocks = items(options).iter().chain([options]);
        found.require(
            blocks.all(|block| is_zero(&block["MountFlags"]) && is_zero(&block["mount_flags"])),
            format_args!(
                "Volume {name:?}: mount_flags is not supported by revoada; mount the path with them on the node"
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use crate::admission::tests::{TARGET, job_of};
    use crate::admit_job;

    #[test]
    fn a_protection_that_no_node_obeys_is_refused() {
        let cases = r#"group {"Networks": [{"DynamicPorts": [{"Label": "a", "HostNetwork": "vpn"}]}]} => host_network "vpn"
            group {"Networks": [{"Mode": "none"}], "Tasks": [{"Name": "t", "Driver": "exec", "Config": {"command": "x"}}]} => node's network
            group {"Disconnect": {"Replace": false}} => Disconnect is not supported
            group {"StopAfterClientDisconnect": 1000000000} => stop_after_client_disconnect
            group {"Volumes": {"v": {"Type": "host", "Source": "v", "AccessMode": "single-node-reader-only"}}} => access_mode
            group {"Volumes": {"v": {"Type": "host", "Source": "v", "MountOptions": {"MountFlags": ["ro"]}}}} => mount_flags"#;
        for (line, problem) in cases.lines().map(|case| case.trim().split_once(" => ").unwrap()) {
            let problems = admit_job(job_of(line), TARGET).unwrap_err().problems.concat();
            assert!(problems.contains(problem), "{line}: {problems}");
        }
    }
}
