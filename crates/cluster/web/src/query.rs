//! The parameters of URLs and forms.
//!
//! Names of users' objects are always parameters. Rejected: path segments, of which a browser resolves `..` and `.`.

use revoada_client::PathBuilder;

/// Decoded parameters, in their order. A name may repeat.
#[derive(Debug, Clone, Default)]
pub struct PageQuery(Vec<(String, String)>);

impl PageQuery {
    /// Decodes `application/x-www-form-urlencoded`.
    pub fn parse(text: &str) -> Self {
        Self(form_urlencoded::parse(text.as_bytes()).into_owned().collect())
    }

    /// Returns the first value of a name; empty if there is none.
    pub fn get(&self, name: &str) -> &str {
        let found = self.0.iter().find(|(own, _)| own == name);
        found.map_or("", |(_, value)| value)
    }

    /// Returns all values of a name.
    pub fn all(&self, name: &str) -> Vec<&str> {
        let found = self.0.iter().filter(|(own, _)| own == name);
        found.map(|(_, value)| value.as_str()).collect()
    }

    /// Returns the link to `path` with these parameters, of which `name` has another value.
    pub fn link_with(&self, path: &str, name: &str, value: &str) -> String {
        let kept = self.0.iter().filter(|(own, _)| own != name);
        let pairs = kept.map(|(name, value)| (name.as_str(), value.as_str()));
        // Names are not escaped.
        let pairs = pairs.filter(|(name, _)| name.bytes().all(|byte| byte.is_ascii_lowercase()));
        link(path, &pairs.chain([(name, value)]).collect::<Vec<_>>())
    }
}

/// Returns the link to `path` with those parameters that are not empty.
pub fn link(path: &str, parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    given
        .fold(PathBuilder::new(path), |path, (name, value)| {
            path.parameter(name, Some(value))
        })
        .build()
}
