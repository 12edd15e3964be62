//! `backup setup`, `backup disable` and `backup password`.

use std::time::Duration;

use clap::Args;
use revoada_backup::{BackupPolicy, BackupRetention, RepositoryPassword, SetupRequest, SetupResult};
use revoada_core::text::enumerated;
use revoada_core::timestamp::milliseconds;
use serde_json::json;

use super::operation::call;
use super::repository::RepositoryFlags;
use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::printable::printable;

#[derive(Debug, Args)]
pub struct SetupArguments {
    #[command(flatten)]
    repository: RepositoryFlags,
    /// Interval between backups, or off [default: 6h]
    #[arg(long, value_name = "DURATION", value_parser = parse_interval)]
    every: Option<Duration>,
    /// Number of the newest backups to keep [default: 20]
    #[arg(long, alias = "keep-last", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Number of days whose last backups are kept [default: 7]
    #[arg(long, value_name = "N")]
    keep_daily: Option<u32>,
    /// Number of weeks whose last backups are kept [default: 4]
    #[arg(long, value_name = "N")]
    keep_weekly: Option<u32>,
    /// Number of months whose last backups are kept [default: 0]
    #[arg(long, value_name = "N")]
    keep_monthly: Option<u32>,
    /// Longest pause of a service for the backup of its volumes [default: 8s]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    max_pause: Option<Duration>,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    match text {
        "off" => Ok(Duration::ZERO),
        _ => super::folder::apart(text),
    }
}

/// Describes the schedule and the retention.
pub fn describe(policy: &BackupPolicy) -> String {
    let BackupRetention {
        last,
        daily,
        weekly,
        monthly,
    } = policy.keep;
    let rules = [
        (last, "newest"),
        (daily, "daily"),
        (weekly, "weekly"),
        (monthly, "monthly"),
    ];
    let rules = rules.iter().filter(|(count, _)| *count > 0);
    let kept = enumerated(&Vec::from_iter(rules.map(|(count, rule)| format!("{count} {rule}"))));
    match policy.every_ms {
        0 => format!("only on `revoada backup now`, keeping {kept}"),
        ms => format!(
            "every {}, keeping {kept}",
            humantime::format_duration(Duration::from_millis(ms))
        ),
    }
}

pub async fn run(context: &CommandContext, arguments: SetupArguments) -> Result<(), CliError> {
    let request = SetupRequest {
        repository: arguments.repository.read()?,
        every_ms: arguments.every.map(milliseconds),
        keep_last: arguments.keep,
        keep_daily: arguments.keep_daily,
        keep_weekly: arguments.keep_weekly,
        keep_monthly: arguments.keep_monthly,
        pause_max_ms: arguments.max_pause.map(milliseconds),
    };
    context.name_target()?;
    let result: SetupResult = call(context, "setup", &request).await?;
    context.out.value(&result, || {
        let (repository, verb) = (
            printable(&result.repository),
            if result.created { "created" } else { "using" },
        );
        let mut text = format!("{verb} the repository {repository}\n");
        if !result.nodes.is_empty() {
            text += &format!("reached from {}\n", printable(&enumerated(&result.nodes)));
        }
        text += &format!("backups: {}\n", describe(&result.policy));
        if let Some(password) = &result.password {
            text += &format!(
                "\npassword: {password}\n\nStore it outside the cluster now. No backup can be restored without it.\n"
            );
        }
        text
    })
}

pub async fn disable(context: &CommandContext) -> Result<(), CliError> {
    context.name_target()?;
    let former: Option<String> = call(context, "disable", &()).await?;
    context
        .out
        .value(&json!({ "disabled": true, "repository": former }), || {
            let mut text = "backups are disabled until `revoada backup setup --repository ADDRESS`\n".to_owned();
            if let Some(former) = &former {
                text += &format!(
                    "those in {} stay, and `revoada backup password --all` shows their password\n",
                    printable(former)
                );
            }
            text
        })
}

pub async fn print_password(context: &CommandContext) -> Result<(), CliError> {
    let password: String = call(context, "password", &()).await?;
    context
        .out
        .value(&json!({ "password": password }), || format!("{password}\n"))
}

pub async fn print_passwords(context: &CommandContext) -> Result<(), CliError> {
    let items: Vec<RepositoryPassword> = call(context, "passwords", &()).await?;
    // No table, whose cells may be cut.
    let line = |one: &RepositoryPassword| {
        let state = if one.current { "current" } else { "former" };
        format!("{} ({state}): {}\n", printable(&one.repository), one.password)
    };
    context.out.value(&json!({ "items": items }), || {
        items.iter().map(line).collect::<String>()
    })
}
