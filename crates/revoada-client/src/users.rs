//! The calls for users, tokens and permissions.
