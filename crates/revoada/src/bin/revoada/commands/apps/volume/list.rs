//! `volume list` and `volume inspect`.

use std::collections::BTreeSet;

use clap::Args;
use revoada::client::nomad::NomadRequest;
use revoada_core::text::byte_size;
use revoada_scheduler::{CopySummary, DEFAULT_NAMESPACE, MirrorSummary, VolumeCondition, VolumeSummary};
use serde_json::json;

use super::NamedVolume;
use super::mirror::copies_text;
use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};
use crate::output::{OutputFormat, TableCell, TextStyle, TextTable, note, printable};

/// The volumes to list.
#[derive(Debug, Args)]
pub struct ListArguments {
    /// Namespace of the volumes [default: default]
    #[arg(short = 'n', long, value_name = "NS", conflicts_with = "all_namespaces")]
    namespace: Option<String>,
    /// All namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
}

pub async fn list(context: &CommandContext, arguments: &ListArguments) -> CommandOutcome {
    let named = arguments.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let format = context.out.format(OutputFormat::Table);
    let request = NomadRequest::get(&["revoada", "volumes"])
        .with("namespace", if arguments.all_namespaces { "*" } else { named })
        .with("sizes", &(format != OutputFormat::Name).to_string());
    let volumes = super::read(context, &request).await?;
    match format {
        OutputFormat::Name => {
            let names: BTreeSet<String> = volumes.iter().map(|volume| printable(&volume.name) + "\n").collect();
            context.out.text(&String::from_iter(names))?;
        }
        OutputFormat::Table if volumes.is_empty() => {
            note("no volume found (-n NS searches a namespace, -A all of them)")
        }
        _ => context.out.value(&json!({"items": volumes}), || {
            table(&volumes, arguments.all_namespaces).render(context.out.device())
        })?,
    }
    for volume in volumes.iter().filter(|_| format == OutputFormat::Table) {
        if let Some(problem) = volume.mirror.as_ref().and_then(|mirror| mirror.problem.as_ref()) {
            context.out.warn(&printable(&format!("{}: {problem}", volume.name)));
        }
    }
    Ok(CommandExit::Done)
}

pub async fn inspect(context: &CommandContext, volume: &NamedVolume) -> CommandOutcome {
    let copies = volume.copies(context).await?;
    let text = || copies.iter().map(details).collect::<Vec<_>>().join("\n");
    context.out.value(&json!({"items": copies}), text)?;
    Ok(CommandExit::Done)
}

/// Returns the most important fact about a volume.
fn condition(volume: &VolumeSummary) -> (&'static str, TextStyle) {
    let condition = volume.condition();
    let style = match condition {
        VolumeCondition::InUse | VolumeCondition::Idle => TextStyle::Good,
        VolumeCondition::Released | VolumeCondition::Deleting | VolumeCondition::Degraded => TextStyle::Warn,
        VolumeCondition::Missing
        | VolumeCondition::NodeDown
        | VolumeCondition::NodeRemoved
        | VolumeCondition::CannotMount
        | VolumeCondition::Unavailable => TextStyle::Bad,
    };
    (condition.name(), style)
}

fn size(volume: &VolumeSummary) -> String {
    let used = volume.size_bytes.map_or_else(|| "-".to_owned(), byte_size);
    match &volume.mirror {
        Some(mirror) => format!("{used} of {}", byte_size(mirror.size_bytes)),
        None => used,
    }
}

fn last_backup(volume: &VolumeSummary) -> &str {
    volume.last_backup.as_deref().unwrap_or("never")
}

fn or_dash(words: impl Iterator<Item = String>) -> String {
    words
        .reduce(|all, next| all + " " + &next)
        .unwrap_or_else(|| "-".to_owned())
}

fn users(volume: &VolumeSummary) -> String {
    or_dash(volume.users.iter().map(|user| format!("{}/{}", user.job, user.group)))
}

fn table(volumes: &[VolumeSummary], with_namespaces: bool) -> TextTable {
    let skipped = usize::from(!with_namespaces);
    let has_mirrors = volumes.iter().any(|volume| volume.mirror.is_some());
    let titles = [
        "NAMESPACE",
        "NAME",
        "NODE",
        "SIZE",
        "STATUS",
        "LAST BACKUP",
        "USERS",
        "COPIES",
    ];
    let end = titles.len() - usize::from(!has_mirrors);
    let mut table = TextTable::new(&titles[skipped..end]).wrapped();
    for volume in volumes {
        let (condition, style) = condition(volume);
        let cells = [
            volume.namespace.as_str().into(),
            volume.name.as_str().into(),
            volume.node.as_str().into(),
            size(volume).into(),
            TableCell::styled(condition, style),
            last_backup(volume).into(),
            users(volume).into(),
            or_dash(volume.mirror.iter().map(copies_text)).into(),
        ];
        table.row(cells.into_iter().take(end).skip(skipped));
    }
    table
}

fn details(volume: &VolumeSummary) -> String {
    let origin = match &volume.image_folder {
        Some(folder) if let Some(target) = revoada_scheduler::kept_copy_target(folder) => {
            format!("a service has changed its copy of {target}")
        }
        Some(folder) => format!("an image declares it for {folder}"),
        None if volume.from_image => "an image declares it".to_owned(),
        None => "jobs name it".to_owned(),
    };
    let fields = [
        ("name", volume.name.clone()),
        ("namespace", volume.namespace.clone()),
        ("node", format!("{} ({})", volume.node, volume.node_id.short())),
        ("status", condition(volume).0.to_owned()),
        ("size", size(volume)),
        ("last backup", last_backup(volume).to_owned()),
        ("users", users(volume)),
        ("replicas", or_dash(volume.allocations.iter().map(|id| id.short()))),
        ("origin", origin),
        (
            "engine",
            or_dash(
                Some(volume.engine.clone())
                    .into_iter()
                    .filter(|engine| !engine.is_empty()),
            ),
        ),
        ("engine name", volume.engine_name.clone()),
        ("recorded", volume.recorded.clone()),
    ];
    let line = |(label, value): (&str, String)| printable(&format!("{label:<12} {value}")) + "\n";
    let of_mirror = volume.mirror.iter().flat_map(mirror_fields);
    fields.into_iter().chain(of_mirror).map(line).collect()
}

fn mirror_fields(mirror: &MirrorSummary) -> Vec<(&'static str, String)> {
    let describe = |copy: &CopySummary| {
        let role = match (copy.is_writer, mirror.cannot_mount) {
            (true, false) => ", mounted",
            (true, true) => ", writer",
            (false, _) => "",
        };
        let problem = copy.problem.as_ref().map(|problem| format!(": {problem}"));
        let state = copy.state_text() + role + &problem.unwrap_or_default();
        ("copy", format!("{} on {}, {state}", copy.id, copy.node))
    };
    let copies = format!("{}, of which a write needs {}", mirror.copies_wanted, mirror.min_copies);
    let mut fields = vec![("copies", copies)];
    fields.extend(mirror.copies.iter().map(describe));
    fields.extend(mirror.moving_to.clone().map(|node| ("moving to", node)));
    fields.extend(mirror.move_failure.clone().map(|reason| ("failed move", reason)));
    fields.extend(mirror.problem.clone().map(|problem| ("problem", problem)));
    fields
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::{VolumeUser, WorkId, WorkNodeStatus};

    use super::*;
    use crate::output::OutputDevice;

    #[test]
    fn the_list_has_a_row_for_each_node_of_a_name() {
        let used = VolumeSummary {
            name: "shop_db".to_owned(),
            node: "node-1".to_owned(),
            node_status: Some(WorkNodeStatus::Ready),
            size_bytes: Some(129_394_278),
            users: vec![VolumeUser {
                job: "shop".to_owned(),
                group: "db".to_owned(),
            }],
            allocations: vec![WorkId(1)],
            last_backup: Some("2030-01-31T18:00:00Z".to_owned()),
            ..VolumeSummary::default()
        };
        let left = VolumeSummary {
            name: "shop_db".to_owned(),
            node: "node-2".to_owned(),
            ..VolumeSummary::default()
        };
        let expected = "\
NAME     NODE    SIZE       STATUS        LAST BACKUP           USERS
shop_db  node-1  123.4 MiB  in use        2030-01-31T18:00:00Z  shop/db
shop_db  node-2  -          node removed  never                 -
";
        assert_eq!(table(&[used, left], false).render(OutputDevice::PLAIN), expected);
    }

    #[test]
    fn a_mirrored_volume_shows_its_copies_and_their_resync() {
        let copy = |node: &str, state, resync_percent| CopySummary {
            node: node.to_owned(),
            state,
            resync_percent,
            ..CopySummary::default()
        };
        let volume = VolumeSummary {
            name: "db".to_owned(),
            node: "a".to_owned(),
            size_bytes: Some(1 << 20),
            mirror: Some(MirrorSummary {
                size_bytes: 1 << 30,
                copies_wanted: 2,
                min_copies: 1,
                copies: vec![
                    copy("a", revoada_scheduler::CopyCondition::InSync, None),
                    copy("b", revoada_scheduler::CopyCondition::Resyncing, Some(40)),
                ],
                ..MirrorSummary::default()
            }),
            ..VolumeSummary::default()
        };
        let expected = "\
NAME  NODE  SIZE                STATUS    LAST BACKUP  USERS  COPIES
db    a     1.0 MiB of 1.0 GiB  degraded  never        -      a (in sync), b
                                                              (resyncing 40%)
";
        assert_eq!(table(&[volume], false).render(OutputDevice::PLAIN), expected);
    }
}
