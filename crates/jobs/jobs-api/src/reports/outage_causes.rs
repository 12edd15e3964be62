//! The reasons why a service does not survive an outage, and their remedies, in the words that every command and the page use.
//!
//! A remedy names no service or volume, so that a list of many risks has few different ones.

use revoada_core::text::enumerated;
use revoada_scheduler::{JobSpec, OutageCause, PlacementMetrics, ServiceForecast};

use super::problems::failure_of;

/// The fewest voters that keep a majority without one of them.
const VOTERS_MIN: usize = 3;

#[derive(Default)]
pub(super) struct CauseWords {
    pub reason: String,
    pub remedy: String,
}

impl CauseWords {
    fn new(reason: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            remedy: remedy.into(),
        }
    }
}

/// Returns the words for the cause of a forecast; none if it has no cause.
pub(super) fn words_for(forecast: &ServiceForecast, job: &JobSpec, voters: usize) -> Option<CauseWords> {
    let is_pod = job.group(&forecast.group).is_some_and(|group| group.meta.is_pod);
    let mut words = match forecast.cause.as_ref()? {
        OutageCause::NoMajority => CauseWords::new(
            "the cluster loses its majority",
            match voters {
                ..VOTERS_MIN => {
                    "a cluster needs three voters: add machines or a witness with `revoada join-token create`"
                }
                _ => "bring back the voters that `revoada status` shows as dead",
            },
        ),
        OutageCause::Data {
            volumes,
            image_folders,
            paths,
        } => CauseWords {
            reason: data_reason(volumes, image_folders, paths),
            remedy: data_remedy(job, is_pod, volumes.is_empty(), !paths.is_empty()),
        },
        OutageCause::SharedPath => CauseWords::new(
            "it shares a host path with a service that cannot move",
            data_remedy(job, is_pod, true, true),
        ),
        OutageCause::NoCopy(volume) => CauseWords::new(
            format!("no other node has a copy in sync of the volume {volume}"),
            "`revoada volume inspect VOLUME` shows why a copy is missing",
        ),
        OutageCause::TooFewCopies { volume, min_copies } => CauseWords::new(
            format!("writes to the volume {volume} wait for {min_copies} copies in sync"),
            "give a volume more `copies` than `min_copies`",
        ),
        OutageCause::UnconfirmedEnd => CauseWords::new(
            "a replica that must never run twice is replaced only after `revoada remove`",
            match (is_pod, job.is_from_compose()) {
                (true, _) => "a Pod with the annotation `revoada.dev/fence: \"true\"` fails over by itself",
                (_, true) => "a service with `x-revoada: { exclusive: true }` fails over by itself",
                _ => "a group with `meta { exclusive = \"true\" }` fails over by itself",
            },
        ),
        OutageCause::LastNode => CauseWords::new(
            "no other node runs this global service",
            "add a node that meets the service's constraints",
        ),
        OutageCause::NoNode { metrics, mirror } => without_node(metrics, mirror.as_deref()),
        OutageCause::Waiting(sentence) if sentence.is_empty() => CauseWords::new("no replacement starts", ""),
        OutageCause::Waiting(sentence) => CauseWords::new(format!("the replacement {sentence}"), ""),
    };
    if forecast.awaits_copy {
        "wait for the copy that is being filled: `revoada volume list` shows its progress"
            .clone_into(&mut words.remedy);
    }
    Some(words)
}

fn data_reason(volumes: &[String], image_folders: &[String], paths: &[String]) -> String {
    let volumes = volumes.iter().map(|name| format!("the volume {name}"));
    let folders = image_folders
        .iter()
        .map(|folder| format!("the image's volume {folder}"));
    let places: Vec<String> = volumes.chain(folders).chain(paths.iter().cloned()).collect();
    format!("no other node has the data of {}", enumerated(&places))
}

fn data_remedy(job: &JobSpec, is_pod: bool, is_unnamed: bool, has_paths: bool) -> String {
    let how = match (is_pod, job.is_from_compose()) {
        (true, _) => "use a claim with `storageClassName: mirrored`",
        (_, true) => "run `revoada volume mirror enable --existing`",
        _ => "name it in the group's `meta` as `\"revoada.mirrors\" = \"NAME size=10GiB\"`",
    };
    match (has_paths, is_unnamed) {
        (true, _) => {
            format!("keep a host's data on storage that the nodes declare as `shared`, or mirror it in a volume: {how}")
        }
        (false, true) => format!(
            "to mirror an image's volume, {how}; if its data may be lost, give the service `x-revoada: {{ image_volumes: \
             discard }}`"
        ),
        (false, false) => format!("to mirror a volume, {how}"),
    }
}

fn without_node(metrics: &PlacementMetrics, mirror: Option<&str>) -> CauseWords {
    let mut reasons = failure_of(metrics).reasons();
    match mirror {
        None => CauseWords::new(
            format!("no other node takes over ({})", reasons.join("; ")),
            match metrics.nodes_exhausted {
                0 => "add a node that meets the service's constraints, or relax them",
                _ => "add a node, reserve less, or free the port",
            },
        ),
        Some(volume) => {
            if reasons.is_empty() {
                reasons.push("none is in service and has all volumes of the service".to_owned());
            }
            CauseWords::new(
                format!(
                    "no node with a copy of the volume {volume} takes over ({})",
                    reasons.join("; ")
                ),
                "make room on a node with a copy, or give the volume more `copies`",
            )
        }
    }
}
