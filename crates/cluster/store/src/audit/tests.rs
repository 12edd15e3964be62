//! Tests of the log of changes: what it records, its rotation, and reading it.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use revoada_core::access::{AccessKind, AccessRequest, AccessVerb};
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef};

use super::*;
use crate::access::{AuthenticatedCaller, CallerBackends, testing};
use crate::backend::{ApplyRequest, ReadOptions};
use crate::limits::{AUDIT_FILES_MAX, AUDIT_REFUSALS_PER_MINUTE_MAX};
use crate::memory::MemoryBackend;

fn node(folder: &Path) -> (CallerBackends, AuditLog) {
    let log = AuditLog::of_changes(&folder.join(CHANGES_LOG_FOLDER), Arc::new(|| 7));
    let mut backends = testing::backends(Arc::new(MemoryBackend::new()));
    backends.audit = AuditTrail::new(log.clone(), &backends.access);
    (backends, log)
}

fn config_map(name: &str) -> Resource {
    let content = serde_json::json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    Resource::from_content(content, ResourceFormat::Json).unwrap()
}

fn read_all(folder: &Path, mut query: AuditQuery) -> Vec<AuditLine> {
    let mut lines = Vec::new();
    loop {
        let page = read_page(folder, &query).unwrap();
        lines.extend(page.items);
        if !page.more {
            return lines;
        }
        query.cursor = Some(page.next.to_string().try_into().unwrap());
    }
}

async fn recorded(folder: &Path, log: &AuditLog) -> Vec<String> {
    log.flush().await.unwrap();
    let lines = read_all(folder, AuditQuery::default()).into_iter();
    let lines = lines.filter(|line| line.verb != "begin-file").map(|line| {
        let (api, reference) = (line.api.unwrap_or_default(), line.reference.unwrap_or_default());
        format!("{} {api} {} {reference}: {}", line.who, line.verb, line.outcome)
    });
    lines.collect()
}

/// Appends lines of one user at one time, with files of `file_bytes_max`.
fn append(folder: &Path, who: &str, count: usize, time_ms: u64, file_bytes_max: u64) {
    let record = AuditActor::named(who).did("apply", Some("Deployment.apps prod/web".to_owned()), "ok");
    let (folder, records) = (folder.join(CHANGES_LOG_FOLDER), vec![record; count]);
    rotation::append(&folder, &records, &|| time_ms, file_bytes_max).unwrap();
}

#[tokio::test]
async fn changes_are_recorded_once_the_cluster_has_users_and_reads_only_if_refused() {
    let folder = tempfile::tempdir().unwrap();
    let (backends, log) = node(folder.path());
    let root = backends.of(&AuthenticatedCaller::local(0));
    let apply = |name| ApplyRequest::many(vec![config_map(name)]);
    root.store().apply(apply("early")).await.unwrap();
    assert!(!log.path().exists());
    assert!(
        root.store()
            .health()
            .await
            .checks
            .iter()
            .all(|check| check.name != "audit")
    );

    let ann = testing::add_user(&backends.access, "ann", "view", "").await.unwrap();
    let (ann, late): (_, ResourceRef) = (backends.of(&ann), config_map("late").reference);
    root.store().apply(apply("late")).await.unwrap();
    root.store().apply(apply("late")).await.unwrap();
    ann.store().get(&late, ReadOptions::LINEARIZABLE).await.unwrap();
    ann.store().delete(&late, None).await.unwrap_err();
    let token = AccessKind::Token.reference("", "ann");
    root.store().delete(&token, None).await.unwrap();
    testing::bearer(&backends.access, "ann").await.unwrap_err();

    let mut lines = recorded(folder.path(), &log).await;
    lines[..3].sort();
    let expected = [
        "root control-socket apply ClusterRoleBinding.revoada.dev ann: created".to_owned(),
        "root control-socket apply Token.revoada.dev ann: created".to_owned(),
        "root control-socket apply User.revoada.dev ann: created".to_owned(),
        format!("root control-socket apply {late}: created"),
        format!("ann https delete {late}: denied"),
        "root control-socket delete Token.revoada.dev ann: ok".to_owned(),
        "(unknown) https login Token: unauthenticated".to_owned(),
    ];
    assert_eq!(lines, expected);
}

#[tokio::test]
async fn refusals_are_bounded_for_each_user_and_allowed_reads_of_kubernetes_are_left_out() {
    let folder = tempfile::tempdir().unwrap();
    let (backends, log) = node(folder.path());
    let request = |verb| AccessRequest {
        verb,
        group: "apps",
        resource: "deployments",
        namespace: "prod",
        name: "web",
    };
    for _ in 0..100 {
        backends.audit.record_decision("eve", &request(AccessVerb::Get), false);
    }
    backends.audit.record_decision("ann", &request(AccessVerb::Get), true);
    backends.audit.record_decision("ann", &request(AccessVerb::Patch), true);
    backends
        .audit
        .record_decision("ann", &request(AccessVerb::Delete), false);
    let lines = recorded(folder.path(), &log).await;
    let expected = [
        "eve kubernetes omit further refusals in this minute: denied",
        "ann kubernetes patch deployments.apps prod/web: allowed",
        "ann kubernetes delete deployments.apps prod/web: denied",
    ];
    assert_eq!(lines[AUDIT_REFUSALS_PER_MINUTE_MAX as usize..], expected);
}

#[tokio::test]
async fn a_failing_disk_stops_no_request_and_a_cancelled_request_is_recorded() {
    let folder = tempfile::tempdir().unwrap();
    let ((backends, log), root) = (node(folder.path()), AuthenticatedCaller::local(0));
    fs::write(log.path(), "a file in the place of the folder").unwrap();
    backends.audit.record(&root, "drain", None, "ok").await;
    backends.audit.asked(&root, "exec", "Pod web".to_owned()).await.unwrap();
    fs::remove_file(log.path()).unwrap();
    drop(backends.audit.begin(&root, "drain", "Node a"));
    let expected = [
        "revoada  lose 2 lines: exhausted",
        "root control-socket drain Node a: outcome-unknown",
    ];
    assert_eq!(recorded(folder.path(), &log).await, expected);
}

#[test]
fn the_chain_runs_through_rotation_and_shows_any_other_missing_file() {
    let folder = tempfile::tempdir().unwrap();
    let logs = folder.path().join(CHANGES_LOG_FOLDER);
    append(folder.path(), "ann", 2, 7, 1);
    let early = read_page(folder.path(), &AuditQuery::default()).unwrap().next;
    // A crash left the next file without a whole line.
    fs::write(rotation::file_path(&logs, 4), "{\"seq").unwrap();
    (0..AUDIT_FILES_MAX + 2).for_each(|_| append(folder.path(), "ann", 2, 7, 1));
    let files = log_files(&logs).unwrap();
    let files: Vec<_> = files.iter().map(|file| fs::read(file).unwrap()).collect();
    assert_eq!(files.len(), AUDIT_FILES_MAX);
    assert_eq!(verify(&files.concat()[..]).unwrap().lines, 3 * AUDIT_FILES_MAX as u64);
    for missing in 0..AUDIT_FILES_MAX - 1 {
        let rest = [files[..missing].concat(), files[missing + 1..].concat()].concat();
        let problem = verify(&rest[..]).unwrap_err();
        assert!(matches!(problem, AuditProblem::Sequence { .. }), "{problem}");
    }

    let mut query = AuditQuery {
        raw: Some(AuditLogKind::Changes),
        ..AuditQuery::default()
    };
    let page = read_page(folder.path(), &query).unwrap();
    assert_eq!((page.text.as_bytes(), page.missed), (&files.concat()[..], false));
    query.cursor = Some(early);
    assert!(read_page(folder.path(), &query).unwrap().missed);
}

#[test]
fn pages_merge_both_logs_and_return_each_selected_line_once() {
    let folder = tempfile::tempdir().unwrap();
    append(folder.path(), "ann", 1_000, 10, 1);
    drop(AuditLog::open(folder.path().join(FULL_LOG_FILE), Arc::new(|| 20)).unwrap());
    append(folder.path(), "bob", 1_000, 30, 1);
    let all = read_all(folder.path(), AuditQuery::default());
    assert_eq!((all.len(), &*all[1_001].verb), (2_003, "open"));
    let count = |user: Option<&str>, kind: Option<&str>, since_ms| {
        let query = AuditQuery {
            user: user.map(str::to_owned),
            kind: kind.map(str::to_owned),
            since_ms,
            ..AuditQuery::default()
        };
        read_all(folder.path(), query).len()
    };
    assert_eq!(count(Some("bob"), None, None), 1_000);
    assert_eq!(count(None, None, Some(20)), 1_002);
    for kind in ["deployment", "Deployment.apps", "deployments"] {
        assert_eq!(count(None, Some(kind), None), 2_000, "{kind}");
    }
    assert_eq!(count(None, Some("Secret"), None), 0);
}

#[test]
fn a_search_by_time_skips_old_lines_and_ends_at_the_start_of_a_line() {
    let folder = tempfile::tempdir().unwrap();
    append(folder.path(), "ann", 500, 10, u64::MAX);
    let path = &log_files(&folder.path().join(CHANGES_LOG_FOLDER)).unwrap()[0];
    let old_bytes = fs::metadata(path).unwrap().len();
    append(folder.path(), "ann", 500, 20, u64::MAX);
    let found = reader::search(path, 20, 1_000).unwrap();
    assert!(
        (old_bytes - 3_000..old_bytes).contains(&found),
        "{found} of {old_bytes}"
    );
    assert_eq!(fs::read(path).unwrap()[found as usize - 1], b'\n');
    assert_eq!(reader::search(path, 10, 1_000).unwrap(), 0);
}
