//! The resource usage of an idle cluster.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use super::machines::World;
use crate::support::program;

/// The duration of the measurement.
const IDLE: Duration = Duration::from_secs(30);

/// Measures the number of cores that all processes of the cluster use, and the memory of the largest node of revoada
/// without upstream's components, in MB.
pub async fn costs(world: &World, peers: &Path) -> (f64, u64) {
    let before = busy(peers);
    tokio::time::sleep(IDLE).await;
    let mut cores = busy(peers);
    for (program, seconds) in &mut cores {
        *seconds = (*seconds - before.get(program).copied().unwrap_or_default()) / IDLE.as_secs_f64();
        println!("at rest, all of {program}: {seconds:.3} cores");
    }
    let (_, status) = world.cluster.look_from_leader().await.unwrap();
    let most = status.nodes.iter().filter_map(|node| node.rss_bytes).max().unwrap();
    (cores.values().sum(), most / 1_000_000)
}

/// The time that upstream's programs and ours have been at work, with the children that they waited for, in seconds (proc(5), in
/// hundredths).
fn busy(peers: &Path) -> BTreeMap<String, f64> {
    let own = fs::canonicalize(program()).unwrap();
    let mut busy = BTreeMap::new();
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let folder = process.path();
        // One that ends meanwhile counts with its parent.
        let (Ok(file), Ok(text)) = (
            fs::read_link(folder.join("exe")),
            fs::read_to_string(folder.join("stat")),
        ) else {
            continue;
        };
        let name = file.file_name().unwrap().to_string_lossy().into_owned();
        // A node runs a kubelet that it has copied.
        if file != own && !peers.join(&name).exists() {
            continue;
        }
        let times = text.rsplit(')').next().unwrap().split_whitespace().skip(11).take(4);
        let times = times.map(|time| time.parse::<f64>().unwrap() / 100.0);
        *busy.entry(name).or_default() += times.sum::<f64>();
    }
    busy
}
