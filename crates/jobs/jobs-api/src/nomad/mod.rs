//! The routes of Nomad's own API, and the scheduler's records in its JSON.

pub(crate) mod acl;
pub(crate) mod agent;
pub(crate) mod allocations;
pub(crate) mod client;
pub(crate) mod deployments;
mod dry_run;
pub(crate) mod event_stream;
mod event_text;
mod filter;
pub(crate) mod job_changes;
pub(crate) mod jobs;
mod listing;
pub(crate) mod namespaces;
pub(crate) mod nodes;
mod one_off;
mod render;
pub(crate) mod search;
pub(crate) mod submission;
pub(crate) mod variables;
