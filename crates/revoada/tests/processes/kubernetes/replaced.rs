//! Parts of a Kubernetes are replaced while it runs: its components by those of another version, its CAs by others.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use revoada::core::payloads::{KUBE_APISERVER, ProgramSeen};
use revoada::node::{CertsWanted, KubeconfigWanted};

use super::api::Api;
use super::face::{control_plane, prepare};
use super::{MAPS, PATIENCE, config_map, controllers_serve, map_name, names_in_pages, namespace};
use crate::support::{TestCluster, not_run, peer, until};

const PROGRAMS: [&str; 3] = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];
/// Duration of each of the two phases in which both CAs are trusted.
const OVERLAP_S: u64 = 15;

/// Writes wrappers around upstream's components that differ only in the version that they report.
pub fn provide(folder: &Path, names: &[&str], real: &Path, version: &str) {
    for name in names {
        let real = real.join(name);
        let text = format!(
            "#!/bin/sh\n[ \"$1\" = --version ] && echo 'Kubernetes v{version}' && exit\nexec {} \"$@\"\n",
            real.display()
        );
        let part = folder.join("part");
        fs::write(&part, text).unwrap();
        fs::set_permissions(&part, fs::Permissions::from_mode(0o755)).unwrap();
        fs::rename(&part, folder.join(name)).unwrap();
    }
}

/// Waits until the control plane is complete and each component satisfies `is`, and returns the components.
async fn programs(cluster: &TestCluster, what: &str, is: impl Fn(&ProgramSeen) -> bool) -> Vec<ProgramSeen> {
    until(what, PATIENCE, async || {
        let (_, status) = cluster.look_from_leader().await?;
        control_plane(&status)?;
        let programs = status.nodes.into_iter().flat_map(|node| node.programs);
        let programs: Vec<_> = programs.filter(ProgramSeen::is_wanted).collect();
        if programs.iter().all(&is) {
            Ok(programs)
        } else {
            Err(format!("{programs:?}"))
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS"]
async fn components_are_upgraded_and_cas_are_rotated_under_load() {
    let real = PROGRAMS.map(|name| peer(name, "kubernetes"));
    if let Some(missing) = real.iter().find_map(|found| found.as_ref().err()) {
        return not_run("a Kubernetes whose programs and authorities are replaced", missing);
    }
    let real = real[0].as_ref().unwrap().parent().unwrap();
    let folder = tempfile::tempdir().unwrap();
    provide(folder.path(), &PROGRAMS, real, "1.36.1");
    let mut cluster = prepare(folder.path());
    cluster.start_all();
    cluster.settled().await;
    let wanted = KubeconfigWanted {
        user: "operator".to_owned(),
        group: "system:masters".to_owned(),
        valid_s: 3_600,
        outside: false,
    };
    let kubeconfig = async || {
        until("a kubeconfig is given", PATIENCE, async || {
            let leader = cluster.leader().await;
            let given = cluster.nodes[leader].client().kubeconfig(&wanted).await;
            given.map_err(|error| error.to_string())
        })
        .await
    };
    let first = kubeconfig().await;
    let api = Api::of_kubeconfig(&first);
    programs(&cluster, "the first version runs", |seen| seen.version == "1.36.1").await;
    api.create("/api/v1/namespaces", &namespace("load")).await;
    controllers_serve(&api, "load").await;

    // Somebody writes all the time.
    let (written, enough) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let write = |kubeconfig: &str| {
        let (written, enough, api) = (written.clone(), enough.clone(), Api::of_kubeconfig(kubeconfig));
        tokio::spawn(async move {
            while !enough.load(Ordering::Relaxed) {
                let number = written.fetch_add(1, Ordering::Relaxed);
                api.create(MAPS, &config_map(number)).await;
            }
        })
    };
    let writing = write(&first);

    // Two versions further is one too many, which costs nobody anything.
    provide(folder.path(), &PROGRAMS, real, "1.38.0");
    let refused = |seen: &ProgramSeen| seen.version == "1.36.1" && seen.detail.contains("program-version");
    let refused = programs(&cluster, "the version after the next is refused", refused).await;
    assert!(
        refused.iter().any(|seen| seen.detail.contains("skipping 1.37")),
        "{refused:?}"
    );

    provide(folder.path(), &PROGRAMS, real, "1.37.0");
    let replaced = programs(&cluster, "the next version runs", |seen| seen.version == "1.37.0").await;
    let ready_since = |is_server: bool| {
        let programs = replaced
            .iter()
            .filter(|seen| (seen.name == KUBE_APISERVER) == is_server);
        let mut since: Vec<_> = programs.map(|seen| seen.since_ms).collect();
        since.sort_unstable();
        since
    };
    let (servers, others) = (ready_since(true), ready_since(false));
    // None starts within a second.
    assert!(
        servers.windows(2).all(|pair| pair[0] + 1_000 < pair[1]),
        "several API servers were away at once: {servers:?}"
    );
    assert!(servers[2] < others[0], "API servers were not first: {replaced:?}");

    let leader = cluster.leader().await;
    let change = CertsWanted { overlap_s: OVERLAP_S };
    let begun = cluster.nodes[leader].client().change_certs(change).await.unwrap();
    assert_eq!(begun.authorities.len(), 4, "{begun:?}");
    let again = cluster.nodes[leader].client().change_certs(change).await.unwrap_err();
    assert!(again.to_string().contains("already in progress"), "{again}");
    let certs = async || {
        let leader = cluster.leader().await;
        let certs = cluster.nodes[leader].client().certs().await;
        certs.map_err(|error| error.to_string())
    };
    // A kubeconfig that is created once the next CAs are trusted outlasts the former ones.
    let second = until(
        "a kubeconfig is certified by the next authority",
        PATIENCE,
        async || {
            let certs = certs().await?;
            let change = certs.change.ok_or("the change is over")?;
            if change.is_known {
                Ok(kubeconfig().await)
            } else {
                Err(format!("{change:?}"))
            }
        },
    )
    .await;
    enough.store(true, Ordering::Relaxed);
    writing.await.unwrap();
    enough.store(false, Ordering::Relaxed);
    let writing = write(&second);
    until("the next authorities sign", PATIENCE, async || {
        let signs_next = certs()
            .await?
            .change
            .is_some_and(|change| change.next.starts_with("the former"));
        signs_next.then_some(()).ok_or_else(|| "the former ones do".to_owned())
    })
    .await;
    // A kubeconfig that trusts only the former CA works as long as that one is trusted.
    until("the first kubeconfig is good", PATIENCE, async || {
        let got = Api::of_kubeconfig(&first).get_text("/readyz").await;
        let change = certs().await?.change;
        assert!(change.is_some(), "it never was: {got:?}");
        got
    })
    .await;
    let last = until("the former authorities are gone", PATIENCE, async || {
        let certs = certs().await?;
        if certs.change.is_none() {
            Ok(certs)
        } else {
            Err(format!("{certs:?}"))
        }
    })
    .await;
    assert!(
        last.authorities
            .iter()
            .all(|now| now.signs && !begun.authorities[..2].contains(now))
    );
    programs(&cluster, "nothing is outdated", |seen| !seen.is_outdated()).await;
    until(
        "the first kubeconfig is worth nothing",
        PATIENCE,
        async || match Api::of_kubeconfig(&first).get_text("/readyz").await {
            Ok(_) => Err("it is believed".to_owned()),
            Err(_) => Ok(()),
        },
    )
    .await;
    let third = Api::of_kubeconfig(&kubeconfig().await);
    third.create("/api/v1/namespaces", &namespace("after")).await;
    controllers_serve(&third, "after").await;
    enough.store(true, Ordering::Relaxed);
    writing.await.unwrap();
    let listed = names_in_pages(&third, MAPS, 500).await;
    let missing: Vec<_> = (0..written.load(Ordering::Relaxed))
        .map(map_name)
        .filter(|name| !listed.contains(name))
        .collect();
    assert!(missing.is_empty(), "acknowledged and lost: {missing:?}");
}
