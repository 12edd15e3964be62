//! The probes of a container as checks, and its `preStop` hook.

use revoada_core::go_syntax::SECOND_NS;
use revoada_scheduler::STARTUP_CHECK;
use serde_json::{Value, json};

use super::environment::{PodEnvironment, literal};
use super::reader::{PodReader, scalar, seconds_ns};
use crate::admission::{items, text};

const PROBE_FIELDS: &str = "exec:map httpGet:map tcpSocket:map grpc:map initialDelaySeconds:number periodSeconds:number \
    timeoutSeconds:number failureThreshold:number ~successThreshold ~terminationGracePeriodSeconds";

/// Returns the one field of a probe or a hook that says what it does; none unless there is exactly one.
fn only_action<'k>(owner: &Value, actions: &[&'k str]) -> Option<&'k str> {
    let mut present = actions.iter().filter(|action| !owner[**action].is_null());
    present.next().copied().filter(|_| present.next().is_none())
}

fn failures(probe: &Value) -> u64 {
    let threshold = probe["failureThreshold"].as_u64();
    threshold.filter(|&count| count > 0).unwrap_or(3)
}

fn period_ns(probe: &Value) -> u64 {
    seconds_ns(&probe["periodSeconds"], 10).max(SECOND_NS)
}

fn delay_ns(probe: &Value) -> u64 {
    seconds_ns(&probe["initialDelaySeconds"], 0)
}

fn script(words: &[String]) -> Value {
    json!({"Type": "script", "Command": words.first(), "Args": words.get(1..)})
}

impl PodReader<'_> {
    /// Translates the probe `key` of a container, whose path is `field`.
    pub(super) fn probe(&mut self, container: &Value, key: &str, field: &str, environment: &PodEnvironment) -> Value {
        let probe = &container[key];
        self.fields(probe, &self.at(field), PROBE_FIELDS);
        let mut check = match only_action(probe, &["exec", "httpGet", "tcpSocket", "grpc"]) {
            Some("exec") => {
                self.warn_of_others(&probe["exec"], &self.at(&format!("{field}.exec.")), "command");
                script(&self.words(&probe["exec"]["command"], environment))
            }
            Some("httpGet") => self.http_request(container, &probe["httpGet"], field),
            Some("tcpSocket") => {
                let tcp = &probe["tcpSocket"];
                self.fields(tcp, &self.at(&format!("{field}.tcpSocket")), "port:text");
                json!({"Type": "tcp", "PortLabel": self.port_label(container, &tcp["port"], field)})
            }
            Some(_) => {
                let (grpc, path) = (&probe["grpc"], format!("{field}.grpc"));
                self.fields(grpc, &self.at(&path), "port:text service:text");
                let port = self.port_label(container, &grpc["port"], field);
                json!({"Type": "grpc", "PortLabel": port, "GRPCService": literal(&scalar(&grpc["service"]))})
            }
            None => {
                self.refuse(field, format_args!("needs one of exec, httpGet, tcpSocket and grpc"));
                json!({})
            }
        };
        check["Name"] = key.into();
        check["Interval"] = period_ns(probe).into();
        check["Timeout"] = seconds_ns(&probe["timeoutSeconds"], 1).max(SECOND_NS).into();
        match key {
            "livenessProbe" => {
                check["CheckRestart"] = json!({"Limit": failures(probe), "Grace": delay_ns(probe)});
                check["OnUpdate"] = "ignore".into();
            }
            // A check restarts its task one interval before `Limit` intervals have passed.
            STARTUP_CHECK => {
                check["CheckRestart"] = json!({"Limit": failures(probe), "Grace": delay_ns(probe) + period_ns(probe)});
            }
            _ => {
                for name in ["initialDelaySeconds", "failureThreshold"] {
                    if probe[name].as_u64().is_some_and(|number| number > 0) {
                        self.warn(&format!("{field}.{name}"), "has no effect");
                    }
                }
            }
        }
        check
    }

    /// Translates the `preStop` hook of a container into the form of a check, which the node runs once.
    pub(super) fn pre_stop(&mut self, container: &Value, field: &str) -> Option<Value> {
        let hook = Some(&container["lifecycle"]["preStop"]).filter(|hook| hook.is_object())?;
        self.fields(hook, &self.at(field), "exec:map httpGet:map sleep:map ~tcpSocket");
        let action = match only_action(hook, &["exec", "httpGet", "sleep", "tcpSocket"]) {
            Some("exec") => {
                self.fields(&hook["exec"], &self.at(&format!("{field}.exec")), "command:list");
                // Kubernetes replaces no `$(NAME)` here.
                let words = items(&hook["exec"]["command"])
                    .iter()
                    .map(|word| literal(&scalar(word)));
                let words: Vec<String> = words.collect();
                if words.is_empty() {
                    self.refuse(field, format_args!("needs a command"));
                }
                script(&words)
            }
            Some("httpGet") => self.http_request(container, &hook["httpGet"], field),
            Some("sleep") => {
                self.fields(&hook["sleep"], &self.at(&format!("{field}.sleep")), "seconds:number");
                json!({"Type": "sleep", "Timeout": seconds_ns(&hook["sleep"]["seconds"], 0)})
            }
            // Kubernetes accepts it, and does not run it either.
            Some(_) => return None,
            None => {
                self.refuse(field, format_args!("needs one of exec, httpGet and sleep"));
                return None;
            }
        };
        Some(action)
    }

    fn http_request(&mut self, container: &Value, request: &Value, field: &str) -> Value {
        let path = format!("{field}.httpGet");
        self.fields(
            request,
            &self.at(&path),
            "path:text port:text scheme:text httpHeaders:list",
        );
        self.warn_of_others_in(
            &request["httpHeaders"],
            &self.at(&format!("{path}.httpHeaders")),
            "name value",
        );
        if !matches!(text(&request["scheme"]), "" | "HTTP" | "HTTPS") {
            self.warn(&format!("{path}.scheme"), "has no effect: write HTTP or HTTPS");
        }
        let is_tls = request["scheme"] == "HTTPS";
        let headers = items(&request["httpHeaders"]).iter();
        let headers: Value = headers
            .map(|header| (text(&header["name"]), vec![literal(&scalar(&header["value"]))]))
            .collect();
        let (port, path) = (
            self.port_label(container, &request["port"], field),
            text(&request["path"]),
        );
        // Unless the Pod's ports are private, the request goes through the published port.
        if let Some(published) = self
            .ports
            .values_mut()
            .find(|one| one["Label"] == port && one["Protocol"] == "udp")
        {
            published["Protocol"] = Value::Null;
        }
        json!({
            "Type": "http", "PortLabel": port, "Path": literal(&format!("/{}", path.strip_prefix('/').unwrap_or(path))),
            "Protocol": if is_tls { "https" } else { "http" }, "TLSSkipVerify": is_tls, "Header": headers,
        })
    }

    /// Adds the port with this number, or with this name in the container, to the group.
    fn port_label(&mut self, container: &Value, port: &Value, field: &str) -> String {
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
