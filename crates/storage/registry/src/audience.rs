//! The senders of requests, and the tags that the untrusted ones were served.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use revoada_content::{ImageDigest, ImageReference, NeededImage};
use revoada_store::access::AuthenticatedCaller;
use tokio::time::Instant;

use crate::limits::{SERVED_TAG_KEPT_FOR, SERVED_TAGS_MAX};
use crate::{RegistryCode, RegistryError};

/// The sender of a request.
#[derive(Clone, Copy)]
pub(crate) enum RegistryAudience<'a> {
    /// Root or the node's user on this node's loopback, at this address.
    Local(&'a Arc<str>),
    /// A user whom the native API has authenticated.
    Caller(&'a AuthenticatedCaller),
    /// An untrusted node.
    Work(UntrustedWork<'a>),
}

/// An untrusted node, and the images of its work.
#[derive(Clone, Copy)]
pub struct UntrustedWork<'a> {
    pub node: &'a str,
    pub images: &'a [NeededImage],
}

impl UntrustedWork<'_> {
    /// Makes a refusal. `what` completes "the node …".
    pub fn refusal(&self, what: &str) -> RegistryError {
        let why = format!("{} is an untrusted node, which {what}: use a trusted node", self.node);
        RegistryError::new(RegistryCode::Denied, why)
    }
}

/// The manifest that an untrusted node was given for a tag.
struct ServedTag {
    node: String,
    image: NeededImage,
    digest: ImageDigest,
    at: Instant,
}

/// The recent answers about tags, the oldest first.
#[derive(Default)]
pub struct ServedTags(Mutex<VecDeque<ServedTag>>);

impl ServedTags {
    pub fn remember(&self, node: &str, repository: String, reference: ImageReference, digest: ImageDigest) {
        let (node, image, at) = (node.to_owned(), NeededImage { repository, reference }, Instant::now());
        let mut served = self.0.lock();
        served.retain(|old| old.digest != digest || old.node != node || old.image != image);
        if served.len() == SERVED_TAGS_MAX {
            served.pop_front();
        }
        served.push_back(ServedTag {
            node,
            image,
            digest,
            at,
        });
    }

    /// Returns the manifests that a node was given for those tags of a repository that its work still names, the newest first.
    pub fn of(&self, work: UntrustedWork<'_>, repository: &str) -> Vec<ImageReference> {
        let served = self.0.lock();
        let recent = served
            .iter()
            .rev()
            .take_while(|tag| tag.at.elapsed() < SERVED_TAG_KEPT_FOR);
        recent
            .filter(|tag| {
                tag.node == work.node && tag.image.repository == repository && work.images.contains(&tag.image)
            })
            .map(|tag| ImageReference::Digest(tag.digest))
            .collect()
    }
}
