//! Existing etcd clusters: import of a snapshot, live migration, and a backend that stores resources in one.

mod backend;
mod client;
mod connect;
mod contents;
mod copy;
mod file;
mod follow;
mod layout;
mod members;
mod peer;
mod refusal;

pub use backend::{EtcdBackend, EtcdConfig, OpenEtcdError, TooOld};
pub use client::{
    EtcdAuthSummary, EtcdCallError, EtcdClient, EtcdRangePage, EtcdSnapshotDownload, KeyChange, KeyCondition, LeaseTime,
};
pub use connect::{EtcdAddress, EtcdChannel, EtcdConnectError};
pub use copy::{CopyError, CopyPassResult, CopyRecord, EtcdCopy, RECORD_PREFIX};
pub use file::{EtcdFileUsers, EtcdSnapshotSummary, FileError, SnapshotFile};
pub use peer::EtcdPeer;
