//! Signals that end a command which then still has something to report or to tidy up.

use futures::FutureExt as _;
use futures::future::OptionFuture;
use revoada_core::error::ErrorKind;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::CliError;

/// Receives Ctrl-C, a request to terminate, and the end of the terminal, which end the process no more from then on.
pub struct Interruption {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
}

impl Interruption {
    /// Begins to receive these signals.
    pub fn listen() -> Result<Self, CliError> {
        Ok(Self {
            hangup: Some(listen(SignalKind::hangup())?),
            ..Self::listen_except_hangup()?
        })
    }

    /// Leaves the end of the terminal as it is, for a command that may run under `nohup`.
    pub fn listen_except_hangup() -> Result<Self, CliError> {
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: None,
        })
    }

    /// Waits for the next of these signals. May be cancelled without losing one.
    pub async fn received(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(_) = OptionFuture::from(self.hangup.as_mut().map(Signal::recv)) => {}
        }
    }

    /// Returns true if there has been such a signal since the last call.
    pub fn is_received(&mut self) -> bool {
        self.received().now_or_never().is_some()
    }
}

fn listen(kind: SignalKind) -> Result<Signal, CliError> {
    signal(kind).map_err(|error| CliError::because(ErrorKind::Unavailable, "cannot listen for signals", &error))
}
