//! The registry on the native API.

use revoada_core::access::token_digest;
use revoada_store::access::testing::add_user;
use revoada_store::access::{CallerApi, Credential};

use super::{TestRegistry, WholeAnswer, digest, request};

impl TestRegistry {
    /// Sends a request as the user whose token is its name, under a host name that loopback would refuse.
    async fn as_caller(&self, user: &str, line: &str) -> WholeAnswer {
        let credential = Credential::Token(token_digest(user));
        let caller = self
            .access
            .authenticate(credential, "10.0.0.9:1".into(), CallerApi::Https);
        let (caller, request) = (caller.await.unwrap(), request(line, &[("host", "db-1.lan:7200")], ""));
        WholeAnswer::of(self.registry.answer_caller(&caller, request).await).await
    }
}

#[tokio::test]
async fn a_caller_reads_and_mounts_only_what_its_roles_allow() {
    let test = TestRegistry::mirroring(&["docker.io"]).await;
    add_user(&test.access, "ana", "edit", "team").await.unwrap();
    add_user(&test.access, "bob", "view", "").await.unwrap();
    test.push("team/base", "1", "shared").await;
    test.push("other/base", "1", "private").await;
    for (user, line, status) in [
        ("ana", "GET /v2/team/base/manifests/1".to_owned(), 200),
        ("ana", "GET /v2/other/base/manifests/1".to_owned(), 403),
        ("ana", "GET /v2/other/base/tags/list".to_owned(), 403),
        ("ana", format!("HEAD /v2/other/base/blobs/{}", digest("private")), 403),
        ("bob", format!("GET /v2/other/base/blobs/{}", digest("private")), 200),
        ("bob", "POST /v2/other/base/blobs/uploads/".to_owned(), 403),
        ("bob", "GET /v2/docker.io/nginx/manifests/1".to_owned(), 403),
    ] {
        test.as_caller(user, &line).await.is(status);
    }
    let listed = test.as_caller("ana", "GET /v2/_catalog").await;
    assert_eq!(listed.json()["repositories"], serde_json::json!(["team/base"]));
    for (layer, from, status) in [
        ("shared", "", 201),
        ("private", "", 202),
        ("private", "other/base", 202),
    ] {
        let line = format!("POST /v2/team/shop/blobs/uploads/?mount={}&from={from}", digest(layer));
        test.as_caller("ana", &line).await.is(status);
    }
}
