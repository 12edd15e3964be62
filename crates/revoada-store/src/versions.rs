//! The authors and the last versions of resources.

use std::sync::Arc;

use crate::backend::StoreBackend;

/// A backend that records who changes its resources.
pub trait ResourceVersions: Send + Sync {
    /// Returns the backend whose changes are recorded as those of `author`.
    fn backend_of(&self, author: &Arc<str>) -> Arc<dyn StoreBackend>;
}

/// A backend that records nothing.
pub struct WithoutVersions(pub Arc<dyn StoreBackend>);

impl ResourceVersions for WithoutVersions {
    fn backend_of(&self, _: &Arc<str>) -> Arc<dyn StoreBackend> {
        Arc::clone(&self.0)
    }
}
