//! The JSON of the native API over HTTP.

use bytes::Bytes;
use revoada_core::resource::ResourceFormat;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::message::{
    AppliedDocuments, AppliedResource, ApplyDocuments, CREATE_REVISION_HEADER, Document, FRAMES_PROTOCOL, LineType,
    ListedResources, REVISION_HEADER, RecoverRequest, RestoredSnapshot, VERSION_HEADER, WatchLine,
};
use super::*;
use crate::pinned_file::{PinnedFile, compare_pinned};

fn pin<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(file: &mut PinnedFile, name: &str, value: &T) {
    let encode = |value: &T| serde_json::to_vec(value).unwrap();
    file.case(name, value, encode, |bytes| serde_json::from_slice::<T>(bytes));
}

#[test]
fn the_messages_over_http_are_pinned() {
    let document = |format| Document {
        format,
        document: Bytes::from_static(b"document"),
        default_namespace: Some("prod".to_owned()),
    };
    let apply = ApplyDocuments {
        documents: vec![document(None), document(Some(ResourceFormat::Native))],
        if_revision: Some(299),
        dry_run: true,
    };
    let applied = AppliedResource {
        group: String::new(),
        kind: "A".to_owned(),
        namespace: "prod".to_owned(),
        name: "a".to_owned(),
        action: revoada_store::ApplyAction::Created,
        revision: 300,
    };
    let failure = Failure::new(revoada_core::error::ErrorKind::NotFound, "message");
    let listed = ListedResources {
        changed: Vec::new(),
        revision: 300,
        items: vec![json!({"kind": "A"})],
        continue_token: Some("token".to_owned()),
        remaining: Some(1),
    };
    compare_pinned("http.txt", |file| {
        for (name, header) in [
            ("revision", REVISION_HEADER),
            ("create revision", CREATE_REVISION_HEADER),
            ("version", VERSION_HEADER),
            ("protocol of frames", FRAMES_PROTOCOL),
        ] {
            file.written(name, header.as_bytes());
        }
        pin(file, "apply", &apply);
        pin(file, "applied", &AppliedDocuments { results: vec![applied] });
        pin(file, "listed", &listed);
        pin(file, "failure", &FailureBody { error: failure.clone() });
        for (name, line_type) in [
            ("added", LineType::Added),
            ("modified", LineType::Modified),
            ("deleted", LineType::Deleted),
            ("bookmark", LineType::Bookmark),
            ("reset", LineType::Reset),
            ("error", LineType::Error),
        ] {
            let line = WatchLine {
                line_type,
                revision: 300,
                object: Some(json!({"kind": "A"})),
                error: (line_type == LineType::Error).then(|| failure.clone()),
            };
            pin(file, &format!("watch {name}"), &line);
        }
        let reason = "why".to_owned();
        pin(file, "recover", &RecoverRequest { reason });
        pin(
            file,
            "restored",
            &RestoredSnapshot {
                revision: 300,
                entries: 2,
            },
        );
    });
}
