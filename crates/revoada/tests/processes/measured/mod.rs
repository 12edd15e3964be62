//! Tests that measure times. Each has the machine for itself.

mod addresses;
mod content;
mod crowds;
mod declarations;
mod hand_over;
mod jobs;
mod upgrades;
mod writer;
