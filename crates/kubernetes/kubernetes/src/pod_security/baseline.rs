//! The level `baseline` of upstream's Pod Security Standards (k8s.io/pod-security-admission, `policy/check_*.go`).
//!
//! It only finds the namespaces that `upgrade finish` has to label. The API server enforces the level.

use serde_json::Value;

const CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
const SELINUX_TYPES: [&str; 4] = [
    "container_t",
    "container_init_t",
    "container_kvm_t",
    "container_engine_t",
];
const SYSCTLS: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];
const APPARMOR_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns true if a string is absent, empty or one of `allowed`.
fn is_among(value: &Value, allowed: &[&str]) -> bool {
    value
        .as_str()
        .is_none_or(|text| text.is_empty() || allowed.contains(&text))
}

/// Checks the `securityContext` of a Pod or of a container.
fn allows_context(context: &Value) -> bool {
    let selinux = &context["seLinuxOptions"];
    let is_confined = |profile: &str| is_among(&context[profile]["type"], &["RuntimeDefault", "Localhost"]);
    context["privileged"] != true
        && context["windowsOptions"]["hostProcess"] != true
        && items(&context["capabilities"]["add"]).all(|added| is_among(added, &CAPABILITIES))
        && items(&context["sysctls"]).all(|sysctl| is_among(&sysctl["name"], &SYSCTLS))
        && is_among(&context["procMount"], &["Default"])
        && is_among(&selinux["type"], &SELINUX_TYPES)
        && is_among(&selinux["user"], &[])
        && is_among(&selinux["role"], &[])
        && is_confined("appArmorProfile")
        && is_confined("seccompProfile")
}

fn allows_container(container: &Value) -> bool {
    let probes = ["livenessProbe", "readinessProbe", "startupProbe"].map(|name| &container[name]);
    let hooks = ["postStart", "preStop"].map(|name| &container["lifecycle"][name]);
    let has_no_host =
        |action: &Value| is_among(&action["httpGet"]["host"], &[]) && is_among(&action["tcpSocket"]["host"], &[]);
    allows_context(&container["securityContext"])
        && items(&container["ports"]).all(|port| port["hostPort"].as_u64().unwrap_or(0) == 0)
        && probes.into_iter().chain(hooks).all(has_no_host)
}

/// Returns true if `baseline` allows a Pod, or the Pods of a template.
pub(super) fn allows(pod: &Value) -> bool {
    let spec = &pod["spec"];
    let mut annotations = pod["metadata"]["annotations"].as_object().into_iter().flatten();
    let is_confined = |profile: &Value| {
        is_among(profile, &["runtime/default"]) || profile.as_str().is_some_and(|name| name.starts_with("localhost/"))
    };
    let lists = ["containers", "initContainers", "ephemeralContainers"].map(|list| &spec[list]);
    ["hostNetwork", "hostPID", "hostIPC"]
        .into_iter()
        .all(|field| spec[field] != true)
        && items(&spec["volumes"]).all(|volume| volume["hostPath"].is_null())
        && annotations.all(|(key, value)| !key.starts_with(APPARMOR_PREFIX) || is_confined(value))
        && allows_context(&spec["securityContext"])
        && lists.into_iter().flat_map(items).all(allows_container)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn baseline_allows_root_in_a_container_and_nothing_that_reaches_the_machine() {
        let usual = json!({
            "ports": [{"containerPort": 80}], "readinessProbe": {"httpGet": {"port": 80}},
            "securityContext": {"runAsUser": 0, "capabilities": {"add": ["CHOWN"]}},
        });
        assert!(allows(
            &json!({"spec": {"containers": [usual], "volumes": [{"emptyDir": {}}]}})
        ));
        for spec in [
            json!({"hostNetwork": true}),
            json!({"volumes": [{"hostPath": {"path": "/"}}]}),
            json!({"securityContext": {"sysctls": [{"name": "net.core.somaxconn"}]}}),
            json!({"securityContext": {"seccompProfile": {"type": "Unconfined"}}}),
            json!({"initContainers": [{"securityContext": {"privileged": true}}]}),
            json!({"containers": [{"securityContext": {"capabilities": {"add": ["NET_ADMIN"]}}}]}),
            json!({"containers": [{"ports": [{"hostPort": 80}]}]}),
            json!({"containers": [{"livenessProbe": {"tcpSocket": {"host": "10.0.0.1"}}}]}),
        ] {
            assert!(!allows(&json!({"spec": spec})), "{spec}");
        }
        let key = format!("{APPARMOR_PREFIX}a");
        assert!(!allows(&json!({"metadata": {"annotations": {key: "unconfined"}}})));
    }
}
