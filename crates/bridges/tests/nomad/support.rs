//! Small jobs, and backends for them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use revoada_bridges::nomad::{NomadConfig, NomadHttpBackend};
use revoada_core::resource::{Resource, ResourceFormat};
use revoada_store::conformance::ResourceDialect;
use revoada_store::{ApplyRequest, ReadOptions, StoreBackend, StoreError, WatchEvent, WatchStream};
use test_machines::until;

use crate::agent::Agent;

/// Time limit for anything that a test waits for.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Dialect of the conformance suite for Nomad. Its jobs wait to be dispatched, so nothing happens by itself.
pub const DIALECT: ResourceDialect = ResourceDialect {
    resource: labelled,
    value: |there| there.content["spec"]["Meta"]["value"].as_str().map(str::to_owned),
    holds: |there, applied| {
        let same = |field: &str| there.content[field] == applied.content[field];
        same("kind") && same("metadata") && same("spec")
    },
    quiet: true,
};

/// A job in Nomad's language, with two instances.
pub const WEB: &str = r#"
kind: Job
metadata: { name: web }
spec: |
  job "web" {
    type = "batch"
    group "all" {
      count = 2
      task "serve" {
        driver = "exec"
        config { command = "/bin/serve" }
      }
    }
  }
"#;

fn labelled(name: &str, value: &str, tier: &str) -> Resource {
    parsed(&format!(
        r#"
kind: Job
metadata: {{ name: {name}, namespace: default, labels: {{ tier: {tier} }} }}
spec:
  Type: batch
  ParameterizedJob: {{}}
  Meta: {{ value: "{value}" }}
  TaskGroups:
    - Name: all
      Tasks:
        - Name: one
          Driver: raw_exec
          Config: {{ command: "true" }}
"#
    ))
}

/// Returns a small job.
pub fn job(name: &str, value: &str) -> Resource {
    labelled(name, value, "none")
}

pub fn parsed(document: &str) -> Resource {
    Resource::parse(Bytes::copy_from_slice(document.as_bytes()), ResourceFormat::Yaml).unwrap()
}

pub fn value_of(resource: &Resource) -> String {
    (DIALECT.value)(resource).unwrap()
}

/// Returns a configuration that waits for the first complete read.
pub fn config(agent: &Agent) -> NomadConfig {
    NomadConfig {
        patient: false,
        patience: PATIENCE,
        ..NomadConfig::at(agent.url())
    }
}

pub async fn backend(agent: &Agent) -> Arc<NomadHttpBackend> {
    Arc::new(NomadHttpBackend::open(config(agent)).await.unwrap())
}

/// Applies a resource, and returns its revision.
pub async fn apply(backend: &dyn StoreBackend, resource: Resource) -> Result<u64, StoreError> {
    let applied = backend.apply(ApplyRequest::one(resource)).await?;
    Ok(applied[0].revision)
}

/// Waits until a job has this value; returns its revision.
pub async fn has(backend: &dyn StoreBackend, name: &str, value: &str) -> u64 {
    let reference = job(name, "").reference;
    until("the backend has the value", PATIENCE, async || {
        let got = backend.get(&reference, ReadOptions::LINEARIZABLE).await.ok()?;
        (value_of(&got.resource) == value).then_some(got.revision)
    })
    .await
}

pub async fn next(watch: &mut WatchStream) -> WatchEvent {
    let next = tokio::time::timeout(PATIENCE, futures::StreamExt::next(watch)).await;
    next.expect("a watch tells nothing").unwrap().unwrap()
}
