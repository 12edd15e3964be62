//! Turns the template of a whole page into a response.

use askama::DynTemplate;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};

use crate::text;

/// Renders a whole page.
pub fn html(status: StatusCode, page: &dyn DynTemplate) -> Response {
    match page.dyn_render() {
        Ok(page) => (status, Html(text::visible(page))).into_response(),
        Err(error) => {
            tracing::error!(%error, "cannot render a page");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}
