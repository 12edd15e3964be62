//! The routes of jobs and Ingresses, and the replicas behind them.

mod closures;
mod middlewares;
mod records;
pub(crate) mod replicas;
pub(crate) mod routes;
mod sources;

pub use closures::RouteChecks;
pub use middlewares::{CLOSE_ROUTES_ADVICE, MiddlewareFile, SharedMiddleware};
pub use records::*;
pub use sources::{named_middlewares, routes_of_job};
