//! Data on nodes: volumes, host paths, and their moves and backups. `mirrors` has the mirrored volumes.

pub(crate) mod backup_paths;
pub(crate) mod backup_records;
pub(crate) mod backup_skips;
pub(crate) mod backups;
pub(crate) mod bound;
pub(crate) mod commands;
pub(crate) mod creation;
pub(crate) mod data_claims;
pub(crate) mod former_claims;
pub(crate) mod host_paths;
pub(crate) mod job_copies;
pub(crate) mod job_restores;
pub(crate) mod job_volumes;
pub(crate) mod path_survey;
pub(crate) mod placement;
pub(crate) mod records;
pub(crate) mod relative;
pub(crate) mod replaced;
pub(crate) mod reports;
pub(crate) mod shares;
pub(crate) mod system_paths;
pub(crate) mod transfer_records;
pub(crate) mod transfers;
