//! The switch, with files that ask for nothing.

use super::*;

/// Waits until `count` volumes have three copies in sync, and returns the node of the last one.
async fn with_three_copies(shop: &Shop, count: usize) -> usize {
    until("all copies are in sync", 6 * PATIENCE, async || {
        let listed = shop.says(0, &["volume", "list", "-o", "json"]);
        let all: Value = serde_json::from_str(&listed).map_err(|_| listed.clone())?;
        let volumes = all["items"].as_array().into_iter().flatten();
        let copies = volumes.filter_map(|one| one["mirror"]["copies"].as_array()).flatten();
        let copies = Vec::from_iter(copies.filter(|copy| copy["state"] == "in-sync"));
        let writer = copies.iter().rfind(|copy| copy["is_writer"] == true);
        let node = writer.and_then(|copy| Some(shop.rig.cluster.index_of(copy["node"].as_str()?)));
        node.filter(|_| copies.len() == 3 * count).ok_or(listed)
    })
    .await
}

/// Returns the service with a named volume, and with its rows in the volume of its image.
fn unchanged_file() -> String {
    let plain = COMPOSE.replace("x-revoada: { size: 64MiB, copies: 2 }", "{}");
    plain.replace("db:/state", "db:/other")
}

async fn survives_its_writer(mut shop: Shop) {
    let writer = with_three_copies(&shop, 2).await;
    shop.writes(writer).await;
    shop.rig.power_off(writer);
    let next = until("the service starts on another node", 6 * PATIENCE, async || {
        (0..3).find(|node| *node != writer && shop.acked(*node) > 0)
    })
    .await;
    shop.continues(writer, next).await;
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn an_unchanged_file_survives_its_machine() {
    if !has_own_mounts() {
        return;
    }
    let shop = Shop::start().await;
    shop.runs(0, &["volume", "mirror", "enable"]).await;
    shop.rig.file("compose.yaml", &unchanged_file());
    let planned = shop.runs(0, &["deploy", "--dry-run"]).await;
    assert!(planned.contains("mirrors shop_db and shop_db_state_"), "{planned}");
    shop.apply(&unchanged_file()).await;
    survives_its_writer(shop).await;
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn volumes_that_exist_are_converted_in_one_stop() {
    if !has_own_mounts() {
        return;
    }
    let shop = Shop::start().await;
    shop.apply(&unchanged_file()).await;
    shop.comes_to_say(0, &["logs", "job/shop"], "acked").await;
    shop.runs(0, &["volume", "mirror", "enable", "--existing", "--yes"])
        .await;
    shop.comes_to_say(0, &["logs", "job/shop"], "start 2").await;
    assert_eq!(shop.starts(), 2);
    survives_its_writer(shop).await;
}
