//! The follower of systemd: one connection for all Pods, which is made again whenever it breaks.
//!
//! systemd reports changes of every unit; the keeper of the Pod concerned is woken and looks by itself. So a signal
//! that comes twice, or out of order, does no harm, and after a broken connection all keepers look once.

use std::sync::Arc;

use revoada_core::error::ErrorChain;
use revoada_net::backoff::Backoff;
use revoada_store::StoreError;
use revoada_system::task;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::reconcile::pods_with_units;
use super::shared::{KeeperProgress, PodBackendState};
use super::translate::pod_name_of_unit;
use crate::limits::{CONTAINERS_ASK_EVERY, FIRST_CONTACT_MAX, RETRY_PAUSE, RETRY_PAUSE_MAX};
use crate::systemd::manager::{SystemdBus, SystemdClient};
use crate::systemd::signals::{SignalEvent, SystemdSignal};

/// Follows systemd for as long as the backend exists.
pub(crate) async fn follow(shared: Arc<PodBackendState>, bus: SystemdBus) {
    let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
    loop {
        match SystemdClient::connect(&bus).await {
            Ok(manager) => {
                let why = hear(&shared, &manager).await;
                shared.manager.send_replace(None);
                tracing::warn!(why, "lost the connection to systemd; containers keep running");
                shared.mirror.lost(why);
                backoff.reset();
            }
            Err(error) => shared.mirror.lost(ErrorChain(&error).to_string()),
        }
        backoff.wait().await;
    }
}

/// Forwards the signals of one connection to the keepers; returns the reason why it ended.
async fn hear(shared: &Arc<PodBackendState>, manager: &SystemdClient) -> String {
    let mut signals = manager.signals();
    // The first Pod then does not have to wait for this.
    if let Err(error) = shared.engine.need_pause().await {
        tracing::warn!(
            error = ErrorChain(&error).to_string(),
            "cannot prepare the pause image; Pods cannot start yet"
        );
    }
    match shared.engine.pods().await {
        Ok(pods) => *shared.remains.lock() = pods,
        Err(error) => tracing::warn!(
            error = ErrorChain(&error).to_string(),
            "cannot list the containers created by earlier processes"
        ),
    }
    shared.manager.send_replace(Some(manager.clone()));
    if let Err(error) = keep_all(shared).await {
        return ErrorChain(&error).to_string();
    }
    shared.wake_all();
    // The first readers are to find the current state of Pods, not only their manifests.
    let seen = shared.kept().into_iter().map(|kept| async move {
        let mut seen = kept.seen.subscribe();
        // The keeper holds the sender.
        let _ = seen.wait_for(|seen| *seen != KeeperProgress::Nothing).await;
    });
    let _ = timeout(FIRST_CONTACT_MAX, futures::future::join_all(seen)).await;
    shared.mirror.fresh();

    let mut ask = interval(CONTAINERS_ASK_EVERY);
    ask.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            heard = signals.next() => match heard {
                SignalEvent::Signal(SystemdSignal::Changed { unit, .. } | SystemdSignal::JobRemoved { unit, .. }) => {
                    if let Some(pod) = pod_name_of_unit(&unit) {
                        shared.wake(pod);
                    }
                }
                SignalEvent::Signal(SystemdSignal::Ended(why)) => return why.to_string(),
                SignalEvent::Signal(_) => {}
                SignalEvent::Missed(_) => shared.wake_all(),
            },
            _ = ask.tick() => match manager.property("Version").await {
                Ok(_) => shared.mirror.fresh(),
                Err(error) => return ErrorChain(&error).to_string(),
            },
        }
    }
}

/// Starts a keeper for every Pod in the store, and for those that have units but no manifest any more.
async fn keep_all(shared: &Arc<PodBackendState>) -> Result<(), StoreError> {
    let mut pods = Vec::new();
    for kept in shared.store.all() {
        if kept.resource.reference.kind == "Pod" {
            pods.push(kept.resource.reference);
        }
    }
    let own = Arc::clone(shared);
    let with_units = task::blocking(move || pods_with_units(&own)).await;
    pods.extend(
        with_units.map_err(|error| StoreError::unavailable_because("cannot read the folder of unit files", error))?,
    );
    pods.sort_unstable();
    pods.dedup();
    pods.iter().for_each(|pod| drop(shared.keep(pod)));
    Ok(())
}
