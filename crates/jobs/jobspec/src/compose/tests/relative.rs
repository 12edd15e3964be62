//! Relative mounts that services write.

use std::os::unix::fs::MetadataExt as _;

use super::*;

/// The volume of `./data`.
const DATA: &str = "myshop_data_ce6c0ff4";

impl AdmittedCompose {
    fn files_at(&self, target: &str) -> &[Value] {
        JobMount::at(&self.translated.job, "a", target).unwrap().files()
    }
}

#[test]
fn a_written_folder_is_a_volume_with_its_modes_and_its_owner() {
    let project = ComposeProject::new(&[("data/key", "k")], &[]);
    let at = |path: &str| project.folder.path().join(path);
    for (path, mode) in [("data", 0o750), ("data/key", 0o600)] {
        fs::set_permissions(at(path), fs::Permissions::from_mode(mode)).unwrap();
    }
    let (admitted, found) = (
        project.admit(&service("volumes: ['./data:/d']")),
        at("data").metadata().unwrap(),
    );
    let root = json!({"path": "", "folder": true, "mode": 0o750, "owner": format!("{}:{}", found.uid(), found.gid())});
    assert_eq!(
        admitted.files_at("/d"),
        [root, json!({"path": "key", "base64": "aw==", "mode": 0o600})]
    );
    assert!(admitted.translated.warnings[0].ends_with("`:ro` keeps a service free to move"));
    assert_eq!(host_options(&admitted.job), [""; 0]);
    let paths = DeployedPaths::of(&admitted.translated.job, DATA);
    assert_eq!(["key", "other"].map(|path| paths.lacks(path)), [false, true]);
}

#[test]
fn a_folder_is_streamed_if_it_is_large_or_has_a_database_or_a_link() {
    let large = "x".repeat(600_000);
    for (name, content) in [
        ("data/large", large.as_str()),
        ("data/app", "SQLite format 3\0"),
        ("data/pg/PG_VERSION", "17"),
        ("data/linked", ""),
    ] {
        let project = ComposeProject::new(&[(name, content), ("data/notes", "a")], &[]);
        if content.is_empty() {
            symlink("linked", project.folder.path().join("data/link")).unwrap();
        }
        let admitted = project.admit(&service("volumes: ['./data:/d']"));
        assert!(admitted.translated.relative.folders[DATA].is_streamed, "{name}");
        assert!(admitted.files_at("/d").is_empty(), "{name}");
    }
    let project = ComposeProject::new(&[("data/large", large.as_str())], &[]);
    let global = project.problems(&service("volumes: ['./data:/d'], deploy: {mode: global}"));
    assert!(global.contains("a global service have to travel"), "{global}");
    let single = project.problems(&service("volumes: ['./data/large:/f']"));
    assert!(single.contains("if you mount its folder"), "{single}");
}

#[test]
fn a_folder_leaves_the_room_of_the_job_to_a_file_that_needs_it() {
    let half = "x".repeat(300_000);
    let project = ComposeProject::new(&[("data/a", half.as_str()), ("conf", half.as_str())], &[]);
    let admitted = project.admit(&service("volumes: ['./data:/d', './conf:/c:ro']"));
    assert!(admitted.translated.relative.folders[DATA].is_streamed);
}

#[test]
fn a_missing_folder_keeps_the_files_of_the_stored_job() {
    let file = service("volumes: ['./data:/d']");
    let stored = ComposeProject::new(&[("data/a", "a")], &[])
        .translate(&file)
        .unwrap()
        .job;
    let mut job = empty().translate(&file).unwrap().job;
    assert!(!DeployedPaths::of(&job, DATA).lacks("a"));
    keep_stored_files(&mut job, &stored, DATA);
    assert_eq!(job, stored);
}

#[test]
fn what_a_service_writes_beside_a_mirrored_volume_is_mirrored() {
    let project = ComposeProject::new(&[("data/a", "a"), ("app.json", "{}")], &[]);
    let file = "services:
  a: {image: i, volumes: ['db:/db', './data:/d', './app.json:/app.json']}
  b: {image: i, volumes: ['./data:/d:ro', './logs:/l']}
  c: {image: i, volumes: ['./app.json:/app.json']}
volumes: {db: {x-revoada: {size: 10GiB}}}";
    let admitted = project.admit(file);
    let size_at = |task: &str, target: &str| {
        let job = &admitted.translated.job;
        mirror_size(job, JobMount::at(job, task, target)?.block["source"].as_str()?)
    };
    assert_eq!([size_at("a", "/d"), size_at("b", "/l")], [Some(1 << 30); 2]);
    assert_eq!(
        [size_at("a", "/app.json"), size_at("c", "/app.json")],
        [Some(32 << 20), None]
    );
    assert_eq!(["a", "c"].map(|task| admitted.task(task).templates.len()), [0, 1]);
    assert_eq!(host_options(&admitted.job), [""; 0]);
}
