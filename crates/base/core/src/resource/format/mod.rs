//! One reader and one writer per format. All of them use the same content, and know nothing of resources.

pub(crate) mod hcl;
pub(crate) mod hcl_outline;
pub(crate) mod hcl_write;
pub(crate) mod json;
pub(crate) mod native;
pub(crate) mod yaml;
pub(crate) mod yaml_scalar;
pub(crate) mod yaml_unambiguous;
pub(crate) mod yaml_write;

use super::refusal::{ManifestFault, ManifestRefusal};
use crate::limits;

/// Refuses the list or object at offset `at` if it is nested too deeply.
fn check_depth(depth: usize, at: usize) -> Result<(), ManifestFault> {
    if depth > limits::DOCUMENT_DEPTH_MAX {
        Err(ManifestRefusal::TooDeep.at(at))
    } else {
        Ok(())
    }
}

/// Appends `indent` spaces.
fn pad(out: &mut String, indent: usize) {
    out.extend(std::iter::repeat_n(' ', indent));
}
