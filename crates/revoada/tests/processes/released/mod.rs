//! Compatibility with released versions: their stored files, and clusters that mix them with the program under test.
//!
//! The archives in `tests/released` were written by the released programs. Rejected: files that a test writes in an old
//! format by itself, which prove that two of our functions agree and nothing about what users have.
//!
//! The folder of each version has these files:
//!
//! - `cluster.tar.gz`: the folder of `revoada up`, five nodes with the etcd API: resources, keys at old revisions, a
//!   lease, users and roles, checkpoints, a replaced voter.
//! - `member.tar.gz`: the data-dir of a member that was started by etcd's flags.
//! - `folder-cluster.tar.gz`: a cluster of one node whose backend is a folder.
//! - `cluster.snap`, `chain.bin`, `chain.trust`: a snapshot, the exported chain and the keys that verify it.
//! - `expected.json`: the content of all of them.

mod archive;
mod archiving;
mod etcd_client;
mod etcd_writer;
pub mod local_cluster;
pub mod mixed_cluster;
mod mixed_versions;
mod old_programs;
mod opening;
pub mod programs;
