//! The web page of a revoada cluster.
