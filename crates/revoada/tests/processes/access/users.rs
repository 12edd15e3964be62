//! Process tests: users.
