//! The systemd service that runs the node of this machine.
//!
//! There is one unit. Packages and `revoada install` bring it, and `init` and `join` use it from there. Without them these
//! two write it into the administrator's folder, for the program that they are. Rejected: writing it there in any case.
//! That copy takes precedence over the installed one, and would start the former program after an upgrade.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use revoada_core::error::ErrorKind;
use revoada_core::systemd_syntax::command_line;
use revoada_system::durable_file::{self, FileReaders};
use tokio::process::Command;

use super::remove;
use crate::failure::CliError;
use crate::output::note;

/// The name of the unit.
pub const UNIT: &str = "revoada.service";
/// The unit, without the path of the program.
const TEMPLATE: &str = include_str!("../../../../../packaging/revoada.service");
/// The unit that `init` and `join` of the last release have written.
const FORMER_TEMPLATE: &str = include_str!("../../../../../packaging/revoada-0.8.0.service");
const PROGRAM: &str = "@PROGRAM@";
const SCOPES: &str = include_str!("../../../../../packaging/container-scopes.conf");
/// The files that belong beside the unit, with their content. A folder whose name ends in a dash before the unit's type
/// has drop-ins for all units with that prefix (systemd.unit(5)).
const COMPANIONS: [(&str, &str); 3] = [
    ("revoada.slice", include_str!("../../../../../packaging/revoada.slice")),
    ("libpod-.scope.d/10-revoada.conf", SCOPES),
    // systemd stops one of Docker's scopes only along with its slice. A service that can be frozen has a slice of its own.
    ("docker-.scope.d/10-revoada.conf", SCOPES),
];
/// This folder exists where systemd runs (sd_booted(3)).
const SYSTEMD_RUNS: &str = "/run/systemd/system";
/// The folder of the administrator's units, which take precedence over installed ones.
const OWN_FOLDER: &str = "/etc/systemd/system";
/// The folders of installed units.
const INSTALLED_FOLDERS: [&str; 3] = [
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

/// Returns true if systemd runs this machine.
pub fn is_available() -> bool {
    Path::new(SYSTEMD_RUNS).exists()
}

/// Returns the unit that runs the node with `program`. systemd starts it again after a failure, but not after it was removed
/// from its cluster.
fn unit_text(program: &Path) -> String {
    TEMPLATE.replace(PROGRAM, &command_line(&[program.to_string_lossy().into_owned()]))
}

/// The unit that `init` and `join` write where none is installed.
pub fn own_unit() -> PathBuf {
    Path::new(OWN_FOLDER).join(UNIT)
}

/// Writes a unit that runs `program`, after the files that belong beside it.
pub fn write_unit(unit: &Path, program: &Path) -> Result<(), CliError> {
    let text = unit_text(program);
    let companions = COMPANIONS.map(|(name, text)| (unit.with_file_name(name), text));
    for (path, text) in companions.into_iter().chain([(unit.to_owned(), text.as_str())]) {
        durable_file::create_folder(durable_file::folder_of(&path), FileReaders::Everyone)
            .and_then(|()| durable_file::write(&path, text.as_bytes(), FileReaders::Everyone))
            .map_err(|error| CliError::file(format!("cannot write {}", path.display()), &error))?;
    }
    Ok(())
}

/// Deletes the files that [`write_unit`] has put beside a unit.
pub fn delete_companions(unit: &Path) -> Result<(), CliError> {
    for (name, _) in COMPANIONS {
        let path = unit.with_file_name(name);
        remove(&path, fs::remove_file(&path))?;
        if name.contains('/') {
            // It stays if it has the drop-ins of others.
            drop(fs::remove_dir(durable_file::folder_of(&path)));
        }
    }
    Ok(())
}

fn is_installed() -> bool {
    INSTALLED_FOLDERS
        .iter()
        .any(|folder| Path::new(folder).join(UNIT).exists())
}

/// Returns true if `unit` is a template with any program. Links to documentation do not count: they differ by version.
fn is_unchanged(unit: &str) -> bool {
    let settings = |text: &str| -> String {
        let lines = text.split_inclusive('\n');
        lines.filter(|line| !line.starts_with("Documentation=")).collect()
    };
    let unit = settings(unit);
    [TEMPLATE, FORMER_TEMPLATE].map(settings).iter().any(|template| {
        let (before, after) = template.split_once(PROGRAM).expect("the template names its program");
        let program = unit.strip_prefix(before).and_then(|rest| rest.strip_suffix(after));
        program.is_some_and(|program| !program.contains('\n'))
    })
}

/// Copies a unit that is about to be replaced or deleted, if somebody has changed it.
pub(super) fn keep_edits(unit: &Path) -> Result<(), CliError> {
    let bytes = match fs::read(unit) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        read => read.map_err(|error| CliError::unreadable(unit, &error))?,
    };
    if bytes.is_empty() || is_unchanged(&String::from_utf8_lossy(&bytes)) {
        return Ok(());
    }
    let copy = unit.with_extension("service.former");
    durable_file::write(&copy, &bytes, FileReaders::Owner)
        .map_err(|error| CliError::file(format!("cannot write {}", copy.display()), &error))?;
    note(format!(
        "warning: the former unit is in {}; if you have changed it, repeat that with `systemctl edit revoada`",
        copy.display()
    ));
    Ok(())
}

/// Starts the node, now and after each reboot.
pub async fn enable() -> Result<(), CliError> {
    if is_installed() {
        prefer_installed().await?;
    } else {
        let program = std::env::current_exe().map_err(|error| CliError::file("cannot find this program", &error))?;
        let path = own_unit();
        keep_edits(&path)?;
        write_unit(&path, &program)?;
    }
    systemctl(&["daemon-reload"]).await?;
    systemctl(&["enable", "--now", UNIT]).await
}

/// Stops the node, now and after each reboot.
pub async fn disable() -> Result<(), CliError> {
    systemctl(&["disable", "--now", UNIT]).await
}

/// Returns true if systemd runs the node at the moment.
pub async fn is_running() -> bool {
    systemctl(&["is-active", "--quiet", UNIT]).await.is_ok()
}

/// Returns true if systemd starts the node after a reboot.
pub async fn is_enabled() -> bool {
    systemctl(&["is-enabled", "--quiet", UNIT]).await.is_ok()
}

/// Begins the reboot of this machine.
pub async fn reboot() -> Result<(), CliError> {
    let Err(error) = systemctl(&["reboot"]).await else {
        return Ok(());
    };
    // The shutdown may have ended systemctl, or its connection, before it had the answer.
    let mut question = Command::new("systemctl");
    match question.arg("is-system-running").stdin(Stdio::null()).output().await {
        Ok(answer) if answer.stdout.trim_ascii() == b"stopping" => Ok(()),
        _ => Err(error),
    }
}

/// Deletes a unit that `init` or `join` wrote before one was installed. A running node continues.
pub async fn prefer_installed() -> Result<(), CliError> {
    let own = own_unit();
    // A link is the administrator's: `systemctl mask` makes one.
    if !fs::symlink_metadata(&own).is_ok_and(|found| found.is_file()) {
        return Ok(());
    }
    keep_edits(&own)?;
    let is_enabled = is_enabled().await;
    delete_companions(&own)?;
    // systemd resolves the dangling link by its name, so the node stays enabled if this is interrupted.
    remove(&own, fs::remove_file(&own))?;
    reload().await?;
    match is_enabled {
        true => systemctl(&["reenable", UNIT]).await,
        false => Ok(()),
    }
}

/// Makes systemd read all units again.
pub async fn reload() -> Result<(), CliError> {
    systemctl(&["daemon-reload"]).await
}

async fn systemctl(arguments: &[&str]) -> Result<(), CliError> {
    let what = format!("systemctl {}", arguments.join(" "));
    let output = Command::new("systemctl")
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .await;
    let output = output.map_err(|error| CliError::file(format!("cannot run `{what}`"), &error))?;
    if output.status.success() {
        return Ok(());
    }
    let mut error = CliError::new(ErrorKind::Unavailable, format!("`{what}` failed"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    error.failure.causes = stderr.lines().map(str::to_owned).collect();
    Err(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_quotes_what_systemd_would_interpret() {
        let line = |program: &str| {
            let unit = unit_text(Path::new(program));
            unit.lines()
                .find(|line| line.starts_with("ExecStart="))
                .unwrap()
                .to_owned()
        };
        assert_eq!(
            line("/usr/bin/revoada"),
            "ExecStart=/usr/bin/revoada node --config /etc/revoada/node.yaml"
        );
        assert_eq!(
            line("/srv/a b/50%/$x/revoada"),
            "ExecStart=\"/srv/a b/50%%/$x/revoada\" node --config /etc/revoada/node.yaml"
        );
    }

    #[test]
    fn a_unit_with_the_links_of_an_earlier_version_is_unchanged() {
        let earlier =
            unit_text(Path::new("/opt/revoada")).replace("man:revoada-node(1)", "https://example.org/revoada");
        assert!(earlier.contains("example.org") && is_unchanged(&earlier));
        assert!(!is_unchanged(&earlier.replace("RestartSec=2", "RestartSec=9")));
    }

    #[test]
    fn the_unit_of_the_last_release_is_unchanged() {
        assert!(is_unchanged(&FORMER_TEMPLATE.replace(PROGRAM, "/opt/revoada")));
    }

    #[test]
    fn the_slice_reserves_the_memory_of_the_unit_and_of_the_helpers() {
        let megabytes = |text: &str| -> u32 {
            let value = text.lines().find_map(|line| line.strip_prefix("MemoryMin="));
            value.unwrap().trim_end_matches('M').parse().unwrap()
        };
        let (name, slice) = COMPANIONS[0];
        assert!(TEMPLATE.contains(&format!("\nSlice={name}\n")));
        assert_eq!(megabytes(slice), megabytes(TEMPLATE) + 2 * 32);
    }

    #[test]
    fn only_a_unit_that_somebody_has_changed_is_copied() {
        let folder = tempfile::tempdir().unwrap();
        let (unit, copy) = (folder.path().join(UNIT), folder.path().join("revoada.service.former"));
        let written = unit_text(Path::new("/opt/revoada"));
        fs::write(&unit, &written).unwrap();
        keep_edits(&unit).unwrap();
        assert!(!copy.exists());
        let changed = [b"# in Latin-1: \xe9\n", written.as_bytes()].concat();
        fs::write(&unit, &changed).unwrap();
        keep_edits(&unit).unwrap();
        assert_eq!(fs::read(&copy).unwrap(), changed);
    }
}
