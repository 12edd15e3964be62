//! `certs`: shows the CAs of the HTTPS API and of Kubernetes, and rotates them while everything runs.

use std::time::Duration;

use clap::{Args, Subcommand};
use revoada::node::{CertsStatus, CertsWanted};
use revoada_core::error::ErrorKind;
use revoada_core::limits;
use revoada_store::admin::https::{HttpsStatus, ShownCertificate};
use serde::Serialize;

use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputDevice, TableCell, TextStyle, TextTable};

/// Number of hex digits of a fingerprint that the table shows; the JSON has all.
const FINGERPRINT_DIGITS: usize = 16;

/// Shows and rotates the CAs of the HTTPS API and of Kubernetes
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada certs status
  revoada certs rotate --https          replaces the CA of the HTTPS API
  revoada certs rotate                  replaces the Kubernetes CAs
  revoada certs rotate --overlap 1h     if their keys may be compromised

The certificates of nodes and components are renewed automatically. The CAs are
rotated automatically before they expire, and when a node that had their keys
is removed. Each node stores the CA of the HTTPS API in its folder, as ca.crt.")]
pub struct CertsArguments {
    #[command(subcommand)]
    pub what: Option<CertsCommand>,
}

/// The subcommands of `certs`.
#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// Shows the CAs, the nodes' certificates, and the progress of a rotation
    Status,
    /// Replaces the CAs and the token key of Kubernetes, or the CA of the HTTPS API
    #[command(after_help = "\
Examples:
  revoada certs rotate --https
  revoada certs rotate
  revoada certs rotate --overlap 1h     if the old keys may be compromised

With --https, all nodes serve certificates of a new CA at once. Saved contexts
and copies of ca.crt keep working. A node that serves its own http.crt
stops using it, and keeps it as http.former.crt: its clients then need ca.crt.

For Kubernetes, a rotation has two phases, each as long as --overlap. In the
first one, the new CAs are trusted alongside the old ones, which still sign. In
the second one, the new CAs sign, and the old ones are still trusted. This
restarts the Kubernetes components, one node at a time.

Every user needs a new kubeconfig, created after `revoada certs status` reports
that new kubeconfigs outlast the rotation. Programs that read the CA only when
they start, as some Pods do, have to be restarted.")]
    Rotate {
        /// Replaces the CA of the HTTPS API, and the nodes' own certificates
        #[arg(long, conflicts_with = "overlap")]
        https: bool,
        /// Duration of each of the two phases, from 15s to a year
        #[arg(long, value_name = "D", default_value = "30d", value_parser = humantime::parse_duration)]
        overlap: Duration,
        /// Skips the confirmation prompt, which appears for an overlap below the default, or when only the current context
        /// selects the cluster
        #[arg(long)]
        yes: bool,
    },
}

/// The output of `certs`.
#[derive(Serialize)]
struct CertsReport {
    /// It has no CAs in a cluster without Kubernetes, and after `rotate --https`.
    #[serde(flatten)]
    kubernetes: CertsStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    https: Option<HttpsStatus>,
}

/// Returns none for a route that the node does not have.
fn if_served<T>(answer: Result<T, CliError>) -> Result<Option<T>, CliError> {
    match answer {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

pub async fn run(context: &CommandContext, arguments: &CertsArguments) -> CommandOutcome {
    let (kubernetes, https) = match &arguments.what {
        None | Some(CertsCommand::Status) => {
            let kubernetes = if_served(context.call(async |client| client.certs().await).await)?;
            let https = context.call(async |client| client.https_certs().await).await?;
            (kubernetes, Some(https))
        }
        Some(CertsCommand::Rotate { https: true, yes, .. }) => {
            context
                .confirm_target("the CA of the HTTPS API will be replaced", *yes)
                .await?;
            let rotated = context.call(async |client| client.rotate_https_certs().await).await;
            context.expire_login();
            (None, Some(rotated?))
        }
        Some(CertsCommand::Rotate { overlap, yes, .. }) => {
            if *overlap < limits::KUBERNETES_OVERLAP {
                let when = humantime::format_duration(*overlap);
                let what = format!("in {when}, every existing kubeconfig stops working");
                context.confirm(&what, *yes).await?;
            } else {
                context.confirm_target("the CAs will be replaced", *yes).await?;
            }
            let wanted = CertsWanted {
                overlap_s: overlap.as_secs(),
            };
            let rotated = context.call(async |client| client.change_certs(wanted).await).await;
            let rotated = if_served(rotated)?.ok_or_else(|| {
                CliError::new(ErrorKind::Unsupported, "this cluster does not run Kubernetes")
                    .hint("`revoada certs rotate --https` replaces the CA of the HTTPS API")
            });
            (Some(rotated?), None)
        }
    };
    let kubernetes = kubernetes.unwrap_or(CertsStatus {
        authorities: Vec::new(),
        change: None,
    });
    let (report, device) = (CertsReport { kubernetes, https }, context.out.device());
    context
        .out
        .value(&report, || render(&report.kubernetes, report.https.as_ref(), device))?;
    Ok(CommandExit::Done)
}

fn fingerprint(sha256: &str) -> TableCell {
    sha256.chars().take(FINGERPRINT_DIGITS).collect::<String>().into()
}

/// Renders the certificate that each node shows, and the next step for the operator.
fn render_nodes(https: &HttpsStatus, device: OutputDevice) -> String {
    if https.nodes.is_empty() {
        return "no node serves HTTPS: `http.listen` in a node's configuration enables it\n".to_owned();
    }
    let mut table = TextTable::new(&["NODE", "HTTPS", "CERTIFICATE"]);
    for node in &https.nodes {
        let shows = match node.shows {
            ShownCertificate::Cluster => TableCell::styled("cluster", TextStyle::Good),
            ShownCertificate::Own => "own".into(),
            ShownCertificate::Pending => TableCell::styled("pending", TextStyle::Warn),
            ShownCertificate::Unknown => TableCell::styled("unknown", TextStyle::Warn),
        };
        table.row([node.name.as_str().into(), node.url.as_str().into(), shows]);
    }
    let next = if https.ca.is_none() {
        "\nthe HTTPS API has no CA yet: the leader creates it\n"
    } else if https.nodes.iter().any(|node| node.shows == ShownCertificate::Own) {
        "\na node serves its own http.crt until `revoada certs rotate --https`\n"
    } else {
        ""
    };
    table.render(device) + next
}

fn render(status: &CertsStatus, https: Option<&HttpsStatus>, device: OutputDevice) -> String {
    let mut table = TextTable::new(&["CA", "STATE", "VALID UNTIL", "SHA-256"]);
    let https_ca = https.and_then(|https| https.ca.as_ref());
    if let Some(ca) = https_ca {
        let state = TableCell::styled("signing", TextStyle::Good);
        table.row([
            "https".into(),
            state,
            ca.valid_until.as_str().into(),
            fingerprint(&ca.sha256),
        ]);
    }
    let is_signed_by_next = status
        .change
        .as_ref()
        .is_some_and(revoada_store::admin::kubernetes::CertsChange::is_signed_by_next);
    for authority in &status.authorities {
        let (what, style) = match (authority.signs, is_signed_by_next) {
            (true, _) => ("signing", TextStyle::Good),
            (false, true) => ("former", TextStyle::Warn),
            (false, false) => ("next", TextStyle::Warn),
        };
        table.row([
            authority.name.as_str().into(),
            TableCell::styled(what, style),
            authority.valid_until.as_str().into(),
            fingerprint(&authority.sha256),
        ]);
    }
    let change = status.change.as_ref().map_or_else(String::new, |change| {
        let waits = if change.waits_for.is_empty() {
            String::new()
        } else {
            format!(", once these have restarted: {}", change.waits_for.join(", "))
        };
        let known = if change.is_known {
            "kubeconfigs that are created now stay valid after the rotation\n"
        } else {
            ""
        };
        format!("\n{}: {}{waits}\n{known}", change.due, change.next)
    });
    let has_cas = https_ca.is_some() || !status.authorities.is_empty();
    let cas = has_cas.then(|| table.render(device) + &change);
    let parts: Vec<_> = cas
        .into_iter()
        .chain(https.map(|https| render_nodes(https, device)))
        .collect();
    parts.join("\n")
}

#[cfg(test)]
mod tests {
    use revoada::node::{AuthorityStatus, CertsChange};

    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn a_cluster_without_kubernetes_shows_the_https_ca_and_each_node() {
        let json = serde_json::json!({
            "authorities": [],
            "https": {
                "ca": {"sha256": "ab".repeat(32), "valid_until": "2036-01-01T00:00:00Z", "certificate": ""},
                "nodes": [{"name": "node-1", "url": "https://10.0.0.1:7200", "shows": "own", "names": []}],
            },
        });
        let report = CertsReport {
            kubernetes: serde_json::from_value(json.clone()).unwrap(),
            https: serde_json::from_value(json["https"].clone()).unwrap(),
        };
        assert_eq!(serde_json::to_value(&report).unwrap(), json);
        let expected = "CA     STATE    VALID UNTIL           SHA-256\n\
                        https  signing  2036-01-01T00:00:00Z  abababababababab\n\n\
                        NODE    HTTPS                  CERTIFICATE\n\
                        node-1  https://10.0.0.1:7200  own\n\n\
                        a node serves its own http.crt until `revoada certs rotate --https`\n";
        assert_eq!(
            render(&report.kubernetes, report.https.as_ref(), OutputDevice::PLAIN),
            expected
        );
    }

    #[test]
    fn a_ca_rotation_shows_its_next_step_and_the_components_that_it_waits_for() {
        let authority = |signs| AuthorityStatus {
            name: "kubernetes".to_owned(),
            signs,
            valid_until: "2036-01-01T00:00:00Z".to_owned(),
            sha256: "ab".repeat(32),
        };
        let mut status = CertsStatus {
            authorities: vec![authority(true), authority(false)],
            change: Some(CertsChange {
                next: "the next CAs sign".to_owned(),
                is_known: false,
                due: "2026-01-01T00:00:00Z".to_owned(),
                waits_for: vec!["node-1/kubelet".to_owned()],
            }),
        };
        let expected = "CA          STATE    VALID UNTIL           SHA-256\n\
                        kubernetes  signing  2036-01-01T00:00:00Z  abababababababab\n\
                        kubernetes  next     2036-01-01T00:00:00Z  abababababababab\n\n\
                        2026-01-01T00:00:00Z: the next CAs sign, once these have restarted: node-1/kubelet\n";
        assert_eq!(render(&status, None, OutputDevice::PLAIN), expected);
        status.change = None;
        status.authorities[0].name = "kubernetes-front-proxy-ca".to_owned();
        let table = render(&status, None, OutputDevice::PLAIN);
        assert!(!table.contains("\n\n"));
        assert_fits(&table);
    }
}
