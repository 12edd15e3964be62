//! Routes for users, tokens and `revoada can`.

use axum::Router;

use super::NativeFace;

pub(super) fn routes() -> Router<NativeFace> {
    Router::new()
}
