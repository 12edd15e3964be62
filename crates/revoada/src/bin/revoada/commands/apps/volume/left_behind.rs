//! Names the volumes that stay on a node which is drained or removed.

use std::time::Duration;

use revoada::client::Client;
use revoada::client::nomad::NomadRequest;
use revoada_core::NodeId;
use revoada_core::error::ErrorKind;
use revoada_core::text::{counted, shell_word};
use revoada_scheduler::{DEFAULT_NAMESPACE, VolumeStatus, VolumeSummary, WorkId};

use crate::output::{note, printable};

/// Time limit for the list. A drain or a removal goes on without it.
const LIST_LIMIT: Duration = Duration::from_secs(5);

/// Prints the volumes of the node with this name or id to stderr. Returns false if it has none, or that is not known.
pub async fn warn(client: &Client, node: &str) -> bool {
    let request = NomadRequest::get(&["revoada", "volumes"]).with("namespace", "*");
    let volumes: Vec<VolumeSummary> = match tokio::time::timeout(LIST_LIMIT, client.nomad(&request)).await {
        Ok(Ok(reply)) => reply.body,
        // The cluster runs no jobs, or keeps no records of volumes yet.
        Ok(Err(error)) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Unsupported) => return false,
        _ => {
            note(format!(
                "warning: cannot list the volumes that stay on {}",
                printable(node)
            ));
            return false;
        }
    };
    let lines = lines(&volumes, node);
    lines.iter().for_each(|line| note(printable(line)));
    !lines.is_empty()
}

fn lines(volumes: &[VolumeSummary], node: &str) -> Vec<String> {
    let id = node.parse().ok().map(|id: NodeId| WorkId::of_bytes(id.as_bytes()));
    // A removed node may have had the same name.
    let is_there = |volume: &&VolumeSummary| {
        let mut copies = volume.mirror.iter().flat_map(|mirror| mirror.usable_copies());
        volume.node_status.is_some()
            && !copies.any(|copy| copy.node_id != volume.node_id)
            && volume.status != VolumeStatus::Deleting
            && (volume.node == node || Some(volume.node_id) == id)
    };
    let volumes: Vec<&VolumeSummary> = volumes.iter().filter(is_there).collect();
    let Some(first) = volumes.first() else {
        return Vec::new();
    };
    let count = counted(volumes.len() as u64, "volume stays", "volumes stay");
    let mut lines = vec![format!(
        "warning: {count} on {}; a service cannot run elsewhere without its volume:",
        first.node
    )];
    lines.extend(volumes.iter().map(|volume| describe(volume)));
    lines.push("`revoada volume move VOLUME --to NODE` moves a volume while its node runs".to_owned());
    lines
}

fn describe(volume: &VolumeSummary) -> String {
    let mut line = format!("  {}", shell_word(&volume.name));
    if volume.namespace != DEFAULT_NAMESPACE {
        line += &format!(" -n {}", shell_word(&volume.namespace));
    }
    let users = volume.users.iter().map(|user| format!("{}/{}", user.job, user.group));
    let users = users.reduce(|all, next| all + ", " + &next);
    format!("{line}, used by {}", users.as_deref().unwrap_or("no job"))
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::{VolumeUser, WorkNodeStatus};

    use super::*;

    #[test]
    fn the_warning_names_the_volumes_of_one_node_with_their_users() {
        let volume = |name: &str, namespace: &str, node: &str, node_status| VolumeSummary {
            name: name.to_owned(),
            namespace: namespace.to_owned(),
            node: node.to_owned(),
            node_status,
            ..VolumeSummary::default()
        };
        let mut volumes = [
            volume("shop_db", "default", "node-2", Some(WorkNodeStatus::Down)),
            volume("old", "test", "node-2", Some(WorkNodeStatus::Down)),
            volume("elsewhere", "default", "node-1", Some(WorkNodeStatus::Ready)),
            volume("of_a_former_node", "default", "node-2", None),
        ];
        volumes[0].users.push(VolumeUser {
            job: "shop".to_owned(),
            group: "db".to_owned(),
        });
        let warning = lines(&volumes, "node-2");
        assert!(
            warning[0].starts_with("warning: 2 volumes stay on node-2"),
            "{warning:?}"
        );
        assert_eq!(
            warning[1..3],
            ["  shop_db, used by shop/db", "  old -n test, used by no job"]
        );
        assert!(lines(&volumes, "node-3").is_empty());
    }
}
