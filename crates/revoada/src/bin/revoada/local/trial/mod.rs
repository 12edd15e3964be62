//! The cluster that `up` made in one folder: where its parts are, which processes are its nodes.
//!
//! ```text
//! DIR/cluster.json            the record of `up`: names, addresses, arguments; written last, so a folder that has it is complete
//! DIR/genesis.json            the cluster file: the declaration and the initial members' keys
//! DIR/token                   the operator's token (0600); the cluster file has its digest
//! DIR/up.lock                 held while an `up` runs
//! DIR/nodes/NAME/             config.yaml, node.key, node.pid, node.log, control.sock, http.crt, the node's data
//! DIR/nodes/.removed/         folders of removed nodes, until `down --purge`
//! ```
//!
//! Everything here a person can do by hand: a node is `revoada node --config DIR/nodes/NAME/config.yaml`. Rejected: a
//! supervisor that stays and restarts nodes. A cluster that keeps its topology without one is the point.

pub mod config;
pub mod folder;
pub mod jobs;
pub mod lock;
pub mod make;
pub mod members;
pub mod record;
pub mod registry;
pub mod start;
