//! The flags that name a repository and a backup in it. Credentials come from the environment or from files, never from
//! arguments, which every user of the machine can read.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use revoada_backup::{BackupChoice, BackupSelection, ResticRepository};
use revoada_core::timestamp::milliseconds;

use crate::commands::resources::files;
use crate::failure::CliError;

/// The beginnings of the names of the variables that each of restic's backends reads.
const BACKEND_VARIABLES: [(&str, &[&str]); 7] = [
    (
        "s3:",
        &[
            "AWS_ACCESS_KEY_ID",
            "AWS_SECRET_ACCESS_KEY",
            "AWS_SESSION_TOKEN",
            "AWS_DEFAULT_REGION",
            "RESTIC_AWS_",
        ],
    ),
    ("b2:", &["B2_ACCOUNT_"]),
    ("azure:", &["AZURE_"]),
    ("gs:", &["GOOGLE_"]),
    ("swift:", &["OS_", "ST_"]),
    ("rest:", &["RESTIC_REST_"]),
    ("rclone:", &["RCLONE_"]),
];

/// A repository.
#[derive(Debug, Args)]
pub struct RepositoryFlags {
    /// s3:https://HOST/BUCKET, sftp:USER@HOST:PATH, or a folder [default: the one of the last setup]
    #[arg(long, alias = "repo", value_name = "ADDRESS", value_parser = NonEmptyStringValueParser::new())]
    repository: Option<String>,
    /// File with its password [default: $RESTIC_PASSWORD, or the stored one]
    #[arg(long, value_name = "FILE", requires = "repository")]
    password_file: Option<PathBuf>,
    /// File with lines such as AWS_ACCESS_KEY_ID=KEY [default: such variables of this command, or the stored ones]
    #[arg(long, value_name = "FILE", requires = "repository")]
    env_file: Option<PathBuf>,
}

/// A backup in a repository.
#[derive(Debug, Args)]
pub struct ChosenBackup {
    #[command(flatten)]
    repository: RepositoryFlags,
    /// Id of a backup, or the newest one before an age such as 2h or a time such as 2030-01-31T18:00:00Z [default: the newest]
    #[arg(long, value_name = "WHEN", value_parser = parse_choice)]
    at: Option<BackupChoice>,
}

fn parse_choice(text: &str) -> Result<BackupChoice, String> {
    if text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(BackupChoice::Id(text.to_ascii_lowercase()));
    } else if let Ok(age) = humantime::parse_duration(text) {
        return Ok(BackupChoice::AgeMs(milliseconds(age)));
    }
    let time = humantime::parse_rfc3339_weak(text).ok();
    let time = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let expected = "expected the id of a backup, an age such as 2h, or a time in UTC such as 2030-01-31T18:00:00Z";
    time.map(|time| BackupChoice::TimeMs(milliseconds(time)))
        .ok_or_else(|| expected.to_owned())
}

/// Reads a password without decoding it: a mark at its beginning is part of it.
fn read_password(path: &Path) -> Result<String, CliError> {
    std::fs::read_to_string(path).map_err(|error| CliError::unreadable(path, &error))
}

/// Reads lines of the form `NAME=VALUE`. Returns the number of the first other line, which may be a secret.
fn parse_variables(text: &str) -> Result<BTreeMap<String, String>, usize> {
    let lines = text.lines().map(str::trim).enumerate();
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let parse = |(index, line): (usize, &str)| {
        let (name, value) = line.trim_start_matches("export ").split_once('=').ok_or(index + 1)?;
        let unquoted = ['"', '\'']
            .into_iter()
            .find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        Ok((name.trim().to_owned(), unquoted.unwrap_or(value).to_owned()))
    };
    lines.map(parse).collect()
}

impl RepositoryFlags {
    /// Returns the repository with the credentials that the user has given. Without `--repository`, it is empty.
    pub fn read(&self) -> Result<ResticRepository, CliError> {
        let mut repository = ResticRepository::default();
        let Some(location) = &self.repository else {
            return Ok(repository);
        };
        repository.location.clone_from(location);
        if let Some(folder) = repository.folder() {
            let absolute = std::path::absolute(folder).map_err(|error| CliError::unreadable(folder, &error))?;
            repository.location = absolute.to_string_lossy().into_owned();
        }
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        repository.environment = match &self.env_file {
            Some(path) => parse_variables(&files::read_text(path)?)
                .map_err(|line| CliError::invalid(format!("line {line} of {} is not NAME=VALUE", path.display())))?,
            None => {
                let backend = BACKEND_VARIABLES
                    .iter()
                    .find(|(scheme, _)| location.starts_with(scheme));
                let beginnings = backend.map(|(_, beginnings)| *beginnings).unwrap_or_default();
                let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
                let names = names.filter(|name| beginnings.iter().any(|beginning| name.starts_with(beginning)));
                names
                    .filter_map(|name| variable(&name).map(|value| (name, value)))
                    .collect()
            }
        };
        let in_file = repository.environment.remove("RESTIC_PASSWORD");
        let file = self
            .password_file
            .clone()
            .or_else(|| variable("RESTIC_PASSWORD_FILE").map(PathBuf::from));
        repository.password = match file {
            Some(path) => match read_password(&path)?.trim() {
                "" => return Err(CliError::invalid(format!("{} has no password", path.display()))),
                password => password.to_owned(),
            },
            None => in_file.or_else(|| variable("RESTIC_PASSWORD")).unwrap_or_default(),
        };
        Ok(repository)
    }
}

impl ChosenBackup {
    pub fn read(&self) -> Result<BackupSelection, CliError> {
        Ok(BackupSelection {
            repository: self.repository.read()?,
            at: self.at.clone().unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_chosen_by_id_age_or_time() {
        assert_eq!(parse_choice("1234567d"), Ok(BackupChoice::Id("1234567d".to_owned())));
        assert_eq!(parse_choice("2h"), Ok(BackupChoice::AgeMs(7_200_000)));
        assert_eq!(parse_choice("1970-01-01T00:01:00Z"), Ok(BackupChoice::TimeMs(60_000)));
        assert!(parse_choice("yesterday").is_err());
    }

    #[test]
    fn a_file_of_variables_may_be_a_shell_script() {
        let parsed = parse_variables("# keys\nexport A='x=1'\n\nB=y\n").unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), r#"{"A":"x=1","B":"y"}"#);
        assert_eq!(parse_variables("A=1\nsecret"), Err(2));
    }
}
