//! PostgreSQL on a mirrored volume, behind a web service and an Ingress, while each of three machines loses power in turn.
//!
//! A client beside the machines inserts rows through the floating address all the time. `pulled_plug.yaml` is the application.
//! The host keeps the cached pages of a machine that is off, so the flushes of the copies are left to `mirror-lab`.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use revoada::core::declaration::{FabricFace, KubernetesServices};
use serde_json::Value;

use super::api::Api;
use super::face::declared;
use super::machines::{World, ready_nodes};
use super::namespace;
use crate::support::{Machines, missing, not_run, program, steady, until};

const MACHINES: usize = 3;
const FLOATING_ADDRESS: &str = "10.99.0.100";
const DATABASE: &str = "/api/v1/namespaces/load/pods/db-0";
/// Time limit for a recovery. It is far above the target of 60 s, which holds on a computer that does nothing else.
const RECOVERY_LIMIT: Duration = Duration::from_secs(300);
/// Number of acknowledged rows that show that the database serves.
const ROWS_AWAITED: usize = 10;
/// The time between two inserts.
const BEAT: Duration = Duration::from_millis(200);

struct AcknowledgedRow {
    number: u32,
    at: Instant,
}

/// Inserts one number after the other, each in one attempt, until it is dropped.
struct RowWriter {
    acknowledged: Arc<Mutex<Vec<AcknowledgedRow>>>,
}

impl RowWriter {
    fn start(machines: &Machines) -> Self {
        let acknowledged = Arc::<Mutex<Vec<AcknowledgedRow>>>::default();
        let (record, curl) = (Arc::downgrade(&acknowledged), curl(machines, "3"));
        thread::spawn(move || {
            for number in 0.. {
                let mut insert = Command::new(curl.get_program());
                let answer = fetch(insert.args(curl.get_args()), &format!("add?{number}"));
                let Some(record) = record.upgrade() else { return };
                if answer == Ok(number.to_string()) {
                    let at = Instant::now();
                    record.lock().push(AcknowledgedRow { number, at });
                }
                thread::sleep(BEAT);
            }
        });
        Self { acknowledged }
    }

    /// Waits until further rows are acknowledged.
    async fn more(&self) {
        let before = self.acknowledged.lock().len();
        until("the database accepts rows", RECOVERY_LIMIT, async || {
            let added = self.acknowledged.lock().len() - before;
            (added >= ROWS_AWAITED).then_some(()).ok_or(format!("{added} rows"))
        })
        .await;
    }

    /// Returns the longest time between two acknowledgements, of which the second came after `since`.
    fn longest_outage(&self, since: Instant) -> Duration {
        let rows = self.acknowledged.lock();
        let pairs = rows.windows(2).filter(|pair| pair[1].at > since);
        pairs.map(|pair| pair[1].at - pair[0].at).max().unwrap()
    }

    /// Asserts that the database has every acknowledged row, and returns their number.
    async fn assert_no_row_is_lost(&self, machines: &Machines) -> usize {
        let acknowledged: BTreeSet<u32> = self.acknowledged.lock().iter().map(|row| row.number).collect();
        let listed = until("the rows are listed", RECOVERY_LIMIT, async || {
            fetch(&mut curl(machines, "20"), "rows")
        })
        .await;
        let stored: BTreeSet<u32> = listed.lines().map(|line| line.parse().unwrap()).collect();
        let lost = &acknowledged - &stored;
        assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
        acknowledged.len()
    }
}

fn curl(machines: &Machines, limit_s: &str) -> Command {
    let mut curl = machines.beside("curl");
    curl.args([
        "-sSf",
        "--noproxy",
        "*",
        "-m",
        limit_s,
        "-H",
        "Host: guestbook.internal",
    ]);
    curl
}

/// Calls a script of the web service at the floating address, and returns its answer.
fn fetch(curl: &mut Command, script: &str) -> Result<String, String> {
    printed(curl.arg(format!("http://{FLOATING_ADDRESS}/cgi-bin/{script}")))
}

/// Runs a command of revoada against the first node, with a password for a backup repository.
pub fn revoada(world: &World, words: &[&str]) -> Result<String, String> {
    let mut command = Command::new(program());
    command.arg("--endpoint").arg(&world.cluster.sockets()[0]).args(words);
    printed(command.env("RESTIC_PASSWORD", "only for tests"))
}

fn printed(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    match output.status.success() {
        true => Ok(text),
        false => Err(text + &String::from_utf8_lossy(&output.stderr)),
    }
}

async fn deploy(api: &Api) {
    api.create("/api/v1/namespaces", &namespace("load")).await;
    let objects: Vec<Value> = serde_saphyr::from_multiple(include_str!("pulled_plug.yaml")).unwrap();
    for object in objects {
        let path = match object["kind"].as_str().unwrap() {
            "StatefulSet" => "/apis/apps/v1/namespaces/load/statefulsets",
            "Deployment" => "/apis/apps/v1/namespaces/load/deployments",
            "Ingress" => "/apis/networking.k8s.io/v1/namespaces/load/ingresses",
            _ => "/api/v1/namespaces/load/services",
        };
        api.create(path, &object).await;
    }
}

/// Waits until any one machine may fail. Returns the machine that runs the database.
async fn fully_redundant(world: &World) -> usize {
    let api = world.api_at(0);
    until("the application is fully redundant", RECOVERY_LIMIT, async || {
        let nodes = ready_nodes(&api).await?;
        let web = api.get("/apis/apps/v1/namespaces/load/deployments/web").await?;
        let database = api.get(DATABASE).await?;
        let is_ready = database["status"]["containerStatuses"][0]["ready"] == true;
        if nodes.len() < MACHINES || web["status"]["readyReplicas"] != MACHINES || !is_ready {
            return Err(format!("{nodes:?}, web: {}, db: {}", web["status"], database["status"]));
        }
        let claim = api
            .get("/api/v1/namespaces/load/persistentvolumeclaims/data-db-0")
            .await?;
        let volume = claim["spec"]["volumeName"].as_str().unwrap();
        let in_sync = format!("/api/v1/nodes?labelSelector=volumes.revoada.dev/{volume}");
        let copies = api.get(&in_sync).await?["items"].as_array().unwrap().len();
        if copies < 2 {
            return Err(format!("{copies} copies are in sync"));
        }
        revoada(world, &["health"])?;
        Ok(world.cluster.index_of(database["spec"]["nodeName"].as_str().unwrap()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS"]
async fn every_acknowledged_row_returns_after_each_of_three_machines_lost_power() {
    let has_the_rest = "test -w /dev/fuse -a -w /dev/loop-control && ls /usr/lib/postgresql/*/bin/postgres";
    let lacks = missing(&["curl", "mkfs.ext4"], &["sh", "-c", has_the_rest]);
    let peers = match lacks.map_or_else(Machines::peers, Err) {
        Ok(peers) => peers,
        Err(missing) => return not_run("PostgreSQL in Kubernetes under power losses", &missing),
    };
    let mut world = World::boot_as(&peers, "quorum-3m", MACHINES, |draft| {
        steady(draft);
        let mut spec = declared(&peers);
        spec.kubernetes_options_mut().unwrap().services = KubernetesServices::ALL;
        draft.face = FabricFace::new(spec);
    })
    .await;
    world.machines.import_image("postgres");
    until("the ingress is enabled", RECOVERY_LIMIT, async || {
        revoada(&world, &["ingress", "enable", "--address", FLOATING_ADDRESS, "--yes"])
    })
    .await;
    deploy(&world.api_at(0)).await;
    let mut database = fully_redundant(&world).await;
    let writer = RowWriter::start(&world.machines);
    writer.more().await;

    let mut spared: BTreeSet<usize> = (0..MACHINES).collect();
    while let Some(victim) = spared.take(&database).or_else(|| spared.pop_first()) {
        let ran = if victim == database { "with" } else { "without" };
        let off = Instant::now();
        // The cable goes first: the kernel would otherwise close the connections of the killed processes.
        world.machines.cut(victim, true);
        world.machines.power_off(victim, &mut world.cluster.nodes[victim]);
        writer.more().await;
        writer.assert_no_row_is_lost(&world.machines).await;
        let outage = writer.longest_outage(off);

        let on = Instant::now();
        world.machines.start(victim);
        world.cluster.nodes[victim].start();
        world.cluster.settled().await;
        database = fully_redundant(&world).await;
        writer.more().await;
        println!(
            "{} lost power {ran} the database, which did not serve for {outage:.1?}; during the return, for {:.1?}",
            world.cluster.nodes[victim].name(),
            writer.longest_outage(on),
        );
    }
    let rows = writer.assert_no_row_is_lost(&world.machines).await;
    println!("all {rows} acknowledged rows are back");
}
