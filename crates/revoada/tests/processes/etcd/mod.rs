//! Real clients of etcd on a cluster of processes, with its leader killed meanwhile where that is what it is about.

pub mod backup;
mod clients;
mod closed_port;
mod ctl;
mod durability;
mod etcdctl;
mod etcdctl_of_debian;
mod export;
mod figures;
mod gateway;
mod guarantees;
mod leases;
mod members;
mod migration;
mod roles;
mod rust_client;
mod snapshots;
