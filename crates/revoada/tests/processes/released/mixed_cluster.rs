//! A cluster of the released program whose nodes get the program under test, and both programs.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::local_cluster::{LocalCluster, names, nodes};
use crate::support::{PATIENCE, program, until};

/// Which nodes get the new program first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpgradeOrder {
    LeaderFirst,
    LeaderLast,
}

/// See the module.
pub struct MixedCluster {
    pub cluster: LocalCluster,
    pub released: PathBuf,
    /// The names of the nodes that run the program under test.
    pub upgraded: BTreeSet<String>,
}

impl MixedCluster {
    /// Starts five nodes of a released program.
    pub async fn start(released: PathBuf) -> Self {
        println!("the released program is {}", released.display());
        let cluster = LocalCluster::new(&released);
        cluster.run(&["up", "--detach", "--api", "etcd"]).await;
        cluster.fully_redundant().await;
        Self {
            cluster,
            released,
            upgraded: BTreeSet::new(),
        }
    }

    /// Stops a node in order, as a service manager does.
    pub async fn stop(&self, node: &str) {
        kill_process(self.pid(node), Signal::TERM).unwrap();
        self.stopped(node).await;
    }

    /// Waits until the process of a node has ended.
    pub async fn stopped(&self, node: &str) {
        let pid = self.pid(node).as_raw_nonzero();
        until(&format!("{node} stops"), PATIENCE, async || {
            // One that has ended has no program any more, whether or not somebody has waited for it.
            let program = fs::read_link(format!("/proc/{pid}/exe"));
            program.map_or(Ok(()), |program| Err(format!("it runs {}", program.display())))
        })
        .await;
    }

    fn pid(&self, node: &str) -> Pid {
        let file = self.cluster.folder().join("nodes").join(node).join("node.pid");
        let pid = fs::read_to_string(file).unwrap().trim().parse().unwrap();
        Pid::from_raw(pid).unwrap()
    }

    /// Starts a stopped node with the program under test.
    pub async fn upgrade(&mut self, node: &str) {
        self.upgraded.insert(node.to_owned());
        self.start_with(node, program().into()).await;
    }

    /// Starts a stopped node with the released program.
    pub async fn downgrade(&mut self, node: &str) {
        self.upgraded.remove(node);
        self.start_with(node, self.released.clone()).await;
    }

    async fn start_with(&mut self, node: &str, program: PathBuf) {
        self.cluster.program = program;
        let started = self.cluster.json(&["start", node]).await;
        let running = fs::read_link(format!("/proc/{}/exe", started["pid"])).unwrap();
        assert_eq!(running, fs::canonicalize(&self.cluster.program).unwrap());
    }

    /// The node that is to be upgraded next; none when all are.
    pub fn next(&self, status: &Value, order: UpgradeOrder) -> Option<String> {
        let rank = |name: &str| {
            let node = nodes(status).iter().find(|node| node["name"] == name).unwrap();
            usize::from(node["voter"] == true) + usize::from(node["leader"] == true)
        };
        let left = names(status, |node| !self.upgraded.contains(node["name"].as_str().unwrap()));
        match order {
            UpgradeOrder::LeaderFirst => left.into_iter().max_by_key(|name| rank(name)),
            UpgradeOrder::LeaderLast => left.into_iter().min_by_key(|name| rank(name)),
        }
    }
}
