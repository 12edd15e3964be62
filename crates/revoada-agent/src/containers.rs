//! STUB: replace the bodies, and keep the signatures.
#![allow(unused, clippy::unimplemented, clippy::missing_errors_doc, missing_docs)]

use crate::agent::AgentSettings;
use crate::driver::TaskDriver;
use crate::task::AllocationContext;
use revoada_plan::{DriverHealth, NodeAssignment, StringMap, WorkId};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The drivers `docker` and `podman` of a node, and the networks of its allocations.
pub(crate) struct ContainerDrivers {}

/// The result of a look at the engine.
#[derive(Debug, Clone, Default)]
pub(crate) struct EngineFingerprint {
    /// Both drivers; empty without an engine.
    pub drivers: BTreeMap<String, DriverHealth>,
    /// Such as `driver.docker.version`.
    pub attributes: StringMap,
}

impl ContainerDrivers {
    /// Makes them, without asking the engine.
    pub fn new(settings: Arc<AgentSettings>, assignment: watch::Receiver<Arc<NodeAssignment>>) -> Arc<Self> {
        unimplemented!()
    }
    /// Finds the engine, or checks that it still answers. It has a time limit. Call it at the start, and now and then.
    pub async fn fingerprint(&self) -> EngineFingerprint {
        unimplemented!()
    }
    /// Returns the driver for both names.
    pub fn driver(self: &Arc<Self>) -> Arc<dyn TaskDriver> {
        unimplemented!()
    }
    /// Keeps an allocation's way to the other groups of its job, and publishes the ports on which it listens. Runs from the
    /// allocation's start or adoption until it is dropped.
    pub async fn keep_network(&self, allocation: Arc<AllocationContext>, listening: watch::Sender<Vec<u16>>) {
        unimplemented!()
    }
    /// Connects to a port inside an allocation's network.
    pub async fn connect(
        &self,
        allocation: &AllocationContext,
        port: u16,
    ) -> std::io::Result<Box<dyn crate::duplex::ByteStream>> {
        unimplemented!()
    }
    /// Deletes what the engine has of an allocation whose tasks have ended, except named volumes.
    pub async fn release(&self, allocation: &AllocationContext) {
        unimplemented!()
    }
}

/// Deletes all containers of the agent with this folder, without a runtime: for [`crate::kill_tasks`].
pub(crate) fn remove_all(folder: &std::path::Path) -> std::io::Result<()> {
    unimplemented!()
}

/// Runs `revoada task network ARGUMENTS…`.
pub(crate) fn network_main(arguments: &[std::ffi::OsString]) -> std::process::ExitCode {
    unimplemented!()
}
