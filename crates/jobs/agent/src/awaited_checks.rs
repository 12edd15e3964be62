//! The checks of the machine that a command has asked for, and that therefore run again at once.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;

/// The names of the checks whose next result a command waits for.
#[derive(Default)]
pub(crate) struct AwaitedChecks(pub watch::Sender<BTreeSet<String>>);

impl AwaitedChecks {
    /// Waits until a check has to run again: after `pause`, or at once for a command.
    pub async fn pause(&self, name: &str, pause: Duration) {
        let mut awaited = self.0.subscribe();
        drop(tokio::time::timeout(pause, awaited.wait_for(|awaited| awaited.contains(name))).await);
    }
}
