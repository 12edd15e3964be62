//! Process tests: login.
