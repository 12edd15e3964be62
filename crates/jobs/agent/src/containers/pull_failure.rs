//! The reasons why a pull fails, from the engine's message, and the advice for each.
//!
//! The advice doubts the image's name only if the registry has answered that it lacks the image, or has refused the login.
//! Those words also occur in messages about other failures, so the other failures are recognized first.

use super::engine::EngineCallError;
use super::sources::ImageSource;
use crate::driver::TaskSetupError;

/// Phrases of podman about its `policy.json` and its `registries.conf`.
const FORBIDDEN: &[&str] = &["source image rejected", "rejected by policy", "is blocked in"];
/// Phrases about the status 429.
const RATE_LIMITED: &[&str] = &["toomanyrequests", "too many requests", "rate limit", "statuscode: 429"];
/// Phrases of Docker's two image stores, and of podman, about an image that lacks a platform.
const WRONG_PLATFORM: &[&str] = &[
    "no matching manifest for",
    "no match for platform",
    "the specified platform",
    "cannot be used on this platform",
    "no image found in manifest list",
    "no image found in image index",
];
/// Phrases about the way to the registry, the machine itself, a single layer, or an outage behind the cluster's mirror.
const UNRELATED: &[&str] = &[
    "dial tcp",
    "x509:",
    "tls:",
    "proxyconnect",
    "proxy authentication",
    "permission denied",
    "error getting credentials",
    "authorization denied by plugin",
    "internal server error",
    "bad gateway",
    "service unavailable",
    "gateway timeout",
    "blob unknown",
    "reading blob",
    "fetching blob",
    "image configuration",
    "httpreadseeker",
    "until it is back",
];
/// The error codes of the distribution protocol for an image that does not exist, and the bare status.
const MISSING: &[&str] = &["manifest unknown", "name unknown", "not found: manifest"];
/// Phrases that mean the same if the message ends in "not found", or has the status 404.
const MANIFEST_REQUESTS: &[&str] = &[
    "manifest for ",
    "reading manifest",
    "failed to resolve reference",
    "unknown: artifact",
    "unknown: repository",
];
/// Phrases about a login that is refused or needed.
const DENIED: &[&str] = &[
    "denied: ",
    "access denied",
    "is denied",
    "unauthorized",
    "authentication required",
    "authorization failed",
    "no basic auth credentials",
    "invalid username",
    "403 forbidden",
    "403 (forbidden)",
];

/// The reason of a failed pull, as far as the engine's words show it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PullRefusal {
    /// The registry does not know the image.
    Missing,
    /// The registry refuses the login, or wants one. Many registries answer so for images that do not exist.
    Denied,
    /// The registry limits the number of pulls.
    RateLimited,
    /// The image exists, but not for the platform.
    WrongPlatform,
    /// The machine's own rules exclude the image.
    Forbidden,
    DiskFull,
    Other,
}

impl PullRefusal {
    pub fn of(error: &EngineCallError) -> Self {
        // Names of images and URLs may contain any word.
        let message = error.message.to_lowercase();
        let words = message
            .split(' ')
            .map(|word| if word.contains('/') { "_" } else { word });
        let message = words.collect::<Vec<_>>().join(" ");
        let has = |phrases: &[&str]| phrases.iter().any(|phrase| message.contains(phrase));
        let is_absent = message.ends_with("not found") || has(&["statuscode: 404"]);
        if has(&["no space left", "disk quota exceeded"]) {
            Self::DiskFull
        } else if has(FORBIDDEN) {
            Self::Forbidden
        } else if has(RATE_LIMITED) {
            Self::RateLimited
        } else if has(WRONG_PLATFORM) {
            Self::WrongPlatform
        } else if has(UNRELATED) {
            Self::Other
        } else if has(MISSING) || (is_absent && has(MANIFEST_REQUESTS) && !has(&["failed to authorize"])) {
            Self::Missing
        } else if has(DENIED) {
            Self::Denied
        } else {
            Self::Other
        }
    }
}

/// Returns the error of a task whose pull for a platform, such as `linux/arm64`, has failed.
pub(super) fn pull_failure(source: &ImageSource, platform: &str, error: &EngineCallError) -> TaskSetupError {
    let (refusal, registry) = (PullRefusal::of(error), &source.name.registry);
    let advice = match refusal {
        _ if source.name.is_id() => {
            "this node has no image with that id, or pulled it with other credentials; use REGISTRY/NAME:TAG".to_owned()
        }
        PullRefusal::Missing if source.is_own() => {
            "the image does not exist; check its name and tag, or push it".to_owned()
        }
        PullRefusal::Missing => "the image does not exist; check its name and tag".to_owned(),
        PullRefusal::RateLimited => format!(
            "the rate limit of {registry} is reached; wait, log in to it on the node, or let the cluster mirror it"
        ),
        PullRefusal::WrongPlatform => format!(
            "the image has no build for {platform}; build it for that platform, or run it on nodes of another architecture"
        ),
        PullRefusal::Forbidden => {
            "podman's signature policy or list of blocked registries on this node forbids the image; see \
             /etc/containers"
                .to_owned()
        }
        PullRefusal::DiskFull => "the node's disk is full; free some space, for example by pruning images".to_owned(),
        PullRefusal::Denied | PullRefusal::Other if source.is_own() => {
            "the cluster's registry did not serve it to this node; see `revoada status`".to_owned()
        }
        PullRefusal::Denied => format!(
            "the image does not exist or is private; check its name, and add an auth block or log in to {registry} on the node"
        ),
        PullRefusal::Other if registry == "localhost" => {
            "this node does not have the image; build or load it there".to_owned()
        }
        PullRefusal::Other => format!("check the node's connection to {registry}"),
    };
    TaskSetupError {
        message: format!("Failed to pull `{}`: {advice} ({error})", source.name.given),
        is_recoverable: !matches!(
            refusal,
            PullRefusal::Missing | PullRefusal::WrongPlatform | PullRefusal::Forbidden
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::images::ImageName;
    use super::PullRefusal::{Denied, DiskFull, Forbidden, Missing, Other, RateLimited, WrongPlatform};
    use super::*;

    #[test]
    fn only_an_unknown_image_and_a_refused_login_cast_doubt_on_the_name() {
        let source = ImageSource::of(ImageName::parse("r.test/app:1").unwrap(), None);
        #[rustfmt::skip]
        let cases = [
            (Missing, "manifest for r.test/app:1 not found: manifest unknown: manifest unknown"),
            (Missing, "failed to resolve reference \"r.test/app:1\": r.test/app:1: not found"),
            (Missing, "initializing source docker://r.test/app:1: reading manifest 1 in r.test/app: StatusCode: 404, \"\""),
            (Denied, "pull access denied for app, repository does not exist or may require 'docker login'"),
            (Denied, "unable to retrieve auth token: invalid username/password: unauthorized: incorrect password"),
            (RateLimited, "toomanyrequests: You have reached your unauthenticated pull rate limit."),
            (RateLimited, "failed to authorize: unexpected status from GET request: 429 Too Many Requests"),
            (WrongPlatform, "no matching manifest for linux/arm64/v8 in the manifest list entries: no match for platform in manifest: not found"),
            (WrongPlatform, "choosing an image from manifest list: no image found in image index for architecture \"arm64\""),
            (Forbidden, "Source image rejected: A signature was required, but no signature exists"),
            (Forbidden, "initializing source docker://r.test/app:1: registry r.test is blocked in /etc/containers/registries.conf"),
            (DiskFull, "write /var/lib/docker/tmp/GetImageBlob1: no space left on device"),
            (Other, "failed to authorize: failed to fetch anonymous token: 503 Service Unavailable"),
            (Other, "Get \"https://r.test/v2/\": Proxy Authentication Required"),
            (Other, "initializing source docker://r.test/unauthorized:1: unexpected EOF"),
            (Other, "failed to copy: httpReadSeeker: failed open: content at https://r.test/blob not found: not found"),
            (Other, "open /var/lib/containers/storage/lock: permission denied: try again"),
        ];
        for (expected, message) in cases {
            let error = EngineCallError {
                message: message.to_owned(),
                is_timeout: false,
            };
            assert_eq!(PullRefusal::of(&error), expected, "{message}");
            let event = pull_failure(&source, "linux/arm64", &error).message;
            assert_eq!(
                event.contains("its name"),
                matches!(expected, Missing | Denied),
                "{event}"
            );
            assert_eq!(event.contains("rate limit of"), expected == RateLimited, "{event}");
            assert_eq!(event.contains("no build for linux/arm64"), expected == WrongPlatform);
        }
    }
}
