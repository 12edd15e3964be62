//! The process of revoada's ingress: HTTP, TCP and UDP from clients to replicas.
