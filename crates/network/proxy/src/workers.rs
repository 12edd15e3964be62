//! The threads that serve connections.
//!
//! Each has a runtime of its own, and a connection stays on its thread with all its connections to replicas. Rejected: one
//! runtime that moves tasks between threads, which spends processor time on waking them.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::upstream::dialer::Dialer;

/// The threads. Dropping this ends them.
pub struct Workers {
    all: Vec<Worker>,
    turn: AtomicUsize,
    _stop: DropGuard,
}

pub struct Worker {
    pub number: usize,
    pub runtime: Handle,
    pub dialer: Arc<Dialer>,
}

impl Workers {
    /// Starts `count` workers. The first one is the caller's own runtime.
    pub fn start(count: usize, network_folder: &Path) -> io::Result<Self> {
        let (stop, mut runtimes) = (CancellationToken::new(), vec![Handle::current()]);
        for _ in 1..count {
            let (runtime, stop) = (Builder::new_current_thread().enable_all().build()?, stop.clone());
            runtimes.push(runtime.handle().clone());
            std::thread::Builder::new().spawn(move || runtime.block_on(stop.cancelled()))?;
        }
        let worker = |(number, runtime)| Worker {
            number,
            runtime,
            dialer: Arc::new(Dialer::new(network_folder.to_owned())),
        };
        Ok(Self {
            all: runtimes.into_iter().enumerate().map(worker).collect(),
            turn: AtomicUsize::new(0),
            _stop: stop.drop_guard(),
        })
    }

    /// Returns the workers in turn.
    pub fn next(&self) -> &Worker {
        &self.all[self.turn.fetch_add(1, Relaxed) % self.all.len()]
    }

    pub fn first(&self) -> &Worker {
        &self.all[0]
    }
}
