//! The `networks` of a project, and those that each service joins.
//!
//! A network has the name that Docker Compose gives it, and exists as soon as a service joins it. So an external network needs
//! no command that creates it, and projects can be deployed in any order.

use std::collections::{BTreeMap, BTreeSet};

use revoada_scheduler::limits::{GROUP_NETWORKS_MAX, NETWORK_ALIASES_MAX};
use revoada_scheduler::{NetworkAttachment, default_network_of, is_host_name};
use serde_json::{Value, json};

use super::extension::{EXTENSION, refuse_unread};
use super::fields::{ComposeField, ComposeSection};

const DEFAULT_KEY: &str = "default";

/// The networks that a file declares.
pub struct ProjectNetworks<'a> {
    project: &'a str,
    /// Each network without aliases, by its key in the file.
    declared: BTreeMap<&'a str, NetworkAttachment>,
}

impl<'a> ProjectNetworks<'a> {
    /// Reads the top-level `networks`.
    pub fn read(networks: &ComposeField<'a>, project: &'a str) -> Self {
        let mut all = Self {
            project,
            declared: BTreeMap::new(),
        };
        for (key, field) in networks.entries() {
            let network = all.read_network(key, &field);
            all.declared.insert(key, network);
        }
        all
    }

    /// Returns the project's own network with this key.
    fn undeclared(&self, key: &str) -> NetworkAttachment {
        NetworkAttachment {
            name: match key {
                DEFAULT_KEY => default_network_of(self.project),
                _ => format!("{}_{key}", self.project),
            },
            ..NetworkAttachment::default()
        }
    }

    fn read_network(&self, key: &str, field: &ComposeField<'_>) -> NetworkAttachment {
        let external = field.child("external");
        // Old files name an external network as `external: {name: …}`.
        let is_external = external.value.is_object() || external.flag() == Some(true);
        let names = [field.child("name").text(), external.child("name").text()];
        let given = names.into_iter().flatten().find(|name| !name.is_empty());
        let name = given.or(is_external.then_some(key));
        let name = name.map_or_else(|| self.undeclared(key).name, str::to_owned);
        if !is_host_name(&name) {
            field.refuse(format!(
                "{name:?} is not the name of a network, which may contain only letters, digits, ., - and _"
            ));
        } else if is_external && name == "host" {
            field.warn("is an ordinary network here; use `network_mode: host` for the machine's");
        }
        let driver = field.child("driver");
        refuse_isolation(field);
        if !matches!(driver.text(), None | Some("" | "bridge" | "overlay" | "default")) {
            driver.warn("has no effect: the network connects only containers, on all nodes");
        }
        for (option, value) in field.entries().iter().filter(|(_, value)| value.is_set()) {
            match *option {
                "name" | "external" | "internal" | "driver" | "attachable" | "labels" => {}
                "ipam" if *value.value == json!({}) => {}
                "ipam" => value.warn("has no effect: all networks take their addresses from the cluster's range"),
                "enable_ipv6" if value.flag() == Some(false) => {}
                "enable_ipv4" if value.flag() == Some(true) => {}
                EXTENSION => refuse_unread(field, EXTENSION),
                _ if option.starts_with("x-") => {}
                _ => value.warn("has no effect"),
            }
        }
        NetworkAttachment {
            name,
            aliases: Vec::new(),
            internal: field.child("internal").flag() == Some(true),
        }
    }

    /// Returns the networks of a service, in each of which it has `names` and its aliases there.
    fn joined_by(&self, service: &ComposeSection<'_>, names: &BTreeSet<&str>) -> Vec<NetworkAttachment> {
        let field = service.get("networks");
        let mut keys = match field.value.is_object() {
            true => field.entries().into_iter().map(|(key, _)| key).collect(),
            false => field.texts(),
        };
        if keys.is_empty() {
            keys.push(DEFAULT_KEY);
        } else if keys.len() > GROUP_NETWORKS_MAX {
            field.refuse(format!("has more than {GROUP_NETWORKS_MAX} networks"));
            return Vec::new();
        }
        let mut joined: Vec<NetworkAttachment> = Vec::new();
        for key in keys {
            if key != DEFAULT_KEY && !self.declared.contains_key(key) {
                field.warn(format!(
                    "{key:?} is not among the top-level networks, so it is a network of this project"
                ));
            }
            let mut network = self.declared.get(key).cloned().unwrap_or_else(|| self.undeclared(key));
            let aliases = field.child(key).child("aliases").texts().into_iter();
            let aliases = aliases.filter(|alias| !alias.is_empty()).chain(names.iter().copied());
            network.aliases = BTreeSet::from_iter(aliases).into_iter().map(str::to_owned).collect();
            if network.aliases.len() > NETWORK_ALIASES_MAX {
                field.refuse(format!("has more than {NETWORK_ALIASES_MAX} names in one network"));
            }
            match joined.iter_mut().find(|other| other.name == network.name) {
                Some(same) => same.aliases.append(&mut network.aliases),
                None => joined.push(network),
            }
        }
        joined
    }

    /// Gives the group of a service its networks. One that has only the project's default gets nothing, so that its job is
    /// the same as before networks had an effect, and deploying it again replaces no container.
    pub fn add_to(&self, group: &mut Value, service: &ComposeSection<'_>, names: &BTreeSet<&str>) {
        let mode = service.field.child("deploy").child("endpoint_mode");
        let is_headless = mode.parsed("vip or dnsrr", |text| match text {
            "vip" => Some(false),
            "dnsrr" => Some(true),
            _ => None,
        });
        let (is_headless, networks) = (is_headless == Some(true), self.joined_by(service, names));
        let is_default = |one: &NetworkAttachment| one.name == default_network_of(self.project) && !one.internal;
        if is_headless || !networks.iter().all(is_default) {
            group["Connectivity"] = json!({"Networks": networks, "Headless": is_headless});
        }
    }
}

/// Refuses the drivers, and their options, with which Docker closes a network or its ports.
fn refuse_isolation(network: &ComposeField<'_>) {
    let driver = network.child("driver");
    if matches!(driver.value.as_str(), Some("none" | "null")) {
        driver.refuse("is not supported: use `network_mode: none`");
    }
    let options = network.child("driver_opts");
    for (key, value) in options.value.as_object().into_iter().flatten() {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let is_off = matches!(&*text.to_lowercase(), "false" | "f" | "0");
        let remedy = match key.strip_prefix("com.docker.network.bridge.") {
            Some("enable_icc") if is_off => "give each service a network of its own",
            Some("enable_ip_masquerade") if is_off => "use `internal: true`",
            Some("gateway_mode_ipv4") if text == "isolated" => "use `internal: true` alone",
            Some("host_binding_ipv4") if text != "0.0.0.0" => "write the address in each entry of `ports`",
            _ => continue,
        };
        options.refuse(format!("{key} is not supported: {remedy}"));
    }
}
