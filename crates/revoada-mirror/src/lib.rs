//! The protocol of revoada's mirrored volumes, without I/O.
