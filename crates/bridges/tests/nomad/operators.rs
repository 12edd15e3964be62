//! Operators change jobs and servers beside revoada.

use std::collections::BTreeMap;

use futures::future::join_all;
use revoada_bridges::limits::HTTP_CONNECTIONS_MAX;
use revoada_core::resource::ResourceRef;
use revoada_store::{ApplyRequest, KindFilter, ListRequest, MemoryBackend, ReadOptions, StoreBackend};
use serde_json::json;
use test_machines::until;

use crate::agent::{Agent, Id, State};
use crate::support::{PATIENCE, WEB, apply, backend, has, job, parsed};

fn id(name: &str) -> Id {
    ("default".to_owned(), name.to_owned())
}

/// Returns the revision of each job.
pub async fn revisions(backend: &dyn StoreBackend) -> Option<BTreeMap<ResourceRef, u64>> {
    let listed = backend.list(ListRequest::of(KindFilter::ANY)).await.ok()?;
    let items = listed.items.into_iter();
    Some(items.map(|got| (got.resource.reference, got.revision)).collect())
}

#[tokio::test]
async fn a_scaled_or_stopped_job_is_shown_as_it_is_and_a_restore_resets_it() {
    let agent = Agent::start().await;
    let backend = backend(&agent).await;
    let web = parsed(WEB);
    apply(&*backend, web.clone()).await.unwrap();
    let mut snapshot = Vec::new();
    backend.snapshot(&mut snapshot).await.unwrap();
    let spec = async || {
        let got = backend.get(&web.reference, ReadOptions::LINEARIZABLE).await.ok()?;
        Some(got.resource.content["spec"].clone())
    };

    agent.with(|state| state.operate(&id("web"), |job| job["TaskGroups"][0]["Count"] = json!(3)));
    until("the count has changed", PATIENCE, async || {
        (spec().await?["TaskGroups"][0]["Count"] == 3).then_some(())
    })
    .await;
    backend.restore(&mut snapshot.as_slice()).await.unwrap();
    let count = agent.with(|state| state.jobs[&id("web")].value["TaskGroups"][0]["Count"].clone());
    assert_eq!((count, spec().await.unwrap()), (json!(2), web.content["spec"].clone()));

    agent.with(|state| state.operate(&id("web"), |job| job["Stop"] = json!(true)));
    until("the job is stopped", PATIENCE, async || {
        (spec().await?["Stop"] == true).then_some(())
    })
    .await;
    backend.restore(&mut snapshot.as_slice()).await.unwrap();
    assert_eq!(agent.with(|state| state.jobs[&id("web")].value["Stop"].clone()), false);
}

#[tokio::test]
async fn a_nomad_that_begins_again_without_jobs_has_none_of_its_old_ones() {
    let mut agent = Agent::start().await;
    let backend = backend(&agent).await;
    let newest = apply(&*backend, job("a", "1")).await.unwrap();
    agent.kill().await;
    agent.with(|state| *state = State::new());
    agent.run().await;
    until("no job is left", PATIENCE, async || {
        revisions(&*backend).await?.is_empty().then_some(())
    })
    .await;

    // Another job at the same index as the old one.
    let again = apply(&*backend, job("a", "2")).await.unwrap();
    assert!(again > newest);
    agent.kill().await;
    agent.with(|state| {
        *state = State::new();
        let other = json!({ "Job": { "ID": "a", "Meta": { "value": "3" } } });
        state.register(&other).unwrap();
    });
    agent.run().await;
    assert!(has(&*backend, "a", "3").await > again);
}

#[tokio::test]
async fn all_nodes_have_the_same_revisions_after_nomad_was_restored() {
    let mut agent = Agent::start().await;
    let (one, other) = (backend(&agent).await, backend(&agent).await);
    apply(&*one, job("a", "1")).await.unwrap();
    apply(&*one, job("same", "1")).await.unwrap();
    let kept = agent.with(|state| state.clone());
    let newest = apply(&*one, job("a", "2")).await.unwrap();
    has(&*other, "a", "2").await;
    agent.kill().await;
    agent.with(|state| *state = kept);
    agent.run().await;
    assert!(has(&*one, "a", "1").await > newest);
    has(&*other, "a", "1").await;
    let late = backend(&agent).await;
    until("all have the same revisions", PATIENCE, async || {
        let expected = revisions(&*late).await?;
        let are_equal = revisions(&*one).await? == expected && revisions(&*other).await? == expected;
        (are_equal && expected.len() == 2).then_some(())
    })
    .await;
}

#[tokio::test]
async fn many_calls_share_few_connections() {
    let agent = Agent::start().await;
    let backend = backend(&agent).await;
    let names: Vec<String> = (0..40).map(|number| format!("j{number}")).collect();
    let applied = join_all(names.iter().map(|name| apply(&*backend, job(name, "1")))).await;
    assert!(applied.iter().all(Result::is_ok), "{applied:?}");
    assert!(
        agent.connections_most() <= HTTP_CONNECTIONS_MAX,
        "{}",
        agent.connections_most()
    );
}

#[tokio::test]
async fn a_job_has_the_same_address_after_a_stay_in_nomad() {
    let agent = Agent::start().await;
    let backend = backend(&agent).await;
    let home = MemoryBackend::new();
    let stated = job("stated", "1");
    let all = ApplyRequest::many(vec![parsed(WEB), stated]);
    home.apply(all.clone()).await.unwrap();
    backend.apply(all).await.unwrap();
    let mut snapshot = Vec::new();
    backend.snapshot(&mut snapshot).await.unwrap();
    let back = MemoryBackend::new();
    back.restore(&mut snapshot.as_slice()).await.unwrap();
    let names = async |backend| Vec::from_iter(revisions(backend).await.unwrap().into_keys());
    assert_eq!(names(&back).await, names(&home).await);
}
