use std::collections::BTreeSet;
use std::io::{BufReader, Seek as _, SeekFrom};
use std::time::Duration;

use revoada_core::snapshot::{SnapshotHeader, SnapshotWriter};
use revoada_node::hooks::{BackupMetrics, BackupReports as _};

use super::*;

fn identity() -> Digest {
    Digest::from_bytes([0xab; 32])
}

fn folder(path: &Path, writer: &str) -> BackupFolder {
    BackupFolder::new(path, "home", &identity(), writer)
}

fn snapshot(revision: u64) -> Vec<u8> {
    let header = SnapshotHeader {
        revision,
        declaration: String::new(),
        created_by: "a test".to_owned(),
    };
    SnapshotWriter::new(Vec::new(), header).unwrap().finish().unwrap().sink
}

fn make(folder: &BackupFolder, now_ms: u64, revision: u64) -> Backup {
    let mut unfinished = folder.begin().unwrap();
    unfinished.write_all(&snapshot(revision)).unwrap();
    unfinished.finish(now_ms).unwrap()
}

fn names(path: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(path).unwrap();
    entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect()
}

#[test]
fn a_backup_is_named_after_cluster_writer_time_and_revision() {
    let dir = tempfile::tempdir().unwrap();
    let backup = make(&folder(dir.path(), "node-1"), 1_764_595_845_999, 42);
    let name = backup.file.file_name().unwrap().to_str().unwrap();
    assert_eq!(name, "home-abababab.node-1.20251201T133045Z.r42.snap");
    assert_eq!(backup.taken_ms, 1_764_595_845_000);
    assert_eq!(backup.inspection.revision, 42);
    verify_snapshot(&mut BufReader::new(File::open(&backup.file).unwrap())).unwrap();
}

#[test]
fn a_name_is_read_as_it_was_written_and_in_no_other_way() {
    let prefix = name::prefix("home", &identity(), "a");
    let name = BackupName::new(1_764_595_845_000, 7);
    assert_eq!(BackupName::parse(&name.render(&prefix), &prefix), Some(name));
    for other in [
        "home-abababab.a.20251201T133045Z.r07.snap",
        "home-abababab.a.20251301T133045Z.r7.snap",
        "home-abababab.a.20251201T133045Z.r7.snap.old",
        "home-abababab.a.20251201T133045Z.r.snap",
        "home-abababab.a.2025é201T133045Z.r7.snap",
        "home-abababab.ab.20251201T133045Z.r7.snap",
        "home-abababac.a.20251201T133045Z.r7.snap",
        "home-abababab.a..r7.snap",
        "home-abababab.a.",
    ] {
        assert_eq!(BackupName::parse(other, &prefix), None, "{other}");
    }
    assert_eq!(
        name::prefix("a/../b.c", &identity(), ""),
        "a-..-b-c-abababab.unnamed.".replace("..", "--")
    );
}

#[test]
fn writers_in_another_script_or_with_long_names_stay_apart() {
    let prefix = |writer: &str| name::prefix("home", &identity(), writer);
    assert_ne!(prefix("東京"), prefix("大阪"));
    let long = "a".repeat(100);
    assert_ne!(prefix(&format!("{long}1")), prefix(&format!("{long}2")));
    assert_eq!(prefix("db.example"), "home-abababab.db-example.");
}

#[test]
fn pruning_deletes_only_the_writers_oldest_backups_and_never_the_newest() {
    let dir = tempfile::tempdir().unwrap();
    let (mine, theirs) = (folder(dir.path(), "a"), folder(dir.path(), "b"));
    let other_cluster = BackupFolder::new(dir.path(), "home", &Digest::from_bytes([1; 32]), "a");
    for second in 0..4 {
        make(&theirs, second * 1_000, 1);
        make(&other_cluster, second * 1_000, 1);
    }
    fs::write(dir.path().join("home-abababab.a.notes.snap"), "mine, but no backup").unwrap();
    let before = names(dir.path());
    for second in 0..5 {
        make(&mine, second * 1_000, second + 1);
    }
    let newest = make(&mine, 9_000, 9);
    let deleted = mine.prune(2, &newest).unwrap();
    assert_eq!(deleted.len(), 4);
    let kept = mine.backups().unwrap();
    assert_eq!(kept, [BackupName::new(4_000, 5), BackupName::new(9_000, 9)]);
    assert!(before.is_subset(&names(dir.path())));

    // The clock went back: what is the newest in truth is the oldest by its name.
    let newest = make(&mine, 1_000, 10);
    mine.prune(1, &newest).unwrap();
    assert!(newest.file.exists());
    mine.prune(0, &newest).unwrap();
    assert!(newest.file.exists());
}

#[test]
fn a_truncated_or_corrupt_backup_is_discarded_and_replaces_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let folder = folder(dir.path(), "a");
    let good = make(&folder, 1_000, 1);
    let whole = snapshot(2);
    for length in [0, 1, 16, whole.len() / 2, whole.len() - 1] {
        let mut unfinished = folder.begin().unwrap();
        unfinished.write_all(&whole[..length]).unwrap();
        let error = unfinished.finish(2_000).unwrap_err();
        assert!(matches!(error, BackupError::NotWhole { .. }), "{error:?}");
    }
    for at in 0..whole.len() {
        let mut unfinished = folder.begin().unwrap();
        unfinished.write_all(&whole).unwrap();
        // The disk gives back something else than it was given.
        unfinished.file.file().seek(SeekFrom::Start(at as u64)).unwrap();
        unfinished.file.write_all(&[whole[at] ^ 1]).unwrap();
        assert!(unfinished.finish(2_000).is_err(), "byte {at}");
    }
    assert_eq!(names(dir.path()).len(), 1);
    assert!(good.file.exists());
}

#[test]
fn a_writer_deletes_its_own_abandoned_files_and_keeps_those_in_progress() {
    let dir = tempfile::tempdir().unwrap();
    let (mine, theirs) = (folder(dir.path(), "a"), folder(dir.path(), "b"));
    let left = dir.path().join(".home-abababab.a.1-0.part");
    let of_others = dir.path().join(".home-abababab.b.1-0.part");
    fs::write(&left, "half").unwrap();
    fs::write(&of_others, "half").unwrap();
    let writing = theirs.begin().unwrap();
    assert!(!of_others.exists(), "a writer removes its own");
    let first = mine.begin().unwrap();
    assert!(!left.exists());
    let second = mine.begin().unwrap();
    for unfinished in [&writing, &first, &second] {
        assert!(unfinished.file.temporary_path().exists(), "it is being written");
    }
    drop((writing, first, second));
    assert!(names(dir.path()).is_empty());
}

#[test]
fn concurrent_backups_do_not_delete_each_others_temporary_files() {
    let dir = tempfile::tempdir().unwrap();
    let begin = || {
        for _ in 0..200 {
            let unfinished = folder(dir.path(), "a").begin().unwrap();
            assert!(unfinished.file.temporary_path().exists(), "it was deleted");
        }
    };
    std::thread::scope(|threads| {
        for _ in 0..4 {
            threads.spawn(begin);
        }
    });
    assert!(names(dir.path()).is_empty());
}

#[test]
fn the_backup_folder_is_created_once_and_its_parents_are_not() {
    let dir = tempfile::tempdir().unwrap();
    let backups = dir.path().join("backups");
    assert!(make_folder(&backups).unwrap());
    assert!(!make_folder(&backups).unwrap());
    let error = make_folder(&dir.path().join("disk/backups")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.hint().is_some() && !dir.path().join("disk").exists(), "{error:?}");
}

#[test]
fn a_missing_backup_folder_is_reported_and_not_created() {
    let dir = tempfile::tempdir().unwrap();
    let away = dir.path().join("away");
    let error = folder(&away, "a").begin().unwrap_err();
    assert!(
        error.to_string().contains("away") && error.hint().is_some(),
        "{error:?}"
    );
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(!away.exists());
}

#[test]
fn the_health_check_fails_when_a_backup_is_overdue() {
    let every = Duration::from_secs(3_600);
    let standing = BackupStatus::new(folder(Path::new("/b"), "a"), every, 20, 0);
    assert!(standing.check(1_000).ok);
    let late = standing.check(7_200_001);
    assert!(!late.ok && late.detail.contains("no backup in /b"), "{late:?}");
    assert_eq!(standing.metrics(0), BackupMetrics::default());
}

#[test]
fn the_next_backup_is_due_one_interval_after_the_newest_and_retries_back_off() {
    let every = Duration::from_secs(60);
    assert_eq!(next_due_ms(None, every, 5), 0);
    assert_eq!(next_due_ms(Some(0), every, 10_000), 50_000);
    assert_eq!(next_due_ms(Some(0), every, 100_000), 0);
    assert_eq!(next_due_ms(Some(100_000), every, 0), 0, "the clock went back");
    let mut backoff = BackupBackoff::default();
    let pauses: Vec<u64> = (0..8).map(|_| backoff.next_pause(every).as_secs()).collect();
    assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60]);
    backoff.reset();
    assert_eq!(backoff.next_pause(every).as_secs(), 1);
}
