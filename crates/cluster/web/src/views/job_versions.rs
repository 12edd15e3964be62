//! The versions of a job, each with its differences from the one before and a button that rolls back to it.

use askama::Template;
use askama::filters::HtmlSafe;
use revoada_client::job_reports::VersionReport;
use revoada_core::text::counted;

use crate::actions::PageAction;
use crate::parts::{DifferenceList, PageTime, PageTone, StateBadge};
use crate::paths::JobAddress;
use crate::visit::PageVisit;

/// The differences of a version, behind the number of them.
struct VersionChanges {
    count: String,
    list: DifferenceList,
}

struct VersionRow {
    number: u64,
    badges: Vec<StateBadge>,
    author: String,
    time: PageTime,
    changes: Option<VersionChanges>,
    /// The link to the question whether to roll back to it, if the visitor may.
    rollback: Option<String>,
}

#[derive(Template)]
#[template(path = "job_versions.html")]
pub struct VersionList {
    rows: Vec<VersionRow>,
}

impl HtmlSafe for VersionList {}

/// Returns the rollback to a version, if that would run something else than now. `versions` has the newest first.
fn rollback(job: &JobAddress, versions: &[VersionReport], target: &VersionReport) -> Option<PageAction> {
    let (job, from, to) = (job.clone(), versions.first()?.version, target.version);
    (!target.stopped && !target.is_in_force).then_some(PageAction::RollBack { job, from, to })
}

/// Returns the rollback to the newest other version that has not failed, as `revoada job rollback` chooses it.
pub fn previous(job: &JobAddress, versions: &[VersionReport]) -> Option<PageAction> {
    let mut usable = versions.iter().filter(|version| !version.failed);
    usable.find_map(|version| rollback(job, versions, version))
}

impl VersionList {
    pub fn of(visit: &PageVisit, job: &JobAddress, versions: &[VersionReport]) -> Self {
        let row = |(position, version): (usize, &VersionReport)| {
            let badges = [
                (position == 0, PageTone::Accent, "current"),
                (version.failed, PageTone::Bad, "failed"),
                (version.stopped, PageTone::Plain, "stopped"),
            ];
            let badges = badges.iter().filter(|(applies, ..)| *applies);
            let differences = version.differences.as_ref().filter(|found| !found.fields.is_empty());
            let rollback = rollback(job, versions, version).filter(|action| action.obstacle(visit).is_none());
            VersionRow {
                number: version.version,
                badges: badges.map(|(_, tone, word)| tone.badge(word)).collect(),
                author: version.author.clone(),
                time: visit.time(&version.submitted),
                changes: differences.map(|found| VersionChanges {
                    count: counted((found.fields.len() + found.omitted) as u64, "change", "changes"),
                    list: DifferenceList::of(found),
                }),
                rollback: rollback.map(|action| action.link()),
            }
        };
        let rows = versions.iter().enumerate().map(row).collect();
        Self { rows }
    }
}
