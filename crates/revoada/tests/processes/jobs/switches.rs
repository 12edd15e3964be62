//! The switches of real nodes, without containers: `network check`, and the warning in `status`.

use std::process::{Command, Output};

use revoada::client::network::{NetworkCheck, PacketPath};

use super::JobsRig;
use super::rig::{declare_steady, printed, succeeds};
use super::untrusted::first;
use crate::support::{Hosts, PATIENCE, Site, not_run, until};

const CHECK: [&str; 4] = ["network", "check", "-o", "json"];

/// Returns the check if its pairs have these paths, and its exit code says whether all take UDP.
fn has_paths(output: &Output, paths: &[PacketPath]) -> Result<NetworkCheck, String> {
    let check: NetworkCheck = serde_json::from_slice(&output.stdout).map_err(|_| printed(output))?;
    let is_expected = check.pairs.iter().map(|pair| &pair.path).eq(paths)
        && output.status.success() == paths.iter().all(|path| *path == PacketPath::Udp);
    is_expected.then_some(check).ok_or_else(|| printed(output))
}

#[tokio::test]
async fn blocked_udp_is_named_by_the_check_and_by_status_until_it_passes_again() {
    if let Some(why) = Hosts::missing() {
        return not_run("jobs::switches", &why);
    }
    let hosts = Hosts::new(3);
    let mut rig = JobsRig::prepare_on_as(&hosts, "quorum-3m", declare_steady);
    rig.start().await;
    assert!(!rig.cluster.nodes[0].config.folder.join("jobs/switch").exists());
    let firewall = |rules: &str| {
        let mut nft = Command::new("ip");
        succeeds(
            nft.args(["netns", "exec", &hosts.name(2), "nft", rules])
                .output()
                .unwrap(),
        );
    };
    let (check, status) = (
        || rig.command(0, &CHECK).output().unwrap(),
        || rig.revoada(0, &["status"]),
    );
    let [b, c] = [1, 2].map(|node| rig.cluster.nodes[node].name());

    firewall(&format!(
        "add table ip wall; add chain ip wall in {{ type filter hook input priority 0; }}; \
         add rule ip wall in ip saddr {} ip protocol udp drop",
        Hosts::address(1)
    ));
    let blocked = until("the pair uses TLS", 3 * PATIENCE, async || {
        let check = has_paths(&check(), &[PacketPath::Udp, PacketPath::Udp, PacketPath::Tls])?;
        let (status, warning) = (status(), format!("UDP does not pass between {b} and {c}"));
        status.contains(&warning).then_some(check).ok_or(status)
    })
    .await;
    assert!(blocked.pairs[2].problem.as_ref().unwrap().starts_with("UDP is blocked"));

    firewall("delete table ip wall");
    until("all pairs use UDP", 3 * PATIENCE, async || {
        has_paths(&check(), &[PacketPath::Udp; 3])?;
        let status = status();
        (!status.contains("UDP")).then_some(()).ok_or(status)
    })
    .await;
}

#[tokio::test]
async fn two_untrusted_nodes_exchange_their_keys_and_relay_through_a_trusted_one() {
    let site = Site::new();
    let first = first(&site);
    let token = first.token(&["--uses", "2", "--from", "127.0.0.0/8", "--name", "rack4-{}"]);
    let rack = ["b", "c"].map(|name| site.machine(name));
    for machine in &rack {
        machine.does(&["join"], &token);
    }
    until("all paths work", 3 * PATIENCE, async || {
        has_paths(&first.run(&CHECK, ""), &[PacketPath::Udp; 3])
    })
    .await;
    assert!(
        first
            .refuses(&["network", "check", "nobody"], "")
            .contains("no node is named")
    );
}
