//! The request to exit that a machine sends to all processes when it shuts down.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Builder;

use tokio::runtime;
use tokio::signal::unix::{SignalKind, signal};

/// The request, once it has arrived.
#[derive(Debug, Default, Clone)]
pub struct TerminationRequest(Arc<AtomicBool>);

impl TerminationRequest {
    /// Listens for SIGTERM, on a thread with a runtime of its own.
    pub fn listen() -> io::Result<Self> {
        let request = Self::default();
        let received = request.clone();
        let runtime = runtime::Builder::new_current_thread().enable_io().build()?;
        let mut terminate = {
            let _entered = runtime.enter();
            signal(SignalKind::terminate())?
        };
        let wait = move || {
            runtime.block_on(terminate.recv());
            received.0.store(true, Ordering::Relaxed);
        };
        Builder::new().name("termination".to_owned()).spawn(wait)?;
        Ok(request)
    }

    /// Returns true once it has arrived.
    pub fn has_arrived(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
