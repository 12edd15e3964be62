//! `x-ports`, Traefik's labels, and ports on every node.

use revoada_routes::{BackendPort, Middleware, RouteAction, RouteSet};
use revoada_scheduler::{JobDocument, routes_of_job};

use super::*;
use crate::{JobTarget, admit_job};

fn translated(keys: &str, has_ingress: bool) -> Result<(JobDocument, RouteSet, Vec<String>), InvalidJob> {
    let mut project = empty();
    project.cluster.has_ingress = has_ingress;
    let ComposeJob { job, warnings, .. } = project.translate(&service(keys))?;
    let target = JobTarget {
        region: "global",
        namespace: None,
    };
    let admitted = admit_job(job, target)?;
    assert_eq!(admitted.warnings, [""; 0]);
    Ok((admitted.job.clone(), routes_of_job(&admitted.job), warnings))
}

fn host_ports(job: &JobDocument) -> Vec<u16> {
    let ports = job.task_groups[0]
        .networks
        .iter()
        .flat_map(|network| &network.reserved_ports);
    ports.map(|port| port.value).collect()
}

#[test]
fn ports_move_to_the_ingress_unless_they_name_an_address_or_the_host_mode() {
    let keys = "ports: ['8000:80', '5353:53/udp', '5353:53', '127.0.0.1:8001:80', {target: 80, published: 8002, mode: host}], \
                x-ports: ['8003:80/tcp@host', '8004:80'], x-revoada: {proxy_protocol: true}";
    let (job, routes, warnings) = translated(keys, true).unwrap();
    let open: Vec<_> = routes
        .ports
        .iter()
        .map(|port| format!("{} {}", port.published, port.proxy_protocol))
        .collect();
    assert_eq!(
        open,
        ["8004/tcp true", "8000/tcp true", "5353/tcp true", "5353/udp false"]
    );
    assert_eq!((host_ports(&job), warnings), (vec![8_001, 8_002, 8_003], vec![]));
    let (job, _, warnings) = translated(keys, false).unwrap();
    assert_eq!(host_ports(&job), [8_000, 5_353, 8_001, 8_002]);
    assert_eq!(
        warnings,
        ["services.a.x-ports: has no effect until `revoada ingress enable` has run"]
    );
}

#[test]
fn a_mistake_in_x_ports_is_refused_with_its_place_only_with_the_ingress() {
    let keys = "x-ports: ['a.test:80', '${UNSET:-}:80/https']";
    let problems = translated(keys, true).unwrap_err().problems;
    assert!(
        problems[0].starts_with("services.a.x-ports[1]: \"\" is not a host name"),
        "{problems:?}"
    );
    assert_eq!(translated(keys, false).unwrap().1.http.len(), 2);
}

#[test]
fn labels_and_deploy_labels_become_one_route_with_their_text_intact() {
    let keys = "expose: [3000], labels: {traefik.http.middlewares.m.redirectregex.regex: '^(.*)$$', \
                traefik.http.middlewares.m.redirectregex.replacement: '$${1}/'}, restart: always, deploy: {labels: \
                ['traefik.http.routers.r.rule=Host(`a.test`)', traefik.http.routers.r.middlewares=m], \
                update_config: {order: start-first}}";
    let (job, routes, warnings) = translated(keys, true).unwrap();
    assert_eq!((&*job.task_groups[0].update_order, warnings), ("start-first", vec![]));
    let route = &routes.http[0];
    assert!(matches!(&route.action, RouteAction::Forward(to) if to.port == BackendPort::Number(3_000)));
    assert!(matches!(&route.middlewares[0], Middleware::RedirectRegex { replacement, .. } if replacement == "${1}/"));
}

#[test]
fn ignored_labels_stay_on_the_container_and_make_no_route() {
    let keys =
        |rule: &str| format!("labels: ['traefik.http.routers.a.rule=Host(`a.test`)'], x-revoada: {{labels: {rule}}}");
    assert_eq!(translated(&keys("read"), true).unwrap().1.http.len(), 1);
    let (job, routes, warnings) = translated(&keys("ignore"), true).unwrap();
    assert_eq!((routes, warnings), (RouteSet::default(), vec![]));
    let labels = job.task_groups[0].tasks[0].config["labels"].to_string();
    assert!(labels.contains("a.test"), "{labels}");
    let problems = translated(&keys("skip"), true).unwrap_err().problems;
    assert_eq!(
        problems,
        ["services.a.x-revoada.labels: \"skip\" is not read or ignore"]
    );
}
