//! A template, from its text to its result.

use crate::host::{HostNames, TemplateHost};
use crate::interpreter;
use crate::parser::{self, TemplateTree};

/// A mistake in a template, or a limit that it exceeds. Its text begins with the line.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TemplateError(String);

/// A template whose syntax is valid.
pub struct GoTemplate<'a>(TemplateTree<'a>);

impl<'a> GoTemplate<'a> {
    /// Reads a text whose actions stand between `left` and `right`.
    ///
    /// # Errors
    /// Its syntax is invalid, or it names a function that does not exist, also in a branch that never runs.
    pub fn parse(text: &'a str, left: &str, right: &str, of_host: HostNames) -> Result<Self, TemplateError> {
        parser::parse(text, left, right, of_host)
            .map(Self)
            .map_err(TemplateError)
    }

    /// Returns its result. With `is_strict`, a key that a map lacks is an error.
    ///
    /// # Errors
    /// A function fails, or the template exceeds its budget.
    pub fn render(&self, host: &dyn TemplateHost, is_strict: bool) -> Result<String, TemplateError> {
        interpreter::run(&self.0, host, is_strict).map_err(TemplateError)
    }
}
