//! The description of a machine, with the names of Nomad's attributes.
//!
//! Each change of it is committed to the log, so it has only values that stay: the size of the disk, and not its free
//! space.

use std::fs;
use std::path::Path;
use std::time::Duration;

use revoada_scheduler::{DriverHealth, NodeFingerprint, StringMap};
use tokio::sync::watch;

use crate::clock::since_epoch;
use crate::machine_routes::MachineRoutes;
use crate::settings::{AgentRole, AgentSettings};

/// The interval at which the agent looks at its node's address.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The speed of a processor that does not tell its own.
const DEFAULT_MHZ: u64 = 2_000;
/// The attributes that are the same everywhere. Job files ask for Consul whenever a service names no provider.
const CONSTANTS: [(&str, &str); 5] = [
    ("kernel.name", "linux"),
    ("nomad.version", "1.6.3"),
    ("nomad.service_discovery", "true"),
    ("consul.version", "1.16.3"),
    ("revoada.version", env!("CARGO_PKG_VERSION")),
];

/// Returns the value of the first line `NAME SEPARATOR VALUE`.
fn field<'a>(text: &'a str, name: &str, separator: char) -> Option<&'a str> {
    let mut pairs = text.lines().filter_map(|line| line.split_once(separator));
    Some(pairs.find(|(key, _)| key.trim() == name)?.1.trim().trim_matches('"'))
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Returns the speed of a core. Without scaling, the current one is the only one.
fn core_mhz(cpuinfo: &str) -> u64 {
    let highest_khz = read("/sys/devices/system/cpu/cpu0/cpufreq/cpuinfo_max_freq")
        .trim()
        .parse::<u64>();
    let current = || field(cpuinfo, "cpu MHz", ':')?.split('.').next()?.parse::<u64>().ok();
    let mhz = highest_khz
        .ok()
        .map(|khz| khz / 1_000)
        .or_else(|| Some((current()? + 50) / 100 * 100));
    mhz.filter(|mhz| *mhz > 0).unwrap_or(DEFAULT_MHZ)
}

/// Returns Go's name of an architecture, which Nomad and images use.
pub(crate) fn go_architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" | "i386" => "386",
        "armhf" | "armel" => "arm",
        "loongarch64" => "loong64",
        "powerpc64" if cfg!(target_endian = "little") => "ppc64le",
        "powerpc64" => "ppc64",
        other => other,
    }
}

pub(crate) fn add_driver(fingerprint: &mut NodeFingerprint, name: &str) {
    let health = DriverHealth {
        healthy: true,
        description: "Healthy".to_owned(),
    };
    fingerprint.drivers.insert(name.to_owned(), health);
    fingerprint.attributes.insert(format!("driver.{name}"), "1".to_owned());
}

/// Describes the machine, with the driver `raw_exec`. It blocks.
pub(crate) fn of_machine(settings: &AgentSettings) -> NodeFingerprint {
    let (cpuinfo, meminfo, release) = (read("/proc/cpuinfo"), read("/proc/meminfo"), read("/etc/os-release"));
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let mhz = core_mhz(&cpuinfo);
    let cpu_mhz = settings.cpu_mhz.unwrap_or(cores * mhz);
    let memory_kb = field(&meminfo, "MemTotal", ':').and_then(|text| text.split(' ').next()?.parse::<u64>().ok());
    let memory_mb = settings.memory_mb.unwrap_or(memory_kb.unwrap_or(0) >> 10);
    let disk_bytes =
        rustix::fs::statvfs(&settings.folder).map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
    let system = rustix::system::uname();
    let has_v2 = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let own = |value: Option<&str>| value.unwrap_or_default().to_owned();
    let reserved_ports: Vec<String> = settings.reserved_ports.iter().map(u16::to_string).collect();
    let measured = [
        ("kernel.version", own(system.release().to_str().ok())),
        ("kernel.arch", own(system.machine().to_str().ok())),
        ("cpu.arch", go_architecture(std::env::consts::ARCH).to_owned()),
        ("cpu.numcores", cores.to_string()),
        ("cpu.reservablecores", cores.to_string()),
        ("cpu.frequency", mhz.to_string()),
        ("cpu.modelname", own(field(&cpuinfo, "model name", ':'))),
        ("cpu.totalcompute", cpu_mhz.to_string()),
        ("memory.totalbytes", memory_mb.saturating_mul(1 << 20).to_string()),
        ("os.name", own(field(&release, "ID", '=').or(Some("linux")))),
        ("os.version", own(field(&release, "VERSION_ID", '='))),
        ("unique.hostname", own(system.nodename().to_str().ok())),
        (NodeFingerprint::RESERVED_PORTS, reserved_ports.join(",")),
        // It tells the scheduler that the node has restarted, also if no leader has missed it.
        ("unique.revoada.started-ms", since_epoch().as_millis().to_string()),
        ("unique.storage.bytestotal", disk_bytes.to_string()),
        ("unique.cgroup.version", if has_v2 { "v2" } else { "v1" }.to_owned()),
    ];
    let all = measured
        .into_iter()
        .chain(CONSTANTS.map(|(name, value)| (name, value.to_owned())));
    let known = all.filter(|(_, value)| !value.is_empty());
    let mut fingerprint = NodeFingerprint {
        datacenter: settings.datacenter.clone(),
        pool: settings.pool.clone(),
        class: settings.class.clone(),
        address: String::new(),
        cpu_mhz,
        cores,
        memory_mb,
        disk_mb: disk_bytes >> 20,
        attributes: known.map(|(name, value)| (name.to_owned(), value)).collect(),
        meta: settings.meta.clone(),
        drivers: Default::default(),
        volumes: settings.volumes.clone(),
    };
    if settings.role == AgentRole::Tasks {
        add_driver(&mut fingerprint, "raw_exec");
    }
    set_address(&mut fingerprint, settings);
    MachineRoutes::default().update(&mut fingerprint);
    fingerprint
}

/// Gives a description the node's present address. Returns true if it had another one.
fn set_address(fingerprint: &mut NodeFingerprint, settings: &AgentSettings) -> bool {
    let address = settings.address.get().to_string();
    if fingerprint.address == address {
        return false;
    }
    let attribute = "unique.network.ip-address".to_owned();
    fingerprint.attributes.insert(attribute, address.clone());
    fingerprint.address = address;
    true
}

/// Keeps the address and the routes in a description current. Runs until it is dropped.
pub(crate) async fn follow_address(settings: &AgentSettings, fingerprint: &watch::Sender<NodeFingerprint>) {
    let mut routes = MachineRoutes::default();
    loop {
        tokio::time::sleep(ADDRESS_INTERVAL).await;
        fingerprint.send_if_modified(|fingerprint| set_address(fingerprint, settings) | routes.update(fingerprint));
    }
}

/// Returns the values of `${attr.…}`, `${meta.…}` and `${node.…}`.
pub(crate) fn node_values(settings: &AgentSettings, attributes: &StringMap) -> StringMap {
    let id = settings.node.to_string();
    let own = [
        ("unique.id", &id),
        ("unique.name", &settings.name),
        ("region", &settings.region),
        ("datacenter", &settings.datacenter),
        ("class", &settings.class),
        ("pool", &settings.pool),
    ];
    let own = own.into_iter().map(|(name, value)| (format!("node.{name}"), value));
    let attributes = attributes.iter().map(|(name, value)| (format!("attr.{name}"), value));
    let meta = settings
        .meta
        .iter()
        .map(|(name, value)| (format!("meta.{name}"), value));
    own.chain(attributes)
        .chain(meta)
        .map(|(name, value)| (name, value.clone()))
        .collect()
}
