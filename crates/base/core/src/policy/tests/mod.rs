//! Readable transcripts of scenarios, and properties over random histories.

mod cluster;
mod follow;
mod properties;
mod script;
mod unit;
