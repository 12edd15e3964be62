//! The functions by which a template reads outside itself. The program that renders it, its *host*, provides them.

use std::time::Instant;

use crate::value::{Evaluated, GoValue};

/// The host's meaning of a name that is no built-in function.
#[derive(Debug, Clone, Copy)]
pub enum HostName {
    /// A function that [`TemplateHost::call`] runs.
    Function {
        /// Its name.
        name: &'static str,
        /// The fewest arguments that it takes.
        least: usize,
        /// The most.
        most: usize,
    },
    /// A function that the host refuses, with the reason for the template's author.
    Disabled(&'static str),
}

/// Looks a name up. It needs no data, so a template can be checked before it is rendered.
pub type HostNames = fn(&str) -> Option<HostName>;

/// The data and the time of one rendering.
pub trait TemplateHost {
    /// Runs a function of its [`HostNames`], with a number of arguments that the function takes.
    fn call(&self, name: &str, arguments: &[GoValue]) -> Evaluated;

    /// Returns the number of items that a call may search. They count against the template's steps.
    fn item_count(&self) -> usize;

    /// Returns the end of the time for rendering: [`RENDER_TIME_MAX`](crate::RENDER_TIME_MAX) after its start.
    fn deadline(&self) -> Instant;
}
