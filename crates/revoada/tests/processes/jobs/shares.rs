//! Volumes with `driver_opts`, under a real podman. A script takes the place of `mount`, because the kernel may lack NFS.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use super::JobsRig;
use super::containers::{logged, with_podman};
use super::mirrors::has_own_mounts;
use super::rig::{printed, succeeds};
use crate::support::{Hosts, PATIENCE, until};

const SETUP: &str = r#"mkdir bin export disk; echo served > export/f; echo stored > disk/f; chown 77 export; chmod 777 export
cat > bin/mount <<END
#!/bin/sh
echo "\$*" >> $PWD/mounts; eval "target=\\\${\$#}"; exec $(command -v mount) --bind $PWD/export "\$target"
END
chmod +x bin/mount"#;

const COMPOSE: &str = r#"
name: shop
services:
  web:
    image: localhost/bb:1
    command: sh -c 'touch /state/new; echo found $$(cat /state/f /disk/f); exec sleep 600'
    volumes: [media:/state, disk:/disk]
    stop_signal: SIGKILL
volumes:
  media:
    driver_opts: { type: nfs, o: "addr=127.0.0.1,soft", device: ":/export" }
  disk:
    driver_opts: { type: none, o: bind, device: FOLDER/disk }
"#;

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn a_service_gets_a_share_and_a_bind_whose_files_outlive_it() {
    if !has_own_mounts() {
        return;
    }
    let hosts = Hosts::new(1);
    let mut rig = JobsRig::prepare_on(&hosts, "solo");
    with_podman(&mut rig);
    let folder = rig.cluster.path().to_owned();
    succeeds(
        Command::new("sh")
            .args(["-ec", SETUP])
            .current_dir(&folder)
            .output()
            .unwrap(),
    );
    let search = format!("{}/bin:{}", folder.display(), std::env::var("PATH").unwrap());
    rig.cluster.nodes[0].environment.push(("PATH".to_owned(), search));
    rig.start().await;

    let compose = COMPOSE.replace("FOLDER", folder.to_str().unwrap());
    rig.file("compose.yaml", &compose);
    rig.revoada(0, &["apply", "-f", "compose.yaml"]);
    assert_eq!(logged(&rig, "job/shop", "found", 1).await, ["found served stored"]);
    let mounts = fs::read_to_string(folder.join("mounts")).unwrap();
    assert!(
        mounts.contains("-o addr=127.0.0.1,soft,") && mounts.contains("-t nfs 127.0.0.1:/export "),
        "{mounts}"
    );
    assert!(!rig.revoada(0, &["volume", "list"]).contains("shop_"));

    rig.file("compose.yaml", &compose.replace("/disk }", "/unmounted }"));
    rig.revoada(0, &["apply", "-f", "compose.yaml"]);
    until("the missing folder is named", 3 * PATIENCE, async || {
        let events = printed(&rig.command(0, &["events"]).output().unwrap());
        events
            .contains("cannot mount the host path")
            .then_some(())
            .ok_or(events)
    })
    .await;
    assert!(!folder.join("unmounted").exists() && folder.join("export/new").exists());
    assert_eq!(folder.join("export").metadata().unwrap().uid(), 77);
}
