//! Clusters whose nodes get Kubernetes from `init --download` or `--from`, with scripts in the place of its programs.

use std::fs;
use std::io::Write as _;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use revoada::core::error::ErrorKind;
use revoada::core::payloads::{KUBE_APISERVER, ProgramSeen};
use revoada_kubernetes_release::ReleasePart;
use serde_json::Value;

use super::download_site::{COMPONENTS, DownloadSite};
use crate::pages::shown_commands;
use crate::support::{Machine, PATIENCE, Site, until};

const INIT: [&str; 5] = ["init", "lab", "--api", "kubernetes", "--download"];

/// Machines, and a site that has the pinned versions.
struct Lab {
    site: Site,
    downloads: DownloadSite,
    /// The pinned version of Kubernetes.
    version: revoada_kubernetes_release::PartVersion,
}

impl Lab {
    fn new() -> Self {
        let site = Site::new();
        let lab = Self {
            downloads: DownloadSite::serve(TcpListener::bind((site.host, 0)).unwrap()),
            site,
            version: ReleasePart::PINNED[0].1,
        };
        let parts = ["kubernetes", "coredns", "containerd", "runc", "cni"];
        for (part, (_, version)) in parts.into_iter().zip(ReleasePart::PINNED) {
            lab.publish(part, &version.to_string());
        }
        lab
    }

    /// Publishes scripts that do nothing, and returns their folder.
    fn publish(&self, part: &str, version: &str) -> PathBuf {
        let others = "kubectl coredns containerd containerd-shim-runc-v2 ctr runc host-local loopback portmap ptp";
        let names: Vec<_> = COMPONENTS.into_iter().chain(others.split(' ')).collect();
        let folder = self.downloads.stand_ins(version, &names, "sleep 600");
        self.downloads.publish(part, version, &folder);
        folder
    }

    fn command(&self, machine: &Machine, arguments: &[&str]) -> Command {
        let mut command = machine.command(arguments);
        let folder = self.site.folder.path();
        command
            .envs(self.downloads.environment())
            .env("TMPDIR", folder)
            .current_dir(folder);
        command
    }

    /// Runs a command, and returns all that it has printed.
    fn run(&self, machine: &Machine, arguments: &[&str], succeeds: bool) -> String {
        printed(&self.command(machine, arguments).output().unwrap(), succeeds)
    }

    fn left_temporary_files(&self) -> bool {
        let mut entries = fs::read_dir(self.site.folder.path()).unwrap().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with("revoada-kubernetes-"))
    }
}

fn printed(output: &Output, succeeds: bool) -> String {
    let text = String::from_utf8_lossy(&[&output.stderr[..], &output.stdout].concat()).into_owned();
    assert_eq!(output.status.success(), succeeds, "{text}");
    text
}

fn program_of(machine: &Machine, path: &str) -> String {
    fs::read_to_string(machine.folder.join("kubernetes/programs").join(path)).unwrap_or_default()
}

async fn reports(machine: &Machine, what: &str, is_it: impl Fn(&ProgramSeen) -> bool) {
    until(what, PATIENCE, async || {
        let nodes = machine.status().await?.nodes;
        let programs: Vec<_> = nodes.into_iter().flat_map(|node| node.programs).collect();
        programs.iter().any(&is_it).then_some(()).ok_or(format!("{programs:?}"))
    })
    .await;
}

#[tokio::test]
async fn one_node_downloads_and_its_peers_get_the_files_and_their_upgrades_from_it() {
    let lab = Lab::new();
    let (first, second) = (lab.site.machine("first"), lab.site.machine("second"));
    lab.downloads.break_off("kubelet", 1);
    lab.run(&first, &INIT, true);
    let sent = lab.downloads.take_sent();
    let resumes = |sent: &String| sent.starts_with("kubelet@") && sent != "kubelet@0";
    assert!(sent.iter().any(resumes) && !lab.left_temporary_files(), "{sent:?}");
    let version = lab.version.to_string();
    reports(&first, "the API server runs", |seen| {
        seen.name == KUBE_APISERVER && seen.version == version
    })
    .await;

    let mut join = lab.command(&second, &["join"]).spawn().unwrap();
    join.stdin
        .take()
        .unwrap()
        .write_all(first.token(&[]).as_bytes())
        .unwrap();
    printed(&join.wait_with_output().unwrap(), true);
    for path in ["bin/kubectl", "bin/containerd", "bin/runc", "bin/coredns", "cni/ptp"] {
        assert!(program_of(&second, path).starts_with("#!/bin/sh"), "{path}");
    }
    assert_eq!(lab.downloads.take_sent(), [""; 0]);

    // The recorded digest is the published one, and its file cannot be removed.
    let status: Value = serde_json::from_str(&first.does(&["kubernetes", "status", "-o", "json"], "")).unwrap();
    let (release, revision) = (&status["release"], status["revision"].as_u64().unwrap());
    let (file, architecture) = (&release["parts"]["kubernetes"]["files"][0], &release["architecture"]);
    let published = format!("k8s/release/v{version}/bin/linux/{}", architecture.as_str().unwrap());
    let published = fs::read_to_string(lab.downloads.path().join(published).join("kube-apiserver.sha256"));
    assert_eq!(file["sha256"], published.unwrap());
    let kept = lab.run(&first, &["content", "remove", "kube-apiserver"], false);
    assert!(kept.contains("the cluster's Kubernetes needs it"), "{kept}");
    let mut forged = release.clone();
    forged["parts"]["kubernetes"]["files"][0]["sha256"] = "0".repeat(64).into();
    let refused = first.client().replace_kubernetes_release(revision, &forged).await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::NotFound);

    let upgrade = |minor: u32, succeeds| {
        let version = format!("1.{minor}.0");
        lab.publish("kubernetes", &version);
        let words = [
            "kubernetes",
            "upgrade",
            "--download",
            "--detach",
            "--kubernetes-version",
            &version,
        ];
        lab.run(&first, &words, succeeds)
    };
    assert!(upgrade(lab.version.minor - 1, false).contains("does not support a downgrade"));
    assert!(upgrade(lab.version.minor + 2, false).contains("cannot skip a minor version"));
    assert_eq!(lab.downloads.take_sent(), [""; 0]);
    upgrade(lab.version.minor + 1, true);
    let sent = lab.downloads.take_sent();
    assert!(sent.iter().all(|name| name.starts_with("kube")), "{sent:?}");
    let next = format!("1.{}.0", lab.version.minor + 1);
    reports(&first, "the next API server runs", |seen| {
        seen.name == KUBE_APISERVER && seen.version == next
    })
    .await;
    until("the other node has the next kubelet", PATIENCE, async || {
        let kubelet = program_of(&second, "bin/kubelet");
        kubelet.contains(&next).then_some(()).ok_or(kubelet)
    })
    .await;
    let stale = first.client().replace_kubernetes_release(revision, release).await;
    assert_eq!(stale.unwrap_err().kind(), ErrorKind::Conflict);
}

#[test]
fn a_bad_download_is_named_and_leaves_nothing_on_the_machine() {
    let lab = Lab::new();
    let machine = lab.site.machine("first");
    let refuses = |options: &[&str], expected: &str| {
        let message = lab.run(&machine, &[&INIT[..], options].concat(), false);
        assert!(message.contains(expected), "{message}");
        assert!(!machine.folder.exists() && !lab.left_temporary_files(), "{message}");
    };
    refuses(&["--runc-version", "9.9.9"], "runc.sha256sum: the server answers 404");
    lab.downloads.break_off("kube-proxy", usize::MAX);
    refuses(&[], "kube-proxy broke off after");
    let programs = lab.publish("kubernetes", &lab.version.to_string());
    fs::write(programs.join("kube-scheduler"), "another program").unwrap();
    refuses(&[], "kube-scheduler has a wrong checksum");
}

#[tokio::test]
async fn a_folder_serves_a_cluster_offline() {
    let lab = Lab::new();
    let machine = lab.site.machine("first");
    let page = include_str!("../../../../../docs/kubernetes-install.md");
    let shown = shown_commands(page, "a_folder_serves_a_cluster_offline");
    let words = |index: usize| shown[index].command.split_whitespace().skip(1).collect::<Vec<_>>();
    lab.run(&machine, &words(0), true);
    lab.downloads.take_sent();
    assert!(lab.run(&machine, &words(1), false).contains("lacks pause.tar"));

    let files = lab.site.folder.path().join("files");
    fs::write(files.join("manifest.json"), r#"[{"RepoTags": ["localhost/pause:1"]}]"#).unwrap();
    let mut pack = Command::new("tar");
    printed(
        &pack
            .args(["-cf", "pause.tar", "manifest.json"])
            .current_dir(&files)
            .output()
            .unwrap(),
        true,
    );
    lab.run(&machine, &words(1), true);
    let status = lab.run(&machine, &["kubernetes", "status"], true);
    assert!(status.contains("sandbox image: localhost/pause:1"), "{status}");
    assert!(program_of(&machine, "pause.tar").contains("RepoTags"));
    assert_eq!(lab.downloads.take_sent(), [""; 0]);

    // A user who may do everything with files and resources cannot replace the programs.
    let token = machine.does(&["token", "create", "--as", "ci", "--role", "edit"], "");
    fs::write(files.join("token"), token).unwrap();
    let endpoint = format!("https://{}", machine.http);
    let mut upgrade = Command::new(&machine.program);
    upgrade.args([
        "kubernetes",
        "upgrade",
        "--from",
        ".",
        "--endpoint",
        &endpoint,
        "--token",
        "token",
        "--ca",
    ]);
    let refused = upgrade.arg(machine.folder.join("ca.crt")).current_dir(&files).output();
    let refused = printed(&refused.unwrap(), false);
    assert!(refused.contains("only an administrator"), "{refused}");
}

#[tokio::test]
#[ignore = "needs linux32"]
async fn a_machine_of_another_architecture_is_told_so() {
    let lab = Lab::new();
    let (first, other) = (lab.site.machine("first"), lab.site.machine("other"));
    let as_other = |arguments: &[&str], input: &str| {
        let mut command = Command::new("linux32");
        command
            .arg(&other.program)
            .args(other.command(arguments).get_args())
            .envs(lab.downloads.environment());
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    };
    let refused = printed(&as_other(&INIT, ""), false);
    assert!(refused.contains("on amd64 and arm64, not on"), "{refused}");
    lab.run(&first, &INIT, true);
    let expected = "and the cluster's Kubernetes is for";
    let warned = printed(&as_other(&["join"], &first.token(&[])), true);
    assert!(warned.contains(expected), "{warned}");
    reports(&first, "the node names its architecture", |seen| {
        seen.detail.contains(expected)
    })
    .await;
    assert_eq!(program_of(&other, "bin/kubelet"), "");
}
