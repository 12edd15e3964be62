//! The switch of a revoada node: packets between containers, encrypted between nodes by WireGuard.
