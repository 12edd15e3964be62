//! The state that the handlers of requests share.

use revoada_content::ContentService;
use revoada_store::access::AccessControl;
use revoada_store::audit::AuditTrail;
use tokio::sync::Semaphore;

use crate::audience::ServedTags;
use crate::engine_login::EngineLogins;
use crate::mirror::RegistryMirror;
use crate::uploads::OpenUploads;

/// The state that all requests share.
pub(crate) struct RegistryState {
    pub content: ContentService,
    pub access: AccessControl,
    pub audit: AuditTrail,
    pub engine_logins: EngineLogins,
    pub mirror: RegistryMirror,
    pub uploads: OpenUploads,
    pub manifest_turns: Semaphore,
    pub served_tags: ServedTags,
}

impl RegistryState {
    /// Returns true if a name belongs to the cluster's own repositories.
    pub fn is_own(&self, name: &str) -> bool {
        matches!(self.mirror.resolve(name, None), Ok(None))
    }
}
