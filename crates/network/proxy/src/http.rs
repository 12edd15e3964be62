//! HTTP towards clients: their connections, the checks of a request, and its way through a route.

mod batched_stream;
mod client;
pub mod connection;
mod head;
mod request;
mod streams;
mod tunnel;
