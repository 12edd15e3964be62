//! A container of a Pod as a task: its command, resources, security options, ports and probes.

use revoada_core::go_syntax::SECOND_NS;
use revoada_core::quantity;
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
const PROBE_FIELDS: &str = "exec:map httpGet:map tcpSocket:map initialDelaySeconds:number periodSeconds:number \
    timeoutSeconds:number failureThreshold:number ~successThreshold ~terminationGracePeriodSeconds";

impl PodReader<'_> {
    /// Translates a container. The service of the first has the resource's name.
    pub(super) fn task(&mut self, container: &Value, path: &str, is_first: bool) -> Value {
        self.fields(container, &self.at(path), CONTAINER_FIELDS);
        self.fields(
            &container["lifecycle"],
            &self.at(&format!("{path}.lifecycle")),
            "stopSignal:text",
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
        if !matches!(policy, "" | "Always" | "IfNotPresent") {
            let why = format!("has imagePullPolicy {policy}, which has no effect: a node pulls an image that it lacks");
            self.warn(path, &why);
        }
        self.add_namespaces(&mut config);
        let user = self.add_security(
            &container["securityContext"],
            &format!("{path}.securityContext"),
            &mut config,
        );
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
        json!({
            "Name": name, "Driver": "docker", "User": user, "Config": config, "Env": env, "Templates": mounts.templates,
            "Resources": self.resources(&container["resources"], &format!("{path}.resources")),
            "Services": self.services(container, path, &service, &environment),
            "KillTimeout": seconds_ns(&self.pod["terminationGracePeriodSeconds"], 30),
            "KillSignal": container["lifecycle"]["stopSignal"],
        })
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
        match user {
            Some(0) if either("runAsNonRoot") == true => {
                self.refuse(path, format_args!("has runAsNonRoot and runAsUser 0"))
            }
            None if either("runAsNonRoot") == true => {
                self.warn(path, "has runAsNonRoot, which has no effect without runAsUser")
            }
            _ => {}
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

    /// Adds a port of the Pod to its group, and returns the label.
    fn add_port(&mut self, inside: &Value, outside: &Value, field: &str) -> String {
        let number = inside.as_u64().filter(|number| (1..=65_535).contains(number));
        if number.is_none() {
            self.refuse(
                field,
                format_args!("needs a port from 1 to 65535, or the name of one of the container's"),
            );
        }
        let number = number.unwrap_or_default();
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
            first.get_or_insert(label);
            let network = match (text(&port["hostIP"]), text(&port["protocol"])) {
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
            if let Some(request) = self.ports.get_mut(&port["containerPort"].as_u64().unwrap_or_default()) {
                request["HostNetwork"] = network.into();
            }
        }
        let probes = ["startupProbe", "readinessProbe", "livenessProbe"]
            .into_iter()
            .filter(|key| container[key].is_object());
        let checks: Vec<_> = probes
            .map(|key| self.check(container, key, &format!("{path}.{key}"), environment))
            .collect();
        let name = format!("{name:.63}").replace('.', "-");
        (first.is_some() || !checks.is_empty()).then(
            || json!([{"Name": name.trim_end_matches('-'), "Provider": "nomad", "PortLabel": first, "Checks": checks}]),
        )
    }

    fn check(&mut self, container: &Value, key: &str, field: &str, environment: &PodEnvironment) -> Value {
        let probe = &container[key];
        self.fields(probe, &self.at(field), PROBE_FIELDS);
        let mut check = match (&probe["exec"], &probe["httpGet"], &probe["tcpSocket"]) {
            (exec @ Value::Object(_), Value::Null, Value::Null) => {
                let words = self.words(&exec["command"], environment);
                json!({"Type": "script", "Command": words.first(), "Args": words.get(1..)})
            }
            (Value::Null, http @ Value::Object(_), Value::Null) => {
                self.fields(
                    http,
                    &self.at(&format!("{field}.httpGet")),
                    "path:text port:text scheme:text httpHeaders:list",
                );
                if !matches!(text(&http["scheme"]), "" | "HTTP" | "HTTPS") {
                    self.warn(&format!("{field}.httpGet.scheme"), "has no effect: write HTTP or HTTPS");
                }
                http_check(http, &self.probed_port(container, &http["port"], field))
            }
            (Value::Null, Value::Null, tcp @ Value::Object(_)) => {
                self.fields(tcp, &self.at(&format!("{field}.tcpSocket")), "port:text");
                json!({"Type": "tcp", "PortLabel": self.probed_port(container, &tcp["port"], field)})
            }
            _ => {
                self.refuse(field, format_args!("needs one of exec, httpGet and tcpSocket"));
                json!({})
            }
        };
        let failures = |probe: &Value| {
            probe["failureThreshold"]
                .as_u64()
                .filter(|&count| count > 0)
                .unwrap_or(3)
        };
        let period_ns = |probe: &Value| seconds_ns(&probe["periodSeconds"], 10).max(SECOND_NS);
        check["Name"] = key.into();
        check["Interval"] = period_ns(probe).into();
        check["Timeout"] = seconds_ns(&probe["timeoutSeconds"], 1).max(SECOND_NS).into();
        if key == "livenessProbe" {
            // Failures do not count in the time that the startup probe allows.
            let startup = &container["startupProbe"];
            let starting_ns = if startup.is_object() {
                period_ns(startup).saturating_mul(failures(startup))
            } else {
                0
            };
            let delays_ns =
                seconds_ns(&probe["initialDelaySeconds"], 0) + seconds_ns(&startup["initialDelaySeconds"], 0);
            check["CheckRestart"] = json!({"Limit": failures(probe), "Grace": starting_ns.saturating_add(delays_ns)});
            check["OnUpdate"] = "ignore".into();
        } else if key == "readinessProbe" || container["livenessProbe"].is_null() {
            // Those of a startup probe only delay the liveness probe.
            for name in ["initialDelaySeconds", "failureThreshold"] {
                if probe[name].as_u64().is_some_and(|number| number > 0) {
                    self.warn(&format!("{field}.{name}"), "has no effect");
                }
            }
        }
        check
    }

    fn probed_port(&mut self, container: &Value, port: &Value, field: &str) -> String {
        let named = items(&container["ports"])
            .iter()
            .find(|declared| port.is_string() && declared["name"] == *port);
        self.add_port(
            named.map_or(port, |declared| &declared["containerPort"]),
            &Value::Null,
            field,
        )
    }
}

fn http_check(request: &Value, port: &str) -> Value {
    let is_tls = request["scheme"] == "HTTPS";
    let headers = items(&request["httpHeaders"]).iter();
    let headers: Value = headers
        .map(|header| (text(&header["name"]), vec![literal(&scalar(&header["value"]))]))
        .collect();
    let path = text(&request["path"]);
    json!({
        "Type": "http", "PortLabel": port, "Path": literal(&format!("/{}", path.strip_prefix('/').unwrap_or(path))),
        "Protocol": if is_tls { "https" } else { "http" }, "TLSSkipVerify": is_tls, "Header": headers,
    })
}

/// Converts a quantity of CPUs. One CPU reserves 1,000 MHz.
fn megahertz(cpus: &Value) -> Option<u64> {
    quantity::thousandths(cpus)?.try_into().ok()
}

/// Converts a quantity of bytes, and rounds up.
fn mebibytes(bytes: &Value) -> Option<u64> {
    Some(quantity::whole(bytes)?.div_ceil(1 << 20))
}
