//! The changes of a volume's record that the leader allows and refuses, and the recovery from headers.

use std::collections::BTreeSet;

use revoada_mirror::{
    Change, CopyHeader, CopyId, CopyReport, CopyState, ImageId, Members, MirrorRecord, NoUsableCopy, Proposal,
    RecordError, RecoveryWait, VolumeId, valid_size,
};

const A: CopyId = CopyId(0xa);
const B: CopyId = CopyId(0xb);
const C: CopyId = CopyId(0xc);
const GIB: u64 = 1 << 30;

fn members(copies: &[CopyId]) -> Members {
    copies.iter().map(|copy| (*copy, ImageId(copy.0))).collect()
}

fn proposal(record: &MirrorRecord, copy: CopyId, change: Change) -> Proposal {
    Proposal {
        volume: record.id,
        copy,
        epoch: record.epoch,
        version: record.version,
        change,
    }
}

fn propose(record: &mut MirrorRecord, copy: CopyId, change: Change) -> Result<(), RecordError> {
    record.apply(&proposal(record, copy, change))
}

/// Returns a volume with the copies A and B, which A has mounted in epoch 1.
fn mounted(in_sync: &[CopyId]) -> MirrorRecord {
    let mut record = MirrorRecord::new(VolumeId(1), GIB, 1);
    record.place(A).unwrap();
    record.place(B).unwrap();
    record.promote(A).unwrap();
    propose(&mut record, A, Change::Open(members(&[A]))).unwrap();
    propose(&mut record, A, Change::InSync(members(in_sync))).unwrap();
    record
}

fn report(copy: CopyId, epoch: u64, writer: CopyId, named: &[CopyId]) -> CopyReport {
    CopyReport::of_header(CopyHeader {
        volume: VolumeId(1),
        copy,
        image: ImageId(copy.0),
        size_bytes: GIB,
        epoch,
        writer: Some(writer),
        members: members(named),
        state: CopyState::Whole { epoch },
        ..CopyHeader::default()
    })
}

#[test]
fn a_writer_that_was_replaced_cannot_drop_its_successor() {
    let mut record = mounted(&[A, B]);
    let late = proposal(&record, A, Change::InSync(members(&[A])));
    record.promote(B).unwrap();
    assert_eq!(record.apply(&late), Err(RecordError::Outdated));
    assert_eq!(propose(&mut record, A, late.change), Err(RecordError::InvalidProposal));
    assert_eq!((record.epoch, record.in_sync), (2, members(&[A, B])));
}

#[test]
fn only_a_member_becomes_the_writer_and_the_last_one_stays() {
    let mut record = mounted(&[A]);
    assert_eq!(record.promote(B), Err(RecordError::NotInSync(B)));
    assert_eq!(record.retire(A), Err(RecordError::LastCopy(A)));
    assert_eq!(
        propose(&mut record, A, Change::Resign),
        Err(RecordError::InvalidProposal)
    );
    assert_eq!(record, mounted(&[A]));
}

#[test]
fn a_volume_never_shrinks_and_its_size_has_limits() {
    let mut record = mounted(&[A]);
    assert_eq!(record.grow(GIB / 2), Err(RecordError::Shrinks { size_bytes: GIB }));
    assert_eq!(
        [0, u64::MAX].map(valid_size),
        [const { Err(RecordError::InvalidSize) }; 2]
    );
    record.grow(GIB + 1).unwrap();
    assert_eq!((record.size_bytes, record.wanted_size_bytes), (GIB, GIB + (1 << 20)));
}

#[test]
fn a_recovery_waits_for_a_copy_that_only_a_header_names() {
    let mut record = mounted(&[A, B]);
    record.begin_recovery();
    assert_eq!(record.promote(B), Err(RecordError::Recovering));
    let mut reports = vec![report(A, 1, A, &[A, B, C]), report(B, 1, A, &[A, B])];
    assert_eq!(
        record.finish_recovery(&reports),
        Err(RecoveryWait::Absent(BTreeSet::from([C])))
    );

    reports.push(report(C, 5, C, &[C]));
    assert_eq!(record.finish_recovery(&reports), Ok(C));
    assert_eq!(
        (record.epoch, record.writer, record.in_sync),
        (6, Some(C), members(&[C]))
    );
}

#[test]
fn a_record_from_before_the_first_mount_needs_a_header_from_after_it() {
    let mut record = MirrorRecord::new(VolumeId(1), GIB, 1);
    record.place(A).unwrap();
    record.begin_recovery();
    assert_eq!(
        record.finish_recovery(&[report(A, 1, A, &[A])]),
        Err(RecoveryWait::Unusable(A))
    );
    assert_eq!(
        record.finish_recovery(&[report(A, 1, A, &[A]), report(B, 1, A, &[A, B])]),
        Ok(A)
    );
}

#[test]
fn a_member_on_an_emptied_disk_has_not_answered() {
    let mut record = mounted(&[A, B]);
    record.begin_recovery();
    let mut reports = [report(A, 1, A, &[A, B]), report(B, 1, A, &[A])];
    reports[1].header.image = ImageId(9);
    assert_eq!(
        record.finish_recovery(&reports),
        Err(RecoveryWait::Absent(BTreeSet::from([B])))
    );
}

#[test]
fn an_accepted_loss_needs_a_usable_copy_and_sets_the_others_aside() {
    let (mut record, mut reports) = (mounted(&[A]), [report(B, 1, A, &[A])]);
    reports[0].header.state = CopyState::Joining { undo_epoch: None };
    assert_eq!(record.accept_loss(&reports, None), Err(NoUsableCopy));
    reports[0].header.state = CopyState::Joining { undo_epoch: Some(1) };
    let accepted = record.accept_loss(&reports, None).unwrap();
    assert_eq!((accepted.survivor, accepted.set_aside), (B, BTreeSet::from([A])));
    assert_eq!((record.writer, record.copies), (Some(B), BTreeSet::from([B])));
}

#[test]
fn a_blank_copy_is_enough_only_for_a_volume_that_was_never_formatted() {
    let mut reports = [report(B, 0, A, &[])];
    reports[0].header.state = CopyState::Blank;
    assert_eq!(mounted(&[A]).accept_loss(&reports, None), Err(NoUsableCopy));
    let mut record = MirrorRecord::new(VolumeId(1), GIB, 1);
    record.place(A).unwrap();
    record.begin_recovery();
    assert_eq!(record.accept_loss(&reports, None).unwrap().survivor, B);
    assert!(!record.formatted && record.in_sync.is_empty() && record.can_promote(B));
}

#[test]
fn a_record_without_its_later_fields_is_read() {
    let record: MirrorRecord = serde_json::from_str(r#"{"id":"0000000000000001","epoch":3}"#).unwrap();
    assert_eq!((record.id, record.epoch), (VolumeId(1), 3));
}

#[test]
fn only_the_switch_to_promises_starts_an_epoch() {
    let mut record = mounted(&[A, B]);
    let (epoch, version) = (record.epoch, record.version);
    for promise_ms in [1_500, 1_500, 3_000] {
        record.use_promises(promise_ms);
    }
    assert_eq!(
        (record.epoch, record.version, record.promise_ms),
        (epoch + 1, version + 2, Some(3_000))
    );
}

#[test]
fn a_recovery_learns_from_the_headers_that_a_volume_has_promises_and_is_thin() {
    let (mut record, mut newest) = (MirrorRecord::new(VolumeId(1), GIB, 1), report(A, 4, A, &[A]));
    (newest.header.promise_ms, newest.header.is_thin) = (Some(3_000), true);
    record.begin_recovery();
    record.accept_loss(&[newest], None).unwrap();
    assert_eq!((record.promise_ms, record.is_thin), (Some(3_000), true));
}
