//! The manual's way from three bare servers to Pods, with the real programs on a local download site.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use revoada_kubernetes_release::PartVersion;

use super::PATIENCE;
use super::download_site::{COMPONENTS, DownloadSite};
use crate::pages::shown_commands;
use crate::support::{Machines, not_run, peer, program, until};

const SERVERS: usize = 3;
const IMAGE_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/support/image.sh");
/// Settings for test machines, which have little room and lack some capabilities.
const DROP_INS: &str = r#"cd /var/lib/revoada/kubernetes; mkdir -p kubelet.conf.d etc/containerd/conf.d
echo '{"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
"evictionHard": {"memory.available": "50Mi", "nodefs.available": "1%", "imagefs.available": "1%"}}' >kubelet.conf.d/test.conf
printf '%s\n' 'version = 3' '[plugins."io.containerd.cri.v1.runtime"]' 'disable_apparmor = true' \
  'restrict_oom_score_adj = true' >etc/containerd/conf.d/test.toml"#;

fn version_of(program: &Path) -> PartVersion {
    let printed = Command::new(program).arg("--version").output().unwrap().stdout;
    PartVersion::in_output(&String::from_utf8_lossy(&printed)).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS"]
async fn three_servers_get_kubernetes_from_one_download() {
    let found = Machines::peers().and_then(|peers| {
        peer("coredns", "coredns")?;
        Ok((peers, peer("kubectl-1.36", "kubernetes-clients")?))
    });
    let (peers, kubectl) = match found {
        Ok(found) => found,
        Err(missing) => return not_run("the installation of Kubernetes", &missing),
    };
    let machines = Machines::boot_bare(&peers, SERVERS);
    let site = DownloadSite::serve(machines.network(0).listen((Machines::address(0), 0).into()).unwrap());
    let [real, bin, image] = ["real", "bin", "image"].map(|name| site.path().join(name));
    for folder in [&real, &bin, &image] {
        fs::create_dir(folder).unwrap();
    }
    for name in COMPONENTS {
        symlink(peers.join(name), real.join(name)).unwrap();
    }
    symlink(&kubectl, real.join("kubectl")).unwrap();
    symlink(program(), bin.join("revoada")).unwrap();
    let runc = Path::new("/usr/sbin");
    let [kubernetes, coredns] = ["kubelet", "coredns"].map(|name| version_of(&peers.join(name)));
    // The real programs pass for the next minor version, and the others for the pinned ones.
    let next = format!("1.{}.0", kubernetes.minor + 1);
    let renamed = site.stand_ins(&next, &COMPONENTS, &format!("{}/$name \"$@\"", real.display()));
    symlink(&kubectl, renamed.join("kubectl")).unwrap();
    site.publish("kubernetes", &kubernetes.to_string(), &real);
    site.publish("kubernetes", &next, &renamed);
    site.publish("coredns", &coredns.to_string(), &peers);
    let others = [
        ("containerd", &*peers),
        ("runc", runc),
        ("cni", Path::new("/usr/lib/cni")),
    ];
    for ((part, from), (_, version)) in others
        .into_iter()
        .zip(&revoada_kubernetes_release::ReleasePart::PINNED[2..])
    {
        site.publish(part, &version.to_string(), from);
    }

    let variables = site
        .environment()
        .map(|(name, value)| format!("{name}={value}"))
        .join(" ");
    let on = |machine: usize, script: &str| {
        let start = format!(
            "cd /run; export {variables} PATH={}:/usr/sbin:/usr/bin:/sbin:/bin",
            bin.display()
        );
        machines.run(machine, &["timeout", "600", "sh", "-ec", &format!("{start}\n{script}")])
    };
    let page = include_str!("../../../../../docs/kubernetes-install.md");
    let shown = shown_commands(page, "three_servers_get_kubernetes_from_one_download");
    let [init, token, join, kubeconfig, export, nodes, status, upgrade] = &shown[..] else {
        panic!("the page has other commands");
    };
    let coredns = format!("--coredns-version {coredns}");
    on(
        0,
        &format!("{} --kubernetes-version {kubernetes} {coredns}", init.command),
    );
    for machine in 1..SERVERS {
        on(machine, &format!("echo '{}' | {}", on(0, &token.command), join.command));
    }
    for machine in 0..SERVERS {
        on(machine, DROP_INS);
    }
    let eventually = async |script: &str, expected: &str, count: usize| {
        until(script, PATIENCE * 2, async || {
            let printed = on(2, &format!("{}\n{{ {script}; }} 2>&1 || :", export.command));
            (printed.matches(expected).count() == count)
                .then_some(())
                .ok_or(printed)
        })
        .await;
    };
    eventually(&format!("{} && echo written", kubeconfig.command), "written", 1).await;
    eventually(&nodes.command, " Ready ", SERVERS).await;
    assert!(on(2, &status.command).contains("kube-apiserver"));

    // No registry is in reach, so the cluster gets its sandbox image as a file. The Pods' image is in the same archive.
    on(0, &format!("bash {IMAGE_SCRIPT} busybox {}/pause.tar", image.display()));
    on(0, &format!("revoada kubernetes upgrade --from {}", image.display()));
    let kubectl = |words: &str| on(2, &format!("{}\nkubectl {words}", export.command));
    for node in 1..=SERVERS {
        let spec = format!(r#"{{"spec": {{"nodeName": "node-{node}"}}}}"#);
        kubectl(&format!(
            "run p{node} --image localhost/bb:1 --image-pull-policy Never --overrides '{spec}'"
        ));
    }
    eventually("kubectl get pods", " Running ", SERVERS).await;
    let containers = || kubectl("get pods -o jsonpath={..containerID}");
    let before = containers();

    let printed = on(0, &format!("{} {coredns}", upgrade.command.replace("1.37.0", &next)));
    assert!(printed.contains(&upgrade.output[0]), "{printed}");
    assert_eq!(printed.matches("kubectl drain").count(), SERVERS, "{printed}");
    assert_eq!(containers(), before);

    // A machine that leaves keeps no process, mount or socket of its containerd.
    on(1, "revoada leave --yes");
    let left = on(
        1,
        "pgrep -l -r R,S,D containerd || :; grep revoada /proc/mounts || :; ls -d /run/revoada-* || :",
    );
    assert!(!left.contains("containerd"), "{left}");
}
