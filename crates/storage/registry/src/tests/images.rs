//! Pulls, manifests, lists and deletes.

use revoada_content::{ImageReference, NeededImage};
use serde_json::json;

use super::{TestRegistry, descriptor, digest, manifest};
use crate::manifest::{DOCKER_INDEX, MANIFEST_BYTES_MAX, OCI_INDEX, OCI_MANIFEST};

#[tokio::test]
async fn a_pushed_image_is_pulled_without_a_login_and_is_no_web_page() {
    let (test, page) = (TestRegistry::start().await, "<script>alert(1)</script>");
    let pushed = test.push("team/shop", "1", page).await;
    let by_digest = format!("manifests/{}", digest(&pushed)).replace(':', "%3A");
    for (path, bytes, media_type) in [
        ("manifests/1", pushed.as_str(), OCI_MANIFEST),
        (&by_digest, &pushed, OCI_MANIFEST),
        (&format!("blobs/{}", digest(page)), page, "application/octet-stream"),
    ] {
        for (method, body) in [("GET", bytes), ("HEAD", "")] {
            let answer = test
                .send(&format!("{method} /v2/team/shop/{path}"), &[], "")
                .await
                .is(200);
            assert_eq!(answer.0.body(), body);
            assert_eq!(answer.header("content-type"), media_type);
            assert_eq!(answer.header("content-length"), bytes.len().to_string());
            assert_eq!(answer.header("docker-content-digest"), digest(bytes).to_string());
            assert_eq!(answer.header("x-content-type-options"), "nosniff");
        }
    }
    let elsewhere = test.get(&format!("/v2/team/blobs/{}", digest(page))).await;
    elsewhere.fails(404, "BLOB_UNKNOWN", "team has no blob");
    let rebound = test.send("GET /v2/team/shop/manifests/1", &[("host", "page.example:5555")], "");
    rebound.await.fails(403, "DENIED", "use `localhost`");
}

#[tokio::test]
async fn a_range_selects_a_part_of_a_blob() {
    let test = TestRegistry::start().await;
    test.push_blob("shop", "0123456789").await;
    let line = format!("GET /v2/shop/blobs/{}", digest("0123456789"));
    for (range, status, body, part) in [
        ("bytes=2-4", 206, "234", "bytes 2-4/10"),
        ("bytes=7-", 206, "789", "bytes 7-9/10"),
        ("bytes=-2", 206, "89", "bytes 8-9/10"),
        ("bytes=8-18446744073709551615", 206, "89", "bytes 8-9/10"),
        ("bytes=0-1,4-5", 200, "0123456789", ""),
        ("bytes=10-", 416, "", "bytes */10"),
        ("bytes=5-2", 416, "", "bytes */10"),
    ] {
        let answer = test.send(&line, &[("range", range)], "").await.is(status);
        assert_eq!(answer.header("content-range"), part);
        assert!(status == 416 || answer.0.body() == body, "{answer:?}");
    }
}

#[tokio::test]
async fn a_name_outside_the_grammar_is_refused() {
    let test = TestRegistry::start().await;
    for name in [
        "..",
        "a/../b",
        "a..b",
        "a//b",
        "%2e%2e",
        "Shop",
        "a/",
        "-a",
        "a___b",
        "a.-b",
        &"a".repeat(256),
    ] {
        let answer = test
            .as_operator(&format!("POST /v2/{name}/blobs/uploads/"), &[], "")
            .await;
        answer.fails(400, "NAME_INVALID", "is not a valid repository name");
    }
    for name in ["a__b/c--d/e.f", "blobs/uploads", "a/manifests/tags", "token"] {
        test.push(name, "_1.0-a", "layer").await;
        test.get(&format!("/v2/{name}/manifests/_1.0-a")).await.is(200);
    }
    for tag in ["..", "a%00b", "a%2Fb", &"a".repeat(129)] {
        let answer = test.put_manifest("token", tag, &manifest("layer")).await;
        answer.fails(400, "MANIFEST_INVALID", "is not a tag");
    }
}

#[tokio::test]
async fn a_bad_manifest_is_refused_and_leaves_no_tag() {
    let test = TestRegistry::start().await;
    test.push("shop", "good", "layer").await;
    let with = |field: &str, value| {
        let mut manifest = manifest("layer");
        manifest[field] = value;
        manifest
    };
    let mut long_referrer = with("subject", descriptor("x"));
    long_referrer["annotations"] = json!({"a": "a".repeat(70_000)});
    let many: Vec<_> = (0..1_001).map(|layer| descriptor(&layer.to_string())).collect();
    for (manifest, reason) in [
        (json!([2]), "not a JSON object"),
        (with("schemaVersion", json!(1)), "schemaVersion is 1"),
        (
            with("mediaType", json!("text/html")),
            "is not an OCI or Docker manifest",
        ),
        (with("mediaType", json!(OCI_INDEX)), "an index has no config"),
        (with("manifests", json!([])), "only an index"),
        (with("config", json!(null)), "no config"),
        (
            with("layers", json!([{"digest": "sha256:1", "size": 1}])),
            "is not a digest",
        ),
        (
            with("layers", json!([{"digest": digest("layer"), "size": 4}])),
            "but it has 5",
        ),
        (with("layers", json!(many)), "more than 1000 parts"),
        (long_referrer, "KiB of annotations"),
    ] {
        let answer = test.put_manifest("shop", "bad", &manifest).await;
        answer.fails(400, "MANIFEST_INVALID", reason);
    }
    for manifest in [
        manifest("other"),
        json!({"schemaVersion": 2, "manifests": [descriptor("layer")]}),
    ] {
        let answer = test.put_manifest("shop", "bad", &manifest).await;
        answer.fails(400, "MANIFEST_BLOB_UNKNOWN", "push that first");
    }
    let (line, good) = ("PUT /v2/shop/manifests/bad", manifest("layer"));
    let mistyped = test.as_operator(line, &[("content-type", DOCKER_INDEX)], good.to_string());
    mistyped.await.fails(400, "MANIFEST_INVALID", "Content-Type");
    let huge = test.as_operator(line, &[], vec![b' '; MANIFEST_BYTES_MAX + 1]);
    huge.await.fails(413, "MANIFEST_INVALID", "4 MiB");
    let misnamed = test.put_manifest("shop", &digest("x").to_string(), &good).await;
    misnamed.fails(400, "DIGEST_INVALID", "");
    assert_eq!(test.get("/v2/shop/tags/list").await.json()["tags"], json!(["good"]));
}

#[tokio::test]
async fn lists_come_in_pages_and_follow_deletes() {
    let test = TestRegistry::start().await;
    for (name, tag) in [("shop", "c"), ("shop", "a"), ("shop", "b"), ("team/cart", "1")] {
        test.push(name, tag, "layer").await;
    }
    let first = test.get("/v2/shop/tags/list?n=2").await;
    assert_eq!(first.json(), json!({"name": "shop", "tags": ["a", "b"]}));
    assert_eq!(first.header("link"), "</v2/shop/tags/list?n=2&last=b>; rel=\"next\"");
    for (path, field, names, has_more) in [
        ("shop/tags/list?n=2&last=b", "tags", json!(["c"]), false),
        ("shop/tags/list?n=0", "tags", json!([]), false),
        ("_catalog?n=1", "repositories", json!(["shop"]), true),
        ("_catalog?n=1&last=shop", "repositories", json!(["team/cart"]), false),
    ] {
        let page = test.get(&format!("/v2/{path}")).await;
        assert_eq!(
            (&page.json()[field], !page.header("link").is_empty()),
            (&names, has_more)
        );
    }
    test.get("/v2/none/tags/list").await.fails(404, "NAME_UNKNOWN", "none");

    let by_digest = format!("manifests/{}", digest(&manifest("layer").to_string()));
    for part in ["manifests/a", &by_digest, &format!("blobs/{}", digest("layer"))] {
        let path = format!("/v2/shop/{part}");
        test.get(&path).await.is(200);
        test.as_operator(&format!("DELETE {path}"), &[], "").await.is(202);
        test.as_operator(&format!("DELETE {path}"), &[], "").await.is(404);
        test.get(&path).await.is(404);
    }
    assert_eq!(
        test.get("/v2/_catalog").await.json(),
        json!({"repositories": ["team/cart"]})
    );
}

#[tokio::test]
async fn referrers_are_listed_by_their_type() {
    let test = TestRegistry::start().await;
    let image = test.push("shop", "1", "layer").await;
    let mut plain = manifest("layer");
    plain["subject"] = descriptor(&image);
    let mut signature = plain.clone();
    (signature["artifactType"], signature["annotations"]) = (json!("a/b+json"), json!({"by": "me"}));
    for (tag, referrer) in [("plain", &plain), ("signature", &signature)] {
        let put = test.put_manifest("shop", tag, referrer).await.is(201);
        assert_eq!(put.header("oci-subject"), digest(&image).to_string());
    }
    let path = format!("/v2/shop/referrers/{}", digest(&image));
    let all = test.get(&path).await;
    assert_eq!(all.header("content-type"), OCI_INDEX);
    assert_eq!(all.json()["manifests"].as_array().unwrap().len(), 2);
    let filtered = test.get(&format!("{path}?artifactType=a/b+json")).await;
    let mut expected = descriptor(&signature.to_string());
    expected["mediaType"] = json!(OCI_MANIFEST);
    (expected["artifactType"], expected["annotations"]) = (json!("a/b+json"), json!({"by": "me"}));
    assert_eq!(filtered.json()["manifests"], json!([expected]));
    assert_eq!(filtered.header("oci-filters-applied"), "artifactType");
}

#[tokio::test]
async fn an_untrusted_node_gets_only_the_images_of_its_work() {
    let test = TestRegistry::start().await;
    let child = test.push("shop", "child", "layer").await;
    let other = test.push("shop", "other", "secret").await;
    test.push("cart", "1", "layer").await;
    let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [descriptor(&child)]});
    test.put_manifest("shop", "1", &index).await.is(201);
    let images = [NeededImage {
        repository: "shop".to_owned(),
        reference: ImageReference::Tag("1".to_owned()),
    }];
    let parts = [
        format!("GET /v2/shop/manifests/{}", digest(&index.to_string())),
        format!("GET /v2/shop/manifests/{}", digest(&child)),
        format!("GET /v2/shop/blobs/{}", digest("layer")),
    ];
    for line in &parts {
        test.as_work("edge", &images, line).await.is(200);
    }
    for line in [
        "GET /v2/shop/manifests/other",
        "GET /v2/shop/manifests/child",
        &format!("GET /v2/shop/manifests/{}", digest(&other)),
        &format!("HEAD /v2/shop/blobs/{}", digest("secret")),
        &format!("GET /v2/cart/blobs/{}", digest("layer")),
        &format!("GET /v2/shop/referrers/{}", digest(&child)),
        "GET /v2/shop/tags/list",
        "GET /v2/_catalog",
        "GET /v2/token",
        "POST /v2/shop/blobs/uploads/",
        "DELETE /v2/shop/manifests/1",
    ] {
        let answer = test.as_work("edge", &images, line).await;
        answer.fails(403, "DENIED", "edge is an untrusted node");
    }

    test.as_work("edge", &images, "HEAD /v2/shop/manifests/1").await.is(200);
    test.push("shop", "1", "newer").await;
    for line in &parts {
        test.as_work("edge", &images, line).await.is(200);
        test.as_work("another", &images, line).await.is(403);
        test.as_work("edge", &[], line).await.is(403);
    }
}

#[tokio::test]
async fn an_index_may_list_the_blobs_of_a_build_cache() {
    let test = TestRegistry::start().await;
    let mut parts = [descriptor("layer"), descriptor("{}")];
    parts[0]["mediaType"] = "application/vnd.oci.image.layer.v1.tar+gzip".into();
    parts[1]["mediaType"] = "application/vnd.buildkit.cacheconfig.v0".into();
    let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": parts});
    test.push_blob("shop", "layer").await;
    let early = test.put_manifest("shop", "cache", &index).await;
    early.fails(400, "MANIFEST_BLOB_UNKNOWN", "push that first");
    test.push_blob("shop", "{}").await;
    test.put_manifest("shop", "cache", &index).await.is(201);
}
