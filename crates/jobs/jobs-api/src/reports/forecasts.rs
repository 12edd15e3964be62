//! The scheduler's forecasts, for one outage or for the death of each node in turn.
//!
//! They run on a snapshot and on another thread, one at a time, so they hold up neither the leader's loop nor submissions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use revoada_client::forecasts::{ServiceOutage, SurvivalReport, SurvivalRisk, SurvivalVerdict};
use revoada_core::access::AccessVerb;
use revoada_scheduler::{
    JobRecord, JobType, NamespacedName, Outage, OutageKind, ServiceForecast, WorkId, WorkNode, WorkState,
};
use revoada_store::access::CallerStanding;
use serde_json::{Value, json};

use super::job::{self, ReportDetail};
use super::outage_causes::{CauseWords, words_for};
use crate::JobsMember;
use crate::call::{NomadAnswer, NomadCall, with_index};
use crate::permission::{JOBS, NomadPermission};
use crate::query::{ALL_NAMESPACES, NomadQuery};
use crate::read::node_named;
use crate::refusal::NomadRefusal;

/// Everything that a forecast looks at.
struct ForecastView {
    state: Arc<WorkState>,
    members: Vec<JobsMember>,
    now_ns: u64,
    query: NomadQuery,
    standing: CallerStanding,
    /// The only job that the caller asks about.
    job: Option<NamespacedName>,
}

/// Answers with the effect of the death, or the drain, of all nodes `?node=` on each service.
pub(crate) async fn of_outage(call: &mut NomadCall) -> NomadAnswer {
    answer(call, |view| Ok(json!(view.service_outages()?))).await
}

/// Answers with the worst effects of one node's death on each application.
pub(crate) async fn of_applications(call: &mut NomadCall) -> NomadAnswer {
    answer(call, |view| Ok(json!(view.survival_reports()))).await
}

async fn answer(call: &NomadCall, render: fn(&ForecastView) -> Result<Value, NomadRefusal>) -> NomadAnswer {
    let job = call.query.get("job").map(|name| call.key(name));
    let needed = match (&job, call.query.namespace()) {
        (Some(job), _) => Some(NomadPermission::on_job(AccessVerb::Get, JOBS, job)),
        (None, ALL_NAMESPACES) => None,
        (None, namespace) => Some(NomadPermission::list_jobs(namespace)),
    };
    let standing = call.require_all(needed.as_slice()).await?;
    let turn = Arc::clone(&call.server.forecasts).lock_owned().await;
    let view = ForecastView {
        state: call.committed(),
        members: call.cluster().members(),
        now_ns: call.cluster().now_ns(),
        query: call.query.clone(),
        standing,
        job,
    };
    let index = view.state.index();
    let rendered = call.server.offload(Box::new(move || {
        // The thread goes on if the caller does not wait.
        let _turn = turn;
        render(&view)
    }));
    Ok(with_index(call.json(&rendered.await?), index))
}

impl ForecastView {
    fn shows(&self, job: &NamespacedName) -> bool {
        match &self.job {
            Some(only) => only == job,
            None => {
                self.query.covers(&job.namespace)
                    && NomadPermission::list_jobs(&job.namespace).is_granted(&self.standing)
            }
        }
    }

    fn voters(&self) -> impl Iterator<Item = &JobsMember> {
        self.members.iter().filter(|member| member.is_voter)
    }

    fn death_of(&self, nodes: BTreeSet<WorkId>) -> Outage {
        let (dying, left): (Vec<_>, Vec<_>) =
            (self.voters().filter(|voter| voter.is_alive)).partition(|voter| nodes.contains(&voter.id));
        let kind = match dying.is_empty() || 2 * left.len() > self.voters().count() {
            true => OutageKind::Death,
            false => OutageKind::DeathOfMajority,
        };
        Outage { nodes, kind }
    }

    /// Returns the id of a node. A member that has never run an agent is known only to the cluster.
    fn node_id(&self, name: &str) -> Result<WorkId, NomadRefusal> {
        match self.members.iter().find(|member| member.name == name) {
            Some(member) => Ok(member.id),
            None => node_named(&self.state, name).map(|node| node.id),
        }
    }

    fn node_name(&self, id: WorkId) -> Option<String> {
        let of_member = || Some(self.members.iter().find(|member| member.id == id)?.name.clone());
        let node = self.state.get::<WorkNode>(&id);
        node.map(|node| node.name.clone()).or_else(of_member)
    }

    fn words(&self, forecast: &ServiceForecast) -> Option<CauseWords> {
        let version = self.state.newest_version(&forecast.job)?;
        words_for(forecast, &version.job, self.voters().count())
    }

    fn service_outages(&self) -> Result<Vec<ServiceOutage>, NomadRefusal> {
        let nodes = self.query.all("node").map(|name| self.node_id(name));
        let mut outage = self.death_of(nodes.collect::<Result<_, _>>()?);
        if outage.nodes.is_empty() {
            return Err(NomadRefusal::bad_request("the parameter `node` is missing"));
        } else if self.query.flag("drain")? {
            outage.kind = OutageKind::Drain;
        }
        let forecasts = self.state.forecast(&outage, self.now_ns).into_iter();
        let outages = forecasts.filter(|one| self.shows(&one.job)).map(|one| {
            let CauseWords { reason, remedy } = self.words(&one).unwrap_or_default();
            ServiceOutage {
                job: one.job.name,
                namespace: one.job.namespace,
                service: one.group,
                replicas: one.replicas.into(),
                lost: one.lost.into(),
                left: one.left.into(),
                moves_to: one.heirs.into_iter().collect(),
                reason,
                remedy,
            }
        });
        Ok(outages.collect())
    }

    /// Returns the applications that are shown, each with the verdict that it has unless a node's death stops it.
    fn applications(&self) -> BTreeMap<&NamespacedName, SurvivalReport> {
        let jobs = self.state.all::<JobRecord>().filter(|job| self.shows(&job.key));
        let reports = jobs.filter_map(|job| {
            let version = self.state.newest_version(&job.key);
            let version = version.filter(|one| matches!(one.job.kind, JobType::Service | JobType::System))?;
            let report = job::report(&self.state, job, version, ReportDetail::Groups, self.now_ns);
            let mut wanted = report.groups.iter().filter(|group| group.desired > 0).peekable();
            wanted.peek()?;
            let survival = SurvivalReport {
                verdict: match wanted.any(|group| group.starting + group.running == 0) {
                    true => SurvivalVerdict::Down,
                    false => SurvivalVerdict::Survives,
                },
                name: report.name,
                namespace: report.namespace,
                risks: Vec::new(),
            };
            Some((&job.key, survival))
        });
        reports.collect()
    }

    fn survival_reports(&self) -> Vec<SurvivalReport> {
        let mut reports = self.applications();
        let carrying = reports.keys().flat_map(|job| self.state.nodes_that_carry(job));
        let voters = self.voters().filter(|voter| voter.is_alive).map(|voter| voter.id);
        let nodes: BTreeSet<WorkId> = carrying.chain(voters).collect();
        let named = nodes.into_iter().filter_map(|id| Some((self.node_name(id)?, id)));
        for (name, id) in BTreeSet::from_iter(named) {
            for forecast in self.state.forecast(&self.death_of([id].into()), self.now_ns) {
                if let Some(report) = reports.get_mut(&forecast.job)
                    && let Some(CauseWords { reason, remedy }) = self.words(&forecast)
                {
                    report.risks.push(SurvivalRisk {
                        services: vec![forecast.group],
                        nodes: vec![name.clone()],
                        stops: forecast.left == 0,
                        reason,
                        remedy,
                        awaits_copy: forecast.awaits_copy,
                    });
                }
            }
        }
        reports.into_values().map(concluded).collect()
    }
}

/// Joins the risks that differ only in one of their lists.
fn joined(risks: Vec<SurvivalRisk>, list: fn(&mut SurvivalRisk) -> &mut Vec<String>) -> Vec<SurvivalRisk> {
    let mut joined: Vec<(SurvivalRisk, Vec<String>)> = Vec::new();
    for mut risk in risks {
        let items = std::mem::take(list(&mut risk));
        match joined.iter_mut().find(|(known, _)| *known == risk) {
            Some((_, known)) => known.extend(items),
            None => joined.push((risk, items)),
        }
    }
    let whole = |(mut risk, items): (SurvivalRisk, Vec<String>)| {
        *list(&mut risk) = items;
        risk
    };
    joined.into_iter().map(whole).collect()
}

/// Joins the risks of a report, which has one for each service and node, and draws its verdict from them.
fn concluded(mut report: SurvivalReport) -> SurvivalReport {
    report.risks = joined(joined(report.risks, |risk| &mut risk.nodes), |risk| &mut risk.services);
    report.risks.sort_by_key(|risk| !risk.stops);
    if let Some(worst) = report.risks.first().filter(|_| report.verdict != SurvivalVerdict::Down) {
        report.verdict = match worst.stops {
            true => SurvivalVerdict::Stops,
            false => SurvivalVerdict::Shrinks,
        };
    }
    report
}
