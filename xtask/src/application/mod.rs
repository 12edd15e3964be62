//! Applications on servers, as an operator runs them: what the tutorial's test, the stock kernels and the soak share.

pub mod guestbook;
pub mod servers;
pub mod shop;
mod writer;

pub use writer::{EntryWriter, WriterPace};

/// The floating address of the ingress.
pub const FLOATING_ADDRESS: &str = "10.98.0.100";
