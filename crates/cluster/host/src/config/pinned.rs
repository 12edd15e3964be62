//! The names of all fields in a node's configuration.

use super::*;
use crate::pinned_file::compare_pinned;

#[test]
fn the_configuration_of_a_node_is_pinned() {
    let address = |port| SocketAddr::from(([10, 0, 0, 1], port));
    let full = NodeConfig {
        name: "node-1".to_owned(),
        folder: "data".into(),
        genesis: "genesis.json".into(),
        listen: address(1),
        advertise: Some(address(2)),
        seeds: [address(3)].into_iter().collect(),
        zone: Some("a".to_owned()),
        rack: Some("r1".to_owned()),
        control: Some("control.sock".into()),
        http: Some(HttpConfig::at(address(4))),
        etcd: Some(EtcdApiConfig {
            listen: address(5),
            advertise: Some("https://e:2379".to_owned()),
            tls: Some(EtcdTls {
                cert: "cert".into(),
                key: "key".into(),
                client_ca: Some("ca".into()),
            }),
            open: None,
            quota: Some(Quota::Bytes(8 << 30)),
            auto_compaction: Some(CompactionRule::OlderThan(Duration::from_secs(3_600))),
        }),
        kubernetes: Some(KubernetesConfig {
            address: address(6),
            api_server: Some(address(7)),
            controller_manager: address(8),
            scheduler: address(9),
            quota: Some(Quota::None),
            runtime: Some("runtime.sock".into()),
        }),
        jobs: None,
        registry: None,
        watchdog: None,
        cors: AllowedOrigins::default(),
        backup: Some(BackupConfig {
            every: Duration::from_secs(21_600),
            keep: 20,
            to: "backups".into(),
        }),
        operator: true,
    };
    let small = NodeConfig {
        advertise: None,
        seeds: SeedNodes::default(),
        zone: None,
        rack: None,
        control: None,
        http: None,
        etcd: Some(EtcdApiConfig {
            auto_compaction: Some(CompactionRule::AllBut(1_000)),
            ..EtcdApiConfig::at(address(5))
        }),
        kubernetes: None,
        backup: None,
        operator: false,
        ..full.clone()
    };
    let pages = NodeConfig {
        cors: "https://ui.example,http://10.0.0.8:80".parse().unwrap(),
        ..small.clone()
    };
    let watched = NodeConfig {
        watchdog: Some("/dev/watchdog1".into()),
        ..small.clone()
    };
    compare_pinned("config.txt", |file| {
        let cases = [
            ("every field", &full),
            ("few fields", &small),
            ("web pages", &pages),
            ("watchdog", &watched),
        ];
        for (name, config) in cases {
            // Releases wrote the older name of this field, and the newest one reads both.
            let encode = |config: &NodeConfig| {
                let written = serde_json::to_string(config).unwrap();
                written.replace(r#""cluster_file":"#, r#""genesis":"#).into_bytes()
            };
            file.case(name, config, encode, |bytes| {
                serde_json::from_slice::<NodeConfig>(bytes)
            });
        }
    });
}
