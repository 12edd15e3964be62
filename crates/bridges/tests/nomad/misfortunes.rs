//! Failures of a Nomad, and their handling.

use std::fs;

use futures::future::join_all;
use revoada_bridges::nomad::{NomadConfig, NomadHttpBackend};
use revoada_core::error::ErrorKind;
use revoada_core::resource::ResourceFormat;
use revoada_store::{
    ApplyAction, ApplyRequest, KindFilter, ListRequest, MemoryBackend, ReadOptions, StoreBackend, WatchEvent,
    WatchRequest,
};
use serde_json::json;
use test_machines::until;

use crate::agent::Agent;
use crate::support::{PATIENCE, WEB, apply, backend, config, has, job, next, parsed};

#[tokio::test]
async fn a_job_in_nomads_language_is_read_in_it_and_as_json() {
    let agent = Agent::start().await;
    let backend = backend(&agent).await;
    let web = parsed(WEB);
    apply(&*backend, web.clone()).await.unwrap();
    let got = backend
        .get(&web.reference, ReadOptions::LINEARIZABLE)
        .await
        .unwrap()
        .resource;
    assert_eq!(got.content["spec"], web.content["spec"]);
    let there = &got.content["status"]["job"];
    assert_eq!(
        (&there["TaskGroups"][0]["Count"], &there["Priority"]),
        (&json!(2), &json!(50))
    );
    let hcl = got.render(ResourceFormat::Hcl).unwrap();
    assert!(String::from_utf8_lossy(&hcl).contains("job \\\"web\\\" {"), "{hcl:?}");

    // The output of a read can be applied again, and is the same job.
    let again = backend.apply(ApplyRequest::one(got)).await.unwrap();
    assert_eq!(again[0].action, ApplyAction::Unchanged);
    let bad = parsed(&WEB.replace("group", "gruop"));
    let refused = backend.apply(ApplyRequest::one(bad)).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid);
    assert!(
        refused
            .to_string()
            .contains("Failed to parse job: unsupported block type gruop"),
        "{refused}"
    );
}

#[tokio::test]
async fn what_changes_nothing_is_not_registered() {
    let agent = Agent::start().await;
    let backend = backend(&agent).await;
    apply(&*backend, parsed(WEB)).await.unwrap();
    let before = agent.with(|state| (state.index, state.evaluations));
    assert_eq!(before.1, 1);
    let applied = backend.apply(ApplyRequest::one(parsed(WEB))).await.unwrap();
    assert_eq!(applied[0].action, ApplyAction::Unchanged);
    assert_eq!(agent.with(|state| (state.index, state.evaluations)), before);
}

#[tokio::test]
async fn a_job_that_others_change_is_seen_and_never_overwritten_unseen() {
    let agent = Agent::start().await;
    let (one, two) = (backend(&agent).await, backend(&agent).await);
    let seen = apply(&*one, job("a", "1")).await.unwrap();
    has(&*two, "a", "1").await;
    let mut watch = two.watch(WatchRequest::of(KindFilter::ANY).after(seen)).await.unwrap();
    let newest = apply(&*one, job("a", "2")).await.unwrap();
    let stale = ApplyRequest::one(job("a", "3")).if_revision(seen);
    assert_eq!(two.apply(stale).await.unwrap_err().kind(), ErrorKind::Conflict);
    assert_eq!(next(&mut watch).await.revision(), newest);

    // A job that Nomad created itself, and one that another client registered.
    agent.with(|state| {
        for (name, parent) in [("a/dispatch-1", "a"), ("theirs", "")] {
            let job = json!({ "Job": { "ID": name, "ParentID": parent, "Meta": { "value": "x" } } });
            state.register(&job).unwrap();
        }
    });
    let event = next(&mut watch).await;
    assert_eq!(event.object().unwrap().resource.reference.name, "theirs");
    // It is shown, but snapshots and restores ignore it.
    let mut snapshot = Vec::new();
    assert_eq!(two.snapshot(&mut snapshot).await.unwrap().entries, 1);
    apply(&*one, job("b", "1")).await.unwrap();
    two.restore(&mut snapshot.as_slice()).await.unwrap();
    has(&*two, "theirs", "x").await;
    let names = agent.with(|state| state.jobs.keys().map(|id| id.1.clone()).collect::<Vec<_>>());
    assert_eq!(names, ["a", "a/dispatch-1", "theirs"]);
}

#[tokio::test]
async fn changes_are_told_though_the_events_are_not() {
    let agent = Agent::start().await;
    let backend = backend(&agent).await;
    let began = apply(&*backend, job("a", "1")).await.unwrap();
    let mut watch = backend
        .watch(WatchRequest::of(KindFilter::ANY).after(began))
        .await
        .unwrap();
    agent.mute_events(true);
    let id = ("default".to_owned(), "a".to_owned());
    agent.with(|state| state.set_status(&id, "dead"));
    let event = next(&mut watch).await;
    assert_eq!(event.object().unwrap().resource.content["status"]["state"], "dead");
    agent.with(|state| drop(state.purge(&id)));
    assert_eq!(next(&mut watch).await.name(), "deleted");
}

#[tokio::test]
async fn no_revision_goes_back_with_a_server_that_was_restored() {
    let mut agent = Agent::start().await;
    let backend = backend(&agent).await;
    apply(&*backend, job("a", "1")).await.unwrap();
    apply(&*backend, job("c", "1")).await.unwrap();
    let kept = agent.with(|state| state.clone());
    for value in ["2", "3"] {
        apply(&*backend, job("a", value)).await.unwrap();
    }
    let newest = apply(&*backend, job("b", "1")).await.unwrap();
    let mut watch = backend
        .watch(WatchRequest::of(KindFilter::ANY).after(newest))
        .await
        .unwrap();

    agent.kill().await;
    agent.with(|state| *state = kept);
    agent.run().await;
    let told = next(&mut watch).await;
    assert!(told.name() == "reset" && told.revision() > newest, "{told:?}");
    let again = has(&*backend, "a", "1").await;
    assert!(again > newest, "a is at {again}, and {newest} was told");

    // A second time; now the server has passed its earlier index.
    let kept = agent.with(|state| state.clone());
    let newest = apply(&*backend, job("a", "2")).await.unwrap();
    agent.kill().await;
    agent.with(|state| {
        *state = kept;
        state.index += 100;
        state
            .register(&json!({ "Job": { "ID": "other", "Meta": { "value": "x" } } }))
            .unwrap();
    });
    agent.run().await;
    let again = has(&*backend, "a", "1").await;
    assert!(again > newest, "a is at {again}, and {newest} was told");
    let exact = ApplyRequest::one(job("a", "4")).if_revision(again);
    let applied = until("the write is confirmed", PATIENCE, async || {
        backend.apply(exact.clone()).await.ok()
    })
    .await;
    assert!(applied[0].revision > again);
    assert_eq!(has(&*backend, "a", "4").await, applied[0].revision);
}

#[tokio::test]
async fn a_server_that_was_restored_is_noticed_though_no_job_had_changed() {
    let mut agent = Agent::start().await;
    let register = |agent: &Agent, name: &str| {
        let job = json!({ "Job": { "ID": name, "Meta": { "value": "1" } } });
        agent.with(|state| state.register(&job).unwrap());
    };
    register(&agent, "a");
    let kept = agent.with(|state| state.clone());
    register(&agent, "b");
    let backend = backend(&agent).await;
    let newest = has(&*backend, "b", "1").await;
    agent.kill().await;
    agent.with(|state| *state = kept);
    agent.run().await;
    let gone = job("b", "").reference;
    until("it is gone", PATIENCE, async || {
        let refused = backend.get(&gone, ReadOptions::LINEARIZABLE).await.err()?;
        (refused.kind() == ErrorKind::NotFound).then_some(())
    })
    .await;
    assert!(apply(&*backend, job("c", "1")).await.unwrap() > newest);
}

#[tokio::test]
async fn revisions_stay_above_those_of_a_snapshot_for_every_node_and_after_every_start() {
    let agent = Agent::start().await;
    let (one, other) = (backend(&agent).await, backend(&agent).await);
    let far = MemoryBackend::new();
    for value in 0..100 {
        far.apply(ApplyRequest::one(job("a", &value.to_string())))
            .await
            .unwrap();
    }
    let mut snapshot = Vec::new();
    let taken = far.snapshot(&mut snapshot).await.unwrap().revision;
    let restored = one.restore(&mut snapshot.as_slice()).await.unwrap().revision;
    assert!(restored > taken && taken > agent.with(|state| state.index));
    until("the other one has the revision", PATIENCE, async || {
        let listed = other.list(ListRequest::of(KindFilter::ANY)).await.ok()?;
        (listed.revision >= restored).then_some(())
    })
    .await;
    let written = apply(&*one, job("a", "next")).await.unwrap();
    assert!(written > restored);
    assert_eq!(has(&*other, "a", "next").await, written);
    drop((one, other));
    assert_eq!(has(&*backend(&agent).await, "a", "next").await, written);
}

#[tokio::test]
async fn jobs_that_may_not_be_read_keep_nobody_from_the_others() {
    let agent = Agent::start().await;
    for (namespace, name) in [("default", "a"), ("theirs", "b")] {
        let job = json!({ "Job": { "ID": name, "Namespace": namespace, "Meta": { "value": "1" } } });
        agent.with(|state| state.register(&job).unwrap());
    }
    agent.close(Some("theirs"));
    let everywhere = NomadConfig {
        namespace: "*".to_owned(),
        ..config(&agent)
    };
    let backend = NomadHttpBackend::open(everywhere).await.unwrap();
    let listed = backend.list(ListRequest::of(KindFilter::ANY)).await.unwrap();
    let names: Vec<_> = listed.items.iter().map(|got| &*got.resource.reference.name).collect();
    assert_eq!(names, ["a"]);
    let health = backend.health().await;
    let rights = health.checks.iter().find(|check| check.name == "rights").unwrap();
    assert!(rights.detail.ends_with("omit them: theirs"), "{rights:?}");
}

#[tokio::test]
async fn jobs_are_served_by_the_beginning_of_their_names() {
    let agent = Agent::start().await;
    let all = backend(&agent).await;
    apply(&*all, job("web-a", "1")).await.unwrap();
    apply(&*all, job("db", "1")).await.unwrap();
    let ours = NomadConfig {
        prefix: "web-".to_owned(),
        ..config(&agent)
    };
    let ours = NomadHttpBackend::open(ours).await.unwrap();
    apply(&ours, job("web-b", "1")).await.unwrap();
    apply(&*all, job("db", "2")).await.unwrap();
    apply(&*all, job("web-a", "2")).await.unwrap();
    has(&ours, "web-a", "2").await;
    let listed = ours.list(ListRequest::of(KindFilter::ANY)).await.unwrap();
    let names: Vec<_> = listed.items.iter().map(|got| &*got.resource.reference.name).collect();
    assert_eq!(names, ["web-a", "web-b"]);
    let refused = apply(&ours, job("db", "3")).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid);
    assert!(refused.to_string().contains("whose names begin with web-"), "{refused}");
}

#[tokio::test]
async fn a_token_is_shown_read_again_and_never_said() {
    let agent = Agent::start().await;
    agent.ask_for("first-secret");
    let folder = tempfile::tempdir().unwrap();
    let token_file = folder.path().join("token");
    fs::write(&token_file, "first-secret\n").unwrap();
    let settings = NomadConfig {
        token_file: Some(token_file.clone()),
        ..config(&agent)
    };
    let backend = NomadHttpBackend::open(settings.clone()).await.unwrap();
    apply(&backend, job("a", "1")).await.unwrap();

    agent.ask_for("second-secret");
    let refused = apply(&backend, job("a", "2")).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unauthenticated);
    fs::write(&token_file, "second-secret").unwrap();
    // All of them are refused with the first token, and only one of them finds a changed file.
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let applied = names.map(|name| apply(&backend, job(name, "2")));
    let refused_now: Vec<_> = join_all(applied).await.into_iter().filter_map(Result::err).collect();
    assert!(refused_now.is_empty(), "{refused_now:?}");
    let said = format!("{settings:?} {refused:?} {:?}", backend.health().await);
    assert!(!said.contains("secret"), "{said}");

    let stranger = NomadConfig {
        patience: std::time::Duration::from_millis(500),
        ..config(&agent)
    };
    let refused = NomadHttpBackend::open(stranger).await.err().unwrap().to_string();
    assert!(refused.contains("Permission denied"), "{refused}");
}

#[tokio::test]
async fn a_write_says_whether_it_may_have_happened() {
    let mut agent = Agent::start().await;
    let backend = backend(&agent).await;
    apply(&*backend, job("a", "1")).await.unwrap();
    agent.lose_leader(true);
    assert_eq!(
        apply(&*backend, job("a", "2")).await.unwrap_err().kind(),
        ErrorKind::Unavailable
    );
    agent.lose_leader(false);
    has(&*backend, "a", "1").await;

    let other_type = parsed("{ kind: Job, metadata: { name: a }, spec: { Type: service } }");
    let refused = apply(&*backend, other_type).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");

    agent.lose_answers(1);
    let unknown = until("the agent is reached", PATIENCE, async || {
        let error = apply(&*backend, job("a", "3")).await.err()?;
        (error.kind() != ErrorKind::Unavailable).then_some(error)
    });
    assert_eq!(unknown.await.kind(), ErrorKind::OutcomeUnknown);
    agent.lose_answers(0);
    has(&*backend, "a", "3").await;

    agent.kill().await;
    until("it is unhealthy", PATIENCE, async || {
        (!backend.health().await.is_healthy()).then_some(())
    })
    .await;
    assert_eq!(
        apply(&*backend, job("a", "4")).await.unwrap_err().kind(),
        ErrorKind::Unavailable
    );
    let reference = job("a", "").reference;
    let stale = backend.get(&reference, ReadOptions::STALE).await.unwrap();
    assert_eq!(crate::support::value_of(&stale.resource), "3");
    agent.run().await;
    until("writes are confirmed again", PATIENCE, async || {
        apply(&*backend, job("a", "4")).await.ok()
    })
    .await;
    assert!(matches!(backend.health().await.checks[..], [ref reads, ref mirror] if reads.ok && mirror.ok));
}

#[tokio::test]
async fn a_watch_from_the_start_tells_every_job() {
    let agent = Agent::start().await;
    agent.with(|state| {
        for name in ["a", "b"] {
            state.register(&json!({ "Job": { "ID": name } })).unwrap();
        }
    });
    let backend = backend(&agent).await;
    let mut watch = backend.watch(WatchRequest::of(KindFilter::named("Job"))).await.unwrap();
    for expected in ["a", "b"] {
        let event = next(&mut watch).await;
        assert!(
            matches!(&event, WatchEvent::Added(got) if got.resource.reference.name == expected),
            "{event:?}"
        );
    }
    assert_eq!(next(&mut watch).await.name(), "bookmark");
}
