//! The files by which Kubernetes' Pods get volumes without a container engine. Both ordinary and mirrored volumes use them.

pub(crate) mod plain_folders;
pub(crate) mod pod_mounts;
