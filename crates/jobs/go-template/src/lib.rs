//! An interpreter of Go's `text/template`, with the functions of consul-template and Sprig that touch nothing outside.
//!
//! Templates come from users, so each has a budget of steps, memory and time. All other data comes from the functions of a
//! [`TemplateHost`].

#![warn(clippy::unwrap_used)]

mod formats;
mod functions;
mod host;
mod interpreter;
mod lexer;
mod limits;
mod parser;
mod template;
#[cfg(test)]
mod tests;
mod time_layout;
mod value;

pub use host::{HostName, HostNames, TemplateHost};
pub use limits::{RENDER_TIME_MAX, TEMPLATE_BYTES_MAX};
pub use template::{GoTemplate, TemplateError};
pub use time_layout::format_utc;
pub use value::{Evaluated, GoMap, GoStruct, GoValue};
