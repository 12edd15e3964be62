//! A node's config file, as `up` writes it.
//!
//! Paths are relative to the file wherever they can be, so that the folder of a cluster that does not run can be moved.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;

use revoada::node::config::{KubernetesConfig, NodeConfig};
use revoada_core::error::ErrorKind;
use revoada_core::{Digest, NodeId};
use revoada_system::durable_file::{self, FileReaders};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::folder::LocalClusterFolder;
use super::record::{LocalClusterRecord, NodeEntry};
use crate::failure::CliError;
use crate::output::note;

/// Fields that stay as typed, like those of `jobs.meta`, even if YAML would read `1.10` or `yes` as another type.
const LABELS: [&str; 5] = ["zone", "rack", "jobs.class", "jobs.datacenter", "jobs.pool"];

/// A value of a config file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum NodeConfigValue {
    /// `true` or `false`.
    Flag(bool),
    /// A whole number.
    Number(i64),
    /// Any other number.
    Fraction(f64),
    /// A string.
    Text(String),
    /// Several values.
    List(Vec<NodeConfigValue>),
    /// Fields.
    Fields(BTreeMap<String, NodeConfigValue>),
}

fn text(text: impl Into<String>) -> NodeConfigValue {
    NodeConfigValue::Text(text.into())
}

/// Reads a YAML map whose values stay as typed.
fn label_map(yaml: &str) -> Option<NodeConfigValue> {
    let labels: BTreeMap<String, String> = serde_saphyr::from_str(yaml).ok()?;
    let fields = labels.into_iter().map(|(key, label)| (key, text(label)));
    Some(NodeConfigValue::Fields(fields.collect()))
}

/// A `K=V` of `--node-arg`: dots in K lead into fields of fields, V is read as YAML.
fn parse_argument(argument: &str) -> Result<(Vec<String>, NodeConfigValue), CliError> {
    let wrong = |why: &str| CliError::invalid(format!("--node-arg {argument:?} {why}")).hint("--node-arg zone=a");
    let (key, value) = argument.split_once('=').ok_or_else(|| wrong("is not K=V"))?;
    let path: Vec<String> = key.split('.').map(str::to_owned).collect();
    if path.iter().any(String::is_empty) {
        return Err(wrong("has no name before the ="));
    }
    let is_label = LABELS.contains(&key) || key.starts_with("jobs.meta.");
    let value = match serde_saphyr::from_str(value) {
        _ if value.is_empty() => text(""),
        Ok(NodeConfigValue::Flag(_) | NodeConfigValue::Number(_) | NodeConfigValue::Fraction(_)) if is_label => {
            text(value)
        }
        Ok(fields @ NodeConfigValue::Fields(_)) if key == "jobs.meta" => label_map(value).unwrap_or(fields),
        parsed => parsed.unwrap_or_else(|_| text(value)),
    };
    Ok((path, value))
}

fn set(fields: &mut BTreeMap<String, NodeConfigValue>, path: &[String], value: NodeConfigValue) {
    let Some((first, rest)) = path.split_first() else {
        return;
    };
    if rest.is_empty() {
        fields.insert(first.clone(), value);
        return;
    }
    let inner = fields
        .entry(first.clone())
        .or_insert_with(|| NodeConfigValue::Fields(BTreeMap::new()));
    if !matches!(inner, NodeConfigValue::Fields(_)) {
        *inner = NodeConfigValue::Fields(BTreeMap::new());
    }
    if let NodeConfigValue::Fields(inner) = inner {
        set(inner, rest, value);
    }
}

/// The config of one node.
pub fn config(
    folder: &LocalClusterFolder,
    record: &LocalClusterRecord,
    node: &NodeEntry,
) -> Result<BTreeMap<String, NodeConfigValue>, CliError> {
    let others = record.nodes.iter().filter(|other| other.name != node.name);
    let mut fields = BTreeMap::from([
        ("name".to_owned(), text(&node.name)),
        ("folder".to_owned(), text(".")),
        ("cluster_file".to_owned(), text("../../genesis.json")),
        ("listen".to_owned(), text(node.mesh.to_string())),
        (
            "seeds".to_owned(),
            NodeConfigValue::List(others.map(|other| text(other.mesh.to_string())).collect()),
        ),
        (
            "http".to_owned(),
            NodeConfigValue::Fields(BTreeMap::from([("listen".to_owned(), text(node.http.to_string()))])),
        ),
        // An operator runs `up` and `start`, so the failure that they end does not count as flapping.
        ("operator".to_owned(), NodeConfigValue::Flag(true)),
    ]);
    if let Some(etcd) = node.etcd {
        let listen = BTreeMap::from([("listen".to_owned(), text(etcd.to_string()))]);
        fields.insert("etcd".to_owned(), NodeConfigValue::Fields(listen));
    }
    if let Some(kubernetes) = &node.kubernetes {
        let addresses = kubernetes
            .addresses()
            .map(|(name, address)| (name.to_owned(), text(address.to_string())));
        fields.insert("kubernetes".to_owned(), NodeConfigValue::Fields(addresses.collect()));
    }
    if let Some(jobs) = &node.jobs {
        let addresses = [("listen", jobs.listen), ("shared_listen", jobs.shared_listen)].into_iter();
        let addresses = addresses.filter_map(|(name, address)| Some((name.to_owned(), text(address?.to_string()))));
        fields.insert("jobs".to_owned(), NodeConfigValue::Fields(addresses.collect()));
    }
    if let Some(port) = record.registry_port {
        let port = BTreeMap::from([("port".to_owned(), NodeConfigValue::Number(port.into()))]);
        fields.insert("registry".to_owned(), NodeConfigValue::Fields(port));
    }
    if !folder.control_is_at_home(&node.name) {
        let control = folder.control(&node.name);
        fields.insert("control".to_owned(), text(control.to_string_lossy()));
    }
    for argument in &record.node_args {
        let (path, value) = parse_argument(argument)?;
        // Both names stand for one field.
        if path == ["genesis"] {
            fields.remove("cluster_file");
        }
        set(&mut fields, &path, value);
    }
    Ok(fields)
}

fn yaml(folder: &LocalClusterFolder, record: &LocalClusterRecord, node: &NodeEntry) -> Result<String, CliError> {
    serde_saphyr::to_string(&config(folder, record, node)?)
        .map_err(|error| CliError::because(ErrorKind::Invalid, "cannot write the configuration of a node", &error))
}

/// Checks the same before the cluster exists.
pub fn check_arguments(folder: &LocalClusterFolder, node_args: &[String]) -> Result<(), CliError> {
    let nowhere = SocketAddr::from(([127, 0, 0, 1], 1));
    let record = LocalClusterRecord {
        version: LocalClusterRecord::version(),
        name: String::new(),
        topology: String::new(),
        declaration: Digest::default(),
        cluster_file: Digest::default(),
        node_args: node_args.to_vec(),
        registry_port: None,
        nodes: vec![NodeEntry {
            name: "node-1".to_owned(),
            id: NodeId::from_bytes([0; 32]),
            mesh: nowhere,
            http: nowhere,
            // Both sections exist here, so that fields in them can be checked.
            etcd: Some(nowhere),
            kubernetes: Some(KubernetesConfig::default()),
            jobs: None,
        }],
    };
    check(folder, &record)
}

/// Checks that nodes will accept their configurations, with the fields that `--node-arg` sets.
pub fn check(folder: &LocalClusterFolder, record: &LocalClusterRecord) -> Result<(), CliError> {
    for node in &record.nodes {
        serde_saphyr::from_str::<NodeConfig>(&yaml(folder, record, node)?).map_err(|error| {
            CliError::because(
                ErrorKind::Invalid,
                "nodes do not accept a configuration with these --node-arg",
                &error,
            )
        })?;
    }
    Ok(())
}

/// Returns the fields of the configuration `before` that `after` lacks.
fn lost_fields(before: &str, after: &str) -> Vec<String> {
    let fields = |yaml| serde_saphyr::from_str::<BTreeMap<String, IgnoredAny>>(yaml).unwrap_or_default();
    // `genesis` is now written as `cluster_file`.
    let kept = fields(after);
    let lost = fields(before)
        .into_keys()
        .filter(|field| field != "genesis" && !kept.contains_key(field));
    lost.collect()
}

/// Writes the config of one node, unless the file has that content already.
pub fn write(folder: &LocalClusterFolder, record: &LocalClusterRecord, node: &NodeEntry) -> Result<(), CliError> {
    let path = folder.config(&node.name);
    let yaml = yaml(folder, record, node)?;
    let content = format!("# Written by `revoada up` and `revoada start`; `--node-arg K=V` sets fields.\n{yaml}");
    let there = fs::read_to_string(&path).unwrap_or_default();
    if there == content {
        return Ok(());
    }
    for field in lost_fields(&there, &yaml) {
        note(format!(
            "warning: this command rewrites {} without `{field}`: to keep it, run `revoada up` with \
             --node-arg {field}=VALUE and any earlier --node-arg",
            path.display()
        ));
    }
    durable_file::write(&path, content.as_bytes(), FileReaders::Owner)
        .map_err(|error| CliError::file(format!("cannot write {}", path.display()), &error))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn record(node_args: &[&str]) -> LocalClusterRecord {
        let node = |number: u8| NodeEntry {
            name: format!("node-{number}"),
            id: revoada_core::NodeId::from_bytes([number; 32]),
            mesh: format!("127.0.0.1:710{number}").parse().unwrap(),
            http: format!("127.0.0.1:720{number}").parse().unwrap(),
            etcd: Some(format!("127.0.0.1:730{number}").parse().unwrap()),
            kubernetes: Some(KubernetesConfig::default()),
            jobs: None,
        };
        LocalClusterRecord {
            version: LocalClusterRecord::version(),
            name: "homelab".to_owned(),
            topology: "solo".to_owned(),
            declaration: revoada_core::Digest::default(),
            cluster_file: revoada_core::Digest::default(),
            node_args: node_args.iter().map(ToString::to_string).collect(),
            registry_port: None,
            nodes: vec![node(1), node(2)],
        }
    }

    #[test]
    fn a_config_names_the_other_nodes_and_reads_back_as_it_was_written() {
        let folder = LocalClusterFolder::new(Path::new("/nowhere")).unwrap();
        let record = record(&["zone=a", "http.listen=127.0.0.1:0", "limits.depth=3", "note=12:30"]);
        let config = config(&folder, &record, &record.nodes[0]).unwrap();
        let yaml = serde_saphyr::to_string(&config).unwrap();
        let back: BTreeMap<String, NodeConfigValue> = serde_saphyr::from_str(&yaml).unwrap();
        assert_eq!(back, config);
        assert_eq!(back["seeds"], NodeConfigValue::List(vec![text("127.0.0.1:7102")]));
        assert_eq!(back["zone"], text("a"));
        assert!(!back.contains_key("registry"), "the record has no port for it");
        assert!(
            matches!(&back["kubernetes"], NodeConfigValue::Fields(fields) if fields["address"] == text("127.0.0.1:6443"))
        );
        assert_eq!(back["note"], text("12:30"));
        assert_eq!(back["operator"], NodeConfigValue::Flag(true));
        assert!(
            matches!(&back["limits"], NodeConfigValue::Fields(fields) if fields["depth"] == NodeConfigValue::Number(3))
        );
        assert!(matches!(&back["http"], NodeConfigValue::Fields(fields) if fields["listen"] == text("127.0.0.1:0")));
    }

    #[test]
    fn a_label_reaches_the_node_as_it_was_typed() {
        let folder = LocalClusterFolder::new(Path::new("/tmp/c")).unwrap();
        let record = record(&[
            "rack=010",
            "jobs.meta={kernel: 6.10}",
            "jobs.meta.version=1.10",
            "jobs.meta.ssd=yes",
            "jobs.class='0x10'",
        ]);
        let config: NodeConfig = serde_saphyr::from_str(&yaml(&folder, &record, &record.nodes[0]).unwrap()).unwrap();
        assert_eq!(config.rack.as_deref(), Some("010"));
        let jobs = config.jobs.unwrap();
        assert_eq!([&jobs.meta["version"], &jobs.meta["ssd"]], ["1.10", "yes"]);
        assert_eq!(jobs.meta["kernel"], "6.10");
        assert_eq!(jobs.class.as_deref(), Some("0x10"));
    }

    #[test]
    fn node_arguments_are_validated_before_a_cluster_exists() {
        let folder = LocalClusterFolder::new(Path::new("/nowhere")).unwrap();
        let check = |arguments: &[&str]| {
            check_arguments(&folder, &arguments.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        check(&["etcd.quota=8GiB", "etcd.auto_compaction.older_than=1h"]).unwrap();
        check(&["etcd.auto_compaction.all_but=10000"]).unwrap();
        check(&["cluster_file=/lab.json"]).unwrap();
        check(&["genesis=/lab.json"]).unwrap();
        assert_eq!(check(&["etcd.quota=much"]).unwrap_err().code(), 2);
    }

    #[test]
    fn an_argument_without_a_name_or_a_value_is_refused() {
        for argument in ["zone", "=a", "a..b=c"] {
            assert_eq!(parse_argument(argument).unwrap_err().code(), 2, "{argument}");
        }
        assert_eq!(parse_argument("a=").unwrap().1, text(""));
    }

    #[test]
    fn fields_that_a_rewrite_of_the_config_would_drop_are_detected() {
        let edited = "name: a\nbackup: { every: 6h, to: /srv }\n";
        assert_eq!(lost_fields(edited, "name: b\nzone: c\n"), ["backup"]);
        assert_eq!(lost_fields("genesis: g\n", "cluster_file: g\n"), [""; 0]);
    }
}
