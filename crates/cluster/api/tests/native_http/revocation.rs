//! A removed administrator gets no new credential.

use std::sync::atomic::Ordering;

use revoada_core::limits::ACCESS_CONFIRMED_FOR;
use revoada_store::MemoryKeyspace;
use revoada_store::access::AccessControl;

use super::lagging_keyspace::LaggingKeyspace;
use super::*;

fn token_renewal() -> String {
    json!({"digest": revoada_core::access::token_digest("mine")}).to_string()
}

#[tokio::test]
async fn an_administrator_who_is_removed_while_the_body_arrives_changes_nothing() {
    // The removal happens before the body's only chunk, or between that and the body's end.
    for chunks_before in [0, 1] {
        let access = testing::backends(Arc::new(MemoryBackend::new())).access;
        let ann = testing::add_user(&access, "ann", "admin", "").await.unwrap();
        let bench = bench_with(|face| face.router().layer(Extension(ann)));
        let chunks = futures::stream::unfold((0, access), move |(sent, access)| async move {
            if sent == chunks_before {
                access.remove_user(&AuthenticatedCaller::local(0), "ann").await.unwrap();
            }
            (sent == 0).then(|| (io::Result::Ok(token_renewal()), (1, access)))
        });
        let answer = bench
            .post("/v1/api-token", "application/json", Body::from_stream(chunks))
            .await;
        assert_eq!(answer.status, StatusCode::UNAUTHORIZED, "{}", answer.text());
        assert_eq!(*bench.cluster.asked.lock().unwrap(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_cannot_confirm_its_users_issues_no_credential() {
    let cluster = Arc::new(MemoryKeyspace::new());
    let keyspace = LaggingKeyspace::of(&cluster);
    let leader = AccessControl::new(cluster, Arc::new(testing::TestNode::default()), None);
    let follower = AccessControl::new(keyspace.clone(), Arc::new(testing::TestNode::default()), None);
    testing::add_user(&leader, "ann", "admin", "").await.unwrap();
    keyspace.replicates.store(true, Ordering::Relaxed);
    let ann = testing::bearer(&follower, "ann").await.unwrap();
    let kubeconfig = "/v1/kubernetes/kubeconfig";
    let further = Router::new().route(kubeconfig, axum::routing::get(async || "a certificate"));
    let bench = bench_with(|face| face.router_with(further).layer(Extension(ann)));
    let renew = async || {
        bench
            .post("/v1/api-token", "application/json", token_renewal())
            .await
            .status
    };
    assert_eq!(renew().await, StatusCode::OK);

    keyspace.replicates.store(false, Ordering::Relaxed);
    leader.remove_user(&AuthenticatedCaller::local(0), "ann").await.unwrap();
    tokio::time::advance(2 * ACCESS_CONFIRMED_FOR).await;
    assert_eq!(renew().await, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(bench.get(kubeconfig).await.status, StatusCode::SERVICE_UNAVAILABLE);
    keyspace.replicates.store(true, Ordering::Relaxed);
    assert_eq!(renew().await, StatusCode::UNAUTHORIZED);
    assert_eq!(*bench.cluster.asked.lock().unwrap(), ["renew the token"]);
}
