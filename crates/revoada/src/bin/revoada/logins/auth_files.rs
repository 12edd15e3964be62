//! The files in which podman and docker keep their logins.
//!
//! Only the entry of one registry changes, and a credential helper gets the password where the file names one. Rejected: running
//! `podman login`, which stores its entry where a reboot deletes it, and needs a running engine in the case of docker.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use revoada_core::error::ErrorKind;
use revoada_system::search_path::find_program;
use serde_json::{Value, json};

use super::folder::write;
use super::variable;
use crate::failure::CliError;

/// The user name of every login to the cluster's registry. The token names the real user.
const USER_NAME: &str = "revoada";

/// The file of one engine.
pub struct EngineAuthFile {
    path: PathBuf,
    is_docker: bool,
    /// An entry is added if there is none. Otherwise only an older one is replaced, which would hide the new login.
    is_used: bool,
}

impl EngineAuthFile {
    /// Returns the files of this user (containers-auth.json(5)).
    pub fn of_user(home: &Path) -> Vec<Self> {
        let path = |name| variable(name).map(PathBuf::from);
        let config = path("XDG_CONFIG_HOME").filter(|path| path.is_absolute());
        let lasting = config
            .unwrap_or_else(|| home.join(".config"))
            .join("containers/auth.json");
        let of_uid = || format!("/run/containers/{}/auth.json", rustix::process::getuid().as_raw()).into();
        let until_reboot = path("XDG_RUNTIME_DIR").map_or_else(of_uid, |folder| folder.join("containers/auth.json"));
        let docker = path("DOCKER_CONFIG").unwrap_or_else(|| home.join(".docker"));
        let search = variable("PATH").unwrap_or_default();
        let has_docker = docker.exists() || find_program("docker", search.as_ref()).is_some();
        let file = |path, is_docker, is_used| Self {
            path,
            is_docker,
            is_used,
        };
        vec![
            file(path("REGISTRY_AUTH_FILE").unwrap_or(lasting), false, true),
            file(until_reboot, false, false),
            file(docker.join("config.json"), true, has_docker),
        ]
    }

    /// Sets the token for a registry, or deletes its entry.
    pub fn set(&self, registry: &str, token: Option<&str>) -> Result<(), CliError> {
        let before = match self.read() {
            Err(_) if !self.is_used => return Ok(()),
            read => read?,
        };
        let has_entry = before["auths"].get(registry).is_some() || before["credHelpers"].get(registry).is_some();
        if !has_entry && (!self.is_used || token.is_none()) {
            return Ok(());
        }
        let store = before["credsStore"].as_str().filter(|_| self.is_docker);
        let helper = before["credHelpers"][registry]
            .as_str()
            .or(store)
            .filter(|name| !name.is_empty());
        let entry = match (helper, token) {
            (Some(helper), Some(token)) => {
                let login = json!({"ServerURL": registry, "Username": USER_NAME, "Secret": token});
                call_helper(helper, "store", &login.to_string())?;
                Some(json!({}))
            }
            (None, Some(token)) => Some(json!({"auth": BASE64_STANDARD.encode(format!("{USER_NAME}:{token}"))})),
            (helper, None) => {
                // A helper also fails if it has no such login.
                drop(helper.map(|helper| call_helper(helper, "erase", registry)));
                None
            }
        };
        let mut after = before.clone();
        match entry {
            Some(entry) => after["auths"][registry] = entry,
            None => drop(after["auths"].as_object_mut().and_then(|all| all.remove(registry))),
        }
        // A link into a repository of dotfiles stays one.
        let path = fs::canonicalize(&self.path).unwrap_or_else(|_| self.path.clone());
        write(&path, format!("{after:#}\n").as_bytes())
    }

    fn read(&self) -> Result<Value, CliError> {
        let bytes = match fs::read(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(CliError::unreadable(&self.path, &error));
            }
            read => read.unwrap_or_default(),
        };
        let text = if bytes.trim_ascii().is_empty() {
            b"{}"
        } else {
            &bytes[..]
        };
        let is_valid = |file: &Value| file.is_object() && (file["auths"].is_object() || file["auths"].is_null());
        serde_json::from_slice(text).ok().filter(is_valid).ok_or_else(|| {
            CliError::invalid(format!(
                "{} is not a registry credentials file, and was left unchanged",
                self.path.display()
            ))
            .hint("repair or delete it, and run `revoada login` again")
        })
    }
}

/// Runs a command of Docker's protocol for credential helpers.
fn call_helper(name: &str, verb: &str, input: &str) -> Result<(), CliError> {
    let program = format!("docker-credential-{name}");
    let call = || {
        let mut command = Command::new(&program);
        let mut child = command.arg(verb).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        // A helper that fails at once reads nothing, and its status says so.
        drop(child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes())));
        child.wait_with_output()
    };
    let output =
        call().map_err(|error| CliError::file(format!("cannot run the credential helper {program:?}"), &error))?;
    if output.status.success() {
        return Ok(());
    }
    let mut error = CliError::new(
        ErrorKind::Unavailable,
        format!("the credential helper {program:?} has failed"),
    );
    error.failure.causes = String::from_utf8_lossy(&output.stdout)
        .lines()
        .map(str::to_owned)
        .collect();
    Err(error)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn only_the_entry_of_the_registry_changes_and_a_damaged_file_stays() {
        let folder = tempfile::tempdir().unwrap();
        let file = EngineAuthFile {
            path: folder.path().join("auth.json"),
            is_docker: false,
            is_used: true,
        };
        let theirs = json!({"auths": {"quay.io": {"auth": "eDp5"}}, "credsStore": "of-docker", "proxies": {"a": 1}});
        fs::write(&file.path, theirs.to_string()).unwrap();
        file.set("localhost:5555", Some("secret")).unwrap();
        assert_eq!(
            file.read().unwrap()["auths"]["localhost:5555"]["auth"],
            "cmV2b2FkYTpzZWNyZXQ="
        );
        assert_eq!(fs::metadata(&file.path).unwrap().permissions().mode() & 0o777, 0o600);
        file.set("localhost:5555", None).unwrap();
        assert_eq!(file.read().unwrap(), theirs);
        for damaged in ["{", "[]", r#"{"auths": 1}"#] {
            fs::write(&file.path, damaged).unwrap();
            file.set("localhost:5555", Some("secret")).unwrap_err();
            assert_eq!(fs::read_to_string(&file.path).unwrap(), damaged);
        }
    }
}
