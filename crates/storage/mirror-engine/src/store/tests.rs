use std::fs::{self, File};

use bytes::Bytes;
use revoada_mirror::{Digest, Extent, ImageWrite, StampRun, VolumeId};

use super::*;

const SIZE_BYTES: u64 = 1 << 20;
const ALL: Extent = Extent {
    offset: 0,
    length: SIZE_BYTES,
};

fn open(folder: &Path) -> io::Result<(CopyStore, CopyHeader)> {
    CopyStore::open(folder, CopyId(1), &MirrorRecord::new(VolumeId(2), SIZE_BYTES, 1))
}

fn write(store: &mut CopyStore, offset: u64, data: Vec<u8>, keeps_undo: bool) {
    let data = Bytes::from(data);
    let writes = vec![ImageWrite::of_data(offset, data)];
    store.perform(&DiskTask::Write { writes, keeps_undo }).unwrap();
}

#[test]
fn a_write_between_blocks_changes_only_its_bytes() {
    let folder = tempfile::tempdir().unwrap();
    let (mut store, _) = open(folder.path()).unwrap();
    write(&mut store, 0, vec![1; 12_288], false);
    write(&mut store, 4_000, vec![2; 200], false);
    let read = store
        .image
        .read(Extent {
            offset: 3_999,
            length: 202,
        })
        .unwrap();
    assert_eq!(read, [&[1][..], &[2; 200], &[1]].concat());
}

#[test]
fn written_zeros_have_the_digest_of_a_hole() {
    let folder = tempfile::tempdir().unwrap();
    let (mut store, _) = open(folder.path()).unwrap();
    assert_eq!(store.image.hash(ALL).unwrap(), Digest::ZEROS);
    write(&mut store, SIZE_BYTES - 1, vec![1], false);
    assert_ne!(store.image.hash(ALL).unwrap(), Digest::ZEROS);
    write(&mut store, SIZE_BYTES - 1, vec![0], false);
    assert_eq!(store.image.hash(ALL).unwrap(), Digest::ZEROS);
}

#[test]
fn the_undo_log_restores_the_image_across_restarts_and_a_torn_record() {
    let folder = tempfile::tempdir().unwrap();
    let (mut store, _) = open(folder.path()).unwrap();
    write(&mut store, 0, vec![1; 200_000], false);
    let before = store.image.read(ALL).unwrap();
    write(&mut store, 60_000, vec![2; 10_000], true);
    write(&mut store, 500_000, vec![2; 10_000], true);
    let log = File::options().append(true).open(folder.path().join("undo")).unwrap();
    io::Write::write_all(&mut &log, &undo::encode(2, &[9; 65_536])[..1_000]).unwrap();

    let (mut store, _) = open(folder.path()).unwrap();
    write(&mut store, 0, vec![3; 300_000], true);
    let (mut store, _) = open(folder.path()).unwrap();
    store.perform(&DiskTask::Undo).unwrap();
    assert!(store.image.read(ALL).unwrap() == before);
}

#[test]
fn files_that_are_not_this_copy_are_refused_and_kept() {
    let folder = tempfile::tempdir().unwrap();
    let (_, header) = open(folder.path()).unwrap();
    assert_eq!(open(folder.path()).unwrap().1, header);
    let other = CopyStore::open(folder.path(), CopyId(9), &MirrorRecord::new(VolumeId(2), SIZE_BYTES, 1));
    assert!(other.unwrap_err().to_string().contains("holds another copy"));
    fs::write(image_path(folder.path()), "data").unwrap();
    assert!(open(folder.path()).unwrap_err().to_string().contains("truncated image"));
    fs::remove_file(folder.path().join("header")).unwrap();
    assert!(
        open(folder.path())
            .unwrap_err()
            .to_string()
            .contains("without a header")
    );
    assert_eq!(fs::read(image_path(folder.path())).unwrap(), b"data");
}

#[test]
fn a_size_that_does_not_fit_is_refused_before_the_disk_fills() {
    let folder = tempfile::tempdir().unwrap();
    let (mut store, _) = open(folder.path()).unwrap();
    let error = store.perform(&DiskTask::Reserve(1 << 60)).unwrap_err();
    assert!(
        fault(&error).is_full && error.to_string().contains("MiB free"),
        "{error}"
    );
    assert_eq!(store.image.size_bytes().unwrap(), SIZE_BYTES);
}

#[test]
fn stamps_outlive_the_process_but_not_beside_a_header_of_the_first_format() {
    let folder = tempfile::tempdir().unwrap();
    let (mut store, mut header) = open(folder.path()).unwrap();
    let stamp = DiskTask::Stamp(vec![StampRun { chunks: 0..4, stamp: 7 }]);
    store.perform(&DiskTask::Reserve(4 << 20)).unwrap();
    store.perform(&stamp).unwrap();
    assert_eq!(open(folder.path()).unwrap().0.read_stamps().unwrap(), [0_u64; 0]);

    let (mut store, _) = open(folder.path()).unwrap();
    header.promise_ms = Some(1_500);
    let clear = DiskTask::ClearStamps(vec![1..2, 3..u64::MAX]);
    for task in [&DiskTask::Store(header), &clear, &stamp, &clear] {
        store.perform(task).unwrap();
    }
    assert_eq!(
        open(folder.path()).unwrap().0.read_stamps().unwrap()[..5],
        [7, 0, 7, 0, 0]
    );
    let bytes = fs::read(folder.path().join("stamps")).unwrap();
    assert_eq!((bytes.len(), &bytes[..8]), (4096, &[0, 0, 0, 0, 0, 0, 0, 7][..]));
}

#[test]
fn a_discard_loses_the_holes_at_its_ends_and_leaves_a_hole() {
    let folder = tempfile::tempdir().unwrap();
    let record = MirrorRecord::new_thin(VolumeId(2), 0, 1, 1_500);
    let (mut store, _) = CopyStore::open(folder.path(), CopyId(1), &record).unwrap();
    assert_eq!(store.image.without_outer_holes(ALL), None);
    for offset in [2 << 17, 5 << 17, 9 << 17] {
        write(&mut store, offset, vec![1; 1 << 17], false);
    }
    store.perform(&DiskTask::Sync).unwrap();
    let inner = store.image.without_outer_holes(ALL).unwrap();
    assert_eq!((inner.offset, inner.end()), (2 << 17, 6 << 17));
    let (writes, keeps_undo) = (vec![ImageWrite::of_hole(inner)], false);
    store.perform(&DiskTask::Write { writes, keeps_undo }).unwrap();
    assert_eq!(
        store.perform(&DiskTask::Probe(ALL)).unwrap(),
        DiskAnswer::Digest(Digest::ZEROS)
    );
}
