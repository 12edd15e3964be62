//! The record of the HTTPS API's CA.
//!
//! The state machine stores it without reading it. Rejected: a key of the keyspace. Its write would take a revision, which
//! clients of etcd count, and a new cluster would refuse to restore an etcd snapshot.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{CommandPosition, CommandRefused, CommandReply, CommandResult, ReplicatedState};
use crate::error::ErrorKind;

/// The record of the HTTPS API's CA. It is in no snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedHttpsAuthority {
    /// The index of the log entry that wrote it.
    pub index: u64,
    /// Its content, which the host defines.
    pub text: String,
}

impl ReplicatedState {
    /// The record of the HTTPS API's CA; none before a leader has created it.
    pub fn https_authority(&self) -> Option<&Arc<CommittedHttpsAuthority>> {
        self.https_authority.as_ref()
    }

    pub(super) fn replace_https_authority(&mut self, replaces: u64, text: String, at: CommandPosition) -> CommandReply {
        if self.https_authority.as_ref().map_or(0, |record| record.index) != replaces {
            return Err(CommandRefused::because(
                ErrorKind::Conflict,
                "the CA of the HTTPS API was changed concurrently: run the command again",
            ));
        }
        self.https_authority = Some(Arc::new(CommittedHttpsAuthority { index: at.index, text }));
        Ok(CommandResult::Noted)
    }
}
