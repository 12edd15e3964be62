//! The machines that join a simulated cluster: production's join on the simulated wire and disk.
//!
//! A machine without a cluster asks the members with production's code, stores their answer, and starts from it. One that
//! is killed before everything is stored asks again with the same key at its next start. Rejected: adding members to the
//! state directly. A join can be interrupted between any two of its messages and writes, and that is what can go wrong.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use openraft_rt::AsyncRuntime;
use revoada_attest::{NodeId, NodeKey};
use revoada_core::cluster_file::ClusterFile;
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_mesh::files::{NodeFileSystem, read_whole, replace_durably};
use revoada_mesh::keyspace::WallClock;
use revoada_mesh::transport::NodeTransport;
use revoada_node::directory::StoredDirectory;
use revoada_node::joining::machine::{ClosedGate, JoiningMachine, ask_to_join};
use revoada_node::joining::token::JoinToken;
use revoada_store::ClusterAdmin;
use revoada_store::admin::joining::JoinPermitRequest;
use serde::{Deserialize, Serialize};

use crate::cluster::SimCluster;
use crate::entropy::SeededRng;
use crate::executor::SimRuntime;
use crate::runtime::SimNodeRuntime;
use crate::wire::{MachineIndex, SimWire, place_of};

/// The file with the name and the seeds of a node. It is written last, and exists only in the folder of a member.
const CONFIG: &str = "config.json";
/// The cluster file.
const CLUSTER_FILE: &str = "cluster.toml";
/// The longest time between two writes of a join, in milliseconds.
const WRITE_MS_MAX: u64 = 3;

/// An operator's permission for a machine that shall join.
#[derive(Debug, Clone)]
pub struct Invitation {
    /// A token. Without one the operator has admitted the machine's key.
    pub token: Option<JoinToken>,
    /// Addresses of members to ask, besides those of the token.
    pub contacts: Vec<SocketAddr>,
    /// The lost machine in whose place it joins.
    pub replaces: Option<MachineIndex>,
}

/// The configuration of a node that joined.
#[derive(Serialize, Deserialize)]
struct StoredConfig {
    name: String,
    seeds: Vec<SocketAddr>,
}

/// A node that joined, as its next start finds it.
pub(crate) struct JoinedMachine {
    pub name: String,
    /// The places of its seeds.
    pub seeds: Vec<MachineIndex>,
    pub cluster_file: ClusterFile,
}

/// Returns a key that depends on the seed and its name alone.
pub(crate) fn key_of(seed: u64, name: &str) -> NodeKey {
    let mut bytes = [0; 32];
    SeededRng::of(seed, name).fill(&mut bytes);
    NodeKey::from_seed(bytes)
}

/// A machine that was lost with its disk and its key.
#[derive(Debug, Clone)]
pub struct LostMachine {
    /// Its place.
    pub place: MachineIndex,
    /// The name of its node.
    pub name: String,
}

/// The key that an operator permits to join.
#[derive(Debug, Clone)]
pub enum PermittedKey {
    /// The key of a new token.
    Token(NodeKey),
    /// The machine's own.
    Machine(NodeId),
}

/// Permits a machine to join, in the place of a lost one if there is one. Repeating it changes nothing.
///
/// # Errors
/// The kind of the refusal.
pub async fn invite(
    admin: &dyn ClusterAdmin,
    permitted: &PermittedKey,
    replaces: Option<&LostMachine>,
) -> Result<Invitation, ErrorKind> {
    let request = JoinPermitRequest {
        key: match permitted {
            PermittedKey::Token(key) => key.id(),
            PermittedKey::Machine(id) => *id,
        },
        name: None,
        zone: None,
        rack: None,
        replace: replaces.map(|lost| lost.name.clone()),
        ttl_ms: None,
        uses: None,
        from: Vec::new(),
    };
    let answer = admin.permit_join(request).await.map_err(|error| error.kind())?;
    let replaces = replaces.map(|lost| lost.place);
    Ok(match permitted {
        PermittedKey::Token(key) => Invitation {
            replaces,
            token: Some(JoinToken {
                cluster: answer.digest,
                key: key.clone(),
                nodes: answer.nodes,
            }),
            contacts: Vec::new(),
        },
        PermittedKey::Machine(_) => Invitation {
            replaces,
            token: None,
            contacts: answer.nodes.iter().map(|contact| contact.address).collect(),
        },
    })
}

/// Returns the membership of a machine that has joined; joins first if it has not.
pub(crate) async fn join_or_read(
    cluster: &Arc<SimCluster>,
    place: MachineIndex,
    files: Arc<dyn NodeFileSystem>,
    folder: &Path,
    clock_ms: WallClock,
) -> Result<JoinedMachine, String> {
    if let Some(joined) = read(&*files, folder)? {
        return Ok(joined);
    }
    let mut invitation = cluster.invitation(place).ok_or("nobody has invited this machine")?;
    if cluster.starts(place) > 1 {
        // The members that it knows may be gone or have other addresses, and its operator names others (`--to`).
        let members = cluster.members().into_iter();
        invitation
            .contacts
            .extend(members.map(|member| cluster.net.address_of(member)));
    }
    let machine = JoiningMachine {
        key: cluster.key(place),
        listen: cluster.net.address_of(place),
        advertise: None,
        zone: None,
        rack: None,
        clock_ms,
        token: invitation.token,
        contacts: invitation.contacts,
    };
    let process = cluster.process(place).ok_or("the machine was turned off")?;
    let id = machine.key.id();
    let wire = SimWire {
        net: cluster.net.clone(),
        place,
        key: id,
        process: process.clone(),
    };
    let transport = Arc::new(NodeTransport::<SimNodeRuntime>::over(
        wire,
        id,
        Arc::new(ClosedGate::of(&machine)),
    ));
    // Members connect back to check that they reach this machine.
    cluster.net.listen(place, process, transport.clone(), BTreeMap::new());
    let joined = ask_to_join(&machine, None, &transport, |_| {}).await;
    cluster.net.deafen(place);
    let joined = joined.map_err(|error| ErrorChain(&error).to_string())?;

    // As `revoada join` does: the configuration last.
    let mut chance = SeededRng::of(cluster.seed, &format!("joined {place} {}", cluster.starts(place)));
    let config = StoredConfig {
        name: joined.name.clone(),
        seeds: joined.seeds.clone(),
    };
    let in_json = |error: serde_json::Error| error.to_string();
    for (file, bytes) in [
        (CLUSTER_FILE, joined.genesis.clone().into_bytes()),
        (
            StoredDirectory::FILE,
            serde_json::to_vec(&joined.directory).map_err(in_json)?,
        ),
        (CONFIG, serde_json::to_vec(&config).map_err(in_json)?),
    ] {
        SimRuntime::sleep(chance.ms(0, WRITE_MS_MAX)).await;
        replace_durably(&*files, &folder.join(file), &bytes).map_err(|error| error.to_string())?;
    }
    cluster.note_join(place, &joined.name);
    read(&*files, folder)?.ok_or_else(|| "the machine has joined, and has no configuration".to_owned())
}

/// Reads what a machine stored when it joined.
fn read(files: &dyn NodeFileSystem, folder: &Path) -> Result<Option<JoinedMachine>, String> {
    let config = match read_whole(files, &folder.join(CONFIG)) {
        Ok(config) => config,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.to_string()),
    };
    let config: StoredConfig = serde_json::from_slice(&config).map_err(|error| error.to_string())?;
    let cluster_file = read_whole(files, &folder.join(CLUSTER_FILE)).map_err(|error| error.to_string())?;
    Ok(Some(JoinedMachine {
        name: config.name,
        seeds: config.seeds.into_iter().filter_map(place_of).collect(),
        cluster_file: ClusterFile::parse(&cluster_file).map_err(|error| ErrorChain(&error).to_string())?,
    }))
}
