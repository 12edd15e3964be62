//! Process tests: ca.
