//! Process tests: versions.
