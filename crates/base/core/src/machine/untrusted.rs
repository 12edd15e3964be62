//! Applies the changes of the untrusted nodes, one of which is also a block of the chain.

use std::sync::Arc;

use revoada_attest::TransitionKind;

use super::{CommandPosition, CommandRefused, CommandReply, CommandResult, ReplicatedState};
use crate::error::ErrorKind;
use crate::feature_level::FeatureLevel;
use crate::untrusted::{UntrustedChange, UntrustedNodes, UntrustedRefused};

impl From<UntrustedRefused> for CommandRefused {
    fn from(refused: UntrustedRefused) -> Self {
        Self::new(refused.kind(), &refused)
    }
}

impl ReplicatedState {
    /// The nodes that run work and nothing else, and their permits. They are no members.
    pub fn untrusted(&self) -> &Arc<UntrustedNodes> {
        &self.untrusted
    }

    pub(super) fn change_untrusted(&mut self, change: &UntrustedChange, context: CommandPosition) -> CommandReply {
        // Only the replay of an old log gets here, which has to refuse what its writer refused.
        if self.feature_level < FeatureLevel::UNTRUSTED_NODES {
            let why = "untrusted nodes need a finished upgrade: run `revoada upgrade finish`";
            return Err(CommandRefused::because(ErrorKind::Conflict, why));
        }
        let UntrustedChange::Trust(block) = change else {
            Arc::make_mut(&mut self.untrusted).apply(change, &self.roles)?;
            return Ok(CommandResult::Noted);
        };
        let admission = &block.body.transition;
        let record = self.untrusted.get(&admission.node);
        let record = record.ok_or(UntrustedRefused::UnknownNode(admission.node))?;
        if admission.kind != TransitionKind::Admit || admission.name != record.name {
            let why = "the block is not the admission of this node";
            return Err(CommandRefused::because(ErrorKind::Invalid, why));
        }
        let mut next = self.clone();
        Arc::make_mut(&mut next.untrusted).apply(change, &self.roles)?;
        let result = next.transit(block.clone(), context)?;
        let number = self.free_number(&next, &record.name);
        if let Some(member) = Arc::make_mut(&mut next.roles).nodes.get_mut(&record.id) {
            member.location = record.location.clone();
            member.drained = record.is_drained;
            member.number = Some(number);
        }
        *self = next;
        Ok(result)
    }
}
