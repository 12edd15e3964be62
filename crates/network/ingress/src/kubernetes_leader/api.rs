//! The API of Kubernetes, as the leader of the ingress needs it.

use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::BoxStream;
use serde_json::Value;

use crate::kubernetes::KubernetesObjectMap;

/// A write has been refused, or its outcome is unknown.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct KubernetesWriteFailed(pub Box<dyn std::error::Error + Send + Sync>);

/// An administrator's client of Kubernetes.
#[async_trait]
pub trait KubernetesApi: Send + Sync {
    /// Follows the collection at `path`, and passes each object through `trim`. It never ends.
    ///
    /// To ensure correctness, each item is the whole collection, and the first one is not older than the call.
    fn watch(&self, path: &str, trim: fn(Value) -> Value) -> BoxStream<'static, Arc<KubernetesObjectMap>>;

    /// Creates an object in the collection at `path`.
    async fn create(&self, path: &str, object: &Value) -> Result<(), KubernetesWriteFailed>;

    /// Applies a merge patch (RFC 7396).
    async fn patch(&self, path: &str, change: &Value) -> Result<(), KubernetesWriteFailed>;

    /// Writes the ValidatingAdmissionPolicy for Services with this name. `rules` has its `variables` and `validations`, in
    /// which `variables.isAdmin` is true for an administrator.
    async fn restrict_services(&self, name: &str, rules: &Value) -> Result<(), KubernetesWriteFailed>;

    /// Records a warning as an Event of an object. Repeating the call is cheap, and makes no second Event.
    async fn warn(&self, object: &Value, reason: &str, message: &str);
}
