//! The bytes of the native API's frames.

use bytes::Bytes;
use revoada_core::error::ErrorKind;
use revoada_core::resource::ResourceFormat;
use revoada_store::ApplyAction;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::failure::Failure;
use crate::message::{
    AppliedDocuments, AppliedResource, ApplyDocuments, DeleteResource, DeletedResource, Document, GetResource,
    GotResource, ListResources, Target,
};
use crate::pinned_file::{PinnedFile, compare_pinned};

fn pin<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(file: &mut PinnedFile, name: &str, message: &T) {
    let encode = |message: &T| {
        let mut frame = Vec::new();
        append(&mut frame, message).unwrap();
        frame
    };
    file.case(name, message, encode, |frame| decode::<T>(&frame[FRAME_HEADER_BYTES..]));
}

fn applied() -> AppliedResource {
    AppliedResource {
        group: "apps".to_owned(),
        kind: "Deployment".to_owned(),
        namespace: "prod".to_owned(),
        name: "web".to_owned(),
        action: ApplyAction::Created,
        revision: 300,
    }
}

#[test]
fn the_requests_in_frames_are_pinned() {
    let target = Target {
        group: Some("apps".to_owned()),
        kind: "Deployment".to_owned(),
        namespace: "prod".to_owned(),
        name: "web".to_owned(),
    };
    let document = |format| Document {
        format,
        document: Bytes::from_static(b"document"),
        default_namespace: Some("prod".to_owned()),
    };
    let documents = [None]
        .into_iter()
        .chain(ResourceFormat::ALL.map(Some))
        .map(document)
        .collect();
    let calls = [
        ("ping", Call::Ping),
        (
            "apply",
            Call::Apply(ApplyDocuments {
                documents,
                if_revision: Some(299),
                dry_run: true,
            }),
        ),
        (
            "get",
            Call::Get(GetResource {
                target: target.clone(),
                revision: Some(299),
                stale: true,
                format: Some(ResourceFormat::Yaml),
            }),
        ),
        (
            "delete",
            Call::Delete(DeleteResource {
                target,
                if_revision: Some(299),
            }),
        ),
        (
            "list",
            Call::List(ListResources {
                group: Some("apps".to_owned()),
                kind: "Deployment".to_owned(),
                namespace: Some("prod".to_owned()),
                selector: Some("a=b".to_owned()),
                limit: Some(10),
                continue_token: Some("token".to_owned()),
                revision: Some(299),
                stale: true,
            }),
        ),
        ("apply nothing", Call::Apply(ApplyDocuments::default())),
        ("get without options", Call::Get(GetResource::default())),
        ("delete without options", Call::Delete(DeleteResource::default())),
        ("list without options", Call::List(ListResources::default())),
    ];
    compare_pinned("frame-requests.txt", |file| {
        for (name, call) in calls {
            pin(file, name, &FrameRequest { id: 7, call });
        }
    });
}

#[test]
fn the_answers_in_frames_are_pinned() {
    let results = [ApplyAction::Created, ApplyAction::Updated, ApplyAction::Unchanged]
        .map(|action| AppliedResource { action, ..applied() })
        .into();
    let failure = Failure {
        kind: ErrorKind::Conflict,
        message: "message".to_owned(),
        causes: vec!["cause".to_owned()],
        applied: vec![applied()],
    };
    let answers = [
        ("pong", Answer::Pong),
        ("applied", Answer::Applied(AppliedDocuments { results })),
        (
            "got",
            Answer::Got(GotResource {
                format: ResourceFormat::Hcl,
                document: Bytes::from_static(b"document"),
                create_revision: 2,
                revision: 300,
                version: 4,
                changed: None,
            }),
        ),
        ("deleted", Answer::Deleted(DeletedResource { revision: 300 })),
        ("listed", Answer::Listed(Bytes::from_static(b"{}"))),
        ("failed", Answer::Failed(failure)),
    ];
    compare_pinned("frame-answers.txt", |file| {
        for (name, answer) in answers {
            pin(file, name, &FrameResponse { id: 7, answer });
        }
    });
}
