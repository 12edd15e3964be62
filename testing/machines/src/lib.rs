//! Machines for tests and benchmarks.
