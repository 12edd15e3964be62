//! Pins the canonical form of declarations, from which a cluster's identity is derived.
//!
//! A new field in the canonical form of a declaration that lacks it would orphan the clusters that have that
//! declaration.

use super::*;
use crate::pinned_file::compare_pinned;

const NATIVE: &str = "{kind: pure-raft}";
const OPENRAFT: &str = "{kind: openraft}";

/// A name, then strategy, API, topology and backend, as in a file.
const DECLARATIONS: [[&str; 5]; 21] = [
    ["solo", "{consensus: {size: 1}}", NATIVE, "{kind: solo}", OPENRAFT],
    ["pair", "{consensus: {size: 1}}", NATIVE, "{kind: pair}", OPENRAFT],
    [
        "pair with a witness",
        "homelab-3node",
        NATIVE,
        "{kind: pair, witness: node-3}",
        OPENRAFT,
    ],
    [
        "cluster-3m-nw",
        "homelab-3node",
        NATIVE,
        "{kind: cluster-3m-nw}",
        OPENRAFT,
    ],
    [
        "mesh-all-peers",
        "homelab-3node",
        NATIVE,
        "{kind: mesh-all-peers}",
        OPENRAFT,
    ],
    ["phalanx", "homelab-3node", NATIVE, "{kind: phalanx}", OPENRAFT],
    [
        "every field of a strategy",
        "{name: mine, consensus: {size: 5, electionTimeout: 2s, heartbeat: 200ms, snapshotInterval: 7},
          membership: {gossipCadence: 1s, phiThreshold: 7.5, failsafeTimeout: 3s},
          content: {syncCadence: 1m, retention: 2h}, attestation: {sealInterval: 1500us, operatorSignature: false},
          placement: rack-aware, reconciliation: 1d, standbys: 0}",
        NATIVE,
        "{kind: phalanx}",
        OPENRAFT,
    ],
    [
        "kubernetes",
        "homelab-3node",
        "{kind: kubernetes}",
        "{kind: quorum-3m}",
        OPENRAFT,
    ],
    [
        "every field of kubernetes",
        "homelab-3node",
        "{kind: kubernetes, name: k, version: '1.36', programs: /opt/kubernetes, ownPodNetwork: true,
          outside: 'k.example:6443', podCIDR: 10.1.0.0/16, serviceCIDR: 10.2.0.0/16,
          flags: {kube-scheduler: {v: 4}}}",
        "{kind: quorum-3m}",
        OPENRAFT,
    ],
    [
        "etcd face",
        "homelab-3node",
        "{kind: etcd}",
        "{kind: quorum-3m}",
        OPENRAFT,
    ],
    [
        "nomad",
        "homelab-3node",
        "{kind: nomad, region: r}",
        "{kind: quorum-3m}",
        "{kind: nomad-http}",
    ],
    [
        "every field of nomad-http",
        "homelab-3node",
        NATIVE,
        "{kind: quorum-3m}",
        "{kind: nomad-http, address: 'https://n:4646', tokenFile: /t, region: r, namespace: n, prefix: p, ca: /c}",
    ],
    [
        "systemd",
        "{consensus: {size: 1}}",
        "{kind: systemd, userUnits: true}",
        "{kind: solo}",
        "{kind: systemd-dbus, autoReload: false, address: 'unix:path=/run/bus'}",
    ],
    [
        "systemd-dbus",
        "{consensus: {size: 1}}",
        NATIVE,
        "{kind: solo}",
        "{kind: systemd-dbus, userUnits: true}",
    ],
    [
        "supervised containers",
        "{consensus: {size: 1}}",
        "{kind: bare-metal-supervisor, runtime: docker}",
        "{kind: solo}",
        "{kind: supervised-systemd, hostname: h, address: 'unix:path=/run/bus'}",
    ],
    [
        "supervised-systemd",
        "{consensus: {size: 1}}",
        NATIVE,
        "{kind: solo}",
        "{kind: supervised-systemd, runtime: podman}",
    ],
    [
        "memory",
        "{consensus: {size: 1}}",
        NATIVE,
        "{kind: solo}",
        "{kind: memory, audit: true, patient: false}",
    ],
    [
        "folder",
        "{consensus: {size: 1}}",
        NATIVE,
        "{kind: solo}",
        "{kind: folder, path: /srv/resources}",
    ],
    [
        "every field of kube-apiserver",
        "homelab-3node",
        NATIVE,
        "{kind: quorum-3m}",
        "{kind: kube-apiserver, endpoint: 'https://k:6443', bearerTokenFile: /t, ca: /c, apiVersion: v1}",
    ],
    [
        "kube-apiserver by a kubeconfig",
        "homelab-3node",
        NATIVE,
        "{kind: quorum-3m}",
        "{kind: kube-apiserver, kubeconfig: /k, context: c}",
    ],
    [
        "every field of an etcd backend",
        "homelab-3node",
        NATIVE,
        "{kind: quorum-3m}",
        "{kind: etcd, endpoints: ['https://e:2379'], ca: /c, cert: /d, key: /k, user: u, passwordFile: /p, prefix: /r}",
    ],
];

#[test]
fn the_canonical_form_of_a_declaration_is_pinned() {
    let checked = |text: &[u8]| {
        let verdict = check_existing(text, None).map_err(|error| format!("{error:?}"))?;
        verdict.into_result().map_err(|error| format!("{error:?}"))
    };
    compare_pinned("declarations.txt", |file| {
        for [name, strategy, face, topology, backend] in DECLARATIONS {
            let text = format!(
                "apiVersion: revoada.dev/v1\nkind: Cluster\nname: homelab\nstrategy: {strategy}\nface: {face}\n\
                 topology: {topology}\nbackend: {backend}\n"
            );
            let declaration = checked(text.as_bytes()).unwrap_or_else(|error| panic!("{name}: {error}"));
            let canonical = |declaration: &ClusterDeclaration| declaration.canonical_json().into_bytes();
            file.case(name, &declaration, canonical, checked);
        }
    });
}
