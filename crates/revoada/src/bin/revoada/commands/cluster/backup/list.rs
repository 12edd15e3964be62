//! `backup now`, `backup list`, `backup inspect` and `backup check`.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use revoada_backup::{
    BackupCondition, BackupList, BackupReport, BackupSelection, CopyMethod, ListedBackup, RepositoryCheck,
};
use revoada_core::error::ErrorKind;
use revoada_core::text::{byte_size, counted};
use revoada_core::timestamp::Timestamp;
use revoada_scheduler::{DEFAULT_NAMESPACE, NamespacedName};

use super::operation::call;
use super::repository::{ChosenBackup, RepositoryFlags};
use crate::commands::apps::job::api::NamedJob;
use crate::commands::apps::job::tasks;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{OutputDevice, TableCell, TextStyle, TextTable};
use crate::printable::printable;

/// The subject of `backup now`.
#[derive(Debug, Default, Args)]
pub struct NowArguments {
    /// Backs up only the data of this job [default: the whole cluster]
    #[arg(value_name = "JOB", value_parser = NonEmptyStringValueParser::new())]
    job: Option<String>,
    /// Namespace of the job [default: default]
    #[arg(short = 'n', long, value_name = "NS", requires = "job")]
    namespace: Option<String>,
}

/// Returns the name of a job, with `NAMESPACE/` before it unless that is the default one.
fn job_label(job: &NamespacedName) -> String {
    match job.namespace.as_str() {
        DEFAULT_NAMESPACE => printable(&job.name),
        namespace => printable(&format!("{namespace}/{}", job.name)),
    }
}

/// Returns a heading with indented lines; nothing without lines.
fn section(heading: &str, lines: &[String]) -> String {
    let lines = lines.iter().map(|line| format!("  {}\n", printable(line)));
    lines
        .reduce(|all, next| all + &next)
        .map(|lines| format!("{heading}:\n{lines}"))
        .unwrap_or_default()
}

pub async fn back_up(context: &CommandContext, arguments: NowArguments) -> Result<(), CliError> {
    let report: BackupReport = match &arguments.job {
        None => call(context, "now", &()).await?,
        Some(name) => {
            let mut job = NamedJob::new(name, arguments.namespace.as_deref());
            tasks::resolve(context, &mut job).await?;
            call(context, "now-job", &NamespacedName::new(job.namespace, job.name)).await?
        }
    };
    context
        .out
        .value(&report, || render_report(&report, context.out.device()))?;
    match report.failures.first() {
        None => Ok(()),
        Some(first) => {
            let message = format!("the backup {} is incomplete: {}", report.id, printable(first));
            Err(CliError::new(ErrorKind::Unavailable, message).exit(1))
        }
    }
}

pub async fn inspect(context: &CommandContext, backup: &ChosenBackup) -> Result<(), CliError> {
    let report: BackupReport = call(context, "inspect", &backup.read()?).await?;
    context
        .out
        .value(&report, || render_report(&report, context.out.device()))
}

pub async fn check(context: &CommandContext) -> Result<(), CliError> {
    let check: RepositoryCheck = call(context, "check", &()).await?;
    let Some(reason) = &check.failure else {
        return context
            .out
            .value(&check, || "the check has found no errors\n".to_owned());
    };
    let message = format!("the check of the repository failed: {}", printable(reason));
    let hint = "if it is damaged, run `restic check --read-data` and follow its advice, or set up another repository";
    Err(CliError::new(ErrorKind::Unavailable, message).hint(hint).exit(1))
}

fn describe_copy(method: CopyMethod, paused_ms: u64) -> String {
    match (method, paused_ms) {
        (CopyMethod::Instant, 0) => "while idle".to_owned(),
        (CopyMethod::Instant, ms) => format!("in a pause of {:.1} s", ms as f64 / 1_000.0),
        (CopyMethod::Dump, _) => "live, after a dump".to_owned(),
        (CopyMethod::Live, _) => "live".to_owned(),
    }
}

fn render_report(report: &BackupReport, device: OutputDevice) -> String {
    let volumes = counted(report.volumes.len() as u64, "volume", "volumes");
    let parts = match &report.job {
        Some(job) => format!("{volumes} of the job {}", job_label(job)),
        None => format!(
            "the snapshot, {volumes}, {} and {}",
            counted(report.images, "image", "images"),
            counted(report.files, "pinned file", "pinned files")
        ),
    };
    let mut text = format!(
        "backup {} of {}: {parts}, {}\n",
        printable(&report.id),
        printable(&report.time),
        byte_size(report.bytes)
    );
    let mut table = TextTable::new(&["NAMESPACE", "VOLUME", "NODE", "SIZE", "SNAPSHOT", "COPIED"]);
    for volume in &report.volumes {
        let method = describe_copy(volume.method, volume.paused_ms);
        let cells = [
            &volume.namespace,
            &volume.name,
            &volume.node,
            &byte_size(volume.bytes),
            &volume.snapshot,
            &method,
        ];
        table.row(cells.map(|cell| cell.as_str().into()));
    }
    if !report.volumes.is_empty() {
        text += &table.render(device);
    }
    let mut table = TextTable::new(&["HOST PATH", "NODE", "SIZE", "SNAPSHOT", "COPIED"]);
    for path in &report.host_paths {
        let (size, method) = (byte_size(path.bytes), describe_copy(path.method, path.paused_ms));
        table.row([&path.path, &path.node, &size, &path.snapshot, &method].map(|cell| cell.as_str().into()));
    }
    if !report.host_paths.is_empty() {
        text += &table.render(device);
    }
    text + &section("it lacks", &report.lacks)
        + &section("failed", &report.failures)
        + &section("warnings", &report.warnings)
}

pub async fn list(context: &CommandContext, repository: &RepositoryFlags) -> Result<(), CliError> {
    let selection = BackupSelection {
        repository: repository.read()?,
        ..BackupSelection::default()
    };
    let list: BackupList = call(context, "list", &selection).await?;
    context.out.value(&list, || render_list(&list, context.out.device()))
}

/// Returns a table of backups. `subject` is the heading of their clusters or their jobs.
fn render_backups(backups: &[ListedBackup], subject: &'static str, device: OutputDevice) -> String {
    let mut table = TextTable::new(&["ID", "TIME", subject, "SIZE", "STATUS", "VOLUMES"]).wrapped();
    for backup in backups {
        let status = match backup.status {
            BackupCondition::Complete => TableCell::styled("complete", TextStyle::Good),
            BackupCondition::Incomplete => TableCell::styled("incomplete", TextStyle::Bad),
            BackupCondition::Expired => TableCell::styled("expired", TextStyle::Warn),
        };
        let name = backup.job.as_ref().map_or_else(|| backup.cluster.clone(), job_label);
        let name = if backup.own { name } else { format!("{name} (other)") };
        let volumes = if backup.volumes.is_empty() {
            "-".to_owned()
        } else {
            backup.volumes.join(" ")
        };
        let (id, time) = (backup.id.as_str(), backup.time.as_str());
        table.row([
            id.into(),
            time.into(),
            name.into(),
            byte_size(backup.bytes).into(),
            status,
            volumes.into(),
        ]);
    }
    table.render(device)
}

fn render_list(list: &BackupList, device: OutputDevice) -> String {
    let mut text = match (list.items.is_empty(), list.job_items.is_empty()) {
        (true, true) => "no backups yet\n".to_owned(),
        (true, false) => "no backups of the whole cluster yet\n".to_owned(),
        (false, _) => render_backups(&list.items, "CLUSTER", device),
    };
    if !list.job_items.is_empty() {
        text += &format!("\n{}", render_backups(&list.job_items, "JOB", device));
    }
    text += &format!("\nrepository: {}\n", printable(&list.repository));
    text.extend(
        list.policy
            .iter()
            .map(|policy| format!("backups: {}\n", super::setup::describe(policy))),
    );
    text.extend(list.running.then_some("a backup is being made\n"));
    if let Some(check) = &list.check {
        let time = Timestamp::from_ms(check.ended_ms).rfc3339_seconds();
        text += &match &check.failure {
            None => format!("the last check succeeded at {time}\n"),
            Some(reason) => section(
                &format!("the last check failed at {time}"),
                std::slice::from_ref(reason),
            ),
        };
    }
    if let Some(last) = &list.last {
        let time = Timestamp::from_ms(last.ended_ms).rfc3339_seconds();
        text += &section(&format!("the last backup failed at {time}"), &last.failures);
        text += &section("the last backup lacks", &last.lacks);
        text += &section("warnings", &last.warnings);
    }
    text
}
