//! The services and component settings of the Kubernetes API.

use std::time::Duration;

use crate::declaration::{
    ClusterDeclaration, DeclarationFormat, DeclarationValidation, KubernetesServices, check, differences,
    needs_restart, refusals,
};

const EVERY_FIELD: &str = "services: {volumes: true, loadBalancer: false, ingress: true, privilegedPorts: [25, 53]},
  controllerLease: 15s, serviceAccountIssuer: 'https://id.example.org:8443/lab',
  metrics: {controllerManager: node, scheduler: all, kubeProxy: loopback, coreDNS: node},
  scheduler: {profiles: [{schedulerName: packed, plugins: {score: {disabled: [{name: '*'}]}}}]},
  kubelet: {maxPods: 200, memoryThrottlingFactor: 0.8, evictionHard: {memory.available: 5%}},
  kubeProxy: {mode: nftables, clientConnection: {qps: 10}},
  dns: {forward: {corp.example: [10.0.0.53, '[fd00::1]:5353']}, hosts: {nas.lan: [10.0.0.5]}},
  flags: {kubelet: {node-labels: a=b}}";

fn judged(fields: &str) -> DeclarationValidation {
    let text = format!(
        "apiVersion: revoada.dev/v1\nkind: Cluster\nname: lab\nstrategy: homelab-3node\n\
         topology: {{kind: quorum-3m}}\nface: {{kind: kubernetes, {fields}}}\n"
    );
    check(text.as_bytes(), None).unwrap()
}

fn declared(fields: &str) -> ClusterDeclaration {
    judged(fields).into_result().unwrap()
}

#[test]
fn every_option_survives_each_format() {
    let declaration = declared(&format!("managedPrograms: true, {EVERY_FIELD}"));
    let formats = [DeclarationFormat::Yaml, DeclarationFormat::Json, DeclarationFormat::Hcl];
    let texts = formats.map(|format| declaration.render(format));
    for text in texts.into_iter().chain([declaration.commented()]) {
        let read = check(text.as_bytes(), None).unwrap().into_result();
        assert_eq!(read.unwrap().face(), declaration.face(), "{text}");
    }
}

#[test]
fn empty_options_do_not_change_the_digest() {
    let empty = declared("managedPrograms: false, services: {}, metrics: {}, kubelet: {}, dns: {hosts: {}}");
    assert_eq!(empty, declared(""));
    assert!(!empty.face().spec.kubernetes_options().services.has_volumes());
    for fields in ["services: {ingress: false}", "flags: {kubelet: {}}"] {
        assert_ne!(declared(fields), empty, "{fields}");
    }
}

#[test]
fn a_running_cluster_changes_all_options_but_the_source_of_its_programs() {
    let changed = differences(&declared(""), &declared(EVERY_FIELD));
    assert!(needs_restart(&changed) && refusals(&changed).is_empty());
    let managed = differences(&declared(""), &declared("managedPrograms: true"));
    assert_eq!(refusals(&managed).len(), 1);
}

#[test]
fn only_omitted_switches_are_filled() {
    let declaration = declared("services: {ingress: false}");
    let mut services = declaration.face().spec.kubernetes_options().services.clone();
    services.fill_from(&KubernetesServices::ALL);
    assert!(services.has_volumes() && services.has_load_balancer() && !services.has_ingress());
}

#[test]
fn the_lease_grows_with_the_election_timeout_unless_it_is_declared() {
    let lease = |fields, election_ms| {
        let declaration = declared(fields);
        let options = declaration.face().spec.kubernetes_options();
        options.lease(Duration::from_millis(election_ms)).as_secs()
    };
    assert_eq!([lease("", 150), lease("", 1000)], [8, 20]);
    assert_eq!(lease("controllerLease: 4s", 1000), 4);
}

#[test]
fn a_refused_option_is_reported_once_with_its_field() {
    for (fields, path) in [
        ("managedPrograms: true, programs: /opt", "programs"),
        ("services: {volume: true}", "services.volume"),
        ("services: {privilegedPorts: [8080]}", "services.privilegedPorts"),
        ("services: {privilegedPorts: [dns]}", "services.privilegedPorts[0]"),
        ("controllerLease: 1s", "controllerLease"),
        ("controllerLease: 8", "controllerLease"),
        ("serviceAccountIssuer: 'http://a.example'", "serviceAccountIssuer"),
        ("serviceAccountIssuer: 'https://a.example/?b'", "serviceAccountIssuer"),
        ("metrics: {scheduler: 10.0.0.1}", "metrics.scheduler"),
        ("scheduler: /etc/scheduler.yaml", "scheduler"),
        (
            "scheduler: {leaderElection: {leaderElect: false}}",
            "scheduler.leaderElection",
        ),
        (
            "scheduler: {clientConnection: a}",
            "scheduler.clientConnection.kubeconfig",
        ),
        ("kubelet: {Authorization: {mode: AlwaysAllow}}", "kubelet.authorization"),
        ("kubelet: {cgroupsPerQOS: false}", "kubelet.cgroupsPerQOS"),
        ("kubelet: {maxPods: null}", "kubelet.maxPods"),
        (
            "kubeProxy: {clientConnection: {kubeconfig: a}}",
            "kubeProxy.clientConnection.kubeconfig",
        ),
        ("kubeProxy: {mode: ipvs}", "kubeProxy.mode"),
        (
            "flags: {kubelet: {anonymous-auth: true}}",
            "flags.kubelet.anonymous-auth",
        ),
        ("flags: {kubelet: {root-dir: /data}}", "flags.kubelet.root-dir"),
        ("flags: {kube-proxy: {proxy-mode: nftables}}", "flags.kube-proxy"),
        ("dns: {forward: {'a {': [10.0.0.1]}}", "dns.forward[\"a {\"]"),
        ("dns: {forward: {lan: ['10.0.0.1 }']}}", "dns.forward.lan"),
        ("dns: {forward: {lan: []}}", "dns.forward.lan"),
        ("dns: {forward: {lan: 10.0.0.1}}", "dns.forward.lan"),
        (
            "dns: {hosts: {a.cluster.local: [10.0.0.1]}}",
            "dns.hosts[\"a.cluster.local\"]",
        ),
    ] {
        let findings = judged(fields).findings;
        let errors = findings.iter().filter(|finding| finding.is_error());
        let paths: Vec<_> = errors.map(|finding| finding.path.clone()).collect();
        assert_eq!(paths, [format!("face.{path}")], "{fields}");
    }
}
