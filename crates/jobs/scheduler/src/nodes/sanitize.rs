//! Bounds on a node's reports about itself and its allocations.
//!
//! An untrusted node may report anything, and all of it reaches the log, terminals and proxy routes. So strings and
//! lists are cut, and tasks, services and tags count only if the job declares them. Rejected: to refuse such a report. An
//! honest agent with one long message could then never report the end of its allocation.

use core::net::IpAddr;
use std::collections::BTreeMap;

use crate::limits::{self, REPORTED_TEXT_BYTES_MAX};
use crate::placement::constraints::matches_pieces;
use crate::{
    Allocation, AllocationState, JobSpec, NodeFingerprint, ServiceInstance, ServiceSpec, StringMap, TaskState,
};

/// The most processor time, memory or disk space of a node. Sums of a few of them cannot overflow.
const CAPACITY_MAX: u64 = 1 << 40;

/// Returns the start of a text, with a space for each control character.
pub(crate) fn bounded_text(text: &str, bytes_max: usize) -> String {
    let start = &text[..text.floor_char_boundary(bytes_max)];
    start.replace(char::is_control, " ")
}

fn cut(text: &mut String) {
    *text = bounded_text(text, REPORTED_TEXT_BYTES_MAX);
}

fn cut_map<V>(map: &mut BTreeMap<String, V>, entries_max: usize, cut_value: fn(&mut V)) {
    let entries = std::mem::take(map).into_iter().take(entries_max);
    map.extend(entries.map(|(mut key, mut value)| {
        cut(&mut key);
        cut_value(&mut value);
        (key, value)
    }));
}

fn cut_strings(map: &mut StringMap, entries_max: usize) {
    cut_map(map, entries_max, cut);
}

pub(crate) fn bounded_fingerprint(mut machine: NodeFingerprint) -> NodeFingerprint {
    for (text, default) in [
        (&mut machine.datacenter, "dc1"),
        (&mut machine.pool, "default"),
        (&mut machine.class, ""),
    ] {
        *text = bounded_text(if text.is_empty() { default } else { text }, REPORTED_TEXT_BYTES_MAX);
    }
    machine.address = machine
        .address
        .parse::<IpAddr>()
        .map_or_else(|_| "127.0.0.1".to_owned(), |ip| ip.to_string());
    for amount in [
        &mut machine.cpu_mhz,
        &mut machine.cores,
        &mut machine.memory_mb,
        &mut machine.disk_mb,
    ] {
        *amount = CAPACITY_MAX.min(*amount);
    }
    cut_strings(&mut machine.attributes, limits::FINGERPRINT_ENTRIES_MAX);
    cut_strings(&mut machine.meta, limits::FINGERPRINT_ENTRIES_MAX);
    cut_map(&mut machine.drivers, limits::FINGERPRINT_ENTRIES_MAX, |driver| {
        cut(&mut driver.description)
    });
    cut_map(&mut machine.volumes, limits::FINGERPRINT_ENTRIES_MAX, |volume| {
        cut(&mut volume.path)
    });
    machine
}

/// Returns the part of a reported state that is kept. `job` is the allocation's version; none if it was purged.
pub(crate) fn bounded_state(
    mut state: AllocationState,
    allocation: &Allocation,
    job: Option<&JobSpec>,
) -> AllocationState {
    state.description = bounded_text(&state.description, limits::TASK_MESSAGE_BYTES_MAX);
    state.tasks.retain(|name, _| allocation.reserved.contains_key(name));
    state.tasks.values_mut().for_each(cut_task);
    state.listening.truncate(limits::LISTENING_PORTS_MAX);
    let reported = std::mem::take(&mut state.services);
    if state.status.is_terminal() {
        state.ready = false;
    } else if let Some(job) = job {
        state.services = declared_services(reported, allocation, job);
    }
    state
}

fn cut_task(task: &mut TaskState) {
    task.events
        .drain(..task.events.len().saturating_sub(limits::TASK_EVENTS_KEPT));
    for event in &mut task.events {
        cut(&mut event.kind);
        event.message = bounded_text(&event.message, limits::TASK_MESSAGE_BYTES_MAX);
        cut_strings(&mut event.details, limits::EVENT_DETAILS_MAX);
    }
}

/// Keeps at most one reported service for each declared one, with the tags that it declares.
fn declared_services(reported: Vec<ServiceInstance>, allocation: &Allocation, job: &JobSpec) -> Vec<ServiceInstance> {
    let Some(group) = job.group(&allocation.group) else {
        return Vec::new();
    };
    let of_tasks = group
        .tasks
        .iter()
        .flat_map(|task| task.services.iter().map(|service| (task.name.as_str(), service)));
    let mut declared: Vec<(&str, &ServiceSpec)> = group
        .services
        .iter()
        .map(|service| ("", service))
        .chain(of_tasks)
        .collect();
    let reported = reported.into_iter().take(2 * declared.len());
    let accept = |mut service: ServiceInstance| {
        let fits = |pattern: &str, text: &str| could_become(pattern, text, allocation, job);
        let position = declared.iter().position(|(task, spec)| {
            let is_its_task = service.task == *task || (task.is_empty() && service.task == spec.task_name);
            is_its_task && fits(&spec.name, &service.name) && fits(&spec.port_label, &service.port_label)
        });
        let (_, spec) = declared.remove(position?);
        service.tags.truncate(spec.tags.len().max(spec.canary_tags.len()));
        service.tags.retain(|tag| {
            spec.tags
                .iter()
                .chain(&spec.canary_tags)
                .any(|pattern| fits(pattern, tag))
        });
        let is_host = |letter: char| letter.is_ascii_alphanumeric() || ".:-_".contains(letter);
        let is_address = service.address.len() <= REPORTED_TEXT_BYTES_MAX && service.address.chars().all(is_host);
        (is_address || service.address == spec.address).then_some(service)
    };
    reported.filter_map(accept).collect()
}

/// Returns true if replacing the variables of `pattern` can give `text`. Only a variable of the node may be any short text.
fn could_become(pattern: &str, text: &str, allocation: &Allocation, job: &JobSpec) -> bool {
    if pattern == text {
        return true;
    }
    let (mut pieces, mut piece, mut rest) = (Vec::new(), String::new(), pattern);
    while let Some((before, (name, after))) = rest
        .split_once("${")
        .and_then(|(before, tail)| Some((before, tail.split_once('}')?)))
    {
        piece += before;
        match name {
            "NOMAD_JOB_NAME" => piece += &job.name,
            "NOMAD_JOB_ID" => piece += &job.id,
            "NOMAD_NAMESPACE" => piece += &job.namespace,
            "NOMAD_GROUP_NAME" => piece += &allocation.group,
            "NOMAD_ALLOC_ID" => piece += &allocation.id.to_string(),
            "NOMAD_ALLOC_INDEX" => piece += &allocation.index.to_string(),
            _ => pieces.push(std::mem::take(&mut piece)),
        }
        rest = after;
    }
    pieces.push(piece + rest);
    let fixed_bytes: usize = pieces.iter().map(String::len).sum();
    text.len() <= fixed_bytes + REPORTED_TEXT_BYTES_MAX
        && !text.contains(char::is_control)
        && matches_pieces(pieces.iter().map(String::as_str), text)
}
