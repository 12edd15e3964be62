//! The forecast of real applications comes true, and their writers spread again afterwards.

use serde_json::{Value, json};

use super::{Shop, has_own_mounts};
use crate::support::{PATIENCE, until};

/// Deploys an application whose volume has these options. Returns the output, and its node.
async fn deploy(shop: &Shop, name: &str, volume: Value) -> (String, usize) {
    let service = json!({
        "image": "localhost/bb:1", "command": "sleep 900", "volumes": ["data:/state"], "stop_signal": "SIGKILL",
        "deploy": {"update_config": {"monitor": "1s"}},
    });
    let file = json!({"name": name, "services": {"db": service}, "volumes": {"data": volume}});
    shop.rig.file("compose.yaml", &file.to_string());
    (shop.runs(0, &["deploy"]).await, node_of(shop, 0, name).await)
}

async fn node_of(shop: &Shop, asked: usize, job: &str) -> usize {
    shop.rig.node_of(&shop.rig.runs(asked, job, 1).await[0])
}

#[tokio::test]
#[ignore = "long: cargo xtask test --long"]
async fn deploy_says_what_survives_and_rebalance_returns_a_writer() {
    if !has_own_mounts() {
        return;
    }
    let mut shop = Shop::start().await;
    let mirrored = json!({"x-revoada": {"size": "64MiB", "copies": 3}});
    let (_, first) = deploy(&shop, "one", mirrored.clone()).await;
    let (_, second) = deploy(&shop, "two", mirrored).await;
    let (plain, third) = deploy(&shop, "plain", json!({})).await;
    assert!(first != second && first + second + third == 3);
    let verdict = format!("plain does not survive the loss of {}\n", shop.name(third));
    assert!(
        plain.contains(&verdict) && plain.contains("the volume plain_data"),
        "{plain}"
    );
    for job in ["one", "two"] {
        let verdict = format!("{job} survives the loss of any one node");
        shop.comes_to_say(0, &["job", "status", job], &verdict).await;
    }
    let risk = format!("plain: db stops without {}", shop.name(third));
    shop.comes_to_say(0, &["status"], &risk).await;

    shop.runs(0, &["volume", "move", "two_data", "--to", &shop.name(first)])
        .await;
    let moved = shop.runs(0, &["job", "rebalance", "--writers"]).await;
    assert!(
        moved.contains("one/db restarts") && moved.contains("moved 1 writer"),
        "{moved}"
    );
    assert_eq!(
        (node_of(&shop, 0, "one").await, node_of(&shop, 0, "two").await),
        (second, first)
    );

    shop.comes_to_say(0, &["job", "status", "two"], "two survives").await;
    shop.rig.power_off(first);
    shop.comes_to_say(third, &["job", "status", "two"], "the cluster loses its majority")
        .await;
    until("the service runs on another node", 3 * PATIENCE, async || {
        let node = node_of(&shop, third, "two").await;
        (node != first).then_some(()).ok_or(shop.name(node))
    })
    .await;
}
