//! One node per process: `cargo run --example node -- node.yaml`.

use std::path::Path;
use std::sync::Arc;

use revoada::node::config::NodeConfig;
use revoada::node::{ClusterNode, NodeOptions, NodeOutcome, RaftLogOptions};
use revoada::{Bridges, NativeFaces, system};
use tokio_util::sync::CancellationToken;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    system::install_crypto();
    let file = std::env::args().nth(1).ok_or("usage: node CONFIG-FILE")?;
    let node = ClusterNode::prepare(NodeOptions {
        config: NodeConfig::load(Path::new(&file))?,
        faces: Arc::new(NativeFaces::default()),
        backends: Arc::new(Bridges::default()),
        clock_ms: system::clock(),
        entropy: Arc::new(system::entropy),
        log: RaftLogOptions::default(),
        topologies: Vec::new(),
        store: None,
        as_member: None,
    })?;
    let stop = CancellationToken::new();
    let interrupted = stop.clone();
    tokio::spawn(async move { tokio::signal::ctrl_c().await.map(|()| interrupted.cancel()) });
    match node.run(stop, |_| println!("started")).await {
        NodeOutcome::Asked | NodeOutcome::Removed => Ok(()),
        failed => Err(format!("{failed:?}").into()),
    }
}
