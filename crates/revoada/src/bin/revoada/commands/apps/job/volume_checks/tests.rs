//! The decisions about the volumes of a job.

use revoada_scheduler::{VolumeSummary, VolumeUser};
use serde_json::json;

use super::*;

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
    let before = shop(1, &["full:/pg/data", "empty:/empty", "unknown:/unknown", own]);
    let stored = StoredVolumes {
        mounts: Some(VolumeMount::all_of(&before)),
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
