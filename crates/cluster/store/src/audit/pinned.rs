//! The bytes of the audit log.

use std::sync::Arc;

use revoada_core::Digest;
use revoada_core::resource::ResourceRef;

use super::line::digest;
use super::record::{AuditActor, AuditRecord};
use super::*;
use crate::pinned_file::compare_pinned;

#[tokio::test]
async fn the_lines_of_an_audit_log_are_pinned() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("audit.log");
    let log = AuditLog::open(&path, Arc::new(|| 1_764_000_000_000)).unwrap();
    let reference = ResourceRef {
        group: "apps".to_owned(),
        kind: "Deployment".to_owned(),
        namespace: "prod".to_owned(),
        name: "web".to_owned(),
    };
    let record = AuditRecord {
        actor: AuditActor::named("ann"),
        verb: "apply",
        reference: Some(reference.to_string()),
        outcome: "created",
        revision: Some(300),
    };
    log.record_durably(vec![record]).await.unwrap();
    let written = std::fs::read(&path).unwrap();
    compare_pinned("audit.txt", |file| {
        let stored = file.written("log", &written);
        let verified = verify(stored.as_slice()).unwrap();
        assert_eq!((verified.lines, verified.torn_bytes), (2, 0));
        let lines: Vec<_> = stored.split(|byte| *byte == b'\n').collect();
        let line = |nth: usize| serde_json::from_slice::<AuditLine>(lines[nth]).unwrap();
        let opened = AuditLine {
            sequence: 1,
            time_ms: 1_764_000_000_000,
            who: "revoada".to_owned(),
            address: None,
            api: None,
            verb: "open".to_owned(),
            reference: None,
            outcome: "ok".to_owned(),
            revision: None,
            previous: Digest::from_bytes([0; 32]),
        };
        assert_eq!(line(0), opened);
        let applied = AuditLine {
            sequence: 2,
            who: "ann".to_owned(),
            verb: "apply".to_owned(),
            reference: Some("Deployment.apps prod/web".to_owned()),
            outcome: "created".to_owned(),
            revision: Some(300),
            previous: digest(lines[0]),
            ..opened
        };
        assert_eq!(line(1), applied);
    });
}
