//! The style sheet, the script and the icon, which are part of the program.
//!
//! Their URLs carry a digest, so a browser keeps them for good and still gets the new ones after an upgrade. Rejected:
//! putting them into each page, which a strict content security policy forbids.

use std::sync::LazyLock;

use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};

const STYLE: &str = include_str!("../assets/page.css");
const SCRIPT: &str = include_str!("../assets/page.js");
const ICON: &str = include_str!("../assets/icon.svg");

/// Returns the digest of all assets.
pub fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let digest = blake3::hash([STYLE, SCRIPT, ICON].concat().as_bytes());
        digest.to_hex()[..12].to_owned()
    });
    &VERSION
}

/// Returns the asset at a path, if there is one.
pub fn at(path: &str) -> Option<Response> {
    let (media_type, content) = match path {
        "/ui/page.css" => ("text/css; charset=utf-8", STYLE),
        "/ui/page.js" => ("text/javascript; charset=utf-8", SCRIPT),
        "/ui/icon.svg" => ("image/svg+xml", ICON),
        _ => return None,
    };
    let headers = [
        (CONTENT_TYPE, media_type),
        (CACHE_CONTROL, "max-age=31536000, immutable"),
    ];
    Some((headers, content).into_response())
}
