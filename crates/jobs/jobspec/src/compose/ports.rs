//! The published ports of a service.
//!
//! An entry opens one protocol on one address. A port of a Nomad job is open for TCP and UDP, so two entries that differ only
//! in their protocol become one such port.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use revoada_core::host_port::without_brackets;
use revoada_scheduler::PortProtocol;
use serde_json::{Value, json};

use super::fields::ComposeField;
use super::limits::PORTS_MAX;

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// A port of a container on its node.
#[derive(Clone, PartialEq, Eq)]
pub struct PublishedPort {
    /// Its name, which is unique in its service.
    pub label: String,
    /// Its number on the node; 0 if the scheduler draws it.
    host: u16,
    target: u16,
    /// None for both.
    protocol: Option<PortProtocol>,
    /// None for all addresses.
    address: Option<IpAddr>,
    /// The ingress opens it, and not the container's engine.
    pub is_on_every_node: bool,
}

impl PublishedPort {
    /// Returns the port in the container, unless that is only for UDP.
    pub fn tcp_target(&self) -> Option<u16> {
        (self.protocol != Some(PortProtocol::Udp)).then_some(self.target)
    }

    /// Returns it in the syntax of `x-ports`, if it is open on every node.
    pub fn ingress_entries(&self) -> Vec<String> {
        let is_open =
            |protocol: &PortProtocol| self.is_on_every_node && self.protocol.is_none_or(|own| own == *protocol);
        let protocols = [PortProtocol::Tcp, PortProtocol::Udp].into_iter().filter(is_open);
        protocols
            .map(|protocol| format!("{}:{}/{}", self.host, self.target, protocol.name()))
            .collect()
    }

    /// Returns true if it is open on every address of another port.
    fn has_addresses_of(&self, other: &Self) -> bool {
        match (self.address, other.address) {
            (None, _) => true,
            (Some(own), Some(other)) => own == other || own.is_unspecified() && own.is_ipv4() == other.is_ipv4(),
            (Some(_), None) => false,
        }
    }

    fn has_mapping_of(&self, other: &Self) -> bool {
        (self.host, self.target) == (other.host, other.target)
    }

    fn includes(&self, other: &Self) -> bool {
        self.has_mapping_of(other) && self.protocol == other.protocol && self.has_addresses_of(other)
    }

    fn collides_with(&self, other: &Self) -> bool {
        let overlaps = self.has_addresses_of(other) || other.has_addresses_of(self);
        self.host != 0 && (self.host, self.protocol) == (other.host, other.protocol) && overlaps
    }

    /// Returns its address, if only some node has that.
    fn own_address(&self) -> Option<IpAddr> {
        self.address
            .filter(|address| !address.is_unspecified() && !address.is_loopback())
    }

    fn request(&self) -> Value {
        let network = match self.address {
            Some(address) if address.is_loopback() => "loopback",
            Some(address) if !address.is_unspecified() => "default",
            _ => "all",
        };
        let mut request = json!({"Label": self.label, "Value": self.host, "To": self.target, "HostNetwork": network});
        if let Some(protocol) = self.protocol {
            request["Protocol"] = protocol.name().into();
        }
        if let Some(address) = self.address.filter(|ip| *ip != LOOPBACK) {
            request["HostIP"] = address.to_string().into();
        }
        request
    }
}

/// Gives a group these ports. Unless it runs on every node, it prefers the node whose address they name.
pub fn add_to(group: &mut Value, ports: &[PublishedPort], is_global: bool) {
    if ports.is_empty() {
        return;
    }
    let requests = |is_dynamic: bool| -> Vec<Value> {
        let selected = ports.iter().filter(|port| (port.host == 0) == is_dynamic);
        selected.map(PublishedPort::request).collect()
    };
    group["Networks"] = json!([{"ReservedPorts": requests(false), "DynamicPorts": requests(true)}]);
    if !is_global && let Some(address) = ports.iter().find_map(PublishedPort::own_address) {
        let attribute = "${attr.unique.network.ip-address}";
        group["Affinities"] = json!([{"LTarget": attribute, "RTarget": address.to_string(), "Weight": 100}]);
    }
}

/// Reads `ports`, and the entries of `x-ports` that end in `@host`.
pub fn published<'a>(
    ports: &ComposeField<'a>,
    on_host: Vec<ComposeField<'a>>,
    cluster: &super::ComposeCluster,
) -> Vec<PublishedPort> {
    let mut all = Vec::<PublishedPort>::new();
    for item in ports.items().into_iter().chain(on_host) {
        for mut port in entry(&item).unwrap_or_default() {
            port.is_on_every_node &= cluster.has_ingress;
            if let Some(address) = port.own_address() {
                item.warn(format!(
                    "the service can start only on a node with the address {address}; a placement constraint keeps it there"
                ));
            }
            if all.iter().any(|other| other.includes(&port)) {
                continue;
            }
            all.retain(|other| !port.includes(other));
            match all.iter().find(|other| other.collides_with(&port)) {
                Some(other) => item.refuse(format!("the port {} is already mapped to {}", port.host, other.target)),
                None => all.push(port),
            }
        }
        // Each port may be listed once for each protocol.
        if all.len() > 2 * PORTS_MAX {
            break;
        }
    }
    let all = labelled(all);
    if all.len() > PORTS_MAX {
        ports.refuse(too_many());
    }
    all
}

/// Joins the ports that differ only in their protocol, and names all.
fn labelled(ports: Vec<PublishedPort>) -> Vec<PublishedPort> {
    let mut all: Vec<PublishedPort> = Vec::new();
    for mut port in ports {
        let is_twin = |other: &&mut PublishedPort| {
            other.has_mapping_of(&port)
                && (other.address, other.is_on_every_node) == (port.address, port.is_on_every_node)
        };
        if let Some(twin) = all.iter_mut().find(is_twin) {
            twin.protocol = None;
            continue;
        }
        let name = match port.host {
            0 => format!("to{}", port.target),
            host => format!("port{host}"),
        };
        let is_namesake = |other: &&PublishedPort| other.label.split('_').next() == Some(&name);
        port.label = match all.iter().filter(is_namesake).count() {
            0 => name,
            earlier => format!("{name}_{}", earlier + 1),
        };
        all.push(port);
    }
    all
}

fn too_many() -> String {
    format!("a service can publish at most {PORTS_MAX} ports; `network_mode: host` has no such limit")
}

/// The parts of an entry, each empty if it is absent.
#[derive(Default)]
struct PortEntry<'a> {
    address: &'a str,
    host: &'a str,
    target: &'a str,
    protocol: &'a str,
    mode: &'a str,
}

fn entry(item: &ComposeField<'_>) -> Option<Vec<PublishedPort>> {
    let parts = match item.value.is_object() {
        true => long_form(item)?,
        false => short_form(item.required()?),
    };
    expand(item, &parts).map_err(|why| item.refuse(why)).ok()
}

/// Splits `[[ADDRESS:]HOST:]TARGET[/PROTOCOL][@MODE]`.
fn short_form(text: &str) -> PortEntry<'_> {
    let (text, mode) = text.strip_suffix("@host").map_or((text, ""), |rest| (rest, "host"));
    let (ports, protocol) = text.split_once('/').unwrap_or((text, ""));
    let mut parts = ports.rsplitn(3, ':');
    let mut next = || parts.next().unwrap_or_default();
    PortEntry {
        target: next(),
        host: next(),
        address: next(),
        protocol,
        mode,
    }
}

fn long_form<'a>(item: &ComposeField<'a>) -> Option<PortEntry<'a>> {
    let section = item.section();
    let text = |key| section.get(key).text().unwrap_or_default();
    // These are documentation.
    let _ = (text("name"), text("app_protocol"));
    Some(PortEntry {
        mode: text("mode"),
        address: text("host_ip"),
        host: text("published"),
        protocol: text("protocol"),
        target: section.get("target").required()?,
    })
}

fn expand(item: &ComposeField<'_>, entry: &PortEntry<'_>) -> Result<Vec<PublishedPort>, String> {
    let protocol = match &*entry.protocol.to_ascii_lowercase() {
        "" | "tcp" => PortProtocol::Tcp,
        "udp" => PortProtocol::Udp,
        _ => return Err(format!("the protocol {:?} is not supported", entry.protocol)),
    };
    let (targets, address) = (range(entry.target)?, address(entry.address)?);
    if targets.len() > PORTS_MAX {
        return Err(too_many());
    }
    let port = |(host, target)| PublishedPort {
        label: String::new(),
        host,
        target,
        protocol: Some(protocol),
        address,
        is_on_every_node: host != 0 && address.is_none() && entry.mode != "host",
    };
    if matches!(entry.host, "" | "0") {
        return Ok(targets.map(|target| port((0, target))).collect());
    }
    let hosts = range(entry.host)?;
    if hosts.len() != targets.len() {
        if targets.len() > 1 {
            return Err(format!(
                "{} and {} are ranges of different lengths",
                entry.host, entry.target
            ));
        }
        item.warn(format!("the first port of {} is used", entry.host));
    }
    Ok(hosts.zip(targets).map(port).collect())
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first @ 1..), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err(format!("{text:?} is not a port from 1 to 65535, or a range of them")),
    }
}

fn address(text: &str) -> Result<Option<IpAddr>, String> {
    let parsed = (!text.is_empty()).then(|| without_brackets(text).parse());
    parsed.transpose().map_err(|_| format!("{text:?} is not an IP address"))
}
