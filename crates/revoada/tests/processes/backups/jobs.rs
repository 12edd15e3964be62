//! The backup of one job, its restore, and its copies.

use super::{BackupMachines, IMAGE, lacking};
use crate::support::not_run;

/// Each start adds a letter to both volumes, and prints them with the secret.
const SHOP: &str = "\
name: shop
services:
  db:
    image: localhost/bb:1
    command: sh -c 'echo -n r >> /rows/all; echo -n p >> /photos/all; echo has $$(cat /rows/all /photos/all /run/secrets/word).; exec sleep 900'
    volumes: [rows:/rows, photos:/photos]
    secrets: [word]
    stop_signal: SIGKILL
volumes: {rows: {}, photos: {name: photos}}
secrets: {word: {file: word}}
";

#[tokio::test]
async fn a_job_is_backed_up_alone_and_comes_back_in_place_and_as_a_copy() {
    if let Some(why) = lacking(&[]) {
        return not_run("backups::jobs", &why);
    }
    let machines = BackupMachines::new(1);
    let host = machines.init("");
    host.does(IMAGE);
    host.write("word", "-sesame");
    host.write("compose.yaml", SHOP);
    host.revoada("apply -f compose.yaml");
    host.prints("revoada --dir node logs job/shop", "has rp-sesame.").await;
    host.revoada("backup setup --repository repository --every off --max-pause 2min");

    host.revoada_refuses("backup now typo", "there is no job");
    let backup = host.json("backup now shop");
    assert_eq!(backup["volumes"].as_array().unwrap().len(), 2, "{backup}");
    let list = host.json("backup list");
    assert_eq!(list["job_items"][0]["id"], backup["id"], "{list}");
    assert!(list["items"][0].is_null() && list["last"].is_null(), "{list}");
    host.revoada_refuses("backup restore --yes", "the repository has no backup");

    for volume in ["shop_rows", "photos"] {
        host.does(&format!("echo -n X >> {}/all", host.folder_of(volume)));
    }
    host.revoada_refuses("job restore shop", "needs a confirmation");
    host.revoada("job restore shop --yes");
    host.prints("revoada --dir node logs job/shop", "has rrpp-sesame.")
        .await;

    host.revoada("job restore shop --as test");
    host.revoada_refuses("job restore shop --as test", "exists");
    assert_eq!(host.does(&format!("cat {}/all", host.folder_of("test-photos"))), "p");
    host.revoada("job rollback test");
    host.prints("revoada --dir node logs job/test", "has rrpp-sesame.")
        .await;
    assert_eq!(host.does(&format!("cat {}/all", host.folder_of("photos"))), "pp");
}
