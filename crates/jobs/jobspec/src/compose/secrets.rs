//! External secrets, whose values are stored in the cluster and not beside the Compose file.
//!
//! A task reads only the variables of its own job. So the translation leaves an empty item in the service's variable, and
//! the caller copies the value into it. A changed secret therefore reaches a service when its file is next applied.

use super::fields::ComposeField;
pub use crate::secret_item::SecretItem;
pub(super) use crate::secret_item::secret_template;

/// The beginning of the name of an item that stands for an external secret. No other item has a colon.
pub const EXTERNAL_ITEM_PREFIX: &str = "external:";
/// The longest name of an external secret, as in Docker.
const NAME_BYTES_MAX: usize = 64;
/// The rule for such a name, for messages.
pub const SECRET_NAME_RULE: &str = "a secret's name has up to 64 letters, digits, ., - and _";

/// Returns true if an external secret can have this name.
pub fn is_secret_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed)
}

/// Returns the item for the secret with this key and this definition; none unless it is external.
pub(super) fn external_item(key: &str, definition: &ComposeField<'_>) -> Option<String> {
    let external = definition.child("external");
    if !external.value.is_object() && external.flag() != Some(true) {
        return None;
    }
    let section = definition.section();
    section.get("external");
    section.ignore("labels", "");
    section.refuse(
        "file environment content driver driver_opts template_driver",
        " in an external secret",
    );
    let older_form = external
        .value
        .is_object()
        .then(|| external.section().get("name").text());
    let name = older_form.flatten().or(section.get("name").text()).unwrap_or(key);
    if !is_secret_name(name) {
        definition.refuse(SECRET_NAME_RULE);
    }
    Some(format!("{EXTERNAL_ITEM_PREFIX}{name}"))
}
