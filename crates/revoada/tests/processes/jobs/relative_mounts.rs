//! What services write into relative mounts survives their deploys.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Output;

use serde_json::Value;

use super::JobsRig;
use super::containers::with_podman;
use super::rig::{declare_steady, printed, succeeds};
use crate::support::{Hosts, PATIENCE, missing, not_run, until};

/// The engine of the user's machine. Its containers are those in the file `containers`.
const LOCAL_ENGINE: &str = "\
#!/bin/sh
case $1 in
  ps) test ! -e containers || echo 1 ;;
  container) cat containers ;;
esac
";

/// The project `notes`, whose service `app` runs as the user 1000 on one node.
struct Notes {
    rig: JobsRig,
    _hosts: Hosts,
}

impl Notes {
    async fn start() -> Option<Self> {
        if let Some(why) =
            Hosts::missing().or_else(|| missing(&["podman", "runc", "busybox"], &["podman", "--version"]))
        {
            not_run("jobs::relative_mounts", &why);
            return None;
        }
        let hosts = Hosts::new(1);
        let mut rig = JobsRig::prepare_on_as(&hosts, "solo", declare_steady);
        with_podman(&mut rig);
        let engine = rig.file("engine", LOCAL_ENGINE);
        fs::set_permissions(engine, fs::Permissions::from_mode(0o755)).unwrap();
        for folder in ["data", "db"] {
            fs::create_dir(rig.cluster.path().join(folder)).unwrap();
        }
        rig.start().await;
        Some(Self { rig, _hosts: hosts })
    }

    /// Writes the Compose file. The version `broken` exits at once.
    fn write(&self, version: &str, volumes: &str) {
        let file = format!(
            "name: notes
services:
  app:
    image: localhost/bb:1
    user: '1000'
    command: sh -c 'test $$VERSION != broken && exec sleep 600'
    environment: {{VERSION: '{version}'}}
    stop_signal: SIGKILL
    volumes: [{volumes}]
    x-revoada: {{image_volumes: discard}}
"
        );
        self.rig.file("compose.yaml", &file);
    }

    fn deploy(&self, flags: &[&str]) -> Output {
        let mut command = self
            .rig
            .command(0, &[&["deploy", "-f", "compose.yaml"], flags].concat());
        command.env("REVOADA_ENGINE", self.rig.cluster.path().join("engine"));
        command.output().unwrap()
    }

    /// Checks that a deploy is refused with these words.
    fn is_refused(&self, words: &str) {
        let output = self.deploy(&["--yes"]);
        let text = printed(&output);
        assert!(output.status.code() == Some(2) && text.contains(words), "{text}");
    }

    fn inside(&self, script: &str) -> Output {
        let mut command = self.rig.command(0, &["exec", "notes", "app", "--", "sh", "-c", script]);
        command.output().unwrap()
    }

    /// Waits until the service runs in a version and sees this output of a command, whatever its spaces.
    async fn shows(&self, version: &str, command: &str, expected: &str) {
        let (script, expected) = (format!("echo $VERSION $({command})"), format!("{version} {expected}"));
        until(&expected, 3 * PATIENCE, async || {
            let output = self.inside(&script);
            let is_it = String::from_utf8_lossy(&output.stdout).trim() == expected;
            is_it.then_some(()).ok_or(printed(&output))
        })
        .await;
    }

    fn volumes_with_status(&self, status: &str) -> usize {
        let listed = self.rig.call(0, "GET", "/v1/revoada/volumes", &Value::Null).unwrap();
        let all = listed.as_array().unwrap().iter();
        all.filter(|volume| volume["status"] == status).count()
    }
}

#[tokio::test]
async fn folders_and_files_keep_what_the_service_has_written() {
    let Some(notes) = Notes::start().await else { return };
    let (rig, mounts) = (&notes.rig, "./data:/data, ./db:/db, ./settings:/settings");
    let database = format!("SQLite format 3\0{}", "x".repeat(700_000));
    for (name, text) in [("data/notes", "first\n"), ("data/old", "old\n"), ("settings", "ours\n")] {
        rig.file(name, text);
    }
    let file = rig.file("db/app.db", &database);
    fs::set_permissions(file, fs::Permissions::from_mode(0o640)).unwrap();
    notes.write("1", mounts);

    let (db, link) = (rig.cluster.path().join("db"), rig.cluster.path().join("db/out"));
    let writer = format!(r#"[{{"Name": "/old", "Mounts": [{{"Source": {db:?}, "RW": true}}]}}]"#);
    let containers = rig.file("containers", &writer);
    notes.is_refused("the container \"old\" of this machine writes to ./db");
    let planned = succeeds(notes.deploy(&["--dry-run"]));
    assert!(planned.contains("would be refused now: the container"), "{planned}");
    fs::remove_file(containers).unwrap();
    symlink("../settings", &link).unwrap();
    notes.is_refused("its link \"out\" leads out of it");
    fs::remove_file(link).unwrap();
    assert_eq!(notes.volumes_with_status("active"), 0);

    succeeds(notes.deploy(&[]));
    notes.shows("1", "stat -c '%s %a' /db/app.db", "700016 640").await;
    assert_eq!(notes.volumes_with_status("active"), 2, "the file still travels");
    succeeds(notes.inside("echo second >> /data/notes && echo row > /db/app.db && echo theirs > /settings"));

    notes.write("2", mounts);
    fs::remove_file(rig.cluster.path().join("data/old")).unwrap();
    notes.is_refused("--delete-files");
    succeeds(notes.deploy(&["--delete-files"]));
    let all = "cat /data/* /db/app.db /settings";
    notes.shows("2", all, "first second row theirs").await;

    notes.write("3", mounts);
    rig.file("db/app.db", "SQLite format 3\0");
    notes.is_refused("--import-folders");
    rig.file("db/app.db", &database);
    rig.file("settings", "new\n");
    notes.is_refused("--replace-changed-files");
    rig.file("db/app.db", "small\n");
    succeeds(notes.deploy(&["--import-folders", "--replace-changed-files"]));
    notes.shows("3", all, "first second small new").await;
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn a_failed_deploy_returns_with_its_files_until_the_service_has_changed_one() {
    let Some(notes) = Notes::start().await else { return };
    notes.rig.file("data/page", "one\n");
    notes.write("1", "./data:/data");
    succeeds(notes.deploy(&[]));
    notes.rig.file("data/page", "two\n");
    notes.rig.file("data/added", "added\n");
    notes.write("broken", "./data:/data");
    let failed = printed(&notes.deploy(&[]));
    assert!(failed.contains("was rolled back to version 0"), "{failed}");
    notes.shows("1", "cat /data/*", "one").await;

    succeeds(notes.inside("echo theirs > /data/own"));
    let failed = printed(&notes.deploy(&[]));
    assert!(failed.contains("not rolled back: app"), "{failed}");
}

#[tokio::test]
async fn what_a_replica_has_written_into_the_copy_of_a_folder_fills_its_volume() {
    let Some(notes) = Notes::start().await else { return };
    let rig = &notes.rig;
    // Version 0.8.0 made the same copy of a writable folder as of one that is only read.
    let file = rig.file("data/notes", "first\n");
    fs::set_permissions(file, fs::Permissions::from_mode(0o666)).unwrap();
    rig.file("data/page", "one\n");
    notes.write("1", "'./data:/data:ro'");
    succeeds(notes.deploy(&[]));
    let mut job = rig.call_patiently(0, "GET", "/v1/job/notes", &Value::Null).await;
    let task = &mut job["TaskGroups"][0]["Tasks"][0];
    task["Config"]["mount"][0]["readonly"] = false.into();
    task["Env"]["VERSION"] = "2".into();
    rig.submit(0, &job).await;
    notes.shows("2", "cat /data/*", "first one").await;
    succeeds(notes.inside("echo second >> /data/notes"));

    rig.file("data/page", "two\n");
    notes.write("3", "./data:/data");
    succeeds(notes.deploy(&[]));
    notes.shows("3", "cat /data/*", "first second two").await;
    assert_eq!(notes.volumes_with_status("released"), 1);
}
