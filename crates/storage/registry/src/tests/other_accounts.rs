//! The other accounts of a machine, on loopback.

use revoada_store::access::testing::add_user;

use super::{TestRegistry, WholeAnswer, basic, digest, request};

#[tokio::test]
async fn another_account_logs_in_and_gets_only_what_its_roles_allow() {
    let test = TestRegistry::start().await;
    add_user(&test.access, "ana", "edit", "team").await.unwrap();
    test.push("team/shop", "1", "layer").await;
    test.push("finance/payroll", "1", "source").await;
    let send = async |line: &str, password: &str| {
        let login = basic("revoada", password);
        let request = request(line, &[("authorization", &login)], "");
        WholeAnswer::of(test.registry.answer_other_account("127.0.0.1:1".into(), request).await).await
    };
    let blob = format!("blobs/{}", digest("source"));
    for part in ["manifests/1", "tags/list", blob.as_str()] {
        let line = format!("GET /v2/finance/payroll/{part}");
        let anonymous = send(&line, "").await.fails(401, "UNAUTHORIZED", "revoada login");
        assert!(anonymous.header("www-authenticate").ends_with("payroll:pull\""));
        send(&line, "wrong").await.is(401);
        send(&line, "ana").await.is(403);
    }
    send("GET /v2/team/shop/manifests/1", "ana").await.is(200);
    send("GET /v2/_catalog", "").await.is(401);
    let catalog = send("GET /v2/_catalog", "ana").await.json();
    assert_eq!(catalog["repositories"], serde_json::json!(["team/shop"]));
    // A mount that is not allowed begins an ordinary upload.
    let source = digest("source");
    let mount = format!("POST /v2/team/shop/blobs/uploads/?mount={source}&from=finance/payroll");
    send(&mount, "ana").await.is(202);
}
