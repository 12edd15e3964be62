//! The copy of a job, and what keeps it apart from its original.

use serde_json::json;

use super::*;
use crate::volumes::data_claims::data_patterns;

const SECRET: &str = r#"{{ with nomadVar "nomad/jobs/shop/g" }}{{ index . "password" }}{{ end }}"#;

fn mount(source: &str) -> Value {
    json!({"type": "volume", "source": source, "target": format!("/{source}")})
}

/// Runs the Compose project `shop`, which has an external volume and network, routes, a fixed port and a secret.
fn shop() -> SchedulerBench {
    let mut bench = SchedulerBench::new(1);
    let changes = json!({
        "Meta": {META_GROUP_NAMES: "true"},
        "group": {
            "Networks": [{"ReservedPorts": [{"Label": "http", "Value": 8080}]}],
            "Connectivity": {"Networks": [{"Name": "shop_default"}, {"Name": "proxy"}]},
            "Ingress": {"Ports": ["shop.example.org:80/http"]},
            "Services": [{"Name": "web", "Tags": ["traefik.enable=true", "blue"]}],
        },
        "task": {
            "Config": {
                "mount": [mount("shop_db"), mount("db")],
                "labels": [{"traefik.http.routers.a.rule": "Host(`a.example.org`)", "team": "sales"}],
            },
            "Templates": [{"EmbeddedTmpl": SECRET}],
        },
    });
    bench.send(run("shop", 1, &changes));
    bench.send(WorkCommand::PutVariable {
        key: key("nomad/jobs/shop/g"),
        items: [("password".to_owned(), "sesame".to_owned())].into(),
        check_index: None,
    });
    bench.converge();
    bench
}

fn volumes(job: &JobSpec) -> Vec<String> {
    data_patterns(&job.task_groups[0]).into_iter().collect()
}

fn refusal(bench: &SchedulerBench, copy: &NamespacedName) -> String {
    bench.state.plan_copy(&key("shop"), copy).unwrap_err().to_string()
}

#[test]
fn a_copy_shares_no_volume_network_route_or_port() {
    let copy = shop().state.plan_copy(&key("shop"), &key("test")).unwrap();
    let (job, group) = (&copy.job, &copy.job.task_groups[0]);
    assert_eq!(volumes(job), ["volume:test-db", "volume:test_db"]);
    let networks = job.networks_of(group);
    assert_eq!(
        Vec::from_iter(networks.iter().map(|one| one.name.as_str())),
        ["test_default", "test-proxy"]
    );
    assert_eq!(networks[0].aliases, ["g", "shop_g", "test_g"]);
    assert!(routes_of_job(job).is_empty() && group.ingress.is_none());
    assert_eq!(group.tasks[0].config["labels"], json!([{"team": "sales"}]));
    assert_eq!(group.services[0].name, "test-web");
    assert_eq!(group.services[0].tags, ["blue"]);
    let ports = &group.networks[0];
    assert!(ports.reserved_ports.is_empty());
    assert_eq!((ports.dynamic_ports[0].value, ports.dynamic_ports[0].to), (0, 8080));
    assert_eq!(
        group.tasks[0].templates[0].embedded_tmpl,
        SECRET.replace("shop", "test")
    );
}

#[test]
fn a_copy_stays_stopped_in_its_new_namespace_with_its_secrets_until_a_rollback() {
    let (mut bench, staging) = (shop(), NamespacedName::new("staging", "shop"));
    let copy = bench.state.plan_copy(&key("shop"), &staging).unwrap();
    assert_eq!(volumes(&copy.job), ["volume:db", "volume:shop_db"]);
    bench.send(WorkCommand::CreateCopy(copy));
    bench.wait(86_400 * SECOND);
    assert_eq!(bench.state.allocations_of_job(&staging).count(), 0);
    assert!(bench.state.start_after_restore(&staging).is_none());
    let secret = NamespacedName::new("staging", "nomad/jobs/shop/g");
    assert_eq!(
        bench.state.get::<JobVariable>(&secret).unwrap().items["password"],
        "sesame"
    );
    assert!(refusal(&bench, &staging).contains("exists in the namespace"));
    bench.send(WorkCommand::Revert {
        job: staging.clone(),
        version: 0,
        enforce_prior_version: None,
        keeps_migrated: false,
        untouched: Default::default(),
        author: String::new(),
    });
    assert_eq!(bench.state.allocations_of_job(&staging).count(), 1);
}

#[test]
fn a_copy_finds_the_volume_of_its_image() {
    let copy = shop().state.plan_copy(&key("shop"), &key("test")).unwrap();
    let source = ImageFolder {
        task: "t".to_owned(),
        folder: "/state".to_owned(),
    };
    let name_in = |job: &str| {
        source.volume_name(&Allocation {
            job: key(job),
            group: "g".to_owned(),
            ..Allocation::default()
        })
    };
    let mut record = VolumeRecord::default();
    (record.key.name, record.job) = (name_in("shop"), "shop".to_owned());
    record.image = Some(ImageVolumeOwner {
        group: "g".to_owned(),
        folder: source.folder.clone(),
        ..ImageVolumeOwner::default()
    });
    let copied = copy.volume_for(&record).unwrap();
    assert_eq!((copied.name, copied.owner.job), (name_in("test"), "test".to_owned()));
}

#[test]
fn a_job_that_cannot_be_kept_apart_is_not_copied() {
    let cases = [
        (
            json!({"Config": {"volumes": ["/srv/db:/db"]}}),
            "writes to the host path /srv/db",
        ),
        (json!({"Config": {"network_mode": "host"}}), "would share its ports"),
        (
            json!({"Config": {"mount": [mount("${NOMAD_JOB_ID}")]}}),
            "without variables",
        ),
        (
            json!({"Templates": [{"EmbeddedTmpl": "{{ nomadService \"db\" }}"}]}),
            "use --to-namespace",
        ),
        (
            json!({"Config": {"mount": [mount("shop_db"), mount("test_db")]}}),
            "another job mounts that",
        ),
    ];
    for (task, expected) in cases {
        let mut bench = SchedulerBench::new(0);
        bench.send(run("shop", 1, &json!({"task": task})));
        let refusal = refusal(&bench, &key("test"));
        assert!(refusal.contains(expected), "{refusal}");
    }
}
