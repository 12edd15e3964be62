//! Copies resources from one backend into another: a plan, a question, the copy, and a comparison of both sides at the
//! end.
//!
//! No progress is stored. Equal resources are not written again, so the same command continues an interrupted attempt,
//! and the comparison at the end is the plan once more. Resources that only the target has stay there.
//!
//! The target's snapshot has only the resources that were applied there through revoada, in the target's own form. So a
//! dry run asks the target about everything that seems to differ. It finds the resources that others created there,
//! which would be overwritten, and documents that differ only in their form. Rejected: comparing documents alone, which
//! finds neither.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures::future::LocalBoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use revoada_core::error::ErrorKind;
use revoada_core::resource::{Resource, ResourceRef};
use revoada_store::ApplyAction;
use serde::Serialize;

use super::MigrateArguments;
use super::place::{ApplyOutcome, MigrationPace, MigrationPlace, MigrationSide, ResourcesByAddress, SideContent};
use super::progress::MigrationProgress;
use crate::confirm::confirm;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::note;

/// Most resources that a line of output names; the others are only counted.
const NAMED_MAX: usize = 10;

/// The result of `--plan -o json`.
#[derive(Debug, Default, Serialize)]
struct ResourceMigrationPlan {
    from: String,
    to: String,
    /// Number of resources to copy.
    resources: usize,
    new: Vec<ResourceRef>,
    /// Resources that the target has with another content, which is replaced.
    changed: Vec<ResourceRef>,
    /// The same, of resources that were not applied through revoada: somebody else created them, and they are replaced
    /// all the same.
    overwritten: Vec<ResourceRef>,
    /// Number of resources that the target has already.
    same: usize,
    /// Resources that only the target has; they stay.
    only_there: Vec<ResourceRef>,
    /// Number of other resources that the source is known to have. They were not applied through revoada, and are not
    /// copied.
    not_taken: u64,
    /// Number of keys of etcd clients at the source, which are not copied.
    keys_not_taken: u64,
    /// The source has the records of Nomad's API, which are not copied.
    jobs_not_taken: bool,
    refused: Vec<RefusedResource>,
}

/// The answers of a target for some resources.
#[derive(Debug, Default)]
struct TargetAnswers {
    applied: BTreeMap<ResourceRef, ApplyOutcome>,
    refused: Vec<RefusedResource>,
}

/// The differences between a target and its wanted contents, as the target reports them.
#[derive(Debug, Default, PartialEq, Eq)]
struct TargetComparison {
    new: Vec<ResourceRef>,
    changed: Vec<ResourceRef>,
    overwritten: Vec<ResourceRef>,
    only_there: Vec<ResourceRef>,
    refused: Vec<RefusedResource>,
}

/// A resource that the target refuses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct RefusedResource {
    #[serde(flatten)]
    reference: ResourceRef,
    reason: String,
}

/// The result of `-o json`.
#[derive(Debug, Serialize)]
struct ResourceMigrationResult {
    from: String,
    to: String,
    resources: usize,
    /// Number of written resources.
    copied: usize,
    refused: Vec<RefusedResource>,
    diff: ResourceDifference,
}

/// The differences between the two sides.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct ResourceDifference {
    /// Resources that only the source has.
    missing: Vec<ResourceRef>,
    /// Resources whose content differs.
    different: Vec<ResourceRef>,
    /// Resources that only the target has.
    only_there: Vec<ResourceRef>,
}

pub async fn run(context: &CommandContext, arguments: &MigrateArguments, from: &str, to: &str) -> CommandOutcome {
    let (source, target) = (MigrationPlace::parse(from)?, MigrationPlace::parse(to)?);
    if source.is_same_as(&target) {
        return Err(CliError::invalid(format!(
            "{from} is both the source and the destination"
        )));
    }
    if target.is_snapshot_with_jobs() {
        let message = format!("{to} holds the state of Nomad's API, whose jobs a migration into it would delete");
        return Err(CliError::new(ErrorKind::Conflict, message).hint("name a new file"));
    }
    let is_etcd = matches!(source, MigrationPlace::Etcd { .. });
    let file_has_jobs = source.is_snapshot_with_jobs();
    let source = MigrationSide::open(context, arguments, &source, from, false).await?;
    let SideContent {
        resources: wanted,
        etcd_keys: keys_not_taken,
        has_jobs,
    } = source.content().await?;
    source.warn_of_gaps().await;
    if wanted.is_empty() {
        let error = CliError::new(
            ErrorKind::NotFound,
            format!("{from} has no resources that were applied through revoada"),
        );
        return Err(match (is_etcd, keys_not_taken) {
            (true, _) => error.hint("without --to, the keys of its clients are copied into this cluster"),
            (false, 0) if has_jobs || file_has_jobs => {
                error.hint("`migrate` copies no jobs; `revoada snapshot save` and `snapshot restore` do")
            }
            (false, 0) => error,
            (false, keys) => error.hint(format!(
                "it has {keys} keys of etcd clients: `revoada snapshot restore` restores those of a snapshot"
            )),
        });
    }
    let is_backup = target.is_backup_of_cluster();
    let mut target = MigrationSide::open(context, arguments, &target, to, true).await?;
    let TargetComparison {
        new,
        changed,
        overwritten,
        only_there,
        refused,
    } = compare(&target, &wanted, &target.content().await?.resources).await?;
    let plan = ResourceMigrationPlan {
        from: source.name.clone(),
        to: target.name.clone(),
        resources: wanted.len(),
        same: wanted.len() - new.len() - changed.len() - overwritten.len(),
        new,
        changed,
        overwritten,
        only_there,
        not_taken: source.count().await?.saturating_sub(wanted.len() as u64),
        keys_not_taken,
        jobs_not_taken: has_jobs || file_has_jobs,
        refused,
    };
    if arguments.plan {
        context.out.value(&plan, || plan.text())?;
        return Ok(CommandExit::of_answer(plan.refused.is_empty()));
    }
    note(plan.text().trim_end());
    let taken = |reference: &&ResourceRef| !plan.refused.iter().any(|refused| refused.reference == **reference);
    let copied: Vec<&Resource> = plan
        .new
        .iter()
        .chain(&plan.changed)
        .chain(&plan.overwritten)
        .filter(taken)
        .filter_map(|reference| wanted.get(reference))
        .collect();
    let mut refused = plan.refused.clone();
    if !copied.is_empty() {
        let over = match plan.overwritten.iter().filter(taken).count() {
            0 => String::new(),
            over => format!(", and {over} of them overwrite resources that others created"),
        };
        if is_backup {
            note(format!(
                "warning: {to} is a backup, and loses its cluster's declaration, node roles and chain"
            ));
        }
        let question = format!("{} will be written to {to}{over}", count(copied.len()));
        match to == super::HERE {
            true => context.confirm(&question, arguments.yes).await?,
            false => confirm(&question, arguments.yes).await?,
        }
        target.create().await?;
        refused.extend(put(&target, &copied, false, "copying").await?.refused);
    }
    target.finish(!copied.is_empty()).await?;
    // Both sides are read again: others may have written meanwhile, and a write counts only once it can be read.
    let compared = compare(
        &target,
        &source.content().await?.resources,
        &target.content().await?.resources,
    )
    .await?;
    let diff = ResourceDifference {
        missing: compared.new,
        different: [compared.changed, compared.overwritten].concat(),
        only_there: compared.only_there,
    };
    let moved = ResourceMigrationResult {
        from: from.to_owned(),
        to: to.to_owned(),
        resources: wanted.len(),
        copied: copied.len() - (refused.len() - plan.refused.len()),
        refused,
        diff,
    };
    context.out.value(&moved, || moved.text())?;
    Ok(CommandExit::of_answer(
        moved.diff.missing.is_empty() && moved.diff.different.is_empty(),
    ))
}

/// Compares the `wanted` resources with those `there`, and asks the target about all that seem to differ.
async fn compare(
    target: &MigrationSide<'_>,
    wanted: &ResourcesByAddress,
    there: &ResourcesByAddress,
) -> Result<TargetComparison, CliError> {
    let found = difference(wanted, there);
    let before: Vec<&ResourceRef> = found.missing.iter().filter(|reference| rank(reference) < 2).collect();
    let asked: Vec<&Resource> = found
        .missing
        .iter()
        .chain(&found.different)
        .filter_map(|reference| wanted.get(reference))
        .filter(|resource| !waits(resource, &before))
        .collect();
    let TargetAnswers { applied, refused } = put(target, &asked, true, "asking").await?;
    Ok(TargetComparison {
        refused,
        ..judged(found, there, &applied)
    })
}

/// Classifies a difference by the target's answers to a dry run, `dry_run_answers`.
fn judged(
    found: ResourceDifference,
    there: &ResourcesByAddress,
    dry_run_answers: &BTreeMap<ResourceRef, ApplyOutcome>,
) -> TargetComparison {
    let mut compared = TargetComparison::default();
    let mut met = BTreeSet::new();
    let missing = found.missing.into_iter().map(|reference| (reference, false));
    let different = found.different.into_iter().map(|reference| (reference, true));
    for (reference, is_there) in missing.chain(different) {
        let answer = dry_run_answers.get(&reference);
        let list = match answer.map(|answer| (&answer.reference, &answer.action)) {
            Some((placed, ApplyAction::Unchanged)) => {
                met.insert(placed);
                continue;
            }
            Some((placed, ApplyAction::Updated)) => {
                met.insert(placed);
                match is_there || there.contains_key(placed) {
                    true => &mut compared.changed,
                    false => &mut compared.overwritten,
                }
            }
            Some((_, ApplyAction::Created)) => &mut compared.new,
            // It is refused, or cannot be judged before another resource exists.
            None if is_there => &mut compared.changed,
            None => &mut compared.new,
        };
        list.push(reference);
    }
    let only_there = found.only_there.into_iter();
    compared.only_there = only_there.filter(|reference| !met.contains(reference)).collect();
    compared
}

/// Returns true if a resource cannot be judged yet, because its kind or its namespace is copied with it.
fn waits(resource: &Resource, new: &[&ResourceRef]) -> bool {
    let reference = &resource.reference;
    new.iter().any(|other| match other.kind.as_str() {
        "Namespace" => other.name == reference.namespace,
        // It is called PLURAL.GROUP.
        "CustomResourceDefinition" => other
            .name
            .split_once('.')
            .is_some_and(|(_, group)| group == reference.group),
        _ => false,
    })
}

/// Compares the two sides. A system may put a resource without a namespace into one, or the other way round: one of the
/// same kind and name with the same content then counts as the same resource.
fn difference(wanted: &ResourcesByAddress, there: &ResourcesByAddress) -> ResourceDifference {
    let mut difference = ResourceDifference::default();
    let named = |reference: &ResourceRef| (reference.group.clone(), reference.kind.clone(), reference.name.clone());
    let mut by_name: HashMap<_, Vec<&ResourceRef>> = HashMap::new();
    for reference in there.keys() {
        by_name.entry(named(reference)).or_default().push(reference);
    }
    let mut seen: Vec<&ResourceRef> = Vec::new();
    for (reference, resource) in wanted {
        if let Some(found) = there.get(reference) {
            seen.push(reference);
            if !found.same_content(resource) {
                difference.different.push(reference.clone());
            }
            continue;
        }
        let mut others = by_name.get(&named(reference)).into_iter().flatten();
        let elsewhere = others.find(|other| {
            let placed = reference.namespace.is_empty() != other.namespace.is_empty();
            placed && there.get(other).is_some_and(|found| found.same_content(resource))
        });
        match elsewhere {
            Some(other) => seen.push(other),
            None => difference.missing.push(reference.clone()),
        }
    }
    seen.sort_unstable();
    let only_there = there.keys().filter(|reference| seen.binary_search(reference).is_err());
    difference.only_there = only_there.cloned().collect();
    difference
}

/// Returns the step in which a resource is written, so that what others refer to comes first: kinds, namespaces, then
/// what Pods use.
fn rank(reference: &ResourceRef) -> u8 {
    match reference.kind.as_str() {
        "CustomResourceDefinition" => 0,
        "Namespace" => 1,
        "ConfigMap" | "Secret" | "ServiceAccount" | "PersistentVolume" | "PersistentVolumeClaim" => 2,
        _ => 3,
    }
}

/// Writes resources, or only asks about them.
async fn put(
    target: &MigrationSide<'_>,
    resources: &[&Resource],
    dry_run: bool,
    doing: &'static str,
) -> Result<TargetAnswers, CliError> {
    if resources.is_empty() {
        return Ok(TargetAnswers::default());
    }
    let MigrationPace {
        resources_per_call: size,
        concurrent_calls: at_once,
    } = target.pace();
    let bar = MigrationProgress::new(doing, resources.len() as u64);
    let mut done = 0;
    let mut answers = TargetAnswers::default();
    for step in 0..=3 {
        let group: Vec<&Resource> = resources
            .iter()
            .copied()
            .filter(|resource| rank(&resource.reference) == step)
            .collect();
        let batches = stream::iter(group.chunks(size).map(|batch| async move {
            let answers = put_batch(target, batch, dry_run).await?;
            Ok::<_, CliError>((batch.len(), answers))
        }));
        let mut under_way = batches.buffer_unordered(at_once);
        while let Some((count, some)) = under_way.try_next().await.map_err(|error| error.hint(super::GO_ON))? {
            done += count as u64;
            bar.at(done);
            answers.extend(some);
        }
    }
    answers.refused.sort_by(|a, b| a.reference.cmp(&b.reference));
    Ok(answers)
}

/// Writes a batch. One that is refused is halved until it is known which of its resources are refused.
fn put_batch<'a>(
    target: &'a MigrationSide<'_>,
    batch: &'a [&'a Resource],
    dry_run: bool,
) -> LocalBoxFuture<'a, Result<TargetAnswers, CliError>> {
    Box::pin(async move {
        let error = match target.apply(batch, dry_run).await {
            Ok(applied) => {
                let asked = batch.iter().map(|resource| resource.reference.clone());
                return Ok(TargetAnswers {
                    applied: asked.zip(applied).collect(),
                    refused: Vec::new(),
                });
            }
            Err(error) if is_refusal(error.kind()) => error,
            Err(error) => return Err(error),
        };
        if let [one] = batch {
            let refused = RefusedResource {
                reference: one.reference.clone(),
                reason: [vec![error.failure.message], error.failure.causes].concat().join(": "),
            };
            return Ok(TargetAnswers {
                refused: vec![refused],
                ..TargetAnswers::default()
            });
        }
        let (first, second) = batch.split_at(batch.len() / 2);
        let mut answers = put_batch(target, first, dry_run).await?;
        answers.extend(put_batch(target, second, dry_run).await?);
        Ok(answers)
    })
}

impl TargetAnswers {
    fn extend(&mut self, other: Self) {
        self.applied.extend(other.applied);
        self.refused.extend(other.refused);
    }
}

/// Returns true for an error about the resource, and false for one about the target.
const fn is_refusal(kind: ErrorKind) -> bool {
    match kind {
        ErrorKind::Invalid
        | ErrorKind::Unsupported
        | ErrorKind::Denied
        | ErrorKind::Exhausted
        | ErrorKind::Conflict
        | ErrorKind::AlreadyExists
        | ErrorKind::NotFound => true,
        ErrorKind::Unavailable | ErrorKind::OutcomeUnknown | ErrorKind::Unauthenticated | ErrorKind::Compacted => false,
    }
}

fn count(resources: usize) -> String {
    match resources {
        1 => "1 resource".to_owned(),
        many => format!("{many} resources"),
    }
}

/// `WHAT: a, b and 3 more`, or nothing where there are none.
fn named(what: &str, references: &[ResourceRef]) -> String {
    if references.is_empty() {
        return String::new();
    }
    let names: Vec<String> = references.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    let more = match references.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("  {} {what}: {}{more}\n", references.len(), names.join(", "))
}

fn refusals(refused: &[RefusedResource]) -> String {
    let lines = refused
        .iter()
        .map(|one| format!("  refused: {}: {}\n", one.reference, one.reason));
    lines.collect()
}

impl ResourceMigrationPlan {
    fn text(&self) -> String {
        let there = match self.same {
            0 => String::new(),
            1 => "  1 already exists\n".to_owned(),
            same => format!("  {same} already exist\n"),
        };
        let not_taken = match self.not_taken {
            0 => String::new(),
            others => format!("  not copied: at least {others} others, which were not applied through revoada\n"),
        };
        let keys = match self.keys_not_taken {
            0 => String::new(),
            keys => format!("  not copied: {keys} keys of etcd clients\n"),
        };
        let jobs = match self.jobs_not_taken {
            true => {
                "  not copied: any jobs and variables of Nomad's API, which only `revoada snapshot restore` brings\n"
            }
            false => "",
        };
        format!(
            "{} from {} to {}\n{}{}{}{there}{}{not_taken}{keys}{jobs}{}",
            count(self.resources),
            self.from,
            self.to,
            named("new", &self.new),
            named("changed", &self.changed),
            named("created by others, which are overwritten", &self.overwritten),
            named("only at the target, which stay", &self.only_there),
            refusals(&self.refused),
        )
    }
}

impl ResourceMigrationResult {
    fn text(&self) -> String {
        let alike = self.diff.missing.is_empty() && self.diff.different.is_empty();
        let found = match alike {
            true => format!("{} has all resources of {}", self.to, self.from),
            false => format!("{} lacks some resources of {}", self.to, self.from),
        };
        format!(
            "{} written; {found}\n{}{}{}{}",
            count(self.copied),
            named("missing", &self.diff.missing),
            named("different", &self.diff.different),
            named("only at the target", &self.diff.only_there),
            refusals(&self.refused),
        )
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::resource::ResourceFormat;

    use super::*;

    fn resources(documents: &[(&str, &str, &str)]) -> ResourcesByAddress {
        let one = |(kind, name, rest): &(&str, &str, &str)| {
            let document = format!("kind: {kind}\nmetadata: {{name: {name}}}\n{rest}\n");
            Resource::parse(document.into(), ResourceFormat::Yaml).unwrap()
        };
        let resources = documents.iter().map(one);
        resources.map(|one| (one.reference.clone(), one)).collect()
    }

    #[test]
    fn a_diff_lists_missing_changed_and_extra_resources() {
        let wanted = resources(&[("A", "same", ""), ("A", "other", "x: 1"), ("A", "new", "")]);
        let there = resources(&[("A", "same", ""), ("A", "other", "x: 2"), ("A", "old", "")]);
        let found = difference(&wanted, &there);
        assert_eq!(named("", &found.missing), "  1 : A new\n");
        assert_eq!(named("", &found.different), "  1 : A other\n");
        assert_eq!(named("", &found.only_there), "  1 : A old\n");
        assert_eq!(difference(&there, &there), ResourceDifference::default());
    }

    #[test]
    fn a_resource_that_was_put_into_a_namespace_is_the_same_one() {
        let wanted = resources(&[("A", "a", "")]);
        let mut there = resources(&[("A", "a", "")]);
        let (mut reference, resource) = there.pop_first().unwrap();
        reference.namespace = "default".to_owned();
        there.insert(reference, resource);
        assert_eq!(difference(&wanted, &there), ResourceDifference::default());
    }

    #[test]
    fn a_dry_run_on_the_target_classifies_resources_as_new_overwritten_or_unchanged() {
        let wanted = resources(&[
            ("A", "alike", ""),
            ("A", "new", ""),
            ("A", "theirs", ""),
            ("A", "waits", ""),
        ]);
        let placed = |name: &str| {
            let (mut reference, _) = resources(&[("A", name, "")]).pop_first().unwrap();
            reference.namespace = "default".to_owned();
            reference
        };
        let (_, alike) = resources(&[("A", "alike", "x: 1")]).pop_first().unwrap();
        let there = ResourcesByAddress::from([(placed("alike"), alike)]);
        let dry_run_answers = [
            ("alike", ApplyAction::Unchanged),
            ("new", ApplyAction::Created),
            ("theirs", ApplyAction::Updated),
        ];
        let dry_run_answers = dry_run_answers.map(|(name, action)| {
            let (reference, _) = resources(&[("A", name, "")]).pop_first().unwrap();
            (
                reference,
                ApplyOutcome {
                    reference: placed(name),
                    action,
                },
            )
        });
        let compared = judged(difference(&wanted, &there), &there, &dry_run_answers.into());
        assert_eq!(named("", &compared.new), "  2 : A new, A waits\n");
        assert_eq!(named("", &compared.overwritten), "  1 : A theirs\n");
        assert_eq!((compared.changed, compared.only_there), (Vec::new(), Vec::new()));
    }

    #[test]
    fn a_resource_waits_for_its_namespace_and_its_crd() {
        let mut pod = resources(&[("Pod", "a", "")]).pop_first().unwrap().1;
        pod.reference.namespace = "prod".to_owned();
        let waits_for = |pod: &Resource, kind, name| {
            let (other, _) = resources(&[(kind, name, "")]).pop_first().unwrap();
            waits(pod, &[&other])
        };
        assert!(waits_for(&pod, "Namespace", "prod"));
        assert!(!waits_for(&pod, "Namespace", "test"));
        pod.reference.group = "example.com".to_owned();
        assert!(waits_for(&pod, "CustomResourceDefinition", "pods.example.com"));
    }
}
