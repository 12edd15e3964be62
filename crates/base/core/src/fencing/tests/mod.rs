//! Readable transcripts of machines and leaders, and properties over random histories.

mod fences;
mod properties;
mod script;
mod unit;
