//! No task of a node panics, whatever happens around it, and none keeps virtual time from advancing (`crate::runtime`
//! ends such a task with a panic).

use super::Violation;

/// Checks that no task has panicked; `panics` are the messages.
pub fn none(panics: &[String]) -> Result<(), Violation> {
    match panics.first() {
        None => Ok(()),
        Some(first) => Err(Violation::of("panics", first.clone())),
    }
}
