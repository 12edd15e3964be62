//! The metrics of the node's own ingress, in Prometheus' text format.

use std::collections::BTreeMap;

use revoada_proxy::RouteCounters;

use crate::message::RouteTraffic;
use crate::status::RouteStatus;

impl RouteTraffic {
    /// An HTTP request that reaches no replica also gets a status from 500.
    pub(crate) fn of(counters: &RouteCounters) -> Self {
        Self {
            requests: counters.requests,
            errors: counters.responses[4].max(counters.failures),
        }
    }
}

fn labels(route: &RouteStatus) -> String {
    let escaped = |value: &str| value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let [url, namespace, service] = [&route.url, &route.namespace, &route.service_name()].map(|value| escaped(value));
    format!("route=\"{url}\",namespace=\"{namespace}\",service=\"{service}\"")
}

/// Returns the metrics of routes, without an end marker.
pub(crate) fn render(routes: &[RouteStatus], counters: &BTreeMap<String, RouteCounters>) -> String {
    let none = RouteCounters::default();
    let rows = routes
        .iter()
        .map(|route| (labels(route), (route, counters.get(&route.id()).unwrap_or(&none))));
    let rows: BTreeMap<_, _> = rows.collect();
    let mut text = String::new();
    let mut family = |name: &str, kind: &str, help: &str, samples: Vec<(String, u64)>| {
        text += &format!("# HELP revoada_ingress_{name} {help}.\n# TYPE revoada_ingress_{name} {kind}\n");
        for (labels, value) in samples {
            let (open, close) = if labels.is_empty() { ("", "") } else { ("{", "}") };
            text += &format!("revoada_ingress_{name}{open}{labels}{close} {value}\n");
        }
    };
    let each = |value: fn(&RouteStatus, &RouteCounters) -> u64| {
        Vec::from_iter(
            rows.iter()
                .map(|(labels, (route, counters))| (labels.clone(), value(route, counters))),
        )
    };
    let responses = rows.iter().flat_map(|(labels, (_, counters))| {
        let classes = (1..).zip(counters.responses).filter(|(_, count)| *count > 0);
        classes.map(move |(class, count)| (format!("{labels},code=\"{class}xx\""), count))
    });
    let unrouted = counters.get("").map_or(0, |counters| counters.requests);
    family(
        "routes",
        "gauge",
        "Routes and published ports",
        vec![(String::new(), rows.len() as u64)],
    );
    family(
        "ready_replicas",
        "gauge",
        "Replicas that get the requests of a route",
        each(|route, _| route.ready.into()),
    );
    family(
        "requests_total",
        "counter",
        "Requests, TCP connections or UDP flows of a route on this node",
        each(|_, counters| counters.requests),
    );
    family(
        "errors_total",
        "counter",
        "Those that got a status from 500, or reached no replica",
        each(|_, counters| RouteTraffic::of(counters).errors),
    );
    family(
        "responses_total",
        "counter",
        "Responses of a route on this node, by the class of their status",
        responses.collect(),
    );
    family(
        "unrouted_requests_total",
        "counter",
        "Requests on this node that matched no route",
        vec![(String::new(), unrouted)],
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_route_has_its_counters_and_a_name_stays_in_its_label() {
        let route = RouteStatus {
            url: "https://a.test".to_owned(),
            namespace: "default".to_owned(),
            job: "a\"} 1\n".to_owned(),
            service: "web".to_owned(),
            ready: 2,
            ..RouteStatus::default()
        };
        let counters = RouteCounters {
            requests: 7,
            responses: [0, 4, 0, 0, 3],
            failures: 1,
        };
        let text = render(std::slice::from_ref(&route), &[(route.id(), counters)].into());
        let text = text.replace(
            r#"route="https://a.test",namespace="default",service="a\"} 1\n/web""#,
            "L",
        );
        let samples = text.lines().filter_map(|line| line.strip_prefix("revoada_ingress_"));
        let expected = [
            "routes 1",
            "ready_replicas{L} 2",
            "requests_total{L} 7",
            "errors_total{L} 3",
            "responses_total{L,code=\"2xx\"} 4",
            "responses_total{L,code=\"5xx\"} 3",
            "unrouted_requests_total 0",
        ];
        assert_eq!(samples.collect::<Vec<_>>(), expected);
    }
}
