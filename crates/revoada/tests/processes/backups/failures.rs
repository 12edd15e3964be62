//! Pauses that last too long, nodes that die, repositories that are full or gone, and services that opt out.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use super::{BackupMachine, BackupMachines, COUNTER, lacking};
use crate::support::not_run;

/// While the file `hold` exists, a second pass locks the repository and never ends.
const HOLDING_RESTIC: &str = r#"#!/bin/sh
home=$(dirname "$0")/..; real=$(PATH=${PATH#*:}; command -v restic)
case "$*" in *shop_rows*--exclude-file*) [ -e "$home/hold" ] || exec "$real" "$@" ;; *) exec "$real" "$@" ;; esac
cat gate; echo $$ > "$home/held"; rm -f never; mkfifo never
exec "$real" backup --stdin <> never
"#;

const PAUSED: &str = "echo paused: $(podman ps --all --quiet --filter status=paused | wc -l)";

/// Returns a launcher for a machine with this host name.
fn named(hostname: &str) -> String {
    format!("unshare --uts sh -c 'busybox hostname {hostname}; exec \"$@\"' sh")
}

/// A small file system in memory, until it is dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn at(host: &BackupMachine, folder: &str) -> Self {
        host.does(&format!("mkdir -p {folder}; mount -t tmpfs -o size=8m tmpfs {folder}"));
        Self(host.home.join(folder))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(&self.0).status());
    }
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn a_pause_ends_at_its_bound_and_with_its_node_whose_lock_stops_no_later_backup() {
    if let Some(why) = lacking(&[]) {
        return not_run("backups::failures", &why);
    }
    let machines = BackupMachines::new(1);
    let host = machines.init(&named("former"));
    host.write("bin/restic", HOLDING_RESTIC);
    fs::set_permissions(host.home.join("bin/restic"), fs::Permissions::from_mode(0o755)).unwrap();
    host.start_counter().await;
    host.does("touch hold; revoada --dir node backup setup --repository repository --every off --max-pause 3s");
    host.revoada_refuses("backup now", "reached the pause's bound of 3s");
    assert_eq!(host.does(PAUSED), "paused: 0\n");
    let status = host.revoada("job status shop -o json");
    assert!(!status.contains("unhealthy"), "{status}");
    host.revoada_refuses("volume restore shop_rows --as old", "no backup of the volume");

    host.does("rm -f held; revoada --dir node backup setup --every 1h --max-pause 5min");
    host.prints("cat held && revoada --dir node health", "the last backup has failed")
        .await;
    let lock = "RESTIC_PASSWORD=$(revoada --dir node backup password) restic -r repository";
    let owners = format!("for id in $(ls repository/locks); do {lock} cat lock --no-lock $id; done");
    host.prints(&owners, &format!("\"pid\": {}", host.does("cat held").trim()))
        .await;
    host.prints(&owners, "\"hostname\": \"revoada-").await;
    assert_eq!(host.does(PAUSED), "paused: 1\n");
    host.does("kill -STOP $(cat held); kill -KILL $(head -1 node/node.pid)");
    host.prints(PAUSED, "paused: 0").await;
    let start = format!(
        "{} revoada node --config $HOME/node/node.yaml > later.log 2>&1 &",
        named("later")
    );
    host.does(&format!("kill -KILL $(cat held) || :; rm hold; {start}"));
    host.prints("revoada --dir node volume list", "shop_rows").await;
    let backup = host.json("backup now");
    assert_eq!(
        (&backup["failures"], &backup["warnings"]),
        (&serde_json::json!([]), &serde_json::json!([]))
    );
    assert_eq!(host.does("ls repository/locks"), "");
    assert!(!host.revoada("health || :").contains("backup"));
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn a_repository_that_is_gone_or_full_and_a_full_disk_give_clear_errors_and_lose_nothing() {
    if let Some(why) = lacking(&[]) {
        return not_run("backups::failures", &why);
    }
    let machines = BackupMachines::new(1);
    let host = &machines.machines[0];
    let _disks = ["store/volumes", "disk"].map(|folder| SmallDisk::at(host, folder));
    machines.init("");
    host.does("mkdir files; head -c 5000000 /dev/urandom > files/rows; tar -C files -c . | revoada --dir node volume import rows");
    host.revoada_refuses("backup setup --repository unmounted/repository", "mount its disk");
    host.revoada_refuses(
        "backup setup --repository rest:http://ann:secret@127.0.0.1:1/",
        "cannot reach the repository rest:http://ann:***@",
    );
    host.revoada("backup setup --repository disk/repository --every off");
    let first = host.json("backup now");

    host.revoada_refuses("volume restore rows --yes", "no space left");
    let rows = BackupMachine::reading("rows", "rows");
    host.does(&format!("{rows} | cmp - files/rows"));
    host.prints("echo copies: $(ls -d store/volumes/*.rows | wc -l)", "copies: 1")
        .await;

    host.does(&format!(
        "head -c 5000000 /dev/urandom > {}/rows",
        host.folder_of("rows")
    ));
    host.revoada_refuses("backup now", "is full");
    host.does("mv disk/repository disk/away");
    host.revoada_refuses("backup now", "there is no repository");
    host.does(&format!(
        "mv disk/away disk/repository; rm {}/rows",
        host.folder_of("rows")
    ));
    host.revoada(&format!("volume restore rows --yes --at {}", first["id"]));
    host.does(&format!("{rows} | cmp - files/rows"));
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn a_service_dumps_or_opts_out_and_the_newest_backup_of_each_volume_outlives_the_retention() {
    if let Some(why) = lacking(&[]) {
        return not_run("backups::failures", &why);
    }
    let machines = BackupMachines::new(1);
    let host = machines.init("");
    host.start_counter().await;
    host.revoada("backup setup --repository repository --every off --keep 1 --keep-daily 0 --keep-weekly 0");
    let apply = async |option: &str| {
        let before = host.does("podman ps --quiet --filter name=^db-");
        host.write(
            "compose.yaml",
            &COUNTER.replace(
                "    stop_signal",
                &format!("    x-revoada: {{backup: {option}}}\n    stop_signal"),
            ),
        );
        host.revoada("apply -f compose.yaml");
        let others = format!(
            "podman ps --filter name=^db- --format '{{{{.ID}}}} {{{{.State}}}}' | grep -v {}",
            before.trim()
        );
        host.prints(&format!("{others} && revoada --dir node job status shop"), "successful")
            .await;
    };

    apply("{dump: 'echo no database; exit 7'}").await;
    host.revoada_refuses("backup now", "exited with 7: \"no database\"");
    apply("{dump: 'echo 42 >> /data/dump'}").await;
    // The files `new` vanish all the time.
    let dumped = host.json("backup now");
    assert_eq!(
        (&dumped["volumes"][0]["method"], &dumped["volumes"][0]["paused_ms"]),
        (&"dump".into(), &0.into())
    );
    apply("skip").await;
    let skipped = host.revoada("backup now");
    assert!(
        skipped.contains("the volume shop_rows on node-1: its services have opted out"),
        "{skipped}"
    );
    let newest = host.json("backup now");

    let listed = host.json("backup list");
    let ids = Vec::from_iter(listed["items"].as_array().unwrap().iter().map(|backup| &backup["id"]));
    assert_eq!(ids, [&dumped["id"], &newest["id"]]);
    let restored = host.json("volume restore shop_rows --as old");
    assert!(
        restored["warnings"][0].as_str().unwrap().contains("rely on the dump"),
        "{restored}"
    );
    assert_eq!(host.number_in("old", "dump"), 42);
}
