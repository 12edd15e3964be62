//! The limits of a template.

use std::time::Duration;

/// The longest template, the longest result, and the largest value.
pub const TEMPLATE_BYTES_MAX: usize = 4 << 20;
/// The deepest nesting of blocks and parentheses, and of lists and maps.
pub(crate) const NESTING_MAX: usize = 32;
/// The deepest nesting of blocks and `template` calls while it runs.
pub(crate) const CALL_DEPTH_MAX: usize = 100;
/// The most steps of one template.
pub(crate) const STEPS_MAX: usize = 1_000_000;
/// The number of bytes that count as one step when a function takes or returns them, and the weight of a value itself.
pub(crate) const STEP_BYTES: usize = 64;
/// The longest time for all templates of one rendering.
pub const RENDER_TIME_MAX: Duration = Duration::from_secs(10);
/// The longest regular expression, and its largest compiled form.
pub(crate) const REGEX_BYTES_MAX: usize = 32 << 10;
/// The longest string that a regular expression searches.
pub(crate) const REGEX_INPUT_BYTES_MAX: usize = 64 << 10;
/// The largest width or precision in `printf`.
pub(crate) const WIDTH_MAX: usize = 4_096;
