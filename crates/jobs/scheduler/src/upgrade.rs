//! The time between the start of a rolling upgrade and `revoada upgrade finish`, in which a node of 0.8.0 may still lead or run
//! work. It would drop the fields of records that it does not know, and ignore new orders.

use revoada_core::FeatureLevel;

use crate::{WorkRefused, WorkState};

impl WorkState {
    /// Sets the committed feature level, which the leader reads before each batch of commands.
    pub fn set_feature_level(&mut self, level: FeatureLevel) {
        self.is_upgrading = level < FeatureLevel::NEWEST;
    }

    /// Returns true until the upgrade is finished.
    pub const fn is_upgrading(&self) -> bool {
        self.is_upgrading
    }

    /// Refuses `what`, such as "creating a volume", until the upgrade is finished.
    ///
    /// # Errors
    /// [`WorkRefused::Invalid`], with the remedy.
    pub fn require_finished_upgrade(&self, what: &str) -> Result<(), WorkRefused> {
        if !self.is_upgrading {
            return Ok(());
        }
        Err(WorkRefused::Invalid(format!(
            "{what} needs a finished upgrade of the cluster: run `revoada upgrade finish`"
        )))
    }
}
