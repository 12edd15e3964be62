//! The start of a node on a simulated machine: what production's host does, with the simulated disk, network and gossip.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use openraft_rt::{AsyncRuntime, Instant as _};
use parking_lot::Mutex;
use revoada_core::error::ErrorChain;
use revoada_core::limits;
use revoada_mesh::consensus::ConsensusConfig;
use revoada_mesh::disk_id::DiskId;
use revoada_mesh::files::NodeFileSystem as _;
use revoada_mesh::keyspace::{RaftKeyspace, WallClock};
use revoada_mesh::log::RaftLogOptions;
use revoada_mesh::membership::NodeFacts;
use revoada_mesh::runtime::{PeriodicTimer, Runtime};
use revoada_mesh::transport::{NodeProtocol, NodeTransport};
use revoada_node::contacts::SeedSource;
use revoada_node::directory::StoredDirectory;
use revoada_node::generation;
use revoada_node::member::{ClusterMember, MemberDependencies, MemberOptions, OpenedMember, ResourceUsage, judgement};
use revoada_store::{KeyspaceBackend, StoreBackend};

use super::{BEGINNING_MS, SimCluster, SimNode, name_of};
use crate::disk::SimLogDriver;
use crate::entropy::SeededRng;
use crate::executor::SimInstant;
use crate::fencing::{self};
use crate::gossip::{GossipIdentity, GossipNetwork, SimGossip};
use crate::jobs::JobsNode;
use crate::joining::{self};
use crate::plan::DeclarationRefusal;
use crate::runtime::SimNodeRuntime;
use crate::wire::{MachineIndex, SimNetwork, SimWire};

/// Size of the segments of simulated logs, small enough that a short run fills some.
const SEGMENT_BYTES: u32 = 64 << 10;

impl SimCluster {
    /// Opens the node of a machine, and starts its tasks. `starts` identifies this start among those of the machine.
    pub(super) async fn boot(self: &Arc<Self>, place: MachineIndex, starts: u64) -> Result<SimNode, String> {
        let mut chance = SeededRng::of(self.seed, &format!("boot {place} {starts}"));
        SimNodeRuntime::sleep(chance.ms(5, 60)).await;
        let (disk, offset, whose, cluster_file) = {
            let machine = self.machines[place].lock();
            let cluster_file = machine.declares.clone().unwrap_or_else(|| self.cluster_file.clone());
            (
                machine.disk.clone(),
                machine.clock_ms.clone(),
                machine.whose,
                cluster_file,
            )
        };
        let clock_ms: WallClock = Arc::new(move || {
            let since = SimInstant::now().elapsed_since_start().as_millis() as i64;
            (BEGINNING_MS as i64 + since + offset.load(Ordering::Relaxed)) as u64
        });
        let (id, key) = (self.ids[whose], self.keys[whose].clone());
        let (folder, files) = (PathBuf::from("/node"), disk.mount());
        let started_ms = clock_ms();
        files
            .make_folder(&folder)
            .map_err(|error| ErrorChain(&error).to_string())?;
        let (name, first, cluster_file) = if place > self.spare() {
            let joined = joining::join_or_read(self, place, files.clone(), &folder, clock_ms.clone()).await?;
            (joined.name, joined.seeds, Arc::new(joined.cluster_file))
        } else {
            let is_seed = |other: &MachineIndex| self.seeds.get().is_none_or(|seeds| seeds.contains(other));
            let others = (0..self.size())
                .filter(|other| *other != place && is_seed(other))
                .collect();
            (name_of(whose), others, cluster_file)
        };
        let directory = StoredDirectory::open(files.clone(), folder.join(StoredDirectory::FILE));
        let directory = directory.map_err(|error| error.to_string())?;
        let original = (*cluster_file).clone();
        let mut cluster_file = directory.continue_cluster(original.clone());
        let by_leader = std::mem::take(&mut self.machines[place].lock().is_redeclared);
        let (digest, when) = (cluster_file.declaration().digest(), DeclarationRefusal::AfterItsRestart);
        if directory.is_trying() && self.refusals.applies(place, digest, when, by_leader) {
            let refused = directory.refuse("it cannot start".to_owned());
            refused.map_err(|error| error.to_string())?;
            cluster_file = directory.continue_cluster(original);
        }
        let (cluster_file, directory) = (Arc::new(cluster_file), Arc::new(directory));
        let strategy = cluster_file.declaration().strategy();
        let generation = generation::next(&*files, &folder.join("generation"), started_ms)
            .map_err(|error| ErrorChain(&error).to_string())?;
        let options = MemberOptions {
            acquaintances: BTreeSet::new(),
            directory: directory.clone(),
            name: name.clone(),
            address: self.net.address_of(place),
            generation,
            seeds: Arc::new(NamedSeeds {
                net: self.net.clone(),
                places: first.clone(),
            }),
            key,
            consensus: ConsensusConfig {
                id,
                folder: folder.clone(),
                cluster_file: cluster_file.clone(),
                election_timeout: strategy.consensus.election_timeout,
                heartbeat: strategy.consensus.heartbeat,
                snapshot_interval: self.checkpoints.0,
                checkpoints: self.checkpoints.1,
                log: RaftLogOptions {
                    segment_bytes: SEGMENT_BYTES,
                    files: files.clone(),
                    driver: Some(Arc::new(SimLogDriver(disk))),
                    ..RaftLogOptions::default()
                },
                new_disk: DiskId::of(chance.draw().to_le_bytes()),
            },
            clock_ms: clock_ms.clone(),
        };
        let found = OpenedMember::<SimNodeRuntime>::open(options).map_err(|error| ErrorChain(&error).to_string())?;
        let wire = SimWire {
            net: self.net.clone(),
            place,
            key: id,
            process: self.process(place).ok_or("the machine was turned off")?,
        };
        let transport = Arc::new(NodeTransport::over(wire, id, found.gate()));
        let member = found
            .start(transport.clone())
            .await
            .map_err(|error| ErrorChain(&error).to_string())?;
        let member = Arc::new(member);
        let facts = NodeFacts {
            name,
            version: "simulated".to_owned(),
            feature_level: self.supports(place).number(),
            pid: starts as u32,
            started_ms,
            address: Some(member.address().announced()),
            ..NodeFacts::default()
        };
        let gossip = SimGossip::start(
            GossipIdentity { place, id, generation },
            first,
            self.board.clone(),
            &facts,
            GossipNetwork {
                transport: transport.clone(),
                book: member.book().clone(),
                net: self.net.clone(),
            },
            judgement(&cluster_file),
            SeededRng::of(self.seed, &format!("gossip {place} {starts}")),
        );
        let chance = Mutex::new(SeededRng::of(self.seed, &format!("keyspace {place} {starts}")));
        let keyspace = Arc::new(RaftKeyspace::new(
            member.consensus().clone(),
            Arc::new(move |bytes| {
                chance.lock().fill(bytes);
                Ok(())
            }),
        ));
        let store: Arc<dyn StoreBackend> = Arc::new(KeyspaceBackend::on(
            "openraft",
            revoada_mesh::keyspace::RAFT_CAPABILITIES,
            keyspace.clone(),
        ));
        let fencing = fencing::open(self, &member, files.clone(), &folder, &clock_ms)?;
        let cluster = self.clone();
        let working = member.work(MemberDependencies {
            view: gossip.view(),
            facts,
            announcer: gossip.clone(),
            measure: Arc::new(|| ResourceUsage {
                resident_bytes: 1,
                disk_free_bytes: None,
            }),
            store: store.clone(),
            recovery: None,
            backups: None,
            programs: Arc::default(),
            bounds_history: true,
            room: None,
            raises_level: true,
            check_declaration: Arc::new(move |next| {
                let when = DeclarationRefusal::BeforeItsRestart;
                let refused = cluster.refusals.applies(place, next.digest(), when, true);
                Box::pin(async move {
                    if refused {
                        Err("it could not start".to_owned())
                    } else {
                        Ok(())
                    }
                })
            }),
        });
        let subsystems = fencing::subsystems(&fencing);
        working.subsystems.attach(&subsystems);
        let mut handlers = working.handlers;
        handlers.insert(NodeProtocol::Gossip, gossip.handler());
        let process = self.process(place).ok_or("the machine was turned off")?;
        self.net.listen(place, process, transport, handlers);
        for task in working.tasks {
            SimNodeRuntime::detach(task);
        }
        if let (Some(fences), Some(fencing)) = (self.fences.get(), &fencing) {
            fencing::start(fences, self, place, fencing.clone(), keyspace.clone());
        }
        if let Some(jobs) = self.jobs.get() {
            let node = JobsNode {
                cluster: self.clone(),
                jobs: jobs.clone(),
                place,
                consensus: member.consensus().clone(),
                keyspace: keyspace.clone(),
                clock_ms,
            };
            node.start(cluster_file.declaration());
        }
        SimNodeRuntime::detach(follow_address(self.net.clone(), place, member.clone()));
        let (cluster, evicted) = (self.clone(), member.transport().evicted());
        SimNodeRuntime::detach(async move {
            evicted.cancelled().await;
            cluster.was_removed(place, starts);
        });
        let (cluster, mut stop_request) = (self.clone(), working.stop_request);
        SimNodeRuntime::detach(async move {
            if stop_request.wait_for(Option::is_some).await.is_ok() {
                cluster.restart(place, starts);
            }
        });
        let (cluster, consensus) = (self.clone(), member.consensus().clone());
        SimNodeRuntime::detach(async move {
            loop {
                consensus.changes().await;
                if let Some(why) = consensus.view().stopped {
                    cluster.has_failed(place, starts, why);
                    return;
                }
            }
        });
        directory.accept().map_err(|error| error.to_string())?;
        Ok(SimNode {
            member,
            admin: working.admin,
            facts: working.facts,
            roster: Arc::new(working.roster),
            keyspace,
            store,
            fencing,
            subsystems,
        })
    }
}

/// Seeds by host name: they lead to the present addresses.
struct NamedSeeds {
    net: Arc<SimNetwork>,
    places: Vec<MachineIndex>,
}

#[async_trait]
impl SeedSource for NamedSeeds {
    async fn addresses(&self) -> BTreeSet<SocketAddr> {
        self.places.iter().map(|place| self.net.address_of(*place)).collect()
    }
}

/// Announces the address of a machine whenever it changes, as production's host does.
async fn follow_address(net: Arc<SimNetwork>, place: MachineIndex, member: Arc<ClusterMember<SimNodeRuntime>>) {
    let mut ticks = PeriodicTimer::<SimNodeRuntime>::every(Duration::from_millis(limits::ADDRESS_POLL_MS));
    loop {
        ticks.tick().await;
        if member.address().move_to(net.address_of(place)) {
            member.transport().end_all();
        }
    }
}
