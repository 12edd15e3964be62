//! The form of the records in the keyspace. Released nodes have to read it: a change may only add fields with defaults.

use super::*;

#[test]
fn the_stored_form_of_each_record_is_pinned() {
    let mut bench = SchedulerBench::new(0);
    let volume = HostVolume {
        path: "/srv".to_owned(),
        read_only: false,
        shared: true,
    };
    bench.send(join(
        1,
        NodeFingerprint {
            volumes: [("srv".to_owned(), volume)].into(),
            ..machine(1)
        },
    ));
    let group = json!({
        "Volumes": {"v": {"Source": "srv"}}, "Services": [{"Name": "db"}],
        "Networks": [{"ReservedPorts": [{"Label": "sql", "Value": 5432}]}],
    });
    bench.send(WorkCommand::Register(JobRegistration {
        source: Some(JobSource::default()),
        resource: Some(JobResource::default()),
        ..registration(job_json("db", 2, &json!({"group": group})))
    }));
    let failed = bench.live()[0].clone();
    bench.report(&failed, with_status(ClientStatus::Failed));
    bench.wait(30 * SECOND);
    let allocation = bench.live()[0].clone();
    let task = TaskState {
        events: vec![TaskEvent::default()],
        ..TaskState::default()
    };
    let services = vec![ServiceInstance {
        name: "db".to_owned(),
        ..ServiceInstance::default()
    }];
    bench.report(
        &allocation,
        AllocationState {
            tasks: [("t".to_owned(), task)].into(),
            services,
            ..obedient(&allocation)
        },
    );
    bench.send(WorkCommand::Scale {
        job: key("db"),
        group: "g".to_owned(),
        count: None,
        message: "m".to_owned(),
        error: false,
        author: String::new(),
    });
    bench.send(WorkCommand::PutVariable {
        key: key("a/b"),
        items: [("k".to_owned(), "v".to_owned())].into(),
        check_index: None,
    });
    bench.send(drain(WorkId(1), 60));

    let mut longest: BTreeMap<u8, String> = BTreeMap::new();
    for (key, value) in &bench.stored {
        let line = format!(
            "{}\n  {}\n",
            String::from_utf8_lossy(key),
            String::from_utf8_lossy(value)
        );
        let known = longest.entry(key[0]).or_default();
        if line.len() > known.len() {
            *known = line;
        }
    }
    assert_eq!(longest.len(), 12);
    assert_snapshot("stored_records", &longest.into_values().collect::<String>());
}
