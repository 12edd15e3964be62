//! `list`: reads the resources of a kind, all at one revision.

use clap::Args;
use revoada::client::message::{ListResources, ListedResources};
use revoada::client::versions::ChangedBy;
use revoada_core::resource::{LabelSelector, ResourceFormat, render_contents};
use serde_json::Value;

use super::history::{UNKNOWN_AUTHOR, whole_seconds};
use super::kinds::{ALL, KindArgument};
use super::target::{self, NamespaceFilterArguments};
use crate::commands::apps::job::documents;
use crate::commands::apps::job::runners::WorkRunners;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputFormat, TableCell, TextTable, note};

/// Page size of the requests.
const PAGE_ITEMS: usize = 1_000;
const WITHOUT_JOBS: &str = "the list omits the scheduler's jobs: `revoada job list` shows them";

/// Lists the resources of a kind
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada list ConfigMap                resources without a namespace
  revoada list cm -n prod
  revoada list cm -o wide               adds who last changed each, and when
  revoada list all                      all kinds but jobs, in every namespace
  revoada list ConfigMap -A -l app=web,tier!=test
  revoada list Deployment.apps -A -o yaml > all.yaml")]
pub struct ListArguments {
    /// Kind of the resources: KIND or KIND.GROUP, or a kubectl name such as cm or pods; or all
    pub kind: KindArgument,
    #[command(flatten)]
    pub namespaces: NamespaceFilterArguments,
    /// Only resources with these labels: a=b, a!=b, a in (b,c), a, !a
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub selector: Option<LabelText>,
    /// Lists the resources as they were at this revision
    #[arg(long, value_name = "R")]
    pub revision: Option<u64>,
    /// Reads the data of the queried node, which may be stale; needs no quorum (after 10 s without one, a
    /// cluster with users serves only its control sockets)
    #[arg(long)]
    pub stale: bool,
}

/// The text of a valid label selector.
#[derive(Debug, Clone)]
pub struct LabelText(pub String);

impl std::str::FromStr for LabelText {
    type Err = revoada_core::resource::ParseSelectorError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse::<LabelSelector>()?;
        Ok(Self(text.to_owned()))
    }
}

pub async fn run(context: &CommandContext, arguments: ListArguments) -> CommandOutcome {
    let ListArguments {
        kind,
        namespaces,
        selector,
        revision,
        stale,
    } = arguments;
    if let Some(name) = kind.name(None)? {
        let message = format!("`list` takes a kind, and {}/{name} is one resource", kind.typed);
        return Err(CliError::invalid(message).hint("`revoada get KIND/NAME` reads one"));
    }
    target::check(&kind.typed, namespaces.namespace.as_deref(), None)?;
    if stale {
        context.warn_if_without_data().await?;
    }
    let means_jobs = documents::is_meant(context, &kind.typed).await?;
    // Jobs have no labels, no older revisions and no stale reads.
    let has_jobs = means_jobs && selector.is_none() && revision.is_none() && !stale;
    if means_jobs && !has_jobs {
        context
            .out
            .warn(&format!("with --selector, --revision or --stale, {WITHOUT_JOBS}"));
    }
    let kind = kind.resolve(context, revision, stale).await?;
    let is_all = !kind.is_there && kind.kind.to_string().eq_ignore_ascii_case(ALL);
    if is_all && !context.out.is_json() && WorkRunners::of(context).await?.has_jobs() {
        context.out.warn(WITHOUT_JOBS);
    }
    let request = ListResources {
        group: target::group(&kind.kind),
        kind: if is_all { String::new() } else { kind.kind.kind.clone() },
        namespace: namespaces.filter().filter(|namespace| !is_all || !namespace.is_empty()),
        selector: selector.map(|LabelText(text)| text),
        limit: Some(PAGE_ITEMS),
        continue_token: None,
        revision,
        stale,
    };
    let listed = context.call(async |client| match context.out.is_wide() {
        true => client.list_all_with_authors(&request).await,
        false => client.list_all(&request).await,
    });
    let mut listed = listed.await?;
    let jobs_shown = has_jobs && add_jobs(context, &namespaces, &mut listed).await?;
    print(context, &listed)?;
    if listed.items.is_empty() && !jobs_shown && context.out.format(OutputFormat::Table) == OutputFormat::Table {
        let elsewhere = if let Some(others) = kind.others().filter(|_| !is_all) {
            format!("; {others}")
        } else if is_all {
            String::new()
        } else if namespaces.namespace.is_none() && !namespaces.all_namespaces {
            " (-n NS searches a namespace, -A all of them)".to_owned()
        } else if !namespaces.all_namespaces {
            " (-A searches all namespaces, and resources without one)".to_owned()
        } else {
            String::new()
        };
        let what = if is_all { "resource" } else { &request.kind };
        note(format!("no {what} found{elsewhere}"));
    }
    Ok(CommandExit::Done)
}

/// Adds the jobs that the nodes run to the stored resources of their kind, or prints them first if they have a form of their
/// own. Returns true if there are any.
async fn add_jobs(
    context: &CommandContext,
    namespaces: &NamespaceFilterArguments,
    listed: &mut ListedResources,
) -> Result<bool, CliError> {
    let stubs = documents::stubs(context, namespaces).await?.body;
    if stubs.is_empty() {
        return Ok(false);
    }
    match context.out.format(OutputFormat::Table) {
        OutputFormat::Table => {
            let gap = if listed.items.is_empty() { "" } else { "\n" };
            context
                .out
                .text(&(documents::table(&stubs).render(context.out.device()) + gap))?;
        }
        OutputFormat::Name => context.out.text(&documents::names(&stubs))?,
        _ => listed.items.extend(documents::documents(context, &stubs).await?),
    }
    Ok(true)
}

fn print(context: &CommandContext, listed: &ListedResources) -> Result<(), CliError> {
    let out = &context.out;
    match out.format(OutputFormat::Table) {
        OutputFormat::Json => out.json(listed),
        OutputFormat::Table | OutputFormat::Wide => {
            if listed.items.is_empty() {
                return Ok(());
            }
            let mut table = table(out.is_wide());
            for (index, item) in listed.items.iter().enumerate() {
                row(&mut table, item, listed.changed.get(index).and_then(Option::as_ref));
            }
            out.text(&table.render(out.device()))
        }
        OutputFormat::Name => {
            let names = listed.items.iter().map(|item| {
                let address = target::address(item);
                target::short_name(&address.group, &address.kind, &address.name) + "\n"
            });
            out.text(&names.collect::<String>())
        }
        format @ (OutputFormat::Unit | OutputFormat::Job) => Err(out.unsupported(format)),
        format @ (OutputFormat::Yaml | OutputFormat::Hcl) => {
            // Documents that `apply` takes as they are.
            let format = format.document().unwrap_or(ResourceFormat::Yaml);
            let text = render_contents(&listed.items, format);
            out.bytes(&text.map_err(|error| CliError::because(error.kind(), "the list cannot be written", &error))?)
        }
    }
}

/// The table of resources; a wide one also has their last changes.
pub fn table(is_wide: bool) -> TextTable {
    let headings = ["NAMESPACE", "NAME", "KIND", "LABELS", "CHANGED BY", "CHANGED AT"];
    TextTable::new(if is_wide { &headings } else { &headings[..4] })
}

/// Adds a resource to it.
pub fn row(table: &mut TextTable, content: &Value, changed: Option<&ChangedBy>) {
    let address = target::address(content);
    let kind = if address.group.is_empty() {
        address.kind
    } else {
        format!("{}.{}", address.kind, address.group)
    };
    let namespace = if address.namespace.is_empty() {
        "-".to_owned()
    } else {
        address.namespace
    };
    table.row([
        namespace.into(),
        address.name.into(),
        kind.into(),
        target::labels(content).into(),
        TableCell::from(changed.map_or(UNKNOWN_AUTHOR, |changed| &changed.author)),
        changed
            .map_or_else(|| "-".to_owned(), |changed| whole_seconds(&changed.time))
            .into(),
    ]);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::{OutputDevice, assert_fits};

    #[test]
    fn the_table_of_usual_resources_fits_a_terminal() {
        let labels = json!({"app": "storefront", "tier": "web"});
        let metadata = json!({"namespace": "kube-system", "name": "storefront-web", "labels": labels});
        let mut table = table(false);
        row(
            &mut table,
            &json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata}),
            None,
        );
        assert_fits(&table.render(OutputDevice::PLAIN));
    }
}
