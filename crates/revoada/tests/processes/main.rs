//! Real processes under real faults: what holds when nodes are killed, paused, cut off, and given bad disks, folders
//! and callers.
//!
//! The program under test is the one that cargo built with the tests, or the one that `REVOADA_BIN` names; where it is
//! killed at failpoints it is always the former, which alone has them. Tests that need root, namespaces or a tool say so
//! in their output where they cannot run, and fail there with `CI` set.

mod access;
mod backpressure;
mod backups;
mod bootstrap;
mod bridges;
mod clocks;
mod content;
mod declaring;
mod disks;
mod drills;
mod etcd;
mod failpoints;
mod failures;
mod folders;
mod histories;
mod jobs;
mod joining;
mod kills;
mod kubernetes;
mod listeners;
mod machines;
mod measured;
mod pages;
mod partitions;
mod pauses;
#[path = "../../../bridges/tests/shared/ports.rs"]
mod ports;
mod public_address;
mod recovery;
mod released;
mod role_requests;
mod soak;
mod strangers;
mod support;
mod web;
