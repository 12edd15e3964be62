//! The stored form of each entry, and the fields of entries that were written by hand.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::*;

fn meta<F: MetaFields>(entries: Value) -> Meta<F> {
    serde_json::from_value(entries).unwrap()
}

fn written(entries: &[MetaEntry<'_>]) -> Value {
    let mut owner = json!({});
    for entry in entries {
        entry.write_to(&mut owner);
    }
    owner
}

fn dependency(name: &str, condition: StartCondition) -> StartDependency {
    let name = name.to_owned();
    StartDependency { name, condition }
}

#[test]
fn the_entries_of_a_job_keep_their_stored_form() {
    let job = written(&[
        MetaEntry::FromCompose,
        MetaEntry::ReplacesLaunches,
        MetaEntry::Backup(&BackupMethod::Skip),
    ]);
    let stored = json!({"revoada.group-names": "true", "revoada.replaces-launches": "true", "revoada.backup": "skip"});
    assert_eq!(job["Meta"], stored);
    let expected = JobFields {
        origin: JobOrigin::Compose,
        replaces_launches: true,
        backup: Some(BackupMethod::Skip),
    };
    assert_eq!(JobFields::of_json(&job), expected);
}

#[test]
fn the_entries_of_a_group_keep_their_stored_form() {
    let depends_on = vec![
        dependency("a", StartCondition::Started),
        dependency("b", StartCondition::Healthy),
        dependency("c", StartCondition::Completed),
    ];
    let options = MirrorOptions::validate(Some(1 << 30), None, None).unwrap();
    let mirrors = BTreeMap::from([("db".to_owned(), options), ("logs".to_owned(), options)]);
    let group = written(&[
        MetaEntry::FromPod,
        MetaEntry::Global,
        MetaEntry::Aliases(&["www", "front"]),
        MetaEntry::DependsOn(&depends_on),
        MetaEntry::Restart(RestartedExits::OnFailure),
        MetaEntry::Parallelism(2),
        MetaEntry::FailuresMax(3),
        MetaEntry::DeadlineSeconds(90),
        MetaEntry::DiscardsImageVolumes,
        MetaEntry::Mirrors(&mirrors),
        MetaEntry::Backup(&BackupMethod::Live),
    ]);
    let stored = json!({
        "revoada.ordered-init": "true",
        "revoada.global": "true",
        "revoada.aliases": "www,front",
        "revoada.depends-on": "a:started,b:healthy,c:completed",
        "revoada.restart": "on-failure",
        "revoada.parallelism": "2",
        "revoada.failures-max": "3",
        "revoada.deadline-seconds": "90",
        "revoada.image-volumes": "discard",
        "revoada.mirrors": "db size=1024MiB copies=2 min_copies=1; logs size=1024MiB copies=2 min_copies=1",
        "revoada.backup": "live",
    });
    assert_eq!(group["Meta"], stored);
    let expected = GroupFields {
        is_pod: true,
        is_global: true,
        aliases: vec!["www".to_owned(), "front".to_owned()],
        depends_on,
        restart: Some(RestartedExits::OnFailure),
        parallelism: Some(2),
        failures_max: Some(3),
        deadline_seconds: Some(90),
        discards_image_volumes: true,
        mirrors: Some(Ok(mirrors)),
        copies: None,
        ordinary_volumes: Vec::new(),
        backup: Some(BackupMethod::Live),
    };
    assert_eq!(GroupFields::of_json(&group), expected);
}

#[test]
fn the_entries_of_a_task_keep_their_stored_form() {
    let (image, dump) = (
        RecordedImage::new("web:1", "sha256:12"),
        BackupMethod::Dump("sync".to_owned()),
    );
    let mut task = written(&[
        MetaEntry::Image(&image),
        MetaEntry::Restart(RestartedExits::Never),
        MetaEntry::Backup(&dump),
        MetaEntry::Backup(&BackupMethod::Pause),
    ]);
    let others = r#""revoada.restart":"never","revoada.backup-dump":"sync","revoada.backup":"pause""#;
    assert_eq!(
        task["Meta"].to_string(),
        format!(r#"{{"revoada.image":"web:1@sha256:12",{others}}}"#)
    );
    let parsed: Meta<TaskFields> = meta(task["Meta"].clone());
    assert_eq!(
        (parsed.restart, &parsed.backup),
        (Some(RestartedExits::Never), &Some(dump))
    );
    assert_eq!(parsed.image.as_ref(), Some(&image));
    assert!(image.is_of("web:1") && !image.is_of("web") && image.digest() == "sha256:12");
    assert_eq!(parsed.for_environment().count(), 3);
    assert_eq!(RecordedImage::take_from(&mut task), Some(image));
    assert_eq!(task["Meta"].to_string(), format!("{{{others}}}"));
}

#[test]
fn an_empty_list_writes_nothing() {
    let owner = written(&[
        MetaEntry::Aliases(&[]),
        MetaEntry::DependsOn(&[]),
        MetaEntry::Mirrors(&BTreeMap::new()),
    ]);
    assert_eq!(owner, json!({}));
}

#[test]
fn entries_that_were_written_by_hand_stay_as_they_are() {
    let entries = json!({
        "revoada.restart": "sometimes", "revoada.depends-on": " a , ,b:soon, c:healthy", "revoada.parallelism": "many",
        "revoada.global": "yes", "revoada.backup": "never", "revoada.mirrors": "db x", "own": "1",
    });
    let job = json!({"Meta": {"revoada.group-names": "false"}, "TaskGroups": [{"Meta": entries}]});
    let document = JobDocument::parse(job.clone()).unwrap();
    assert_eq!(document.text(), job.to_string());
    let group = &document.task_groups[0];
    assert_eq!(json!(group.meta.entries()), entries);
    let expected = GroupFields {
        depends_on: vec![
            dependency("a", StartCondition::Started),
            dependency("b", StartCondition::Started),
            dependency("c", StartCondition::Healthy),
        ],
        restart: Some(RestartedExits::Always),
        mirrors: Some(Err(InvalidMirrorOptions::Unknown("x".to_owned()))),
        backup: Some(BackupMethod::Pause),
        ..GroupFields::of_json(&json!({}))
    };
    assert_eq!(*group.meta, expected);
    assert!(!document.is_from_compose() && document.runs_alone(group));
}

#[test]
fn another_spelling_is_a_change_except_in_the_options_of_a_mirrored_volume() {
    let group = |aliases: &str, mirrors: &str| -> Meta<GroupFields> {
        meta(json!({"revoada.aliases": aliases, "revoada.mirrors": mirrors}))
    };
    let first = group("a,b", "db size=1g");
    assert_ne!(first, group("a, b", "db size=1g"));
    assert!(!first.eq_ignoring_mirror_options(&group("a, b", "db size=1g")));
    assert!(!first.eq_ignoring_mirror_options(&group("a,b", "logs size=1g")));
    assert!(first.eq_ignoring_mirror_options(&group("a,b", "db size=2g copies=3")));
}

#[test]
fn the_fields_follow_a_changed_entry() {
    let mut group: Meta<GroupFields> = meta(json!({"revoada.image-volumes": "keep", "revoada.restart": "?"}));
    assert!(!group.discards_image_volumes);
    group.set(MetaEntry::DiscardsImageVolumes);
    assert!(group.discards_image_volumes);
    assert_eq!(
        group,
        meta(json!({"revoada.image-volumes": "discard", "revoada.restart": "?"}))
    );
}

#[test]
fn mirrored_volumes_have_defaults_and_limits() {
    let declared = |entry: &str| {
        let group = GroupFields::of_json(&json!({"Meta": {"revoada.mirrors": entry}}));
        group.mirrors.unwrap()
    };
    let valid = declared("db size=1.5GiB; logs size=100000001 copies=3 min_copies=2;").unwrap();
    assert_eq!(
        Vec::from_iter(valid.iter().map(|(name, options)| format!("{name} {options}"))),
        [
            "db size=1536MiB copies=2 min_copies=1",
            "logs size=96MiB copies=3 min_copies=2"
        ]
    );
    for (entry, reason) in [
        ("db size=10", "give it a unit"),
        ("db size=99999999999999999999t", "is not one of"),
        ("db size=1g copies=1", "copies is 1"),
        ("db size=1g min_copies=3", "min_copies is 3"),
        ("db size=1g replicas=2", "is not one of"),
        ("db size=1g; db size=2g", "listed twice"),
    ] {
        assert!(declared(entry).unwrap_err().to_string().contains(reason), "{entry}");
    }
}
