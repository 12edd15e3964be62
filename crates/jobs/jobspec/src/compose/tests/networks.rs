//! Networks, and global services beside replicated ones.

use super::*;

/// Describes the networks of a service, with its names in each.
fn networks(admitted: &AdmittedCompose, service: &str) -> Vec<String> {
    let all = admitted.job.networks_of(admitted.job.group(service).unwrap());
    let describe = |network: revoada_scheduler::NetworkAttachment| {
        let internal = if network.internal { " internal" } else { "" };
        format!("{}{internal}: {}", network.name, network.aliases.join(" "))
    };
    all.into_iter().map(describe).collect()
}

const STACK: &str = "name: s
services:
  web: {image: i, container_name: Front, networks: {default: {aliases: [www]}, edge: , old: }}
  db: {image: i, networks: [back], deploy: {endpoint_mode: dnsrr}, restart: always}
  plain: {image: i, networks: {default: {aliases: [other]}}}
  bare: {image: i, network_mode: host}
networks:
  back: {internal: true, ipam: {config: [{subnet: 172.20.0.0/16}]}}
  edge: {external: true}
  old: {external: {name: legacy}}
";

#[test]
fn networks_have_the_names_of_docker_compose_and_aliases_stay_in_theirs() {
    let admitted = empty().admit(STACK);
    assert_eq!(
        networks(&admitted, "web"),
        [
            "s_default: front s_web web www",
            "edge: front s_web web",
            "legacy: front s_web web"
        ]
    );
    assert_eq!(networks(&admitted, "db"), ["s_back internal: db s_db"]);
    assert_eq!(networks(&admitted, "plain"), ["s_default: other plain s_plain"]);
    assert_eq!(networks(&admitted, "bare"), [""; 0]);
    let connectivity = |service: &str| admitted.job.group(service).unwrap().connectivity.clone();
    assert!(connectivity("db").unwrap().headless);
    assert_eq!(connectivity("plain"), None, "its job is the same as with version 0.7.0");
    assert!(admitted.warns("networks.back.ipam: has no effect") && !admitted.warns("networks:"));
}

#[test]
fn mistakes_in_networks_are_named() {
    let problems = empty().problems(&(service("networks: [n]") + "networks: {n: {name: 'a b', internal: perhaps}}"));
    assert!(problems.contains("networks.n: \"a b\" is not") && problems.contains("networks.n.internal:"));
    assert!(
        empty()
            .admit(&service("networks: [n]"))
            .warns("services.a.networks: \"n\" is not among")
    );
}

#[test]
fn global_and_replicated_services_are_one_job() {
    let file = "services:
  proxy: {image: i, deploy: {mode: global}}
  agent: {image: i, network_mode: 'service:proxy'}
  web: {image: i, deploy: {replicas: 2}}
";
    let project = empty();
    let job = project.admit(file).job;
    let kinds = job.task_groups.iter().map(|group| (&*group.name, job.kind_of(group)));
    assert_eq!(
        Vec::from_iter(kinds),
        [("proxy", JobType::System), ("web", JobType::Service)]
    );
    let guest = "  guest: {image: i, network_mode: 'service:web', deploy: {mode: global}}";
    let problems = project.problems(&format!("{file}{guest}"));
    assert!(
        problems.starts_with("services.guest.deploy.mode: must be that of web"),
        "{problems}"
    );
}

#[test]
fn an_option_that_would_close_a_network_is_refused() {
    for option in [
        "enable_icc: 'false'",
        "enable_ip_masquerade: false",
        "host_binding_ipv4: 127.0.0.1",
    ] {
        let network = format!("networks: {{n: {{driver_opts: {{com.docker.network.bridge.{option}}}}}}}");
        let problems = empty().problems(&(service("networks: [n]") + &network));
        assert!(problems.contains("networks.n.driver_opts: com.docker"), "{problems}");
    }
}
