//! `doctor`: shows the checks by which the nodes prove what their machines can do.

pub mod own_machine;
pub mod waiting;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use revoada_core::error::ErrorKind;
use revoada_core::text::counted;
use revoada_scheduler::{MachineCheck, MachineCheckState, MachineReport};
use serde_json::json;

use crate::commands::apps::job::api;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputDevice, TableCell, TextStyle, TextTable};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada doctor
  revoada doctor node-2
  revoada doctor -o json

Each node checks its container engine, the TUN device and the kernel's modules,
and mounts a small mirrored volume. This command has the failed checks repeated,
and waits for the results. It exits with 1 if one fails, or a node is down.")]
pub struct DoctorArguments {
    /// Name or id of a node [default: all nodes]
    #[arg(value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
}

pub async fn run(context: &CommandContext, arguments: &DoctorArguments) -> CommandOutcome {
    let node = arguments.node.as_deref();
    let reports = match of_cluster(context, node).await {
        Ok(reports) => reports,
        // A machine that cannot reach its cluster, or may not ask it, still has its own results.
        Err(error) if error.kind() == ErrorKind::Unavailable || context.is_untrusted_machine() => {
            let own = own_machine::report(context).await;
            let own = own
                .filter(|own| node.is_none_or(|node| node == own.node))
                .ok_or(error)?;
            (context.out).warn("the cluster cannot be asked, so these are only this machine's last results");
            vec![own]
        }
        Err(error) => return Err(error),
    };
    let is_ok = problems(&reports) == 0;
    let value = json!({"ok": is_ok, "items": reports});
    context.out.value(&value, || render(&reports, context.out.device()))?;
    Ok(CommandExit::of_answer(is_ok))
}

async fn of_cluster(context: &CommandContext, node: Option<&str>) -> Result<Vec<MachineReport>, CliError> {
    api::require_volumes(context).await?;
    waiting::fresh_reports(context, node).await
}

/// Counts the checks that have failed or never ended, and the nodes that do not answer.
fn problems(reports: &[MachineReport]) -> usize {
    let checks = reports.iter().flat_map(|report| &report.checks);
    let unproven = checks.filter(|check| check.has_failed() || check.is_running());
    unproven.count() + reports.iter().filter(|report| !report.is_reachable).count()
}

fn render(reports: &[MachineReport], device: OutputDevice) -> String {
    let mut table = TextTable::new(&["NODE", "CHECK", "RESULT", "DETAIL"]).wrapped();
    for report in reports {
        let of_node = if !report.is_reachable {
            Some(MachineCheck::failed(
                "node",
                "it does not answer",
                "`revoada status` shows what to do",
            ))
        } else {
            let detail = "its version has no checks, so it counts as able";
            (report.checks.is_empty()).then(|| MachineCheck::new("node", MachineCheckState::Skipped, detail))
        };
        for check in of_node.iter().chain(&report.checks) {
            let style = match check.state {
                MachineCheckState::Passed => TextStyle::Good,
                MachineCheckState::Running | MachineCheckState::Skipped => TextStyle::Warn,
                MachineCheckState::Failed => TextStyle::Bad,
            };
            let (node, name) = (report.node.as_str().into(), check.name.as_str().into());
            table.row([
                node,
                name,
                TableCell::styled(check.state.name(), style),
                check.detail.as_str().into(),
            ]);
            if let Some(remedy) = &check.remedy {
                table.row(["".into(), "".into(), "remedy".into(), remedy.as_str().into()]);
            }
        }
    }
    let verdict = match problems(reports) {
        0 => "no problem found".to_owned(),
        count => format!("{} found", counted(count as u64, "problem", "problems")),
    };
    format!("{}{verdict}\n", table.render(device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_has_its_remedy_and_a_node_without_checks_is_no_problem() {
        let report = |node: &str, is_reachable, checks| MachineReport {
            node: node.to_owned(),
            is_reachable,
            checks,
            ..MachineReport::default()
        };
        let checks = vec![
            MachineCheck::new("engine", MachineCheckState::Passed, "podman 5.4 answers"),
            MachineCheck::failed("mount", "no loop devices", "run `modprobe loop`"),
        ];
        let reports = [
            report("a", true, checks),
            report("b", true, vec![]),
            report("c", false, vec![]),
        ];
        let expected = "\
NODE  CHECK   RESULT   DETAIL
a     engine  passed   podman 5.4 answers
a     mount   failed   no loop devices
              remedy   run `modprobe loop`
b     node    skipped  its version has no checks, so it counts as able
c     node    failed   it does not answer
              remedy   `revoada status` shows what to do
2 problems found
";
        assert_eq!(render(&reports, OutputDevice::PLAIN), expected);
    }
}
