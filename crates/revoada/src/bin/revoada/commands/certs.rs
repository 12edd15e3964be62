//! `certs`: shows the CAs of the cluster's Kubernetes, and rotates them while everything runs.

use std::time::Duration;

use clap::{Args, Subcommand};
use revoada::node::{CertsStatus, CertsWanted};
use revoada_core::limits;

use super::kubeconfig::no_kubernetes;
use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};
use crate::output::{TableCell, TextStyle, TextTable};

/// Number of hex digits of a fingerprint that the table shows; the JSON has all.
const FINGERPRINT_DIGITS: usize = 16;

/// Shows and rotates the CAs of the cluster's Kubernetes
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada certs status
  revoada certs rotate                  trusts old and new CAs for two months
  revoada certs rotate --overlap 1h     if somebody may have the old keys

The certificates of components are renewed automatically, and the CAs are
rotated automatically a year before they expire.")]
pub struct CertsArguments {
    #[command(subcommand)]
    pub what: CertsCommand,
}

/// The subcommands of `certs`.
#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// Shows the trusted CAs, their expiry, and the progress of a rotation
    Status,
    /// Replaces the CAs, and the key that signs the tokens of service accounts
    #[command(after_help = "\
Examples:
  revoada certs rotate
  revoada certs rotate --overlap 1h     if somebody may have the old keys

A rotation has two phases, each as long as --overlap. In the first one, the new
CAs are trusted beside the old ones, which still sign. In the second one, the
new CAs sign, and the old ones are still trusted. The components of Kubernetes
are restarted for that, one node after the other.

During the first phase, every user needs a new kubeconfig. Programs that read
the CA only when they start, as some Pods do, have to be restarted.")]
    Rotate {
        /// Duration of each of the two phases, from 15s to a year
        #[arg(long, value_name = "D", default_value = "30d", value_parser = humantime::parse_duration)]
        overlap: Duration,
        /// Does not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

pub async fn run(context: &CommandContext, arguments: &CertsArguments) -> CommandOutcome {
    let status = match &arguments.what {
        CertsCommand::Status => context.call(async |client| client.certs().await).await,
        CertsCommand::Rotate { overlap, yes } => {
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
            context.call(async |client| client.change_certs(wanted).await).await
        }
    };
    let status = status.map_err(no_kubernetes)?;
    let colour = context.out.colour();
    context.out.value(&status, || render(&status, colour))?;
    Ok(CommandExit::Done)
}

fn render(status: &CertsStatus, colour: bool) -> String {
    let mut table = TextTable::new(&["CA", "STATE", "VALID UNTIL", "SHA-256"]);
    let is_signed_by_next = status
        .change
        .as_ref()
        .is_some_and(|change| change.next.starts_with("the former"));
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
            authority
                .sha256
                .chars()
                .take(FINGERPRINT_DIGITS)
                .collect::<String>()
                .into(),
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
    format!("{}{change}", table.render(colour))
}

#[cfg(test)]
mod tests {
    use revoada::node::{AuthorityStatus, CertsChange};

    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn a_change_says_what_comes_next_and_what_it_waits_for() {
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
        assert_eq!(render(&status, false), expected);
        status.change = None;
        status.authorities[0].name = "kubernetes-front-proxy-ca".to_owned();
        let table = render(&status, false);
        assert!(!table.contains("\n\n"));
        assert_fits(&table);
    }
}
