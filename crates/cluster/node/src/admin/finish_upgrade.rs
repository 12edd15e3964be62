//! `upgrade finish`: the request goes to the leader, which knows what every member announced.

use bytes::Bytes;
use revoada_mesh::runtime::Runtime;
use revoada_store::admin::{AdminError, UpgradeFinished};
use serde::{Deserialize, Serialize};

use super::{NodeAdmin, refused};
use crate::driver::RoleDriver;
use crate::refusal::LeaderRefusal;
use crate::request_codes::FINISH_UPGRADE;
use crate::role_grant::RefusalKind;
use crate::upgrade::{self, RaiseError};

/// The leader's answer, as sent between nodes.
#[derive(Serialize, Deserialize)]
enum FinishUpgradeAnswer {
    Finished(UpgradeFinished),
    Refused { kind: RefusalKind, why: String },
}

/// Raises the level where this node leads.
async fn finish_here<R: Runtime>(admin: &NodeAdmin<R>) -> FinishUpgradeAnswer {
    let (driver, refused) = (&admin.driver, |kind, why| FinishUpgradeAnswer::Refused { kind, why });
    if !driver.consensus.view().leads {
        return refused(RefusalKind::Unavailable, "this node is no longer the leader".to_owned());
    }
    if let Err(LeaderRefusal { kind, why }) = prepare_subsystems(admin).await {
        return refused(kind.into(), why);
    }
    match upgrade::raise(driver).await {
        Ok(finished) => FinishUpgradeAnswer::Finished(finished),
        Err(RaiseError::Outdated(why)) => refused(RefusalKind::Refused, why),
        Err(RaiseError::Propose(error)) => refused((&error).into(), error.to_string()),
        Err(error) => refused(RefusalKind::Unavailable, error.to_string()),
    }
}

async fn prepare_subsystems<R: Runtime>(admin: &NodeAdmin<R>) -> Result<(), LeaderRefusal> {
    for subsystem in &*admin.subsystems.require()? {
        subsystem.prepare_level(admin.driver.supports).await?;
    }
    Ok(())
}

/// Names the nodes that the upgrade waits for, in place of a leader that is one of them and does not know the new level.
fn refusal_for_old_leader<R: Runtime>(driver: &RoleDriver<R>) -> FinishUpgradeAnswer {
    let waiting = upgrade::status(driver).and_then(|status| upgrade::outdated_members(&status));
    FinishUpgradeAnswer::Refused {
        kind: RefusalKind::Refused,
        why: waiting.unwrap_or_else(|| "the leader runs an older version".to_owned()),
    }
}

/// The leader's answer to another node.
pub(super) async fn answer<R: Runtime>(admin: &NodeAdmin<R>) -> Bytes {
    let answer = finish_here(admin).await;
    serde_json::to_vec(&answer)
        .expect("an answer has string keys only")
        .into()
}

impl<R: Runtime> NodeAdmin<R> {
    /// Raises the feature level at the leader, whichever node is asked.
    pub(super) async fn ask_to_finish_upgrade(&self) -> Result<UpgradeFinished, AdminError> {
        let leader = self.driver.consensus.leader();
        let knows_level = leader.is_none_or(|leader| {
            let view = self.driver.view.borrow();
            leader == self.driver.me
                || view
                    .get(&leader)
                    .is_none_or(|peer| peer.facts.feature_level >= self.driver.supports.number())
        });
        let answer = if knows_level || self.driver.consensus.view().leads {
            match self.ask_other_leader(FINISH_UPGRADE, Bytes::new()).await? {
                Some(answer) => answer,
                None => finish_here(self).await,
            }
        } else {
            refusal_for_old_leader(&self.driver)
        };
        match answer {
            FinishUpgradeAnswer::Finished(finished) => Ok(finished),
            FinishUpgradeAnswer::Refused { kind, why } => {
                let what = "the upgrade";
                Err(refused(kind, (what, what.to_owned()), "finished", why))
            }
        }
    }
}
