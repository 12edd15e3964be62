//! Judges from the nodes' reports how far an upgrade of Kubernetes has come.

use revoada::node::RELEASE_CONDITION;
use revoada_core::payloads::{ProgramSeen, ProgramState};
use revoada_kubernetes_release::{KubernetesRelease, PartVersion, ReleasePart};
use serde::Serialize;

/// The state of an upgrade on the nodes that are up.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct UpgradeProgress {
    /// The components that will change by themselves, each as `NODE: COMPONENT`, with its problem if it has one.
    pub pending: Vec<String>,
    /// The nodes whose kubelets wait for a drain.
    pub waiting_kubelets: Vec<String>,
    /// The nodes that cannot install the release, each with the reason.
    pub failures: Vec<String>,
}

impl UpgradeProgress {
    /// Adds the components of a node.
    pub fn add(&mut self, release: &KubernetesRelease, node: &str, programs: &[ProgramSeen]) {
        let condition = programs.iter().find(|seen| seen.name == RELEASE_CONDITION);
        match condition {
            Some(seen) if seen.state == ProgramState::Failing => {
                return self.failures.push(format!("{node}: {}", seen.detail));
            }
            Some(seen) => return self.pending.push(format!("{node}: {}", seen.detail)),
            None => {}
        }
        for seen in programs.iter().filter(|seen| seen.is_wanted()) {
            let Some(wanted) = part_of(&seen.name).and_then(|part| release.version(part)) else {
                continue;
            };
            let is_wanted = |version: &str| PartVersion::in_output(version) == Some(wanted);
            if seen.name == "kubelet" && is_wanted(&seen.next) && !seen.takes_its_turn() {
                self.waiting_kubelets.push(node.to_owned());
            } else if seen.state == ProgramState::Failing {
                self.pending.push(format!("{node}: {}: {}", seen.name, seen.detail));
            } else if !is_wanted(&seen.version) || seen.is_outdated() || seen.state != ProgramState::Ready {
                self.pending.push(format!("{node}: {}", seen.name));
            }
        }
    }
}

fn part_of(component: &str) -> Option<ReleasePart> {
    match component {
        "kube-apiserver" | "kube-controller-manager" | "kube-scheduler" | "kube-proxy" | "kubelet" => {
            Some(ReleasePart::Kubernetes)
        }
        "coredns" => Some(ReleasePart::Coredns),
        "containerd" => Some(ReleasePart::Containerd),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_kubelet_that_waits_for_a_drain_is_named_and_holds_nothing_up() {
        let parts = json!({"kubernetes": {"version": "1.37.0", "files": []}});
        let release = json!({"architecture": "amd64", "sandbox_image": "pause", "parts": parts});
        let release = serde_json::from_value(release).unwrap();
        let seen = |name: &str, version: &str, next: &str, detail: &str| ProgramSeen {
            name: name.to_owned(),
            state: ProgramState::Ready,
            since_ms: 0,
            address: String::new(),
            version: version.to_owned(),
            next: next.to_owned(),
            detail: detail.to_owned(),
            last_exit: None,
        };
        let mut progress = UpgradeProgress::default();
        let done = seen("kube-proxy", "1.37.0", "", "");
        progress.add(&release, "a", &[done, seen("kubelet", "1.36.3", "1.37.0", "drain it")]);
        progress.add(&release, "b", &[seen("kubelet", "1.36.3", "1.37.0", "")]);
        assert_eq!(progress.waiting_kubelets, ["a"]);
        assert_eq!(progress.pending, ["b: kubelet"]);
    }
}
