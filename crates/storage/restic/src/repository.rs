//! The address and the credentials of a repository.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The shortest value that is removed from messages. Shorter ones occur in ordinary words.
const SECRET_BYTES_MIN: usize = 6;
/// The parts of a variable's name that mark its value as a secret.
const SECRET_NAMES: [&str; 6] = ["KEY", "SECRET", "PASS", "TOKEN", "SAS", "CREDENTIAL"];

/// A repository, with everything that restic needs to open it. `Debug` shows no credentials.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResticRepository {
    /// Its address in restic's form, such as `s3:https://HOST/BUCKET` or the path of a folder.
    pub location: String,
    /// The password of its encryption.
    pub password: String,
    /// Further variables for restic, such as `AWS_ACCESS_KEY_ID`.
    pub environment: BTreeMap<String, String>,
}

impl ResticRepository {
    /// Returns its folder, if it is one. As in restic, a colon marks another backend, except in a path that begins with `/`
    /// or `../`.
    pub fn folder(&self) -> Option<&Path> {
        let location = self.location.as_str();
        let is_path = !location.contains(':') || location.starts_with('/') || location.starts_with("../");
        let path = location.strip_prefix("local:").or(is_path.then_some(location));
        path.map(Path::new)
    }

    /// Returns the password within its address, as in `rest:https://USER:PASSWORD@HOST/`.
    fn password_in_location(&self) -> Option<&str> {
        let (_, rest) = self.location.split_once("://")?;
        let (user, _) = rest.rsplit_once('@')?;
        Some(user.split_once(':')?.1).filter(|password| !password.is_empty())
    }

    /// Returns its address without credentials.
    pub fn shown(&self) -> String {
        self.redact(&self.location)
    }

    /// Returns a text without the repository's credentials.
    pub fn redact(&self, text: &str) -> String {
        let text = match self.password_in_location() {
            Some(password) => text.replace(&format!(":{password}@"), ":***@"),
            None => text.to_owned(),
        };
        let is_secret = |name: &str| SECRET_NAMES.iter().any(|part| name.contains(part));
        let variables = self.environment.iter().filter(|(name, _)| is_secret(name));
        let secrets = variables.map(|(_, value)| value).chain([&self.password]);
        let secrets = secrets.filter(|secret| secret.len() >= SECRET_BYTES_MIN);
        secrets.fold(text, |text, secret| text.replace(secret, "***"))
    }
}

impl fmt::Debug for ResticRepository {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "ResticRepository({:?})", self.shown())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(location: &str) -> ResticRepository {
        ResticRepository {
            location: location.to_owned(),
            password: "hunter2hunter2".to_owned(),
            environment: [
                ("AWS_SECRET_ACCESS_KEY", "very-secret"),
                ("AWS_DEFAULT_REGION", "eu-west-1"),
            ]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        }
    }

    #[test]
    fn no_credential_is_shown() {
        let repository = at("rest:https://ann:p@ss@host/repo");
        assert_eq!(
            format!("{repository:?}"),
            "ResticRepository(\"rest:https://ann:***@host/repo\")"
        );
        assert_eq!(
            repository.redact("very-secret in eu-west-1: hunter2hunter2"),
            "*** in eu-west-1: ***"
        );
    }

    #[test]
    fn a_folder_is_told_from_other_backends() {
        let is_folder = |location| at(location).folder().is_some();
        let locations = [
            "/srv/a:b",
            "local:/srv",
            "backups",
            "s3:https://host/b",
            "sftp:ann@host:/srv",
        ];
        assert_eq!(locations.map(is_folder), [true, true, true, false, false]);
    }
}
