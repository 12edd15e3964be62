//! The volumes of claims come back from a backup: one at a time, and with the whole cluster on new machines.

use super::PATIENCE;
use super::pulled_plug::revoada;
use super::volumes::{CLAIMS, PODS, boot, claim, create_user, labelled, started, volume_of};
use crate::support::{Machines, not_run, peer, until};

/// The name of a claim and of its StatefulSet, its class, and the number of its copies.
const APPLICATIONS: [(&str, &str, usize); 2] = [("notes", "local", 1), ("db", "mirrored", 2)];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS, mkfs.ext4"]
async fn claims_get_their_data_back_from_a_backup_also_on_new_machines() {
    let peers = match peer("restic", "restic").and_then(|_| Machines::peers()) {
        Ok(peers) => peers,
        Err(missing) => return not_run("backups of volumes in Kubernetes", &missing),
    };
    let shared = tempfile::tempdir().unwrap();
    let repository = format!("--repository={}/repository", shared.path().display());
    let old = boot(&peers).await;
    let api = old.api_at(0);
    for (name, class, _) in APPLICATIONS {
        api.create(CLAIMS, &claim(name, class)).await;
        create_user(&api, name).await;
    }
    for (name, _, copies) in APPLICATIONS {
        started(&api, name, 1).await;
        labelled(&api, &volume_of(&api, name).await, copies).await;
    }
    revoada(&old, &["backup", "setup", &repository, "--every=off"]).unwrap();
    let backup = revoada(&old, &["backup", "now"]).unwrap();
    assert!(backup.contains("2 volumes"), "{backup}");

    for (name, ..) in APPLICATIONS {
        for starts in [2, 3] {
            api.delete(&format!("{PODS}/{name}-0")).await.unwrap();
            started(&api, name, starts).await;
        }
        revoada(&old, &["volume", "restore", &volume_of(&api, name).await, "--yes"]).unwrap();
        // The start in the backup, and the one after the restore.
        started(&api, name, 2).await;
    }
    drop(old);

    let new = boot(&peers).await;
    let restored = revoada(&new, &["backup", "restore", &repository, "--yes"]).unwrap();
    assert!(restored.contains("2 volumes"), "{restored}");
    let api = new.api_at(0);
    for (name, _, copies) in APPLICATIONS {
        started(&api, name, 2).await;
        labelled(&api, &volume_of(&api, name).await, copies).await;
    }
    revoada(&new, &["backup", "disable"]).unwrap();
    until("the new cluster is healthy", PATIENCE, async || {
        revoada(&new, &["health"])
    })
    .await;
}
