//! Pods on a real systemd with a real podman, and with Docker. Each test boots a machine of its own.

mod conformance;
mod docker;
mod figures;
mod images;
mod kills;
mod life;
mod restarts;
mod support;
mod troubles;
