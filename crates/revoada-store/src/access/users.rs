//! The operations behind `revoada user`, `revoada token` and `revoada can`.
