//! Tests of decisions and of the guards on changes.
