//! The decisions about the volumes of a job.

use std::collections::BTreeSet;
use std::path::PathBuf;

use revoada_jobspec::compose::DeclaredVolume;
use revoada_scheduler::{VolumeSummary, VolumeUser};
use serde_json::json;

use super::mounts::HostMount;
use super::old_volumes::EngineContents;
use super::*;
use crate::commands::apps::image::engine::volumes::LocalContainer;

/// Returns the job `shop`, whose service `db` has these mounts of volumes, each as `SOURCE:TARGET`.
fn shop(count: u32, mounts: &[&str]) -> Value {
    let block = |mount: &&str| {
        let (source, target) = mount.split_once(':').unwrap();
        json!({"type": "volume", "source": source, "target": target})
    };
    let task = json!({"Name": "db", "Config": {"mount": Vec::from_iter(mounts.iter().map(block))}});
    json!({"ID": "shop", "TaskGroups": [{"Name": "db", "Count": count, "Tasks": [task]}]})
}

fn volume(name: &str, size_bytes: Option<u64>) -> VolumeSummary {
    VolumeSummary {
        name: name.to_owned(),
        size_bytes,
        ..VolumeSummary::default()
    }
}

#[test]
fn a_new_volume_is_questioned_only_in_the_place_of_one_that_may_hold_files() {
    let of_image = VolumeSummary {
        from_image: true,
        image_folder: Some("/state".to_owned()),
        users: vec![VolumeUser {
            job: "shop".to_owned(),
            group: "db".to_owned(),
        }],
        ..volume("of_image", Some(1))
    };
    let own = "own_${NOMAD_ALLOC_INDEX}:/own";
    let mut before = shop(1, &["full:/pg/data", "empty:/empty", "unknown:/unknown", own]);
    let binds = json!(["/srv/up:/up", "/srv/read:/read:ro", "/run/app:/system"]);
    before["TaskGroups"][0]["Tasks"][0]["Config"]["volumes"] = binds;
    let stored = StoredVolumes {
        mounts: Some(VolumeMount::all_of(&before)),
        host_paths: HostMount::all_of(&before),
        volumes: vec![
            volume("full", Some(1)),
            volume("empty", Some(0)),
            volume("unknown", None),
            volume("own_0", Some(1)),
            of_image,
        ],
        is_listed: true,
    };
    for (mounts, expected) in [
        (vec!["new:/pg/data/"], Some("full")),
        (vec!["new:/pg"], Some("full")),
        (vec!["new:/pg/data", "full:/old"], Some("full")),
        (vec!["new:/unknown"], Some("unknown")),
        (vec!["new:/own"], Some("own_0")),
        (vec!["new:/state"], Some("of_image")),
        (vec!["new:/pg/data/logs", "full:/pg/data"], None),
        (vec!["new:/up"], Some("/srv/up")),
        (vec!["full:/up", "new:/read", "other:/system"], None),
        (vec!["new:/empty"], None),
        (vec!["new:/other"], None),
        (vec!["empty:/pg/data"], None),
        (vec!["filled:/pg/data"], None),
        (vec![own], None),
    ] {
        let starts_empty = |mount: &VolumeMount| mount.source != "filled";
        let found = switches::describe("shop", &VolumeMount::all_of(&shop(2, &mounts)), &stored, &starts_empty);
        let held = found.first().and_then(|text| text.rsplit(' ').next());
        assert_eq!(held, expected, "{mounts:?}: {found:?}");
    }
}

#[test]
fn a_folder_without_visible_files_fills_no_volume() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join(".gitkeep"), "").unwrap();
    assert!(lacks_files(folder.path()) && lacks_files(&folder.path().join("missing")));
    std::fs::write(folder.path().join("photo"), "").unwrap();
    assert!(!lacks_files(folder.path()) && !lacks_files(&folder.path().join("photo")));
}

/// Returns a container of the service `db`, with volumes by their paths.
fn container(number: &str, one_off: &str, volumes: &[(&str, &str)]) -> LocalContainer {
    LocalContainer {
        name: format!("db-{number}"),
        is_stopped: true,
        labels: json!({
            "com.docker.compose.service": "db", "com.docker.compose.container-number": number,
            "com.docker.compose.oneoff": one_off,
        }),
        volumes: volumes
            .iter()
            .map(|(path, name)| (PathBuf::from(*path), (*name).to_owned()))
            .collect(),
        ..LocalContainer::default()
    }
}

#[test]
fn old_volumes_are_found_by_their_names_or_by_their_containers_unless_the_cluster_has_them() {
    let random = "a".repeat(64);
    let random = random.as_str();
    let first = [
        ("/own", "own-of-2"),
        ("/named", random),
        ("/folder", random),
        ("/state", random),
        ("/unused", "other"),
    ];
    let engine = EngineContents {
        volumes: BTreeSet::from(["rows", "present", "of_folder"].map(str::to_owned)),
        containers: vec![
            container("10", "False", &[("/own", "own-of-10")]),
            container("1", "True", &[("/own", "own-of-run")]),
            container("2", "False", &first),
        ],
    };
    let own = "own_${NOMAD_ALLOC_INDEX}:/own";
    let mounts = [
        "rows:/a",
        "rows:/b",
        "present:/c",
        "new:/d",
        "named:/named",
        "of_folder:/folder",
        own,
    ];
    let declared = ["rows", "present", "new", "named"].map(|name| DeclaredVolume {
        name: name.to_owned(),
        is_external: false,
    });
    let stored = StoredVolumes {
        volumes: vec![volume("present", None)],
        ..StoredVolumes::default()
    };
    let mut job = shop(2, &mounts);
    let mut found = engine.wanted_by(&job, &declared, &stored);
    let of_image = found.pop().unwrap();
    assert_eq!(of_image.described, "/state of db-2");
    assert!(of_image.name.starts_with("shop_db_state_") && of_image.of_image.is_some());
    let names = Vec::from_iter(found.iter().map(|one| (one.name.as_str(), one.engine_name.as_str())));
    assert_eq!(
        names,
        [
            ("rows", "rows"),
            ("named", random),
            ("own_0", "own-of-2"),
            ("own_1", "own-of-10")
        ]
    );

    revoada_scheduler::MetaEntry::DiscardsImageVolumes.write_to(&mut job["TaskGroups"][0]);
    assert_eq!(engine.wanted_by(&job, &declared, &stored).len(), names.len());
}

#[test]
fn an_unused_copy_is_outdated_once_an_old_container_has_started_after_its_import() {
    let declared = [DeclaredVolume {
        name: "rows".to_owned(),
        is_external: false,
    }];
    let user = VolumeUser {
        job: "shop".to_owned(),
        group: "db".to_owned(),
    };
    for (started, users, expected) in [
        ("2030-01-01T12:05:00.123456789Z", vec![], 1),
        ("2030-01-01T12:05:00Z", vec![user], 0),
        ("2030-01-01T12:00:00.5Z", vec![], 0),
        ("0001-01-01T00:00:00Z", vec![], 0),
    ] {
        let mounts = json!([{"Type": "volume", "Name": "rows", "Destination": "/a"}]);
        let inspected = json!({"State": {"StartedAt": started}, "Mounts": mounts});
        let engine = EngineContents {
            volumes: BTreeSet::from(["rows".to_owned()]),
            containers: vec![LocalContainer::read(&inspected)],
        };
        let copy = VolumeSummary {
            recorded: "2030-01-01T12:00:00Z".to_owned(),
            users,
            ..volume("rows", None)
        };
        let stored = StoredVolumes {
            volumes: vec![copy],
            ..StoredVolumes::default()
        };
        let found = engine.outdated_in(&shop(1, &["rows:/a"]), &declared, &stored);
        assert_eq!(found.len(), expected, "{started}");
    }
}
