//! The routes of jobs and Ingresses, and the replicas behind them.

mod records;
pub(crate) mod replicas;
pub(crate) mod routes;
mod sources;

pub use records::*;
pub use sources::routes_of_job;
