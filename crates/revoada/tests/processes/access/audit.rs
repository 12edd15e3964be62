//! Process tests: audit.
