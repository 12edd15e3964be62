//! `check`: validates a declaration, without a cluster.

use std::path::{Path, PathBuf};

use clap::Args;
use revoada_core::declaration::{
    self, BackendConfig, ClusterDeclaration, DeclarationFinding, DeclarationFormat, DeclarationSyntaxError,
    DeclarationValidation, FaceSpec, FindingCode, FindingSeverity,
};
use revoada_core::error::ErrorKind;
use serde_json::json;

use crate::commands::resources::files;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputDevice, OutputFormat, TextStyle, indented_paragraph, paint};

/// Validates a declaration, without a cluster
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada check cluster.yaml
  revoada check cluster.hcl -o json
  revoada check --explain            every error and warning, with its reason
  revoada check --schema > cluster.schema.json")]
pub struct CheckArguments {
    /// Declaration in YAML, JSON or HCL, or - for stdin
    #[arg(value_name = "FILE", required_unless_present_any = ["schema", "explain"])]
    pub file: Option<PathBuf>,
    /// Prints the JSON Schema of declarations
    #[arg(long, conflicts_with_all = ["file", "explain"])]
    pub schema: bool,
    /// Explains all codes of errors, warnings and notes
    #[arg(long, conflicts_with = "file")]
    pub explain: bool,
}

pub fn run(context: &CommandContext, arguments: &CheckArguments) -> CommandOutcome {
    if arguments.schema {
        let schema = declaration::schema();
        if context.out.format(OutputFormat::Table) == OutputFormat::Table {
            context.out.line(&format!("{schema:#}"))?;
        } else {
            context.out.value(&schema, String::new)?;
        }
        return Ok(CommandExit::Done);
    }
    if arguments.explain {
        return explain(context);
    }
    let file = arguments.file.as_deref();
    let file = file.ok_or_else(|| CliError::invalid("name a declaration: `revoada check FILE`"))?;
    let hint = is_manifest(file)?.then_some("to validate resources, run `revoada apply --dry-run -f FILE`");
    let verdict = judge(file, check_on_this_machine).map_err(|error| match hint {
        Some(hint) => error.hint(hint),
        None => error,
    })?;
    let device = context.out.device();
    let hint = hint.map(|hint| format!("hint: {hint}\n")).unwrap_or_default();
    context.out.value(&verdict, || render(&verdict, device) + &hint)?;
    Ok(CommandExit::of_answer(verdict.declaration.is_some()))
}

/// Returns true if a file has well-formed documents of other kinds, and no declaration.
fn is_manifest(file: &Path) -> Result<bool, CliError> {
    let bytes = files::read(file)?;
    let format = file.to_str().and_then(DeclarationFormat::from_file_name);
    let is_other_kind =
        |finding: &DeclarationFinding| finding.path == "kind" && finding.code == FindingCode::UnknownName;
    Ok(!declaration::is_declaration(&bytes, format)
        && match declaration::check(&bytes, format) {
            Ok(verdict) => verdict.findings.iter().any(is_other_kind),
            Err(error) => matches!(error, DeclarationSyntaxError::SeveralDocuments { .. }),
        })
}

/// Reads and validates the declaration of a new cluster. Call [`must_be_supported`] before starting it.
pub fn read(file: &Path) -> Result<DeclarationValidation, CliError> {
    judge(file, |bytes, format| check_new(bytes, format, credential_errors))
}

/// Refuses a cluster that this build cannot start. Advises fewer nodes only if the declaration allows them.
pub fn must_be_supported(declaration: &ClusterDeclaration, nodes: usize) -> Result<(), CliError> {
    let Some(reason) = revoada::node::unserved(declaration, nodes) else {
        return Ok(());
    };
    Err(match support_error(declaration) {
        Some(error) => CliError::new(ErrorKind::Unsupported, error.message).hint(error.remedy),
        None => CliError::new(ErrorKind::Unsupported, reason),
    })
}

/// Reads and validates the declaration of a cluster that exists, or might.
pub fn read_existing(file: &Path) -> Result<DeclarationValidation, CliError> {
    judge(file, declaration::check_existing)
}

type Judge = fn(&[u8], Option<DeclarationFormat>) -> Result<DeclarationValidation, DeclarationSyntaxError>;

fn judge(file: &Path, judge: Judge) -> Result<DeclarationValidation, CliError> {
    let bytes = files::read(file)?;
    let format = file.to_str().and_then(DeclarationFormat::from_file_name);
    judge(&bytes, format).map_err(|error| {
        CliError::because(
            error.kind(),
            format!("{} is not a declaration", files::name(file)),
            &error,
        )
    })
}

/// Validates the declaration of a new cluster, and looks for the Kubernetes components that it names.
fn check_on_this_machine(
    bytes: &[u8],
    format: Option<DeclarationFormat>,
) -> Result<DeclarationValidation, DeclarationSyntaxError> {
    check_new(bytes, format, |declaration| {
        let mut errors = program_errors(&declaration.face().spec);
        errors.extend(credential_errors(declaration));
        errors.extend(support_error(declaration));
        errors
    })
}

/// Validates the declaration of a new cluster, and adds the errors that `further_errors` finds.
fn check_new(
    bytes: &[u8],
    format: Option<DeclarationFormat>,
    further_errors: fn(&ClusterDeclaration) -> Vec<DeclarationFinding>,
) -> Result<DeclarationValidation, DeclarationSyntaxError> {
    let mut verdict = declaration::check(bytes, format)?;
    // The rules for an existing cluster tolerate unsupported values, so these do not hide the further errors.
    if let Some(usable) = declaration::check_existing(bytes, format)?.declaration {
        let errors = further_errors(&usable);
        verdict.declaration.take_if(|_| !errors.is_empty());
        verdict.findings.extend(errors);
    }
    Ok(verdict)
}

/// Returns the errors in the folder of Kubernetes components that an API names, if it names one.
fn program_errors(face: &FaceSpec) -> Vec<DeclarationFinding> {
    let FaceSpec::Kubernetes { programs: Some(_), .. } = face else {
        return Vec::new();
    };
    revoada::node::look_for_programs(face).findings
}

/// Returns the errors for half a credential of etcd, with which no node can start. The declaration's own rules allow it,
/// because the log of a cluster may contain such a change.
pub fn credential_errors(declaration: &ClusterDeclaration) -> Vec<DeclarationFinding> {
    let BackendConfig::Etcd {
        cert,
        key,
        user,
        password_file,
        ..
    } = &declaration.backend().config
    else {
        return Vec::new();
    };
    let pairs = [
        [("cert", cert), ("key", key)],
        [("user", user), ("passwordFile", password_file)],
    ];
    let halves = pairs.into_iter().filter_map(|pair| match pair {
        [(set, Some(_)), (missing, None)] | [(missing, None), (set, Some(_))] => Some(DeclarationFinding::new(
            FindingCode::MissingField,
            format!("backend.{missing}"),
            format!("`{set}` needs `{missing}`"),
            format!("add `{missing}`, or remove `{set}`"),
        )),
        _ => None,
    });
    halves.collect()
}

/// Returns the error that this build cannot start the declared cluster, with its smallest number of nodes.
pub fn support_error(declaration: &ClusterDeclaration) -> Option<DeclarationFinding> {
    let nodes = nodes_min(declaration);
    revoada::node::unserved(declaration, nodes)?;
    let backend = declaration.backend().kind();
    let (message, remedy) = match revoada::node::unserved(declaration, 1) {
        Some(message) => (
            message,
            "the backend openraft supports every topology, and the APIs pure-raft, etcd, kubernetes and nomad",
        ),
        None => (
            format!("the backend {backend} stores its data on a single node, but this declaration needs {nodes} nodes"),
            "declare the backend openraft, or the topology solo with `strategy.consensus.size: 1`",
        ),
    };
    Some(DeclarationFinding::new(
        FindingCode::NotServed,
        "backend.kind",
        message,
        remedy,
    ))
}

/// Returns the number of nodes below which a declared cluster does not start.
pub fn nodes_min(declaration: &ClusterDeclaration) -> usize {
    let voters = declaration.strategy().consensus.size as usize;
    declaration.topology().nodes_min().max(voters)
}

/// Renders a verdict for people.
fn render(verdict: &DeclarationValidation, device: OutputDevice) -> String {
    let mut text = String::new();
    for finding in &verdict.findings {
        text.push_str(&finding_text(finding, device));
    }
    match &verdict.declaration {
        Some(validated) => text.push_str(&format!(
            "{} is valid\n  digest {}\n",
            validated.id(),
            validated.digest()
        )),
        None => text.push_str("the declaration is invalid: no cluster can be started from it\n"),
    }
    text
}

/// Renders an error or a warning for people: the problem, its position, and the remedy.
pub fn finding_text(finding: &DeclarationFinding, device: OutputDevice) -> String {
    format!(
        "{}[{}] {}: {}\n  {}\n",
        paint(finding.severity.name(), style(finding.severity), device),
        finding.code,
        finding.path,
        finding.message,
        finding.remedy
    )
}

const fn style(severity: FindingSeverity) -> TextStyle {
    match severity {
        FindingSeverity::Error => TextStyle::Bad,
        FindingSeverity::Warning => TextStyle::Warn,
        FindingSeverity::Note => TextStyle::Dim,
    }
}

fn explain(context: &CommandContext) -> CommandOutcome {
    let codes: Vec<_> = FindingCode::ALL
        .iter()
        .map(|code| json!({"code": code.name(), "severity": code.severity().name(), "explanation": code.explain()}))
        .collect();
    let device = context.out.device();
    context.out.value(&json!({ "codes": codes }), || explanations(device))?;
    Ok(CommandExit::Done)
}

fn explanations(device: OutputDevice) -> String {
    let paragraphs = FindingCode::ALL.iter().map(|code| {
        let name = paint(code.name(), TextStyle::Bold, device);
        let severity = paint(code.severity().name(), style(code.severity()), device);
        format!("{name} ({severity})\n{}", indented_paragraph(code.explain()))
    });
    paragraphs.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn half_a_credential_of_etcd_is_an_error() {
        let missing = |fields: &str| {
            let text = format!(
                "{{apiVersion: revoada.dev/v1, kind: Cluster, name: a, strategy: homelab-3node, face: {{kind: pure-raft}}, \
                 topology: {{kind: quorum-3m}}, backend: {{kind: etcd, endpoints: ['etcd:2379'], {fields}}}}}"
            );
            let verdict = check_on_this_machine(text.as_bytes(), Some(DeclarationFormat::Yaml)).unwrap();
            assert_eq!(verdict.declaration.is_some(), verdict.findings.is_empty());
            Vec::from_iter(verdict.findings.into_iter().map(|finding| finding.path))
        };
        assert_eq!(missing("cert: c, passwordFile: p"), ["backend.key", "backend.user"]);
        assert_eq!(missing("key: k, user: u"), ["backend.cert", "backend.passwordFile"]);
        assert!(missing("cert: c, key: k").is_empty());
    }

    #[test]
    fn the_explanations_fit_a_terminal() {
        assert_fits(&explanations(OutputDevice::PLAIN));
    }
}
