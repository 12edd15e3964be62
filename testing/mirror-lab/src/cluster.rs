//! Machines with one copy each. A thread for each plays its node, and a shared record plays Raft.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use parking_lot::Mutex;
use revoada_mirror::{CopyId, MirrorRecord, PROMISE_MS_DEFAULT, VolumeId};
use revoada_mirror_engine::{
    CopyEngine, EngineOrders, EnginePeer, EngineStatus, image_path, read_header, stop_blocking,
};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use rustix::process::{Flock, FlockType, Pid, Signal};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{oneshot, watch};

use crate::{tools, volatile_disk};

/// Everything that the nodes of a real cluster learn from their leader.
#[derive(Clone, PartialEq)]
pub struct Committed {
    pub record: MirrorRecord,
    pub peers: BTreeMap<CopyId, EnginePeer>,
}

#[derive(Clone, Copy)]
pub enum Disks {
    Plain,
    Volatile { size_mib: u64 },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// The protocol of 0.8.0.
    First,
    WithPromises,
    /// With promises, and without reserved space.
    Thin,
}

pub struct Machine {
    pub copy: CopyId,
    /// The mount point of its disk.
    pub disk: PathBuf,
    pub folder: PathBuf,
    pub engine: CopyEngine,
    key_pkcs8: Vec<u8>,
    disk_process: Option<Child>,
    node: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    status: Arc<Mutex<Result<EngineStatus, String>>>,
}

pub struct Cluster {
    pub machines: Vec<Machine>,
    committed: watch::Sender<Committed>,
    disks: Disks,
    runtime: Runtime,
}

fn runtime() -> Result<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}

impl Cluster {
    /// Starts machines with blank copies, of which the first is the writer.
    pub fn start(folder: &Path, count: u64, size_mib: u64, disks: Disks, protocol: Protocol) -> Result<Self> {
        let mut record = match protocol {
            Protocol::Thin => MirrorRecord::new_thin(VolumeId(1), size_mib << 20, 1, PROMISE_MS_DEFAULT),
            _ => MirrorRecord::new(VolumeId(1), size_mib << 20, 1),
        };
        if protocol == Protocol::WithPromises {
            record.use_promises(PROMISE_MS_DEFAULT);
        }
        let (mut machines, mut peers) = (Vec::new(), BTreeMap::new());
        for copy in (0..count).map(CopyId) {
            let key =
                Ed25519KeyPair::generate_pkcs8(&ring::rand::SystemRandom::new()).map_err(|_| anyhow!("no key"))?;
            let pair = Ed25519KeyPair::from_pkcs8(key.as_ref()).map_err(|_| anyhow!("an invalid key"))?;
            let public_key = pair.public_key().as_ref().try_into()?;
            peers.insert(
                copy,
                EnginePeer {
                    public_key,
                    address: None,
                },
            );
            record.place(copy)?;
            let disk = folder.join(format!("machine-{}", copy.0));
            let folder = disk.join("copy");
            machines.push(Machine {
                copy,
                engine: CopyEngine::new(&std::env::current_exe()?, &folder),
                disk,
                folder,
                key_pkcs8: key.as_ref().to_vec(),
                disk_process: None,
                node: None,
                status: Arc::new(Mutex::new(Err("not started".to_owned()))),
            });
        }
        record.promote(CopyId(0))?;
        let mut cluster = Self {
            machines,
            committed: watch::Sender::new(Committed { record, peers }),
            disks,
            runtime: runtime()?,
        };
        (0..count as usize).try_for_each(|machine| cluster.power_on(machine))?;
        Ok(cluster)
    }

    pub fn record(&self) -> MirrorRecord {
        self.committed.borrow().record.clone()
    }

    /// Commits a change of the leader.
    pub fn commit<T>(&self, change: impl FnOnce(&mut Committed) -> T) -> T {
        let mut result = None;
        self.committed.send_modify(|committed| result = Some(change(committed)));
        result.expect("the change has run")
    }

    /// Returns the machines whose copies are in sync.
    pub fn members(&self) -> Vec<usize> {
        self.record().in_sync.keys().map(|copy| copy.0 as usize).collect()
    }

    /// Returns the last status that a machine's node has seen.
    pub fn status(&self, machine: usize) -> EngineStatus {
        self.machines[machine].status.lock().clone().unwrap_or_default()
    }

    /// Waits for a condition, and describes the cluster if it is not reached.
    pub fn wait_for(&self, what: &str, is_reached: impl Fn() -> bool) -> Result<()> {
        tools::wait_for(what, is_reached).with_context(|| {
            let statuses: Vec<_> = self
                .machines
                .iter()
                .map(|machine| machine.status.lock().clone())
                .collect();
            format!("{:?}\n{statuses:#?}", self.record())
        })
    }

    pub fn wait_for_members(&self, members: &[usize]) -> Result<()> {
        self.wait_for(&format!("the members {members:?}"), || self.members() == members)
    }

    /// Makes a machine the writer, mounts the volume, and returns its folder.
    pub fn mount(&self, machine: usize) -> Result<PathBuf> {
        let machine = &self.machines[machine];
        self.commit(|committed| committed.record.promote(machine.copy))?;
        Ok(self.runtime.block_on(machine.engine.mount())?)
    }

    pub fn unmount(&self, machine: usize) -> Result<()> {
        Ok(self.runtime.block_on(self.machines[machine].engine.unmount())?)
    }

    /// Stops a writer cleanly with all copies in sync, and compares them byte for byte.
    pub fn stop_identical(&self, writer: usize) -> Result<()> {
        loop {
            self.wait_for_members(&Vec::from_iter(0..self.machines.len()))?;
            self.unmount(writer)?;
            if self.compare_sealed()? {
                return self.wait_for("the record of the clean stop", || self.record().clean);
            }
            self.mount(writer)?;
        }
    }

    /// Fails if the copies have stored the same token, but differ. Returns false if they have not.
    pub fn compare_sealed(&self) -> Result<bool> {
        let token = |machine: usize| read_header(&self.machines[machine].folder).map(|header| header?.token);
        for other in 1..self.machines.len() {
            if token(0)?.is_none() || token(0)? != token(other)? {
                return Ok(false);
            }
            tools::run(Command::new("cmp").args([self.image(0), self.image(other)])).context("the images differ")?;
        }
        Ok(true)
    }

    /// Stops the node and the engine of a machine cleanly.
    pub fn shut_down(&mut self, machine: usize) -> Result<()> {
        self.unmount(machine)?;
        self.stop_node(machine);
        Ok(self.runtime.block_on(self.machines[machine].engine.stop())?)
    }

    pub fn image(&self, machine: usize) -> PathBuf {
        image_path(&self.machines[machine].folder)
    }

    pub fn engine_pid(&self, machine: usize) -> Result<Pid> {
        let lock = File::open(self.machines[machine].folder.join("engine.lock"))?;
        let holder = rustix::process::fcntl_getlk(&lock, &Flock::from(FlockType::WriteLock))?;
        holder.and_then(|holder| holder.pid).context("the engine does not run")
    }

    pub fn signal_engine(&self, machine: usize, signal: Signal) -> Result<()> {
        Ok(rustix::process::kill_process(self.engine_pid(machine)?, signal)?)
    }

    pub fn signal_disk(&self, machine: usize, signal: Signal) -> Result<()> {
        let process = self.machines[machine]
            .disk_process
            .as_ref()
            .context("the disk is plain")?;
        Ok(rustix::process::kill_process(Pid::from_child(process), signal)?)
    }

    /// Makes the volatile disk of a machine lose its unflushed writes, and fail from then on.
    pub fn break_disk(&mut self, machine: usize) -> Result<()> {
        if let Some(process) = &mut self.machines[machine].disk_process {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    /// Ends the node, the disk and the engine of a machine, in that order, so that nobody learns of it.
    pub fn cut_power(&mut self, machine: usize) -> Result<()> {
        self.stop_node(machine);
        self.break_disk(machine)?;
        if let Ok(engine) = self.engine_pid(machine) {
            let _ = rustix::process::kill_process(engine, Signal::KILL);
        }
        let machine = &mut self.machines[machine];
        stop_blocking(&machine.folder, false)?;
        if machine.disk_process.take().is_some() {
            tools::detach(&machine.disk)?;
        }
        Ok(())
    }

    /// Starts the parts of a machine that do not run.
    pub fn power_on(&mut self, index: usize) -> Result<()> {
        let machine = &mut self.machines[index];
        if let (Disks::Volatile { size_mib }, None) = (self.disks, &machine.disk_process) {
            let image = machine.disk.with_extension("disk");
            machine.disk_process = Some(volatile_disk::mount(&image, &machine.disk, size_mib << 20)?);
        }
        // The node would create it for root alone, but PostgreSQL has another user.
        fs::create_dir_all(&machine.folder)?;
        if machine.node.is_none() {
            let node = Node {
                copy: machine.copy,
                engine: machine.engine.clone(),
                key_pkcs8: machine.key_pkcs8.clone(),
                committed: self.committed.clone(),
                status: machine.status.clone(),
            };
            let ((stop, stopped), runtime) = (oneshot::channel(), runtime()?);
            let run = async move {
                tokio::select! {
                    () = node.run() => {}
                    _ = stopped => {}
                }
            };
            *machine.status.lock() = Err("starting".to_owned());
            machine.node = Some((stop, thread::spawn(move || runtime.block_on(run))));
        }
        self.wait_for("an engine", || self.machines[index].status.lock().is_ok())
    }

    /// Ends the node of a machine, and leaves its engine alone.
    pub fn stop_node(&mut self, machine: usize) {
        if let Some((stop, thread)) = self.machines[machine].node.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

struct Node {
    copy: CopyId,
    engine: CopyEngine,
    key_pkcs8: Vec<u8>,
    committed: watch::Sender<Committed>,
    status: Arc<Mutex<Result<EngineStatus, String>>>,
}

impl Node {
    async fn run(&self) {
        let mut changes = self.committed.subscribe();
        loop {
            let Committed { record, peers } = changes.borrow_and_update().clone();
            let orders = EngineOrders {
                copy: self.copy,
                record,
                key_pkcs8: self.key_pkcs8.clone(),
                listen: Ipv4Addr::LOCALHOST.into(),
                ports: 0..=0,
                peers,
            };
            match self.engine.ensure(&orders).await {
                Ok(status) => {
                    self.report(&status);
                    tokio::select! {
                        _ = self.engine.changed(&status) => {}
                        _ = changes.changed() => {}
                    }
                }
                Err(error) => {
                    *self.status.lock() = Err(error.to_string());
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            }
        }
    }

    fn report(&self, status: &EngineStatus) {
        self.committed.send_if_modified(|committed| {
            let before = committed.clone();
            if let Some(proposal) = &status.report.proposal {
                let _ = committed.record.apply(proposal);
            }
            if let Some(peer) = committed.peers.get_mut(&self.copy) {
                peer.address = Some((Ipv4Addr::LOCALHOST, status.port).into());
            }
            *committed != before
        });
        *self.status.lock() = Ok(status.clone());
    }
}
