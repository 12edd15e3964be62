//! `kubeconfig`: creates the credentials with which kubectl and other clients reach the Kubernetes of a cluster.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use revoada::node::{CertsStatus, KUBECONFIG_EXTENSION, KubeconfigMade, KubeconfigWanted};
use revoada::store::admin::kubernetes::UserKubeconfigWanted;
use revoada_core::access::{AccessVerb, cluster_resource};
use revoada_core::error::ErrorKind;
use revoada_core::text::shell_word;
use revoada_system::durable_file::{self, FileReaders};
use serde_json::{Value, json};

use crate::commands::access::permissions;
use crate::commands::resources::files;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::note;

/// Creates a kubeconfig for this cluster's Kubernetes API
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada kubeconfig --out kubeconfig && export KUBECONFIG=$PWD/kubeconfig
  kubectl get namespaces
  revoada kubeconfig --as ada --out ada.kubeconfig
  revoada kubeconfig --user ada --group readers --ttl 8h
  revoada kubeconfig check kubeconfig      shows its user and validity

A user gets a token with the user's own roles. It is valid only as long as the
key or token that requested it. Root, operator, --user and --group get a client
certificate, which cannot be revoked before it expires.")]
pub struct KubeconfigArguments {
    /// Creates it for this cluster user; removing the user revokes it (administrators only)
    #[arg(long = "as", value_name = "NAME", conflicts_with_all = ["user", "group"])]
    pub as_user: Option<String>,
    /// User name in the client certificate (administrators only) [default: operator]
    #[arg(long, value_name = "U")]
    pub user: Option<String>,
    /// Group in a client certificate: system:masters may do everything, other groups need RBAC [default: system:masters]
    #[arg(long, value_name = "G")]
    pub group: Option<String>,
    /// Lifetime of the kubeconfig, at most a year
    #[arg(long, value_name = "D", default_value = "30d", value_parser = humantime::parse_duration)]
    pub ttl: Duration,
    /// Uses the address that the declaration names as face.outside, for clients outside of the cluster's machines
    #[arg(long)]
    pub outside: bool,
    /// Writes to this file, readable only by you, and replaces an existing one [default: stdout]
    #[arg(long, value_name = "FILE", value_parser = crate::commands::resources::files::replaced_file())]
    pub out: Option<PathBuf>,
    #[command(subcommand)]
    pub what: Option<KubeconfigCommand>,
}

/// The subcommands of `kubeconfig`.
#[derive(Debug, Subcommand)]
pub enum KubeconfigCommand {
    /// Shows a kubeconfig's user and expiry, and whether this cluster accepts it
    Check {
        /// Kubeconfig file
        file: PathBuf,
    },
}

pub async fn run(context: &CommandContext, arguments: &KubeconfigArguments) -> CommandOutcome {
    if let Some(KubeconfigCommand::Check { file }) = &arguments.what {
        return check(context, file).await;
    }
    let wanted = KubeconfigWanted {
        user: arguments.user.as_deref().unwrap_or("operator").to_owned(),
        group: arguments.group.as_deref().unwrap_or("system:masters").to_owned(),
        valid_s: arguments.ttl.as_secs(),
        outside: arguments.outside,
    };
    let of_user = UserKubeconfigWanted {
        user: arguments.as_user.clone(),
        valid_s: wanted.valid_s,
        outside: wanted.outside,
    };
    let text = context.call(async |client| {
        if arguments.user.is_none() && arguments.group.is_none() {
            match client.user_kubeconfig(&of_user).await {
                // The caller is root or operator, or the node has a version without users.
                Err(error) if error.kind() == ErrorKind::NotFound && of_user.user.is_none() => {}
                answer => return answer,
            }
        }
        client.kubeconfig(&wanted).await
    });
    let text = text.await.map_err(no_kubernetes)?;
    warn_of_rotation(context, &text).await;
    let Some(file) = &arguments.out else {
        match context.out.is_json().then(|| serde_saphyr::from_str::<Value>(&text)) {
            Some(Ok(config)) => context.out.json(&config)?,
            // kubectl reads it as it comes.
            _ => context.out.text(&text)?,
        }
        return Ok(CommandExit::Done);
    };
    durable_file::write(file, text.as_bytes(), FileReaders::Owner)
        .map_err(|error| CliError::file(format!("cannot write {}", file.display()), &error))?;
    let file = std::path::absolute(file).unwrap_or_else(|_| file.clone());
    let value = json!({"file": file.display().to_string()});
    let line = format!("export KUBECONFIG={}\n", shell_word(&file.to_string_lossy()));
    context.out.value(&value, || line)?;
    Ok(CommandExit::Done)
}

async fn check(context: &CommandContext, file: &Path) -> CommandOutcome {
    let (made, server_name) = made(&files::read(file)?).ok_or_else(|| {
        CliError::invalid(format!("{} was not created by `revoada kubeconfig`", file.display()))
            .hint("`kubectl auth whoami` shows its user")
    })?;
    let certs = certs_for(context, server_name.as_deref()).await;
    let warning = certs.as_ref().ok().and_then(|certs| rotation_warning(&made, certs));
    let problem = match certs {
        Ok(certs) => problem(&made, &certs, SystemTime::now()),
        Err(error) if error.kind() == ErrorKind::Conflict => {
            Some("its user, key or token was removed or has expired, or it belongs to another cluster")
        }
        Err(error) => return Err(no_kubernetes(error)),
    };
    let value = json!({"good": problem.is_none(), "problem": problem, "warning": warning, "made": made});
    context.out.value(&value, || {
        let whose = format!("user {}, group {}, until {}", made.user, made.group, made.valid_until);
        match problem {
            None => format!(
                "valid: {whose}\n{}",
                warning.map(|text| format!("warning: {text}\n")).unwrap_or_default()
            ),
            Some(problem) => format!("not valid: {whose}\n{problem}; `revoada kubeconfig` creates a new one\n"),
        }
    })?;
    Ok(CommandExit::of_answer(problem.is_none()))
}

async fn certs_for(context: &CommandContext, server_name: Option<&str>) -> Result<CertsStatus, CliError> {
    let asked = context.call(async |client| match server_name {
        Some(name) => client.certs_for_kubeconfig(name).await,
        None => client.certs().await,
    });
    asked.await
}

/// Warns if a running rotation ends a new kubeconfig. The file is valid even if the cluster does not answer now.
async fn warn_of_rotation(context: &CommandContext, text: &str) {
    if !context.out.is_json()
        && let Some((made, server_name)) = made(text.as_bytes())
        && permissions::may_in_cluster(context, AccessVerb::Get, cluster_resource::CERTIFICATES).await
        && let Ok(certs) = certs_for(context, server_name.as_deref()).await
        && let Some(warning) = rotation_warning(&made, &certs)
    {
        note(format!("warning: {warning}"));
    }
}

/// Returns a warning if a running rotation replaces the CA that has signed the kubeconfig.
fn rotation_warning(made: &KubeconfigMade, certs: &CertsStatus) -> Option<&'static str> {
    let change = certs.change.as_ref()?;
    let signer = certs
        .authorities
        .iter()
        .find(|authority| authority.sha256 == made.signed_by)?;
    let warning = match change.is_known {
        true => {
            "this kubeconfig stops working when the running rotation of the CAs ends; `revoada kubeconfig` creates one that stays valid"
        }
        false => {
            "this kubeconfig stops working when the running rotation of the CAs ends; create another one when `revoada certs status` \
             reports that new ones stay valid"
        }
    };
    (signer.signs != change.is_signed_by_next()).then_some(warning)
}

/// Reads the record that `revoada kubeconfig` leaves in the file's current context, and the TLS server name if the file
/// has a user's token.
fn made(text: &[u8]) -> Option<(KubeconfigMade, Option<String>)> {
    let config: Value = serde_saphyr::from_str(std::str::from_utf8(text).ok()?).ok()?;
    let current = config["current-context"].as_str()?;
    let contexts = config["contexts"].as_array()?;
    let context = contexts.iter().find(|context| context["name"] == current)?;
    let extensions = context["context"]["extensions"].as_array()?;
    let ours = extensions
        .iter()
        .find(|extension| extension["name"] == KUBECONFIG_EXTENSION)?;
    let entry = |list: &str, kind: &str| {
        let mut entries = config[list].as_array()?.iter();
        Some(&entries.find(|entry| entry["name"] == context["context"][kind])?[kind])
    };
    let has_token = entry("users", "user").is_some_and(|user| user["token"].is_string());
    let server_name = entry("clusters", "cluster").and_then(|cluster| cluster["tls-server-name"].as_str());
    let server_name = has_token.then(|| server_name.unwrap_or_default().to_owned());
    Some((serde_json::from_value(ours["extension"].clone()).ok()?, server_name))
}

/// Returns the reason for which a cluster with these CAs rejects the kubeconfig; none if it is valid.
fn problem(made: &KubeconfigMade, certs: &CertsStatus, now: SystemTime) -> Option<&'static str> {
    let until = humantime::parse_rfc3339(&made.valid_until).ok();
    if certs
        .authorities
        .iter()
        .all(|authority| authority.sha256 != made.signed_by)
    {
        Some("it belongs to another cluster, or is older than the last rotation of this cluster's CAs")
    } else if until.is_none_or(|until| until <= now) {
        Some("it has expired")
    } else {
        None
    }
}

/// Explains the error of a cluster without a Kubernetes, whose nodes do not have this route.
pub fn no_kubernetes(error: CliError) -> CliError {
    if error.kind() == ErrorKind::NotFound {
        return CliError::new(ErrorKind::Unsupported, "this cluster does not run Kubernetes")
            .hint("`revoada up --api kubernetes --dir DIR` creates one that does, in a new folder");
    }
    error
}

#[cfg(test)]
mod tests {
    use revoada::node::{AuthorityStatus, CertsChange};

    use super::*;

    #[test]
    fn a_kubeconfig_is_valid_only_for_its_cluster_and_until_it_expires() {
        let text = r#"
current-context: ada@lab
contexts:
- {name: other, context: {}}
- name: ada@lab
  context:
    extensions:
    - name: revoada.dev/kubeconfig
      extension: {user: ada, group: readers, validUntil: "2026-12-24T00:00:00Z", signedBy: aa}
"#;
        let (made, server_name) = made(text.as_bytes()).unwrap();
        assert_eq!(server_name, None);
        assert_eq!((&*made.user, &*made.group), ("ada", "readers"));
        let certs = |sha256: &str| CertsStatus {
            authorities: vec![AuthorityStatus {
                name: "kubernetes".to_owned(),
                signs: true,
                valid_until: String::new(),
                sha256: sha256.to_owned(),
            }],
            change: None,
        };
        let at = |time| humantime::parse_rfc3339(time).unwrap();
        let [in_time, late] = ["2026-12-23T23:59:59Z", "2026-12-24T00:00:00Z"].map(at);
        assert_eq!(problem(&made, &certs("aa"), in_time), None);
        assert!(problem(&made, &certs("aa"), late).unwrap().contains("expired"));
        assert!(
            problem(&made, &certs("bb"), in_time)
                .unwrap()
                .contains("another cluster")
        );
        assert_eq!(super::made(b"{}"), None);

        assert_eq!(rotation_warning(&made, &certs("aa")), None);
        let (first_half, second_half) = (CertsChange::NEXT_SIGN, CertsChange::FORMER_DISTRUSTED);
        for (next, signs, ends) in [
            (first_half, true, true),
            (first_half, false, false),
            (second_half, true, false),
            (second_half, false, true),
        ] {
            let mut rotating = certs("aa");
            rotating.authorities[0].signs = signs;
            rotating.change = Some(CertsChange {
                next: next.to_owned(),
                is_known: true,
                due: String::new(),
                waits_for: Vec::new(),
            });
            assert_eq!(rotation_warning(&made, &rotating).is_some(), ends, "{next}, {signs}");
        }
    }
}
