//! Common parts of the tests of this bridge: a host, a backend on it, and ways to wait.

mod host;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use revoada_bridges::systemd::{SystemdBus, SystemdConfig, SystemdDbusBackend};
use revoada_core::resource::{Resource, ResourceFormat, ResourceRef};
use revoada_store::{
    ApplyRequest, ApplyResult, KindFilter, ReadOptions, StoreBackend as _, StoreError, StoredResource, WatchRequest,
};

pub use host::Host;

/// Time limit for anything that a test waits for.
pub const PATIENCE: Duration = Duration::from_secs(120);

impl Host {
    /// Returns the configuration of a backend for this host.
    pub fn config(&self) -> SystemdConfig {
        SystemdConfig {
            folder: Some(self.units()),
            patient: false,
            ..SystemdConfig::on(SystemdBus::At(self.address()))
        }
    }

    /// Opens a backend on this host.
    pub async fn backend(&self) -> Arc<SystemdDbusBackend> {
        Arc::new(SystemdDbusBackend::open(self.config()).await.unwrap())
    }
}

/// Parses a resource of this bridge from YAML without its `apiVersion`.
pub fn unit(document: &str) -> Resource {
    let document = format!("apiVersion: systemd.revoada.dev/v1\n{document}");
    Resource::parse(document.into_bytes().into(), ResourceFormat::Yaml).unwrap()
}

/// Returns a service that runs this command, with more lines in its section.
pub fn service(name: &str, command: &str, more: &str) -> Resource {
    unit(&format!(
        "kind: Service\nmetadata: {{name: {name}}}\nspec:\n  active: true\n  unit: |\n    [Service]\n    ExecStart={command}\n{}",
        more.lines().map(|line| format!("    {line}\n")).collect::<String>()
    ))
}

/// Returns the address of a unit by its kind and name.
pub fn address(kind: &str, name: &str) -> ResourceRef {
    ResourceRef {
        group: "systemd.revoada.dev".to_owned(),
        kind: kind.to_owned(),
        namespace: String::new(),
        name: name.to_owned(),
    }
}

/// Applies one resource.
pub async fn apply(backend: &SystemdDbusBackend, resource: Resource) -> Result<ApplyResult, StoreError> {
    let applied = backend.apply(ApplyRequest::one(resource)).await?;
    Ok(applied.into_iter().next().unwrap())
}

/// Reads one resource.
pub async fn get(backend: &SystemdDbusBackend, kind: &str, name: &str) -> StoredResource {
    backend
        .get(&address(kind, name), ReadOptions::LINEARIZABLE)
        .await
        .unwrap()
}

/// Waits until `is_so` accepts the document of a unit; fails with the last one.
pub async fn until(
    backend: &SystemdDbusBackend,
    kind: &str,
    name: &str,
    is_so: impl Fn(&serde_json::Value) -> bool,
) -> StoredResource {
    let request = WatchRequest {
        name: Some(name.to_owned()),
        ..WatchRequest::of(KindFilter::of("systemd.revoada.dev", kind))
    };
    let mut watch = backend.watch(request).await.unwrap();
    let mut last = None;
    let looking = async {
        while let Some(event) = watch.next().await {
            let event = event.unwrap();
            if let Some(got) = event.object() {
                last = Some(got.clone());
                if event.name() != "deleted" && is_so(&got.resource.content) {
                    return;
                }
            }
        }
    };
    let found = tokio::time::timeout(PATIENCE, looking).await;
    let last = last.unwrap_or_else(|| panic!("there is no {kind} {name}"));
    assert!(found.is_ok(), "{kind} {name} is still {:#}", last.resource.content);
    last
}
