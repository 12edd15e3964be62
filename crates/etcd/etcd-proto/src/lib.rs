//! The messages and services of etcd v3 and the format of its snapshots, shared by the API that serves them and the bridge
//! that calls them.
//!
//! The messages are generated from the files in `proto/`, which have the protocol's own names and numbers. After a change there, run
//! `cargo run --manifest-path crates/etcd/etcd-proto/generate/Cargo.toml`. Rejected: to generate them in every build, for
//! which everyone would compile 60 more crates.

pub mod bolt;
mod codec;
pub mod database;
pub mod schema;

/// Keys, versions, events.
#[allow(missing_docs, reason = "generated")]
pub mod mvccpb {
    include!("generated/mvccpb.rs");
}

/// Leases as they are stored.
#[allow(missing_docs, reason = "generated")]
pub mod leasepb {
    include!("generated/leasepb.rs");
}

/// Users, roles, permissions.
#[allow(missing_docs, reason = "generated")]
pub mod authpb {
    include!("generated/authpb.rs");
}

/// Keys, watches, leases, members, maintenance, authentication.
#[allow(missing_docs, clippy::doc_markdown, clippy::large_enum_variant, reason = "generated")]
pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
}

/// Locks.
#[allow(missing_docs, reason = "generated")]
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}

/// Elections.
#[allow(missing_docs, reason = "generated")]
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}

/// The health of a gRPC server.
#[allow(missing_docs, reason = "generated")]
pub mod healthpb {
    include!("generated/grpc.health.v1.rs");
}
