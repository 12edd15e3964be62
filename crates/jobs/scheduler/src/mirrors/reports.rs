//! The reports of nodes about their copies, with the proposals of writers.

use std::sync::Arc;

use crate::limits::TASK_MESSAGE_BYTES_MAX;
use crate::nodes::sanitize::bounded_text;
use crate::{CopyDuty, CopyId, MirrorReport, MirroredVolume, PlacedCopy, ReportedCopy, WorkId, WorkNode, WorkState};

impl WorkState {
    pub(super) fn report_mirrors(&mut self, node: WorkId, report: Arc<MirrorReport>) {
        let Some(node) = self.member_node(node).filter(|node| node.trusted).cloned() else {
            return;
        };
        for mirror in Vec::from_iter(self.all::<MirroredVolume>().cloned()) {
            let mut mirror = (*mirror).clone();
            for (id, reported) in report.iter() {
                take_report(&mut mirror, &node, *id, reported);
            }
            self.write_mirror(mirror);
        }
        self.memory.mirrors.reports.insert(node.id, report);
    }
}

fn take_report(mirror: &mut MirroredVolume, node: &WorkNode, id: CopyId, reported: &ReportedCopy) {
    let of_engine = reported.report.as_ref();
    let header = of_engine.map(|report| &report.header);
    if let Some(header) = header.filter(|header| header.volume == mirror.record.id && !mirror.record.recovering) {
        // A copy that a restored record does not know may have data that no other has.
        let is_needed = !mirror.is_deleting && header.state.usable_epoch().is_some();
        mirror.copies.entry(id).or_insert_with(|| PlacedCopy {
            node: node.id,
            node_name: node.name.clone(),
            duty: if is_needed { CopyDuty::Keep } else { CopyDuty::Delete },
            ..PlacedCopy::default()
        });
    }
    let copy = mirror.copies.get_mut(&id);
    let Some(copy) = copy.filter(|copy| copy.node == node.id && copy.duty == CopyDuty::Serve) else {
        return;
    };
    if reported.port != 0 {
        copy.port = reported.port;
    }
    copy.image = header
        .filter(|header| header.copy == id)
        .map(|header| header.image)
        .or(copy.image);
    let stall = match of_engine.is_some_and(|report| report.is_disk_stalled) {
        _ if reported.is_silent => Some("its engine does not answer"),
        true => Some("its disk has stopped completing requests"),
        false => None,
    };
    let problem = (stall.or(reported.problem.as_deref())).or(of_engine.and_then(|report| report.problem.as_deref()));
    copy.problem = problem.map(|problem| bounded_text(problem, TASK_MESSAGE_BYTES_MAX));
    copy.is_stalled = stall.is_some();
    copy.is_broken = copy.is_stalled || (reported.problem.is_some() && (reported.port == 0 || reported.cannot_mount));
    copy.is_mounted = reported.is_mounted;
    if mirror.record.writer == Some(id) {
        note_mount(mirror);
    }
    let Some(report) = of_engine.filter(|_| mirror.record.writer == Some(id)) else {
        return;
    };
    // The monitor of nodes decides when copies that have only fallen silent are dropped.
    let proposal = report.proposal.as_ref().filter(|_| report.lapsing.is_empty());
    if let Some(proposal) = proposal.filter(|proposal| proposal.copy == id) {
        // The writer learns the outcome from its next record.
        let _ = mirror.record.apply(proposal);
    }
    mirror.findings.clone_from(&reported.findings);
    (mirror.findings.unreachable).retain(|other, reason| {
        *reason = bounded_text(reason, TASK_MESSAGE_BYTES_MAX);
        mirror.record.copies.contains(other)
    });
    if let Some(conversion) = &mut mirror.conversion {
        conversion.is_filled |= reported.is_filled;
    }
}

/// Notes whether the writer, which has just reported, can mount the volume.
fn note_mount(mirror: &mut MirroredVolume) {
    let failure = mirror.writer().and_then(|writer| {
        let problem = writer.problem.as_ref().filter(|_| !writer.is_stalled)?;
        Some(format!("the mount on {} has failed: {problem}", writer.node_name))
    });
    if mirror.is_mounted() && !(mirror.awaits_files() && failure.is_some()) {
        mirror.mount_failure = None;
    } else if failure.is_some() {
        mirror.mount_failure = failure;
    }
}
