//! Tests of the files of jobs in volumes.

use std::fs::{create_dir, read_to_string, remove_file, write};
use std::os::unix::fs::{PermissionsExt as _, symlink};

use serde_json::{Value, json};

use super::*;

fn content(subpath: &str, files: &[(&str, &str)]) -> Result<VolumeContent, String> {
    let file = |(path, text): &(&str, &str)| json!({"path": path, "base64": BASE64.encode(text)});
    let options = json!({"subpath": subpath, "files": files.iter().map(file).collect::<Value>()});
    VolumeContent::parse(ContainerOptions(options.as_object().unwrap()))
}

fn fill(root: &Path, subpath: &str, files: &[(&str, &str)]) -> Vec<String> {
    let kept = content(subpath, files).unwrap().fill(root, 0).unwrap();
    kept.iter().map(|path| path.display().to_string()).collect()
}

#[test]
fn only_files_that_a_job_wrote_and_nobody_changed_are_replaced() {
    let volume = tempfile::tempdir().unwrap();
    let (root, at) = (volume.path(), |path: &str| volume.path().join("in").join(path));
    let first = ["in/a/same", "in/changed", "in/deleted", "in/dropped"].map(|path| (path, "1"));
    assert_eq!(fill(root, "", &first), [""; 0]);
    std::fs::set_permissions(at("a/same"), std::fs::Permissions::from_mode(0o600)).unwrap();
    write(at("changed"), "theirs").unwrap();
    write(at("foreign"), "theirs").unwrap();
    remove_file(at("deleted")).unwrap();

    let second = ["a/same", "changed", "deleted", "foreign", "new"].map(|path| (path, "2"));
    for _ in 0..2 {
        assert_eq!(fill(root, "in", &second), ["in/changed", "in/deleted", "in/foreign"]);
    }
    let found = [
        "a/same",
        "changed",
        "deleted",
        "dropped",
        "foreign",
        "new",
        PARTIAL_FILE,
    ];
    let found = found.map(|path| read_to_string(at(path)).unwrap_or_default());
    assert_eq!(found, ["2", "theirs", "", "1", "theirs", "2", ""]);
    assert_eq!(at("a/same").metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

/// Fills a volume as the version `submit_ns` of a Compose service does.
fn deploy(root: &Path, submit_ns: u64, files: &[(&str, &str)]) {
    let mut content = content("", files).unwrap();
    content.is_deployed = true;
    content.fill(root, submit_ns).unwrap();
}

#[test]
fn a_version_deletes_only_files_that_another_has_added_and_nobody_has_changed() {
    let volume = tempfile::tempdir().unwrap();
    let (root, at) = (volume.path(), |path: &str| volume.path().join(path));
    deploy(root, 1, &[("first", "1")]);
    assert!(!examine(root).unwrap().is_touched);
    write(at("found"), "2").unwrap();
    assert!(examine(root).unwrap().is_touched);
    deploy(
        root,
        2,
        &["first", "found", "changed", "new/added"].map(|path| (path, "2")),
    );
    write(at("changed"), "theirs").unwrap();
    assert_eq!(Vec::from_iter(examine(root).unwrap().deletable), ["first", "new/added"]);

    let state = || ["first", "found", "changed", "new/added"].map(|path| read_to_string(at(path)).unwrap_or_default());
    deploy(root, 1, &[("first", "1")]);
    assert_eq!(state(), ["2", "2", "theirs", "2"], "an old replica restarts");
    deploy(root, 3, &[("first", "1")]);
    assert_eq!(state(), ["1", "2", "theirs", ""], "a rollback");
    assert!(!at("new").exists());
}

#[test]
fn a_list_of_0_8_0_is_read_and_loses_its_names_at_the_next_start() {
    let volume = tempfile::tempdir().unwrap();
    let (root, at) = (volume.path(), |path: &str| volume.path().join(path));
    let paths = ["uploads/secret", "uploads/dropped", "uploads/removed"];
    let old = BTreeMap::from(paths.map(|path| (path, file_digest(b"1"))));
    write(at(DEPLOY_LIST_FILE), serde_json::to_vec(&old).unwrap()).unwrap();
    create_dir(at("uploads")).unwrap();
    for path in paths {
        write(at(path), "1").unwrap();
    }
    assert!(!examine(root).unwrap().is_touched);
    remove_file(at("uploads/removed")).unwrap();
    assert!(examine(root).unwrap().is_touched);

    assert_eq!(fill(root, "", &paths.map(|path| (path, "1"))), ["uploads/removed"]);
    let list = read_to_string(at(DEPLOY_LIST_FILE)).unwrap();
    for hidden in ["uploads", "secret", "dropped", "removed", &file_digest(b"1")] {
        assert!(!list.contains(hidden), "{list}");
    }
    deploy(root, 1, &[("uploads/secret", "2")]);
    assert_eq!(read_to_string(at("uploads/secret")).unwrap(), "2");
    assert!(!at("uploads/dropped").exists() && !examine(root).unwrap().is_touched);
}

#[test]
fn folders_get_their_modes_only_when_they_are_created() {
    let volume = tempfile::tempdir().unwrap();
    let files = json!([{"path": "", "folder": true, "mode": 0o750}, {"path": "tmp", "folder": true, "mode": 0o1777}]);
    let options = json!({"files": files});
    let content = VolumeContent::parse(ContainerOptions(options.as_object().unwrap())).unwrap();
    let modes = || ["", "tmp"].map(|path| volume.path().join(path).metadata().unwrap().permissions().mode() & 0o7777);
    content.fill(volume.path(), 0).unwrap();
    assert_eq!(modes(), [0o750, 0o1777]);
    std::fs::set_permissions(volume.path(), std::fs::Permissions::from_mode(0o700)).unwrap();
    content.fill(volume.path(), 0).unwrap();
    assert_eq!(modes(), [0o700, 0o1777]);
}

#[test]
fn a_changed_copy_is_saved_and_then_wins_over_the_file_of_the_job() {
    let (allocation, volume) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let file = allocation.path().join("t/local/mount-0");
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    let of_job = |text: &str| content("", &[("", text)]).unwrap().of_copy();
    let copy = CopyToSave {
        allocation: allocation.path().to_owned(),
        task: "t".to_owned(),
        name: "mount-0".to_owned(),
        is_single_file: true,
        written: of_job("1").digests(),
    };
    write(&file, "1").unwrap();
    assert!(!copy.is_changed());
    write(&file, "theirs").unwrap();
    assert!(copy.is_changed());
    copy.save(volume.path()).unwrap();
    assert_eq!(of_job("2").fill(volume.path(), 0).unwrap(), [Path::new(SINGLE_FILE)]);
    let found = examine(volume.path()).unwrap();
    let digest_of = |text: &str| listed_digest(SINGLE_FILE, &file_digest(text.as_bytes()));
    assert_eq!(found.present[SINGLE_FILE], digest_of("theirs"));
    assert_eq!(found.written[SINGLE_FILE], digest_of("2"));

    remove_file(&file).unwrap();
    symlink(volume.path().join(SINGLE_FILE), &file).unwrap();
    assert!(
        !copy.is_changed() && copy.save(volume.path()).is_err(),
        "no link is followed"
    );
}

#[test]
fn a_database_that_is_kept_gets_no_journal_of_another_copy() {
    let volume = tempfile::tempdir().unwrap();
    write(volume.path().join("app.db"), "theirs").unwrap();
    let files = ["app.db", "app.db-wal", "app.db.txt"].map(|path| (path, "ours"));
    assert_eq!(fill(volume.path(), "", &files), ["app.db", "app.db-wal"]);
    assert!(!volume.path().join("app.db-wal").exists());
}

#[test]
fn a_database_is_not_replaced_under_its_journal() {
    let volume = tempfile::tempdir().unwrap();
    fill(volume.path(), "", &[("app.db", "1")]);
    write(volume.path().join("app.db-wal"), "committed rows").unwrap();
    assert_eq!(fill(volume.path(), "", &[("app.db", "2")]), ["app.db"]);
    assert_eq!(read_to_string(volume.path().join("app.db")).unwrap(), "1");
}

#[test]
fn no_link_is_followed_and_no_fifo_is_opened() {
    let top = tempfile::tempdir().unwrap();
    let (root, outside) = (top.path().join("volume"), top.path().join("outside"));
    create_dir(&root).unwrap();
    create_dir(&outside).unwrap();
    write(outside.join("file"), "1").unwrap();
    fill(&root, "", &[("soft", "1"), ("hard", "1"), ("real/file", "1")]);
    for name in ["soft", "hard"] {
        remove_file(root.join(name)).unwrap();
    }
    std::fs::hard_link(outside.join("file"), root.join("hard")).unwrap();
    for (target, name) in [
        ("../outside/file", "soft"),
        ("../outside/file", PARTIAL_FILE),
        ("../outside", "out"),
        ("real", "near"),
    ] {
        symlink(target, root.join(name)).unwrap();
    }
    fs::mkfifoat(fs::CWD, root.join("fifo"), Mode::RWXU).unwrap();

    let files = ["hard", "soft", "out/new", "near/new", "fifo"].map(|path| (path, "2"));
    assert_eq!(fill(&root, "", &files), ["soft", "out/new", "near/new", "fifo"]);
    assert_eq!(read_to_string(outside.join("file")).unwrap(), "1");
    assert!(!outside.join("new").exists() && !root.join("real/new").exists());
    for subpath in ["out", "near", "out/deeper"] {
        assert!(content(subpath, &[]).unwrap().open_mounted(&root).is_err(), "{subpath}");
    }
}

#[test]
fn a_path_that_could_leave_the_volume_is_refused() {
    for path in ["..", "a/../../b", "/etc"] {
        assert!(
            content(path, &[]).is_err() && content("", &[(path, "")]).is_err(),
            "{path}"
        );
    }
}
