//! The time until `revoada upgrade finish`. A node of 0.8.0 cannot read a table with a matcher or a middleware that it does not
//! know, and would keep an outdated one. So such routes stay closed as they are in that version.

use crate::middleware::Middleware;
use crate::route::HttpRoute;

pub(super) const NOT_FINISHED: &str = "it needs a finished upgrade of the cluster: run `revoada upgrade finish`";

/// Returns the reason to close a route whose middlewares 0.8.0 does not know.
pub(super) fn obstacle(route: &HttpRoute) -> Option<String> {
    let is_known = |step: &Middleware| match step {
        Middleware::RedirectScheme { .. }
        | Middleware::RedirectRegex { .. }
        | Middleware::Headers { .. }
        | Middleware::StripPrefix(_)
        | Middleware::AddPrefix(_)
        | Middleware::BasicAuth { .. }
        | Middleware::AllowList(_) => true,
        Middleware::ForwardAuth { server, .. } => server.dialect.is_default(),
        _ => false,
    };
    (!route.middlewares.iter().all(is_known)).then(|| NOT_FINISHED.to_owned())
}
