//! "What if these two die?": for the nodes whose switches are on, the simulation's forecast of the roles and the scheduler's
//! forecast of the services.
//!
//! The switches are parameters of the URL, so a forecast follows the cluster as it changes, and can be sent to a colleague.
//! Rejected: keeping them in the session, which all tabs share.

use std::collections::BTreeSet;

use askama::Template;
use askama::filters::HtmlSafe;
use revoada_client::Failure;
use revoada_client::forecasts::ServiceOutage;
use revoada_core::NodeId;
use revoada_core::access::{AccessRequest, AccessVerb, cluster_resource};
use revoada_core::error::ErrorKind;
use revoada_core::text::counted;
use revoada_scheduler::VolumeSummary;
use revoada_sim::fleet::{OutageEvent, OutageForecast, OutageStep, RunningCluster, forecast_outage};
use revoada_store::admin::ClusterStatus;
use serde_json::Value;

use super::applications::{read_aside, read_nomad, runs_jobs};
use super::outage_volumes;
use crate::calls::{nomad_path, off_thread};
use crate::limits::{READ_WITHIN, SUMMARY_ITEMS_MAX};
use crate::parts::{PageProse, PageTone};
use crate::text::{listed, sentence, span};
use crate::visit::PageVisit;

struct OutageLine {
    after: String,
    text: String,
}

#[derive(Template)]
#[template(path = "outage.html")]
pub struct OutagePanel {
    /// Empty if no switch is on.
    question: String,
    tone: PageTone,
    verdict: String,
    lines: Vec<OutageLine>,
    remarks: Vec<PageProse>,
    reset: String,
}

impl HtmlSafe for OutagePanel {}

pub async fn forecast(visit: &PageVisit, dying: &BTreeSet<&str>) -> OutagePanel {
    let names: Vec<String> = dying.iter().map(|name| (*name).to_owned()).collect();
    let mut panel = OutagePanel {
        question: String::new(),
        tone: PageTone::Plain,
        verdict: String::new(),
        lines: Vec::new(),
        remarks: Vec::new(),
        reset: visit.request.query.link_with("/ui/", "dies", ""),
    };
    if names.is_empty() {
        return panel;
    }
    panel.question = format!(
        "If {} {}",
        listed(&names),
        if names.len() == 1 { "dies" } else { "die" }
    );
    match simulate(visit, dying).await {
        Ok(SimulatedOutage {
            forecast,
            is_declaration_current,
        }) => {
            panel.describe(&forecast);
            if !is_declaration_current {
                let own = &visit.request.page.dependencies.node;
                panel.remarks.push(PageProse::new(&format!(
                    "The page cannot read the declaration, so it assumes the topology with which {own} started."
                )));
            }
            if runs_jobs(visit) {
                match services(visit, dying).await {
                    Ok(outages) => panel.describe_services(outages),
                    Err(failure) => panel.remarks.push(PageProse::new(&format!(
                        "There is no forecast for the applications: {}",
                        failure.message
                    ))),
                }
                let data = volumes(visit, dying).await;
                panel.remarks.extend(data.iter().map(|text| PageProse::new(text)));
            }
        }
        Err(failure) => {
            "No forecast".clone_into(&mut panel.verdict);
            panel.remarks.push(PageProse::new(&failure.message));
        }
    }
    panel
}

struct SimulatedOutage {
    forecast: OutageForecast,
    is_declaration_current: bool,
}

async fn simulate(visit: &PageVisit, dying: &BTreeSet<&str>) -> Result<SimulatedOutage, Failure> {
    let (page, status, now_ms) = (&visit.request.page, visit.status.clone(), visit.now_ms);
    // The roles hold the reasons of quarantines and the history of failures, as `history` shows them.
    let permission = AccessRequest::of_cluster(AccessVerb::Get, cluster_resource::NODES);
    visit.request.calls.caller.require_last_known(&permission).await?;
    let own = &page.dependencies.node;
    if !status
        .nodes
        .iter()
        .any(|node| node.name == *own && (node.voter || node.learner))
    {
        let message = format!("{own} does not store the cluster's state: `revoada ui` links to a node that does");
        return Err(Failure::new(ErrorKind::Unavailable, message));
    }
    require_known(&status, dying)?;
    let failing = status.nodes.iter().filter(|node| dying.contains(node.name.as_str()));
    let failing: BTreeSet<NodeId> = failing.map(|node| node.id).collect();
    let Ok(Ok(place)) = tokio::time::timeout(READ_WITHIN, page.simulations.clone().acquire_owned()).await else {
        return Err(Failure::new(
            ErrorKind::Exhausted,
            "this node is busy with other simulations",
        ));
    };
    // A node does not restart for another topology, so the declaration of its start is only a fallback.
    let declared: Option<Value> = visit.request.calls.read("/v1/declaration").await.ok();
    let (mut cluster_file, roles) = ((*page.dependencies.cluster_file).clone(), (page.dependencies.roles)());
    off_thread(move || {
        let _place = place;
        let current = declared.and_then(|declared| cluster_file.read_declaration(&declared.to_string()).ok());
        let is_declaration_current = current.is_some();
        if let Some(declaration) = current {
            cluster_file = cluster_file.continued_with(declaration);
        }
        let cluster = RunningCluster {
            cluster_file: &cluster_file,
            roles: &roles,
            nodes: &status.nodes,
            now_ms,
        };
        SimulatedOutage {
            forecast: forecast_outage(cluster, &failing),
            is_declaration_current,
        }
    })
    .await
}

/// Refuses a name that no node has: the forecast would report that its death is harmless.
fn require_known(status: &ClusterStatus, dying: &BTreeSet<&str>) -> Result<(), Failure> {
    let trusted = status.nodes.iter().map(|node| node.name.as_str());
    let untrusted = status.untrusted.iter().map(|node| node.name.as_str());
    let known: BTreeSet<&str> = trusted.chain(untrusted).collect();
    match dying.difference(&known).next() {
        Some(name) => Err(Failure::new(ErrorKind::NotFound, format!("no node is named {name}"))),
        None => Ok(()),
    }
}

impl OutagePanel {
    fn describe(&mut self, forecast: &OutageForecast) {
        let (alive, voters) = (listed(&forecast.voters_alive), forecast.voters);
        let Some(survives) = forecast.survives else {
            (self.tone, self.verdict) = (PageTone::Bad, "The quorum is lost".to_owned());
            let remark = format!(
                "{} of {voters} voters would be left, and a quorum needs {}. Nothing is written and no node is \
                 promoted until a voter returns, or you run `revoada recover`.",
                forecast.voters_alive.len(),
                voters / 2 + 1
            );
            self.remarks.push(PageProse::new(&remark));
            return;
        };
        let is_whole = forecast.voters_alive.len() >= forecast.voters_declared;
        (self.tone, self.verdict) = match is_whole {
            true => (PageTone::Good, "The quorum holds".to_owned()),
            false => (PageTone::Warn, "The quorum holds, with fewer voters".to_owned()),
        };
        self.lines = forecast.steps.iter().map(line_of).collect();
        let pauses = forecast.steps.iter().any(|step| step.event == OutageEvent::Elected);
        let remark = format!(
            "{}Afterwards {alive} {}, and the cluster tolerates {}.",
            if pauses { "" } else { "Writes do not pause. " },
            if forecast.voters_alive.len() == 1 {
                "votes"
            } else {
                "vote"
            },
            match survives {
                0 => "no further failure".to_owned(),
                failures => counted(failures as u64, "more failure", "more failures"),
            }
        );
        self.remarks.push(PageProse::new(&remark));
        let obstacles = forecast.why.iter().take(SUMMARY_ITEMS_MAX);
        self.remarks.extend(obstacles.map(|why| PageProse::new(why)));
    }
}

fn line_of(step: &OutageStep) -> OutageLine {
    let text = match &step.event {
        OutageEvent::Elected => "The other voters have elected a leader, and writes resume.".to_owned(),
        OutageEvent::Detected => "The failure is detected.".to_owned(),
        OutageEvent::Replaced { promoted, demoted } => {
            let verb = if promoted.len() == 1 { "is" } else { "are" };
            match (listed(promoted), listed(demoted)) {
                (promoted, demoted) if demoted.is_empty() => format!("{promoted} {verb} promoted."),
                (promoted, demoted) if promoted.is_empty() => format!("The voters continue without {demoted}."),
                (promoted, demoted) => format!("{promoted} {verb} promoted in place of {demoted}."),
            }
        }
    };
    let after = match step.after_ms {
        ms @ 0..120_000 => format!("{:.1} s", ms as f64 / 1_000.0),
        ms => span(ms),
    };
    OutageLine { after, text }
}

/// Returns the first sentences, and one that counts the others.
fn bounded(mut sentences: Vec<String>, one: &str, several: &str) -> Vec<String> {
    if sentences.len() > SUMMARY_ITEMS_MAX {
        let more = sentences.split_off(SUMMARY_ITEMS_MAX).len() as u64;
        sentences.push(format!("It also affects {}.", counted(more, one, several)));
    }
    sentences
}

/// Describes the volumes that have data on the dying nodes, as far as the visitor may see them.
async fn volumes(visit: &PageVisit, dying: &BTreeSet<&str>) -> Vec<String> {
    let all = read_nomad::<Vec<VolumeSummary>>(visit, nomad_path(&["revoada", "volumes"], "*")).await;
    let sentences = all.iter().flatten();
    let sentences = sentences.filter_map(|volume| outage_volumes::remaining_data(volume, dying));
    bounded(sentences.collect(), "more volume", "more volumes")
}

/// Asks the leader what becomes of the services that the visitor may see.
async fn services(visit: &PageVisit, dying: &BTreeSet<&str>) -> Result<Vec<ServiceOutage>, Failure> {
    let path = nomad_path(&["revoada", "outage"], "*");
    let path = dying.iter().fold(path, |path, node| path.parameter("node", Some(node)));
    read_aside(visit, path).await
}

impl OutagePanel {
    /// Adds the effects on services, the worst first, and lets them decide the verdict of a cluster that keeps its quorum.
    fn describe_services(&mut self, mut outages: Vec<ServiceOutage>) {
        outages.sort_by_key(|one| (one.left > 0, one.reason.is_empty()));
        let stopped = outages.iter().filter(|one| one.left == 0);
        let stopped = Vec::from_iter(BTreeSet::from_iter(stopped.map(ServiceOutage::qualified_job)));
        if self.tone != PageTone::Bad && !stopped.is_empty() {
            self.tone = PageTone::Bad;
            self.verdict = format!("The quorum holds, but {} would not survive", listed(&stopped));
        } else if self.tone == PageTone::Good && outages.iter().any(|one| !one.reason.is_empty()) {
            self.tone = PageTone::Warn;
        }
        let sentences = outages.iter().map(|one| match &*one.remedy {
            "" => format!("{}.", one.sentence()),
            remedy => format!("{}. {}", one.sentence(), sentence(remedy)),
        });
        let mut sentences = bounded(sentences.collect(), "more service", "more services");
        if sentences.is_empty() {
            sentences.push("No service is affected.".to_owned());
        }
        self.remarks.extend(sentences.iter().map(|text| PageProse::new(text)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_no_node_takes_over_turns_the_verdict() {
        let moved = ServiceOutage {
            job: "shop".to_owned(),
            namespace: "default".to_owned(),
            service: "web".to_owned(),
            replicas: 1,
            lost: 1,
            left: 1,
            moves_to: vec!["node-2".to_owned()],
            ..ServiceOutage::default()
        };
        let stopped = ServiceOutage {
            namespace: "test".to_owned(),
            left: 0,
            reason: "no other node takes over".to_owned(),
            remedy: "add a node".to_owned(),
            ..moved.clone()
        };
        let mut panel = OutagePanel {
            question: "If node-1 dies".to_owned(),
            tone: PageTone::Good,
            verdict: String::new(),
            lines: Vec::new(),
            remarks: Vec::new(),
            reset: String::new(),
        };
        panel.describe_services(vec![moved, stopped]);
        let html = panel.render().unwrap();
        let remarks = "<p>test/shop/web stops: no other node takes over. Add a node.</p>\
                       <p>1 replica of shop/web moves to node-2.</p>";
        assert!(
            html.contains(remarks) && html.contains("but test/shop would not survive"),
            "{html}"
        );
        assert_eq!(panel.tone, PageTone::Bad);
    }
}
