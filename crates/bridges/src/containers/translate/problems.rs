//! Errors and warnings of a translation: all at once, so that nobody has to mend a manifest one error at a time.

/// Errors and warnings, each with the path of its field.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ManifestProblems {
    /// Unsupported or invalid fields, and how to replace them.
    pub(crate) refused: Vec<String>,
    /// Fields without effect, and the reason.
    pub(crate) warnings: Vec<String>,
    /// ConfigMaps and Secrets that must exist before the Pod can start.
    pub(crate) missing: Vec<String>,
}

impl ManifestProblems {
    /// Reports an invalid or unsupported field.
    pub(super) fn refuse(&mut self, path: &str, why: impl std::fmt::Display) {
        self.refused.push(format!("{path} {why}"));
    }

    /// Does the same, unless an error below that field was reported already and explains this one.
    pub(super) fn refuse_unless_known(&mut self, path: &str, why: impl std::fmt::Display) {
        if !self.is_refused_below(path) {
            self.refuse(path, why);
        }
    }

    /// Returns true if an error below that field was reported already.
    pub(super) fn is_refused_below(&self, path: &str) -> bool {
        let is_below = |found: &String| found.strip_prefix(path).is_some_and(|rest| rest.starts_with('.'));
        self.refused.iter().any(is_below)
    }
}
