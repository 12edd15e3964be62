//! The protocol, on the content of a cluster of one node.

mod api_callers;
mod images;
mod logins;
mod other_accounts;
mod uploads;

use std::sync::Arc;

use axum::body::Body;
use axum::http::{Request, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use revoada_content::{ContentService, ImageDigest, NeededImage};
use revoada_core::declaration::ContentStrategy;
use revoada_net::proxy_settings::ProxySettings;
use revoada_store::MemoryKeyspace;
use revoada_store::access::AccessControl;
use revoada_store::access::testing::{OPERATOR_TOKEN, TestNode};
use revoada_store::audit::{AuditLog, AuditTrail};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::manifest::OCI_MANIFEST;
use crate::{ImageRegistry, RegistrySettings};

/// A registry whose blobs have at most 1 MiB. It mirrors registries on which no test may call.
struct TestRegistry {
    registry: ImageRegistry,
    content: ContentService,
    access: AccessControl,
    log: AuditLog,
    folder: TempDir,
}

/// An answer with all of its body.
#[derive(Debug)]
struct WholeAnswer(Response<Bytes>);

impl WholeAnswer {
    async fn of(response: Response<Body>) -> Self {
        let (head, body) = response.into_parts();
        Self(Response::from_parts(head, body.collect().await.unwrap().to_bytes()))
    }

    #[track_caller]
    fn is(self, status: u16) -> Self {
        assert_eq!(self.0.status(), status, "{self:?}");
        self
    }

    #[track_caller]
    fn fails(self, status: u16, code: &str, reason: &str) -> Self {
        let error = &self.json()["errors"][0];
        assert!(
            error["code"] == code && error["message"].as_str().unwrap().contains(reason),
            "{self:?}"
        );
        self.is(status)
    }

    fn header(&self, name: &str) -> &str {
        self.0.headers().get(name).map_or("", |value| value.to_str().unwrap())
    }

    fn json(&self) -> Value {
        serde_json::from_slice(self.0.body()).unwrap_or_default()
    }
}

/// Makes a request of `METHOD PATH`.
fn request(line: &str, headers: &[(&str, &str)], body: impl Into<Body>) -> Request<Body> {
    let (method, path) = line.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(path);
    let request = headers
        .iter()
        .fold(request, |request, (name, value)| request.header(*name, *value));
    request.body(body.into()).unwrap()
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

fn descriptor(bytes: &str) -> Value {
    json!({"mediaType": "text/html", "digest": digest(bytes), "size": bytes.len()})
}

fn digest(bytes: &str) -> ImageDigest {
    ImageDigest::of(bytes.as_bytes())
}

/// Returns the manifest of an image with this layer.
fn manifest(layer: &str) -> Value {
    json!({"schemaVersion": 2, "mediaType": OCI_MANIFEST, "config": descriptor("{}"), "layers": [descriptor(layer)]})
}

impl TestRegistry {
    async fn start() -> Self {
        Self::mirroring(&[]).await
    }

    async fn mirroring(upstreams: &[&str]) -> Self {
        let (folder, keyspace) = (tempfile::tempdir().unwrap(), Arc::new(MemoryKeyspace::new()));
        let strategy = ContentStrategy {
            blob_mib_max: 1,
            upstreams: upstreams.iter().map(|name| (*name).to_owned()).collect(),
            ..ContentStrategy::default()
        };
        let content = ContentService::alone(folder.path().join("content"), strategy, keyspace.clone());
        let content = content.await.unwrap();
        let access = AccessControl::new(keyspace, Arc::new(TestNode::default()), None);
        let log = AuditLog::open(folder.path().join("audit.log"), Arc::new(|| 0)).unwrap();
        let registry = ImageRegistry::new(RegistrySettings {
            content: content.clone(),
            access: access.clone(),
            audit: AuditTrail::new(log.clone(), &access),
            proxies: ProxySettings::default(),
        });
        Self {
            registry,
            content,
            access,
            log,
            folder,
        }
    }

    async fn send(&self, line: &str, headers: &[(&str, &str)], body: impl Into<Body>) -> WholeAnswer {
        let answer = self.registry.answer("127.0.0.1:1".into(), request(line, headers, body));
        WholeAnswer::of(answer.await).await
    }

    /// Sends `GET` without a login.
    async fn get(&self, path: &str) -> WholeAnswer {
        self.send(&format!("GET {path}"), &[], "").await
    }

    async fn as_user(&self, token: &str, line: &str, body: impl Into<Body>) -> WholeAnswer {
        self.send(line, &[("authorization", &basic("revoada", token))], body)
            .await
    }

    async fn as_operator(&self, line: &str, headers: &[(&str, &str)], body: impl Into<Body>) -> WholeAnswer {
        let login = basic("revoada", OPERATOR_TOKEN);
        self.send(line, &[headers, &[("authorization", &login)]].concat(), body)
            .await
    }

    async fn as_work(&self, node: &str, images: &[NeededImage], line: &str) -> WholeAnswer {
        let request = request(line, &[("authorization", &basic("revoada", OPERATOR_TOKEN))], "");
        WholeAnswer::of(self.registry.answer_for_work(node, images, request).await).await
    }

    async fn push_blob(&self, name: &str, bytes: &str) {
        let line = format!("POST /v2/{name}/blobs/uploads/?digest={}", digest(bytes));
        self.as_operator(&line, &[], bytes.to_owned()).await.is(201);
    }

    async fn put_manifest(&self, name: &str, reference: &str, manifest: &Value) -> WholeAnswer {
        let line = format!("PUT /v2/{name}/manifests/{reference}");
        self.as_operator(&line, &[], manifest.to_string()).await
    }

    /// Pushes an image, and returns its manifest.
    async fn push(&self, name: &str, tag: &str, layer: &str) -> String {
        self.push_blob(name, "{}").await;
        self.push_blob(name, layer).await;
        self.put_manifest(name, tag, &manifest(layer)).await.is(201);
        manifest(layer).to_string()
    }

    /// Begins an upload to `shop`, and returns its address.
    async fn begin(&self) -> String {
        let begun = self.as_operator("POST /v2/shop/blobs/uploads/", &[], "").await;
        begun.is(202).header("location").to_owned()
    }
}
