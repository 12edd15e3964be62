//! The published ports of a service.
//!
//! A port of a job is published for TCP and UDP, so two entries that differ only in their protocol become one.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use revoada_core::host_port::without_brackets;
use serde_json::{Value, json};

use super::fields::ComposeField;
use super::limits::PORTS_MAX;

const ALL_ADDRESSES: &str = "all";
const LOOPBACK: &str = "loopback";

/// A port of a container on its node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PublishedPort {
    /// Its number on the node; 0 if the scheduler draws it.
    host: u16,
    target: u16,
    network: &'static str,
}

impl PublishedPort {
    /// Returns its name, which is unique in its service.
    pub fn label(&self) -> String {
        match self.host {
            0 => format!("to{}", self.target),
            host => format!("port{host}"),
        }
    }
}

/// Returns the network of a group with these ports.
pub fn network(ports: &[PublishedPort]) -> Value {
    let requests = |is_dynamic: bool| -> Vec<Value> {
        let request = |port: &PublishedPort| json!({"Label": port.label(), "Value": port.host, "To": port.target, "HostNetwork": port.network});
        ports
            .iter()
            .filter(|port| (port.host == 0) == is_dynamic)
            .map(request)
            .collect()
    };
    json!({"ReservedPorts": requests(false), "DynamicPorts": requests(true)})
}

/// Reads `ports`.
pub fn published(ports: &ComposeField<'_>) -> Vec<PublishedPort> {
    let mut all: Vec<PublishedPort> = Vec::new();
    for item in ports.items() {
        for port in entry(&item).unwrap_or_default() {
            match all.iter_mut().find(|other| other.label() == port.label()) {
                None => all.push(port),
                Some(other) if other.target != port.target => item.refuse(format!(
                    "the port {} is already mapped to {}; TCP and UDP cannot map to different ports",
                    port.host, other.target
                )),
                Some(other) if other.network != port.network => other.network = ALL_ADDRESSES,
                Some(_) => {}
            }
        }
        if all.len() > PORTS_MAX {
            ports.refuse(too_many());
            break;
        }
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
}

fn entry(item: &ComposeField<'_>) -> Option<Vec<PublishedPort>> {
    let parts = match item.value.is_object() {
        true => long_form(item)?,
        false => short_form(item.required()?),
    };
    expand(item, &parts).map_err(|why| item.refuse(why)).ok()
}

/// Splits `[[ADDRESS:]HOST:]TARGET[/PROTOCOL]`.
fn short_form(text: &str) -> PortEntry<'_> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, ""));
    let mut parts = ports.rsplitn(3, ':');
    let mut next = || parts.next().unwrap_or_default();
    PortEntry {
        target: next(),
        host: next(),
        address: next(),
        protocol,
    }
}

fn long_form<'a>(item: &ComposeField<'a>) -> Option<PortEntry<'a>> {
    let section = item.section();
    let text = |key| section.get(key).text().unwrap_or_default();
    // These two are documentation.
    let _ = (text("name"), text("app_protocol"));
    if text("mode") == "ingress" {
        section
            .get("mode")
            .warn("the port is published only on the nodes that run the service");
    }
    Some(PortEntry {
        address: text("host_ip"),
        host: text("published"),
        protocol: text("protocol"),
        target: section.get("target").required()?,
    })
}

fn expand(item: &ComposeField<'_>, entry: &PortEntry<'_>) -> Result<Vec<PublishedPort>, String> {
    if !matches!(&*entry.protocol.to_ascii_lowercase(), "" | "tcp" | "udp") {
        return Err(format!("the protocol {:?} is not supported", entry.protocol));
    }
    let (targets, network) = (range(entry.target)?, host_network(item, entry.address)?);
    if targets.len() > PORTS_MAX {
        return Err(too_many());
    }
    let port = |(host, target)| PublishedPort { host, target, network };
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

fn host_network(item: &ComposeField<'_>, address: &str) -> Result<&'static str, String> {
    if address.is_empty() {
        return Ok(ALL_ADDRESSES);
    }
    match without_brackets(address).parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => Ok(ALL_ADDRESSES),
        Ok(address) if address.is_loopback() => Ok(LOOPBACK),
        Ok(address) => {
            item.warn(format!(
                "the port is published on the address of its node, instead of {address}"
            ));
            Ok("default")
        }
        Err(_) => Err(format!("{address:?} is not an IP address")),
    }
}
