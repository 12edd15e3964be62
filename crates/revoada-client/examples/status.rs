//! Prints the state of the cluster of `revoada up` in this folder.

use revoada_client::{Client, ClientError, ClientOptions, Endpoint};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ClientError> {
    let endpoint = Endpoint::socket(".revoada/nodes/node-1/control.sock");
    let client = Client::new(endpoint, ClientOptions::default())?;
    println!("{}", client.status().await?.cluster.state.sentence());
    Ok(())
}
