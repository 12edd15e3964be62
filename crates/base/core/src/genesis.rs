//! The names that [`cluster_file`](crate::cluster_file) had in earlier releases.
//!
//! Rejected: deprecated type aliases, through which a program cannot import an enum's variants.

pub use crate::cluster_file::{
    ClusterFile as Genesis, ClusterFileError as GenesisParseError, InitialMember, InitialMembersError as GenesisError,
};
