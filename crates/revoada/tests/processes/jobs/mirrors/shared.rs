//! Two replicas on one mirrored volume, behind a route.

use super::*;
use crate::jobs::ingress::{PostingClients, slow_service, until_served};

/// Each replica adds an `x` to one file at its start, and logs their number.
fn web(version: u32) -> String {
    let count = "echo -n x >> /state/starts; sync /state/starts /state; echo start $$(wc -c < /state/starts); mkdir";
    let service = slow_service(version).replace("mkdir", count);
    service + "    volumes: [uploads:/state]\nvolumes: {uploads: {x-revoada: {size: 64MiB}}}\n"
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn two_replicas_fail_no_request_in_a_deploy_and_fail_over_together() {
    if !has_own_mounts() {
        return;
    }
    let mut shop = Shop::start().await;
    shop.runs(0, &["ingress", "enable", "--yes"]).await;
    shop.apply(&web(1)).await;
    until_served(&shop.rig).await;
    let (writer, standby) = shop.mirrored(0).await;

    let clients = PostingClients::start(&shop.hosts, 6, &[0, 1, 2]);
    shop.rig.file("compose.yaml", &web(2));
    shop.rig.revoada(0, &["deploy"]);
    clients.finish("a deploy");
    assert_eq!(shop.logged(writer, "start").into_iter().max(), Some(4));

    shop.rig.power_off(writer);
    until("both replicas find the file", 6 * PATIENCE, async || {
        let starts = shop.logged(standby, "start");
        (starts.len() == 2 && starts.contains(&6))
            .then_some(())
            .ok_or(format!("{starts:?}"))
    })
    .await;
}
