//! The template by which a Compose service reads a secret from its variable.

/// Returns the template that renders an item of a variable.
pub(crate) fn secret_template(path: &str, item: &str) -> String {
    format!("{{{{ with nomadVar \"{path}\" }}}}{{{{ index . \"{item}\" }}}}{{{{ end }}}}")
}

/// The place from which a service reads a secret.
#[derive(Debug, PartialEq, Eq)]
pub struct SecretItem<'a> {
    /// The path of the variable.
    pub path: &'a str,
    /// The name of the item.
    pub item: &'a str,
}

impl<'a> SecretItem<'a> {
    /// Returns the place that the template of a secret reads; none for any other template.
    pub fn of_template(text: &'a str) -> Option<Self> {
        let mut quoted = text.split('"').skip(1).step_by(2);
        let (path, item) = (quoted.next()?, quoted.next()?);
        (secret_template(path, item) == text).then_some(Self { path, item })
    }
}
