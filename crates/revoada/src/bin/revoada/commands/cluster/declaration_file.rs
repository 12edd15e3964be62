//! Declarations in files: accepts a valid one, and reports what is wrong with another.

use std::collections::BTreeSet;
use std::path::Path;

use parking_lot::Mutex;
use revoada_core::declaration::{
    ClusterDeclaration, DeclarationFinding, DeclarationValidation, DraftDeclaration, FindingSeverity,
    KubernetesServices,
};
use revoada_system::durable_file::folder_of;

use super::check;
use crate::failure::CliError;
use crate::output::{OutputDevice, note};

/// Returns a valid declaration, and prints its warnings.
pub fn accept(validation: DeclarationValidation) -> Result<ClusterDeclaration, CliError> {
    print_warnings(&validation.findings);
    validation.into_result().map_err(|error| invalid(&error.findings))
}

/// Validates a draft, and prints its warnings.
pub fn validate(draft: DraftDeclaration) -> Result<ClusterDeclaration, CliError> {
    let declaration = ClusterDeclaration::validate(draft).map_err(|error| invalid(&error.findings))?;
    print_warnings(declaration.findings());
    Ok(declaration)
}

/// Prints warnings to stderr, each once: `up` reads a declaration before the start and after it. Errors are causes of
/// [`invalid`], and notes are for `check`.
fn print_warnings(findings: &[DeclarationFinding]) {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    for finding in findings
        .iter()
        .filter(|finding| finding.severity == FindingSeverity::Warning)
    {
        let text = check::finding_text(finding, OutputDevice::PLAIN);
        if PRINTED.lock().insert(text.clone()) {
            note(text.trim_end());
        }
    }
}

/// The error for an invalid declaration. Each cause is one error in it, with its remedy.
pub fn invalid(findings: &[DeclarationFinding]) -> CliError {
    let mut error = CliError::invalid("the declaration is invalid").exit(1);
    let errors = findings.iter().filter(|finding| finding.is_error());
    error.failure.causes = errors
        .map(|finding| format!("{}: {}", cause(finding), finding.remedy))
        .collect();
    error
}

/// Renders an error without its remedy.
pub fn cause(finding: &DeclarationFinding) -> String {
    format!("{}[{}] {}", finding.path, finding.code, finding.message)
}

/// Makes the paths of credentials absolute. Relative paths start from the folder of the declaration's `file`, and not
/// from the folder of each node, which may not exist yet. Those that the declaration `in_force` has stay as they are.
pub fn with_absolute_paths(
    declaration: ClusterDeclaration,
    file: &Path,
    in_force: Option<&ClusterDeclaration>,
) -> Result<ClusterDeclaration, CliError> {
    let mut draft = declaration.draft();
    let mut present = in_force.map(ClusterDeclaration::draft);
    let present = present.as_mut().map(|present| present.backend.config.credentials_mut());
    let present: Vec<String> = present.into_iter().flatten().map(|path| path.clone()).collect();
    let mut changed = false;
    for path in draft.backend.config.credentials_mut() {
        if Path::new(path).is_relative() && !present.contains(path) {
            *path = absolute(&folder_of(file).join(&*path))?;
            changed = true;
        }
    }
    match changed {
        true => ClusterDeclaration::validate(draft).map_err(|error| invalid(&error.findings)),
        // Unchanged, so that its digest stays the same.
        false => Ok(declaration),
    }
}

/// Sets the switches of Kubernetes' services that a declaration omits: as the declaration `in_force` has them, or on for a
/// new cluster.
pub fn with_services(
    declaration: ClusterDeclaration,
    in_force: Option<&ClusterDeclaration>,
) -> Result<ClusterDeclaration, CliError> {
    let mut draft = declaration.draft();
    let Some(options) = draft.face.spec.kubernetes_options_mut() else {
        return Ok(declaration);
    };
    match in_force {
        Some(in_force) => options
            .services
            .fill_from(&in_force.face().spec.kubernetes_options().services),
        None => options.services.fill_from(&KubernetesServices::ALL),
    }
    ClusterDeclaration::validate(draft).map_err(|error| invalid(&error.findings))
}

fn absolute(path: &Path) -> Result<String, CliError> {
    let absolute = std::path::absolute(path)
        .map_err(|error| CliError::file(format!("cannot resolve the path {}", path.display()), &error))?;
    let text = absolute.into_os_string().into_string();
    text.map_err(|path| CliError::invalid(format!("{} is not UTF-8, which a declaration requires", path.display())))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use revoada_core::declaration::BackendConfig;

    use super::*;

    #[test]
    fn credentials_are_found_beside_the_declaration_and_each_node_has_a_folder_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let declared = |backend: &str| {
            let file = dir.path().join("cluster.yaml");
            let text = format!(
                "apiVersion: revoada.dev/v1\nkind: Cluster\nname: demo\nstrategy: homelab-3node\n\
                 face: {{ name: native, kind: pure-raft }}\ntopology: {{ kind: cluster-3m-nw }}\nbackend: {{ {backend} }}\n"
            );
            fs::write(&file, text).unwrap();
            let declaration = check::read(&file).unwrap().into_result().unwrap();
            let placed = with_absolute_paths(declaration.clone(), &file, None).unwrap();
            (declaration, placed.backend().config.clone(), placed)
        };
        let (_, config, _) = declared("kind: kube-apiserver, kubeconfig: a/config, ca: /etc/ca.crt");
        let BackendConfig::KubeApiserver { kubeconfig, ca, .. } = config else {
            panic!("{config:?}")
        };
        assert_eq!(kubeconfig.as_deref(), dir.path().join("a/config").to_str());
        assert_eq!(ca.as_deref(), Some("/etc/ca.crt"));
        for same in ["kind: folder, path: data", "kind: nomad-http, tokenFile: /etc/token"] {
            let (declaration, _, placed) = declared(same);
            assert_eq!(placed.digest(), declaration.digest(), "{same}");
        }
        // Each node finds this one in its own folder.
        let (in_force, ..) = declared("kind: nomad-http, tokenFile: token");
        let file = dir.path().join("cluster.yaml");
        let printed = with_absolute_paths(in_force.clone(), &file, Some(&in_force)).unwrap();
        assert_eq!(printed.digest(), in_force.digest());
    }
}
