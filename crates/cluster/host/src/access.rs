//! The access control of a node.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use revoada_core::Digest;
use revoada_mesh::keyspace::{EntropySource, RaftKeyspace, WallClock};
use revoada_node::api_token::ApiTokenInForce;
use revoada_store::access::{AccessControl, AccessFileWrite, AccessSurroundings};
use revoada_system::durable_file::{self, FileReaders};

use crate::options::NodeOptions;

/// The file in a node's folder with the users and roles that it saw last.
pub(crate) const ACCESS_FILE: &str = "access.cbor";

struct NodeAccess {
    operator_token: ApiTokenInForce,
    clock_ms: WallClock,
    entropy: EntropySource,
    file: PathBuf,
}

/// Opens the access control of the cluster's own keyspace.
pub(crate) fn open(
    options: &NodeOptions,
    keyspace: Arc<RaftKeyspace>,
    operator_token: ApiTokenInForce,
) -> AccessControl {
    let file = options.config.folder.join(ACCESS_FILE);
    let remembered = std::fs::read(&file).ok();
    let node = NodeAccess {
        operator_token,
        clock_ms: options.clock_ms.clone(),
        entropy: options.entropy.clone(),
        file,
    };
    AccessControl::new(keyspace, Arc::new(node), remembered.as_deref())
}

#[async_trait]
impl AccessSurroundings for NodeAccess {
    fn now_ms(&self) -> u64 {
        (self.clock_ms)()
    }

    fn draw(&self, random: &mut [u8]) -> io::Result<()> {
        (self.entropy)(random)
    }

    fn operator_token(&self, renewed: Option<&[u8]>) -> Result<Digest, String> {
        (self.operator_token)(renewed)
    }

    async fn remember(&self, write: AccessFileWrite) -> io::Result<()> {
        let file = self.file.clone();
        let written = tokio::task::spawn_blocking(move || match write {
            AccessFileWrite::Replace(bytes) => durable_file::write(&file, &bytes, FileReaders::Owner),
            AccessFileWrite::Append(bytes) => append_durably(&file, &bytes),
        });
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", self.file.display()));
        written.await?.map_err(named)
    }
}

fn append_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options().append(true).open(path)?;
    file.write_all(bytes)?;
    file.sync_data()
}
