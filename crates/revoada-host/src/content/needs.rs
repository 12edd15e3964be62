//! The images that the cluster's work names.
#![allow(unused)] // STUB

use async_trait::async_trait;
use revoada_content::{ContentError, ContentNeeds, NeededImage};

use super::ContentSurroundings;

pub(super) struct DeclaredImages {}

impl DeclaredImages {
    pub fn new(node: &ContentSurroundings<'_>) -> Self {
        Self {}
    }
}

#[async_trait]
impl ContentNeeds for DeclaredImages {
    async fn images(&self) -> Result<Vec<NeededImage>, ContentError> {
        Ok(Vec::new())
    }
}
