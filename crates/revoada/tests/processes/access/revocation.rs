//! Process tests: revocation.
