//! Finding the newest copy when the record cannot be trusted, and the operator's way out when that copy is gone.
//!
//! A recovered or restored cluster may have an old `in_sync`. The headers are never old: a writer stores its epoch before
//! it writes, and a new member before it proposes to add it. So the headers lead from any old record to the last writer,
//! provided that every copy on the way answers.

use std::collections::BTreeSet;

use crate::header::{CopyHeader, CopyState};
use crate::ids::CopyId;
use crate::record::{Members, MirrorRecord, PROMISE_MS_DEFAULT};
use crate::report::CopyReport;

/// The reason why a volume keeps waiting after a recovery of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryWait {
    /// These copies have not answered, or have lost their images. Each could hide later writes.
    #[error("{} of its copies have not answered, and may have later writes", .0.len())]
    Absent(BTreeSet<CopyId>),
    /// The copy of the last writer is not whole, or nothing shows that it ever held the volume's data.
    #[error("the copy {0} of its last known writer is incomplete")]
    Unusable(CopyId),
}

/// No copy that answered has a state from which the volume could start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no reachable copy has a usable state of the volume")]
pub struct NoUsableCopy;

/// The result of [`MirrorRecord::accept_loss`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcceptedLoss {
    /// The copy from which the volume continues.
    pub survivor: CopyId,
    /// The other copies. They are retired, and their nodes have to keep them aside.
    pub set_aside: BTreeSet<CopyId>,
}

impl MirrorRecord {
    /// Stops trusting the record, after `recover --quorum-lost` or a restore.
    pub fn begin_recovery(&mut self) {
        self.version += u64::from(!self.recovering);
        self.recovering = true;
    }

    /// Continues from the writer of the highest epoch, if every copy that the record or a header names has answered.
    /// Returns that writer, which is now the only member.
    ///
    /// `reports` has to be younger than the recovery, and to include the copies that this record does not know. The
    /// writer may be one of those. It is then added to `copies`.
    ///
    /// # Errors
    /// The volume has to wait, or an operator has to accept a loss.
    pub fn finish_recovery(&mut self, reports: &[CopyReport]) -> Result<CopyId, RecoveryWait> {
        let headers = self.headers_in(reports);
        let header_of = |copy: CopyId| headers.iter().find(|header| header.copy == copy);
        let named = headers.iter().flat_map(|header| &header.members).chain(&self.in_sync);
        let lost = named.filter(|(copy, image)| header_of(**copy).is_none_or(|header| header.image != **image));
        let writers = headers.iter().filter_map(|header| header.writer.as_ref());
        let silent = writers.chain(&self.copies).filter(|copy| header_of(**copy).is_none());
        let absent: BTreeSet<CopyId> = lost.map(|(copy, _)| copy).chain(silent).copied().collect();
        if !absent.is_empty() {
            return Err(RecoveryWait::Absent(absent));
        }
        let Some(newest) = headers.iter().max_by_key(|header| header.epoch) else {
            return Err(RecoveryWait::Absent(absent));
        };
        let writer = newest.writer.and_then(header_of).unwrap_or(newest);
        // Before its first mount, any copy may become the writer, also one that no header names.
        let was_mounted = self.formatted || headers.iter().any(|header| shows_a_mount(header));
        if !was_mounted || !writer.state.is_whole() || writer.epoch < newest.epoch {
            return Err(RecoveryWait::Unusable(writer.copy));
        }
        self.continue_from(writer, reports);
        Ok(writer.copy)
    }

    /// Continues from a copy that may lack acknowledged writes: from `chosen`, or else from the one with the newest state
    /// in `reports`. All other copies are retired. A blank copy is enough only for a volume that was never formatted.
    ///
    /// # Errors
    /// That copy has not answered, or has no usable state.
    pub fn accept_loss(
        &mut self,
        reports: &[CopyReport],
        chosen: Option<CopyId>,
    ) -> Result<AcceptedLoss, NoUsableCopy> {
        let headers = self.headers_in(reports);
        let is_candidate = |header: &&&CopyHeader| {
            let is_enough =
                header.state.usable_epoch().is_some() || (header.state == CopyState::Blank && !self.formatted);
            is_enough && chosen.is_none_or(|chosen| chosen == header.copy)
        };
        let rank = |header: &&&CopyHeader| {
            let has_written =
                header.state == CopyState::Whole { epoch: header.epoch } && header.writer == Some(header.copy);
            let is_member = self.in_sync.get(&header.copy) == Some(&header.image);
            (header.state.usable_epoch(), has_written, is_member)
        };
        let survivor = headers
            .iter()
            .filter(is_candidate)
            .max_by_key(rank)
            .ok_or(NoUsableCopy)?;
        let mut set_aside = std::mem::take(&mut self.copies);
        set_aside.extend(headers.iter().map(|header| header.copy));
        set_aside.remove(&survivor.copy);
        self.continue_from(survivor, reports);
        self.loss_accepted = true;
        if survivor.state == CopyState::Blank {
            (self.in_sync, self.formatted) = (Members::new(), false);
        }
        Ok(AcceptedLoss {
            survivor: survivor.copy,
            set_aside,
        })
    }

    fn headers_in<'a>(&self, reports: &'a [CopyReport]) -> Vec<&'a CopyHeader> {
        let headers = reports.iter().map(|report| &report.header);
        headers.filter(|header| header.volume == self.id).collect()
    }

    /// Makes a copy the writer and the only member, in an epoch above every one that a copy knows.
    fn continue_from(&mut self, header: &CopyHeader, reports: &[CopyReport]) {
        let own = reports.iter().filter(|report| report.header.volume == self.id);
        let known = own.map(|report| report.header.epoch.max(report.record_epoch));
        self.epoch = known.fold(self.epoch, u64::max) + 1;
        self.version += 1;
        let promised = self.headers_in(reports).into_iter().map(|header| header.promise_ms);
        self.promise_ms = self.promise_ms.or(promised.max().flatten());
        self.is_thin |= header.is_thin;
        self.promise_ms = self.promise_ms.or(self.is_thin.then_some(PROMISE_MS_DEFAULT));
        self.recovering = false;
        self.copies.insert(header.copy);
        self.in_sync = Members::from([(header.copy, header.image)]);
        self.writer = Some(header.copy);
        self.size_bytes = self.size_bytes.max(header.size_bytes);
        self.wanted_size_bytes = self.wanted_size_bytes.max(self.size_bytes);
        (self.formatted, self.clean, self.loss_accepted) = (true, false, false);
        self.opened_epoch = header.epoch;
    }
}

/// Returns true if only a volume that was mounted can have such a header.
fn shows_a_mount(header: &CopyHeader) -> bool {
    header.members.len() > 1 || header.token.is_some() || matches!(header.state, CopyState::Joining { .. })
}
