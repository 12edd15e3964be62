//! A container of a Pod as a task: its command, resources, security options and ports.

use revoada_core::quantity;
use revoada_scheduler::MetaEntry;
use serde_json::{Value, json};

use super::environment::{PodEnvironment, SplitEnvironment, literal};
use super::reader::{PodReader, is_label, scalar, seconds_ns};
use crate::admission::{is_zero, items, text};

/// The processor time that a container without a request reserves.
const DEFAULT_MHZ: u64 = 20;
/// The memory that a container without a request reserves.
const DEFAULT_MEMORY_MB: u64 = 32;
/// The most ports of a container.
const PORTS_MAX: usize = 256;

const CONTAINER_FIELDS: &str = "name:text image:text imagePullPolicy:text command:list args:list workingDir:text env:list \
    envFrom:list resources:map ports:list volumeMounts:list livenessProbe:map readinessProbe:map startupProbe:map \
    securityContext:map stdin:flag tty:flag restartPolicy:text lifecycle:map ~stdinOnce ~terminationMessagePath \
    ~terminationMessagePolicy ~resizePolicy";
const POD_SECURITY_FIELDS: &str = "runAsUser:number runAsGroup:number runAsNonRoot:flag fsGroup:number \
    supplementalGroups:list seccompProfile:map sysctls:list ~fsGroupChangePolicy ~windowsOptions";
const SECURITY_FIELDS: &str = "runAsUser:number runAsGroup:number runAsNonRoot:flag privileged:flag capabilities:map \
    allowPrivilegeEscalation:flag readOnlyRootFilesystem:flag seccompProfile:map ~windowsOptions";

impl PodReader<'_> {
    /// Translates a container. The service of the first has the resource's name.
    pub(super) fn task(&mut self, container: &Value, path: &str, is_first: bool) -> Value {
        self.fields(container, &self.at(path), CONTAINER_FIELDS);
        self.fields(
            &container["lifecycle"],
            &self.at(&format!("{path}.lifecycle")),
            "stopSignal:text preStop:map",
        );
        let name = text(&container["name"]);
        if !is_label(name) || is_zero(&container["image"]) {
            self.refuse(path, format_args!("needs an image, and a name that is a DNS label"));
        }
        let environment = self.environment(container, path);
        let SplitEnvironment { env, secrets } = self.split_environment(&environment, path);
        let mut mounts = self.mounts(container, path);
        mounts.templates.extend(secrets);
        let mut config = json!({
            "image": literal(text(&container["image"])),
            "entrypoint": self.words(&container["command"], &environment),
            "args": self.words(&container["args"], &environment),
            "work_dir": literal(text(&container["workingDir"])),
            "force_pull": container["imagePullPolicy"] == "Always",
            "interactive": container["stdin"],
            "tty": container["tty"],
            "volumes": mounts.volumes,
            "mount": mounts.blocks,
            "healthchecks": [{"disable": true}],
        });
        let policy = text(&container["imagePullPolicy"]);
        if !matches!(policy, "" | "Always" | "IfNotPresent" | "Never") {
            self.refuse(
                path,
                format_args!("has imagePullPolicy {policy:?}; write Always, IfNotPresent or Never"),
            );
        }
        self.add_namespaces(&mut config);
        let user = self.add_security(
            &container["securityContext"],
            &format!("{path}.securityContext"),
            &mut config,
        );
        if let Some(hook) = self.pre_stop(container, &format!("{path}.lifecycle.preStop")) {
            config["pod"][0]["pre_stop"] = hook;
        }
        if let Some(options) = config.as_object_mut() {
            options.retain(|_, option| !is_zero(option));
            // Without this value, a node pulls the tag `latest` at each start, as a kubelet does by default.
            let name = text(&container["image"]).rsplit('/').next().unwrap_or_default();
            if matches!(policy, "IfNotPresent" | "Never") && (name.ends_with(":latest") || !name.contains(':')) {
                options.insert("force_pull".to_owned(), false.into());
            }
        }
        let service = if is_first {
            self.name.to_owned()
        } else {
            format!("{:.30}-{name}", self.name)
        };
        let own = &container["securityContext"]["runAsNonRoot"];
        let is_non_root = own
            .as_bool()
            .unwrap_or(self.pod["securityContext"]["runAsNonRoot"] == true);
        // Only the node knows the image's user.
        let checks_image_user = is_non_root && user.is_empty();
        let mut task = json!({
            "Name": name, "Driver": "docker", "User": user, "Config": config, "Env": env, "Templates": mounts.templates,
            "Resources": self.resources(&container["resources"], &format!("{path}.resources")),
            "Services": self.services(container, path, &service, &environment),
            "KillTimeout": seconds_ns(&self.pod["terminationGracePeriodSeconds"], 30),
            "KillSignal": container["lifecycle"]["stopSignal"],
        });
        if checks_image_user {
            MetaEntry::NonRoot.write_to(&mut task);
        }
        if policy == "Never" {
            MetaEntry::NeverPulls.write_to(&mut task);
        }
        MetaEntry::MemoryVolumes(&mounts.in_memory).write_to(&mut task);
        task
    }

    fn add_namespaces(&mut self, config: &mut Value) {
        for (field, option) in [
            ("hostNetwork", "network_mode"),
            ("hostPID", "pid_mode"),
            ("hostIPC", "ipc_mode"),
        ] {
            if self.pod[field] == true {
                config[option] = "host".into();
            }
        }
        self.warn_of_others_in(&self.pod["hostAliases"], &self.at("hostAliases"), "ip hostnames");
        let mut hosts = Vec::new();
        for alias in items(&self.pod["hostAliases"]) {
            for name in items(&alias["hostnames"]) {
                let entry = literal(&format!("{:.253}:{:.45}", text(name), text(&alias["ip"])));
                hosts.extend(self.may_copy(entry.len()).then_some(entry));
            }
        }
        config["extra_hosts"] = hosts.into();
    }

    /// Adds the options of the container's and the Pod's `securityContext`, and returns the user.
    fn add_security(&mut self, own: &Value, path: &str, config: &mut Value) -> String {
        let shared = &self.pod["securityContext"];
        self.fields(shared, &self.at("securityContext"), POD_SECURITY_FIELDS);
        self.fields(own, &self.at(path), SECURITY_FIELDS);
        self.fields(
            &own["capabilities"],
            &self.at(&format!("{path}.capabilities")),
            "add:list drop:list",
        );
        let either = |key: &str| if own[key].is_null() { &shared[key] } else { &own[key] };
        let groups = items(&shared["supplementalGroups"]).iter().chain([&shared["fsGroup"]]);
        config["group_add"] = groups
            .filter_map(Value::as_u64)
            .map(|group| group.to_string())
            .collect();
        config["privileged"] = own["privileged"].clone();
        config["readonly_rootfs"] = own["readOnlyRootFilesystem"].clone();
        config["cap_add"] = own["capabilities"]["add"].clone();
        config["cap_drop"] = own["capabilities"]["drop"].clone();
        config["pod"] = json!([{"no_new_privileges": own["allowPrivilegeEscalation"] == false}]);
        self.warn_of_others_in(&shared["sysctls"], &self.at("securityContext.sysctls"), "name value");
        config["sysctl"] = items(&shared["sysctls"])
            .iter()
            .map(|setting| (text(&setting["name"]), literal(&scalar(&setting["value"]))))
            .collect();
        match text(&either("seccompProfile")["type"]) {
            "" | "RuntimeDefault" => {}
            "Unconfined" => config["security_opt"] = json!(["seccomp=unconfined"]),
            other => self.refuse(
                path,
                format_args!("has the seccompProfile {other:?}, which is not supported by revoada"),
            ),
        }
        let user = either("runAsUser").as_u64();
        if user == Some(0) && either("runAsNonRoot") == true {
            self.refuse(path, format_args!("has runAsNonRoot and runAsUser 0"));
        }
        match (user, either("runAsGroup").as_u64()) {
            (Some(user), Some(group)) => format!("{user}:{group}"),
            (Some(user), None) => user.to_string(),
            (None, group) => {
                if group.is_some() {
                    self.refuse(path, format_args!("has runAsGroup, which needs runAsUser"));
                }
                String::new()
            }
        }
    }

    fn resources(&mut self, resources: &Value, path: &str) -> Value {
        self.fields(resources, &self.at(path), "requests:map limits:map");
        let [(requested_mhz, requested_mb), (limit_mhz, limit_mb)] = ["requests", "limits"].map(|key| {
            let field = format!("{path}.{key}");
            self.fields(
                &resources[key],
                &self.at(&field),
                "cpu:text memory:text ~ephemeral-storage",
            );
            let mut amount = |name: &str, parse: fn(&Value) -> Option<u64>| {
                let given = Some(&resources[key][name]).filter(|given| !given.is_null())?;
                let amount = parse(given);
                if amount.is_none() {
                    self.refuse(
                        &field,
                        format_args!("has {name} {given}, which is not a quantity such as 500m or 128Mi"),
                    );
                }
                amount
            };
            (amount("cpu", megahertz), amount("memory", mebibytes))
        });
        if limit_mhz.is_some() {
            self.warn(path, "has limits.cpu, which does not throttle the container");
        }
        let memory_mb = requested_mb.or(limit_mb).unwrap_or(DEFAULT_MEMORY_MB).max(10);
        json!({
            "CPU": requested_mhz.or(limit_mhz).unwrap_or(DEFAULT_MHZ).max(1),
            "MemoryMB": memory_mb,
            "MemoryMaxMB": limit_mb.map_or(json!(-1), |limit| limit.max(10).into()),
        })
    }

    /// Adds a port of the Pod to its group, and returns the label. A private port is not added, and its label is its number.
    pub(super) fn add_port(&mut self, inside: &Value, outside: &Value, field: &str) -> String {
        let number = inside.as_u64().filter(|number| (1..=65_535).contains(number));
        if number.is_none() {
            self.refuse(
                field,
                format_args!("needs a port from 1 to 65535, or the name of one of the container's"),
            );
        }
        let number = number.unwrap_or_default();
        if self.has_private_ports() && is_zero(outside) {
            return number.to_string();
        }
        let label = format!("p{number}");
        let outside = if self.pod["hostNetwork"] == true {
            inside
        } else {
            outside
        };
        let port = self
            .ports
            .entry(number)
            .or_insert_with(|| json!({"Label": label, "To": number}));
        if !is_zero(outside) {
            let other = std::mem::replace(&mut port["Value"], outside.clone());
            if !other.is_null() && other != *outside {
                self.refuse(
                    field,
                    format_args!("has a second hostPort for one containerPort, which is not supported by revoada"),
                );
            }
        }
        label
    }

    /// Opens a port of the Pod on a network of its node, for the protocol of this entry of `ports` and of earlier ones.
    fn publish(&mut self, port: &Value, network: &str, field: &str) {
        let Some(request) = self.ports.get_mut(&port["containerPort"].as_u64().unwrap_or_default()) else {
            return;
        };
        let former = std::mem::replace(&mut request["HostNetwork"], network.into());
        let protocol = if port["protocol"] == "UDP" { "udp" } else { "tcp" };
        // A port without a protocol is open for both.
        if !is_zero(&port["hostPort"]) {
            let is_only_one = former.is_null() || request["Protocol"] == protocol;
            request["Protocol"] = if is_only_one { protocol.into() } else { Value::Null };
        }
        if !former.is_null() && former != network {
            self.refuse(
                field,
                format_args!("has a second hostIP for one containerPort, which is not supported by revoada"),
            );
        }
    }

    fn services(&mut self, container: &Value, path: &str, name: &str, environment: &PodEnvironment) -> Option<Value> {
        let ports = items(&container["ports"]);
        if ports.len() > PORTS_MAX {
            self.refuse(path, format_args!("has more than {PORTS_MAX} ports"));
            return None;
        }
        let mut first = None;
        for (at, port) in ports.iter().enumerate() {
            let field = format!("{path}.ports[{at}]");
            self.fields(
                port,
                &self.at(&field),
                "name:text containerPort:number hostPort:number protocol:text hostIP:text",
            );
            let label = self.add_port(&port["containerPort"], &port["hostPort"], &field);
            let is_private = self.has_private_ports() && is_zero(&port["hostPort"]);
            first = first.or((!is_private).then_some(label));
            let network = match (text(&port["hostIP"]), text(&port["protocol"])) {
                (_, "" | "TCP" | "UDP") if is_private => continue,
                ("", "" | "TCP" | "UDP") if is_zero(&port["hostPort"]) => continue,
                ("" | "0.0.0.0", "" | "TCP" | "UDP") => "all",
                ("127.0.0.1", "" | "TCP" | "UDP") => "loopback",
                _ => {
                    self.refuse(
                        &field,
                        format_args!("must be TCP or UDP, and its hostIP 0.0.0.0 or 127.0.0.1"),
                    );
                    continue;
                }
            };
            self.publish(port, network, &field);
        }
        let probes = ["startupProbe", "readinessProbe", "livenessProbe"]
            .into_iter()
            .filter(|key| container[key].is_object());
        let checks: Vec<_> = probes
            .map(|key| self.probe(container, key, &format!("{path}.{key}"), environment))
            .collect();
        let name = format!("{name:.63}").replace('.', "-");
        (first.is_some() || !checks.is_empty()).then(
            || json!([{"Name": name.trim_end_matches('-'), "Provider": "nomad", "PortLabel": first, "Checks": checks}]),
        )
    }
}

/// Converts a quantity of CPUs. One CPU reserves 1,000 MHz.
fn megahertz(cpus: &Value) -> Option<u64> {
    quantity::thousandths(cpus)?.try_into().ok()
}

/// Converts a quantity of bytes, and rounds up.
fn mebibytes(bytes: &Value) -> Option<u64> {
    Some(quantity::whole(bytes)?.div_ceil(1 << 20))
}
