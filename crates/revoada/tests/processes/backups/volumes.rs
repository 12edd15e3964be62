//! The main path on one machine: a setup, a backup of a service that writes, and restores.

use super::{BackupMachines, lacking};
use crate::support::not_run;

#[tokio::test]
async fn two_volumes_of_a_service_are_backed_up_at_one_instant_and_restored() {
    if let Some(why) = lacking(&[]) {
        return not_run("backups::volumes", &why);
    }
    let machines = BackupMachines::new(1);
    let host = machines.init("");
    host.start_counter().await;
    let rows = host.folder_of("shop_rows");
    host.does(&format!(
        "mkdir outside; echo host-secret > outside/file; cd {rows}; ln -s $HOME/outside link; mknod null c 1 3
         echo apples > stock; ln stock again; chown 70 . stock; chmod 640 stock; chmod 750 ."
    ));
    host.revoada_refuses("backup now", "revoada backup setup");
    assert!(host.revoada("volume list").contains("never"));
    let health = host.revoada("health -o json || :");
    assert!(health.contains("warning: the cluster has volumes"), "{health}");

    let setup = host.json("backup setup --repository repository --every off --max-pause 2min");
    let password = setup["password"].as_str().unwrap();
    let backup = host.json("backup now");
    assert_eq!(backup["volumes"].as_array().unwrap().len(), 2, "{backup}");
    assert!(backup["volumes"][0]["paused_ms"].as_u64() > Some(0), "{backup}");
    assert_eq!(host.json("volume list")["items"][0]["last_backup"], backup["time"]);

    host.revoada("volume restore shop_rows --as old_rows");
    host.revoada(&format!("volume restore shop_log --as old_log --at {}", backup["id"]));
    let (a, z) = (host.number_in("old_rows", "a"), host.number_in("old_log", "z"));
    assert!(a == z || a == z + 1, "{a} and {z} are not of one instant");
    let restored = host.does(&format!(
        "cd {}; stat -c %u:%a:%h . stock; stat -c %F link; test ! -e null",
        host.folder_of("old_rows")
    ));
    assert_eq!(restored, "70:750:2\n70:640:2\nsymbolic link\n");

    host.does(&format!("rm {rows}/stock"));
    host.revoada_refuses("volume restore shop_rows", "needs a confirmation");
    host.revoada("volume restore shop_rows --yes");
    assert_eq!(
        host.does(&format!("cat {}/stock", host.folder_of("shop_rows"))),
        "apples\n"
    );

    host.refuses(
        "RESTIC_PASSWORD=another revoada --dir node backup list --repository repository",
        "wrong password",
    );
    // The first passes are deleted, and the head and the two volumes are left.
    let snapshots = host.does(&format!(
        "RESTIC_PASSWORD={password} restic -r repository list snapshots -q"
    ));
    assert_eq!(snapshots.lines().count(), 3, "{snapshots}");
    let readable = host.does(
        "revoada --dir node snapshot save cluster.snap; busybox strings cluster.snap
         revoada --dir node audit; revoada --dir node events; revoada --dir node logs node/node-1",
    );
    assert!(readable.contains("Backup") && !readable.contains(password));

    // The service finds both volumes as they were, and counts on.
    host.does(&format!("rm {}/stock", host.folder_of("shop_rows")));
    host.revoada("backup restore --yes");
    let rows = host.folder_of("shop_rows");
    assert_eq!(host.does(&format!("cat {rows}/stock")), "apples\n");
    host.prints(&format!("[ $(cat {rows}/a) -gt {a} ] && echo counts"), "counts")
        .await;

    host.revoada("backup check");
    host.does("rm -f repository/index/*");
    host.revoada_refuses("backup check", "the check of the repository failed");
    let health = host.does("! revoada --dir node health -o json");
    assert!(
        health.contains("the last check of the repository has failed"),
        "{health}"
    );

    host.does("RESTIC_PASSWORD=another revoada --dir node backup setup --repository second");
    assert_eq!(
        host.json("backup list --repository repository")["items"][0]["id"],
        backup["id"]
    );
    assert_eq!(host.json("backup password --all")["items"][0]["password"], password);
}
