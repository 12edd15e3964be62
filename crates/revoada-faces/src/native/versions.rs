//! Routes for the last versions of resources, and for undoing a change.

use axum::Router;

use super::NativeFace;

pub(super) fn routes() -> Router<NativeFace> {
    Router::new()
}
