//! The check of `init` that this machine has the components of the Kubernetes that it declares.

use std::path::Path;

use revoada::node::{ProgramLookup, look_for_programs};
use revoada_core::declaration::FaceSpec;

use crate::commands::cluster::declaration_file;
use crate::failure::CliError;
use crate::local::machine::MachineFolders;
use crate::output::note;

const PROBLEM: &str = "the components of Kubernetes are missing or have the wrong version";
/// The search path of systemd's services (systemd.exec(5)).
const SERVICE_PATH: [&str; 6] = [
    "/usr/local/sbin",
    "/usr/local/bin",
    "/usr/sbin",
    "/usr/bin",
    "/sbin",
    "/bin",
];

/// Refuses an API whose components are missing. With a declaration from a file it only warns, because a script may
/// install them afterwards.
pub fn check(face: &FaceSpec, is_from_file: bool, folders: &MachineFolders) -> Result<(), CliError> {
    if face.kubernetes_options().managed_programs {
        return Ok(());
    }
    let ProgramLookup { findings, folder } = look_for_programs(face);
    if findings.is_empty() {
        let is_searched = matches!(face, FaceSpec::Kubernetes { programs: None, .. }) && folders.has_unit();
        if let Some(folder) = folder.filter(|at| is_searched && !SERVICE_PATH.map(Path::new).contains(&&**at)) {
            note(format!(
                "warning: systemd's services do not search {}: link the components of Kubernetes into /usr/local/bin",
                folder.display()
            ));
        }
        return Ok(());
    }
    if is_from_file {
        let causes: Vec<&str> = findings.iter().map(|finding| finding.message.as_str()).collect();
        note(format!(
            "warning: {PROBLEM}, and the node waits for them: {}",
            causes.join("; ")
        ));
        return Ok(());
    }
    let mut error = declaration_file::invalid(&findings);
    error.failure.message = format!("{PROBLEM}: nothing was changed");
    error.failure.causes = findings.iter().map(declaration_file::cause).collect();
    Err(error.hint("pass --download to fetch them, or put the server binaries of Kubernetes on the search path"))
}
