//! Tests of the etcd API on a keyspace in memory, without a socket.

mod auth;
mod calls;
mod gateway;
mod lagging;
mod lagging_keyspace;
mod leaks;
mod maintenance;
mod probes;
mod support;
mod watch;
