//! Untrusted nodes in a simulated cluster: an honest one from its join to its trust or removal, and a [`hostile`] one.
//!
//! Both join with production's code. They run no jobs: what matters here is what the members let them do.

pub mod hostile;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, Instant as _};
use revoada_attest::{NodeKey, verdicts};
use revoada_core::FeatureLevel;
use revoada_core::cluster_file::{ClusterFile, InitialMember};
use revoada_core::declaration::{ClusterDeclaration, FabricFace, FaceSpec, prescribed_for};
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_mesh::addresses::OwnAddress;
use revoada_mesh::files::{NodeFileSystem, replace_durably};
use revoada_mesh::transport::{ConnectionGate, NodeTransport};
use revoada_node::joining::machine::{ClosedGate, JoiningMachine, ask_to_join};
use revoada_node::joining::message::JoinedNode;
use revoada_node::joining::token::JoinToken;
use revoada_node::untrusted::{UntrustedEnd, UntrustedMembership, UntrustedNode, UntrustedOptions};
use revoada_store::admin::RoleRequest;
use revoada_store::admin::joining::JoinPermitRequest;

use crate::cluster::{BEGINNING_MS, SimCluster, SimNode, name_of};
use crate::executor::{SimInstant, SimRuntime};
use crate::joining::{Invitation, key_of};
use crate::pace::ClusterPace;
use crate::runtime::{SimNodeRuntime, SimProcess};
use crate::wire::{MachineIndex, SimWire};

/// The longest virtual time that anything here waits.
const PATIENCE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(20);
/// Number of initial members: three voters, and two that can replace one.
const MEMBERS: usize = 5;

type SimTransport = Arc<NodeTransport<SimNodeRuntime>>;

fn chain(error: impl std::error::Error + 'static) -> String {
    ErrorChain(&error).to_string()
}

fn ensure(holds: bool, what: &str) -> Result<(), String> {
    holds.then_some(()).ok_or_else(|| format!("not true: {what}"))
}

/// Repeats `attempt` until it succeeds.
async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T, String>) -> Result<T, String> {
    let began = SimInstant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < PATIENCE => SimRuntime::sleep(PAUSE).await,
            result => return result,
        }
    }
}

fn leader(cluster: &SimCluster) -> Result<SimNode, String> {
    let leader = cluster.leader().and_then(|place| cluster.running(place));
    leader.ok_or_else(|| "there is no leader".to_owned())
}

/// Runs `work` on a cluster with the API nomad whose members have started, and with machines that can join.
fn on_cluster<T>(
    seed: u64,
    newcomers: usize,
    work: impl AsyncFnOnce(&Arc<SimCluster>) -> Result<T, String>,
) -> Result<T, String> {
    verdicts::remember(true);
    let keys: Vec<NodeKey> = (0..MEMBERS).map(|place| key_of(0, &name_of(place))).collect();
    let mut draft = prescribed_for("cluster-3m-nw", 5).map_err(chain)?;
    let region = "global".to_owned();
    draft.face = FabricFace::new(FaceSpec::Nomad { region });
    let initial_members = (0..MEMBERS).map(|place| (keys[place].id(), InitialMember::named(name_of(place))));
    let cluster_file = ClusterFile::validate(
        ClusterDeclaration::validate(draft).map_err(chain)?,
        initial_members,
        None,
    )
    .map_err(chain)?;
    let (cluster_file, pace) = (
        Arc::new(cluster_file.at_level(FeatureLevel::NEWEST)),
        ClusterPace::PRESCRIBED,
    );
    let cluster = SimCluster::new(seed, pace, cluster_file, keys, newcomers);
    SimRuntime::with_resolution(seed, pace.resolution()).block_on(async move {
        (0..MEMBERS).for_each(|place| cluster.start(place));
        let result = work(&cluster).await;
        cluster.end_all();
        let panics = cluster.panics.lock().clone();
        result.and_then(|done| panics.into_iter().next().map_or(Ok(done), Err))
    })
}

/// Creates a token with which `uses` machines join from the range `from`.
async fn token(cluster: &SimCluster, uses: u32, from: &str) -> Result<JoinToken, String> {
    let key = key_of(cluster.seed, &format!("token for {from}"));
    let request = JoinPermitRequest {
        key: key.id(),
        name: Some("rack4-{}".to_owned()),
        zone: None,
        rack: None,
        replace: None,
        ttl_ms: None,
        uses: Some(uses),
        from: vec![from.parse().map_err(chain)?],
    };
    let create = async || leader(cluster)?.admin.permit_join(request.clone()).await.map_err(chain);
    let permitted = eventually(create).await?;
    Ok(JoinToken {
        cluster: permitted.digest,
        key,
        nodes: permitted.nodes,
    })
}

/// A machine that is no member.
struct OutsideMachine {
    cluster: Arc<SimCluster>,
    place: MachineIndex,
    key: NodeKey,
    process: Arc<SimProcess>,
}

impl OutsideMachine {
    fn new(cluster: &Arc<SimCluster>, number: usize) -> Self {
        let place = cluster.newcomer(number);
        cluster.net.power(place, true);
        Self {
            cluster: cluster.clone(),
            place,
            key: cluster.key(place),
            process: SimProcess::new(cluster.panics.clone()),
        }
    }

    fn wire(&self) -> SimWire {
        SimWire {
            net: self.cluster.net.clone(),
            place: self.place,
            key: self.key.id(),
            process: self.process.clone(),
        }
    }

    fn transport(&self, gate: Arc<dyn ConnectionGate>) -> SimTransport {
        Arc::new(NodeTransport::over(self.wire(), self.key.id(), gate))
    }

    async fn join(&self, token: &JoinToken) -> Result<JoinedNode, String> {
        let net = &self.cluster.net;
        let machine = JoiningMachine {
            key: self.key.clone(),
            listen: net.address_of(self.place),
            advertise: None,
            zone: None,
            rack: None,
            clock_ms: Arc::new(|| BEGINNING_MS),
            token: Some(token.clone()),
            contacts: Vec::new(),
        };
        let transport = self.transport(Arc::new(ClosedGate::of(&machine)));
        net.listen(self.place, self.process.clone(), transport.clone(), BTreeMap::new());
        let joined = ask_to_join(&machine, None, &transport, |_| {}).await;
        net.deafen(self.place);
        joined.map_err(chain)
    }

    /// Joins, and stores the answer as `revoada join` does.
    async fn start(&self, token: &JoinToken) -> Result<(Arc<UntrustedNode>, SimTransport), String> {
        let joined = self.join(token).await?;
        let membership = UntrustedMembership {
            node: self.key.id(),
            directory: joined.directory,
            contacts: joined.untrusted.ok_or("the machine has joined as a member")?,
        };
        let (files, folder) = (self.cluster.disk(self.place).mount(), Path::new("/node"));
        files.make_folder(folder).map_err(chain)?;
        let bytes = serde_json::to_vec(&membership).map_err(chain)?;
        replace_durably(&*files, &folder.join(UntrustedMembership::FILE), &bytes).map_err(chain)?;
        let options = UntrustedOptions {
            name: joined.name,
            cluster: token.cluster,
            address: Arc::new(OwnAddress::new(self.key.clone(), joined.address, 1)),
            seeds: Arc::new(std::collections::BTreeSet::new()),
            files,
            folder: folder.to_owned(),
        };
        let node = Arc::new(UntrustedNode::new(options, membership));
        Ok((node.clone(), self.transport(node)))
    }
}

/// Runs `act` while a node follows the members, and checks that the node ends as expected within a second after it.
async fn ends_as(
    expected: UntrustedEnd,
    (node, transport): &(Arc<UntrustedNode>, SimTransport),
    act: impl AsyncFnOnce() -> Result<(), String>,
) -> Result<(), String> {
    let acts = async {
        eventually(async || node.last_contact()).await?;
        SimRuntime::sleep(Duration::from_millis(500)).await;
        act().await.map(|()| SimInstant::now())
    };
    let (end, acted) = futures::join!(SimRuntime::timeout(PATIENCE, node.follow(transport)), acts);
    ensure(acted?.elapsed() < Duration::from_secs(1), "the node learns it at once")?;
    ensure(end.ok() == Some(expected), "the node ends as expected")
}

/// Lets four machines join with one token. One leaves, one is removed, one is trusted and starts as a member, and then the
/// token is revoked with its nodes. The operator asks a member that does not lead.
///
/// # Errors
/// The first step that did not work.
pub fn live_a_rack(seed: u64) -> Result<(), String> {
    on_cluster(seed, 5, async |cluster| {
        let machines = [0, 1, 2, 3, 4].map(|number| OutsideMachine::new(cluster, number));
        let elsewhere = machines[0].join(&token(cluster, 1, "192.0.2.0/24").await?).await;
        ensure(
            elsewhere.is_err_and(|why| why.contains("does not admit machines from")),
            "the range counts",
        )?;
        let token = token(cluster, 4, "0.0.0.0/0").await?;
        let mut nodes = Vec::new();
        for machine in &machines[..4] {
            nodes.push(machine.start(&token).await?);
        }
        ensure(
            machines[4]
                .join(&token)
                .await
                .is_err_and(|why| why.contains("all 4 uses")),
            "the uses count",
        )?;
        ensure(
            machines[0].join(&token).await?.name == "rack4-1",
            "a join can be repeated",
        )?;
        let follower = (cluster.leader().ok_or("there is no leader")? + 1) % MEMBERS;
        let admin = cluster.running(follower).ok_or("a member is down")?.admin;
        // A member without the log first has to hear who leads.
        eventually(async || {
            let status = admin.status().await.map_err(chain)?;
            let counts = (status.nodes.len(), status.untrusted.len());
            ensure(counts == (MEMBERS, 4), "the status has them apart")
        })
        .await?;
        let promoted = admin.role_wish("rack4-1", RoleRequest::Promote, false).await;
        ensure(
            promoted.is_err_and(|error| error.kind() == ErrorKind::Conflict),
            "none is promoted",
        )?;

        ends_as(UntrustedEnd::Removed, &nodes[0], async || {
            nodes[0].0.leave(&nodes[0].1).await
        })
        .await?;
        let remove = async || {
            admin
                .role_wish("rack4-2", RoleRequest::Remove, false)
                .await
                .map(drop)
                .map_err(chain)
        };
        ends_as(UntrustedEnd::Removed, &nodes[1], remove).await?;
        ensure(machines[1].join(&token).await.is_err(), "a removed key is refused")?;
        let trust = async || admin.trust_node("ada", "rack4-3").await.map(drop).map_err(chain);
        ends_as(UntrustedEnd::Trusted, &nodes[2], trust).await?;
        let history = leader(cluster)?.admin.history().await.map_err(chain)?;
        let mut blocks = history.items.iter().filter(|block| block.node.starts_with("rack4"));
        ensure(
            blocks.next().is_some_and(|block| block.reason.ends_with("by ada")),
            "a block names the user",
        )?;

        let trusted = machines[2].place;
        let invitation = Invitation {
            token: Some(token.clone()),
            contacts: Vec::new(),
            replaces: None,
        };
        cluster.invite(trusted, invitation);
        cluster.start(trusted);
        eventually(async || {
            cluster
                .running(trusted)
                .ok_or_else(|| "the trusted node does not serve".to_owned())
        })
        .await?;
        let revoke = async || {
            let id = token.key.id().short();
            let done = admin.revoke_join_permit_and_nodes("ada", &id).await.map_err(chain)?;
            ensure(
                done.removed == ["rack4-4"] && done.removed_trusted == ["rack4-3"],
                "both are removed",
            )
        };
        ends_as(UntrustedEnd::Removed, &nodes[3], revoke).await?;
        eventually(async || ensure(cluster.is_removed(trusted), "the trusted node stops")).await?;
        let events = admin.events().await.map_err(chain)?.items;
        let removals = events.iter().filter(|event| event.event.name() == "removed");
        ensure(removals.count() == 4, "each removal is an event")
    })
}
