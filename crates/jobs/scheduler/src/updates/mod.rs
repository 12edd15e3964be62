//! Updates of jobs: which changes need new allocations, their deployments, and the way back.

pub(crate) mod changes;
pub(crate) mod compose;
pub(crate) mod deployments;
pub(crate) mod fallback;
pub(crate) mod recreate;
mod required_pulls;
pub(crate) mod start_first;
