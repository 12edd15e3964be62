//! `history`: every change of a role, oldest first.

use revoada_core::Role;
use revoada_store::admin::{HistoryItem, TransitionHistory};

use crate::connect::CommandContext;
use crate::failure::{CommandExit, CommandOutcome};
use crate::output::TextTable;

/// Shows the changes of roles, or the last versions of a resource
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  revoada history
  revoada history -o json

`revoada chain --help` explains how somebody else can verify the history.")]
pub struct HistoryArguments {}

pub async fn run(context: &CommandContext, _: HistoryArguments) -> CommandOutcome {
    let history = context.call(async |client| client.history().await).await?;
    let colour = context.out.colour();
    context.out.value(&history, || render(&history, colour))?;
    Ok(CommandExit::Done)
}

fn render(history: &TransitionHistory, colour: bool) -> String {
    let mut table = TextTable::new(&["#", "TIME", "NODE", "CHANGE", "DETAIL"]).wrapped();
    for item in &history.items {
        table.row([
            item.index.to_string().into(),
            whole_seconds(&item.time).into(),
            item.node.as_str().into(),
            item.transition.name().into(),
            detail(item).into(),
        ]);
    }
    table.render(colour)
}

/// Returns a time in RFC 3339 without the fraction of its second.
pub fn whole_seconds(time: &str) -> String {
    match time.split_once('.') {
        Some((seconds, _)) => format!("{seconds}Z"),
        None => time.to_owned(),
    }
}

/// Returns the roles, the reason, the proposer and the witnesses of a change.
fn detail(item: &HistoryItem) -> String {
    let role = |role: Option<Role>| role.map_or("-", Role::name);
    let (from, to) = (role(item.from), role(item.to));
    let detail = format!("{from} → {to}: {}; by {}", item.reason, item.proposed_by);
    match item.witnesses.is_empty() {
        true => detail,
        false => format!("{detail}, witnessed by {}", item.witnesses.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use revoada::attest::{NodeKey, TransitionKind};
    use revoada_core::Digest;

    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn the_table_fits_a_terminal_with_roles_reason_and_witnesses() {
        let item = HistoryItem {
            index: 117,
            time: "2025-11-24T16:00:00.123Z".to_owned(),
            node: "node-12".to_owned(),
            id: NodeKey::from_seed([1; 32]).id(),
            transition: TransitionKind::Promote,
            from: Some(Role::Worker),
            to: Some(Role::ControlPlane),
            reason: "it replaces node-11, which is down".to_owned(),
            proposed_by: "node-1".to_owned(),
            witnesses: (2..8).map(|number| format!("node-{number}")).collect(),
            digest: Digest::from_bytes([2; 32]),
        };
        let text = render(&TransitionHistory { items: vec![item] }, false);
        assert_fits(&text);
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let expected = "117 2025-11-24T16:00:00Z node-12 promote worker → control-plane: it replaces node-11, which is \
                        down; by node-1, witnessed by node-2, node-3,";
        assert!(words.contains(expected), "{text}");
    }
}
