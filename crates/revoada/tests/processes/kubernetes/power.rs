//! Machines of the control plane lose power one after the other, and come back as workers, while one client writes and another
//! watches through the one address of their machine.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use revoada::attest::Role;
use revoada::core::payloads::ProgramState;
use serde_json::{Value, json};

use super::api::Api;
use super::machines::{PROGRAMS_OF_MACHINES, World, servers};
use super::{MAPS, PATIENCE, at_rest, config_map, judge, map_name, names_in_pages, namespace};
use crate::support::{Machines, POLL_INTERVAL, not_run, until};

/// Number of power losses, unless `TIMES_VARIABLE` sets it.
const TIMES: usize = 10;
/// `cargo xtask bench kubernetes` wants more of them, on a computer that does nothing else, and what the cluster costs at rest.
const TIMES_VARIABLE: &str = "REVOADA_POWER_LOSSES";
/// Time to wait for an answer that must not come.
const UNANSWERED: Duration = Duration::from_secs(15);
/// The time between two writes.
const BEAT: Duration = Duration::from_millis(100);

/// A client that writes without pause, and one that watches.
struct Clients {
    written: Arc<AtomicUsize>,
    longest: Arc<Mutex<Duration>>,
    reported: Arc<Mutex<Vec<Value>>>,
    enough: Arc<AtomicBool>,
    tasks: [tokio::task::JoinHandle<()>; 2],
}

impl Clients {
    async fn start(writer: Api, watcher: Api) -> Self {
        let revision = watcher.revision_of(MAPS).await.unwrap();
        let (written, longest) = (Arc::<AtomicUsize>::default(), Arc::<Mutex<Duration>>::default());
        let (reported, enough) = (Arc::<Mutex<Vec<Value>>>::default(), Arc::<AtomicBool>::default());
        let tasks = [
            tokio::spawn(write(writer, written.clone(), longest.clone(), enough.clone())),
            tokio::spawn(watch(watcher, revision, reported.clone())),
        ];
        Self {
            written,
            longest,
            reported,
            enough,
            tasks,
        }
    }

    async fn more(&self, count: usize) {
        let there = self.written.load(Ordering::Relaxed);
        until("more is written", PATIENCE, async || {
            let now = self.written.load(Ordering::Relaxed);
            (now >= there + count).then_some(()).ok_or(format!("{}", now - there))
        })
        .await;
    }

    /// Every acknowledged write had one event, in order.
    async fn end(self) -> usize {
        let Self {
            written,
            reported,
            enough,
            tasks,
            ..
        } = self;
        enough.store(true, Ordering::Relaxed);
        let [writing, watching] = tasks;
        writing.await.unwrap();
        let expected: BTreeSet<String> = (0..written.load(Ordering::Relaxed)).map(map_name).collect();
        until("everything is reported", PATIENCE, async || {
            judge(&reported.lock(), &expected)
        })
        .await;
        watching.abort();
        expected.len()
    }
}

async fn write(api: Api, written: Arc<AtomicUsize>, longest: Arc<Mutex<Duration>>, enough: Arc<AtomicBool>) {
    while !enough.load(Ordering::Relaxed) {
        let asked = Instant::now();
        api.create(MAPS, &config_map(written.load(Ordering::Relaxed))).await;
        let took = asked.elapsed();
        {
            let mut longest = longest.lock();
            *longest = took.max(*longest);
        }
        written.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(BEAT.saturating_sub(took)).await;
    }
}

/// Resumes after its last event, as Kubernetes' own clients do.
async fn watch(api: Api, mut revision: String, reported: Arc<Mutex<Vec<Value>>>) {
    loop {
        let Ok(watched) = api.watch_from(MAPS, &revision).await else {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        let mut taken = 0;
        loop {
            let has_ended = watched.end().is_some();
            let events = watched.events().split_off(taken);
            taken += events.len();
            if let Some(last) = events.last() {
                last["object"]["metadata"]["resourceVersion"]
                    .as_str()
                    .unwrap()
                    .clone_into(&mut revision);
            }
            reported.lock().extend(events);
            if has_ended {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The API server of a machine whose cable is pulled answers no write and no read of the newest, while the others go on.
async fn cut_off(world: &World, own: &str, api: &Api) {
    let (_, status) = world.cluster.settled().await;
    let victim = servers(&status).into_iter().find(|name| name != own).unwrap();
    let machine = world.cluster.index_of(&victim);
    let there = world.api_at(machine);
    there.revision_of(MAPS).await.expect("it serves while it is connected");
    world.machines.cut(machine, true);
    let refused = config_map(9_999);
    let asked = tokio::join!(
        tokio::time::timeout(UNANSWERED, there.try_create(MAPS, &refused)),
        async {
            until("the others go on", PATIENCE, async || {
                let (_, status) = world.cluster.look_from_leader().await?;
                let servers = servers(&status);
                let is_whole = servers.len() == 3 && !servers.contains(&victim);
                is_whole.then_some(()).ok_or(format!("{servers:?}"))
            })
            .await;
            api.create(MAPS, &config_map(9_998)).await;
        }
    );
    assert!(!matches!(asked.0, Ok(Ok(()))), "{victim} has written alone");
    let newest = format!("{MAPS}/{}", map_name(9_998));
    let read = tokio::time::timeout(UNANSWERED, world.api_at(machine).get(&newest)).await;
    assert!(!matches!(read, Ok(Ok(_))), "{victim} has read what it cannot know");
    world.machines.cut(machine, false);
    until("the machine has what the others wrote", PATIENCE, async || {
        there.get(&newest).await
    })
    .await;
    let lost = api.get(&format!("{MAPS}/{}", map_name(9_999))).await;
    assert!(lost.is_err(), "what was refused is there: {lost:?}");
    println!("{victim} was cut off, and answered nothing");
}

/// Power is back everywhere at once, and so is everything that was there.
async fn all_at_once(world: &mut World, api: &Api, written: usize) -> Duration {
    let World { machines, cluster, .. } = world;
    for (machine, node) in cluster.nodes.iter_mut().enumerate() {
        machines.power_off(machine, node);
    }
    let on = Instant::now();
    for (machine, node) in cluster.nodes.iter_mut().enumerate() {
        machines.start(machine);
        node.start();
    }
    until("the API is there again", PATIENCE, async || api.revision_of(MAPS).await).await;
    let took = on.elapsed();
    println!("all machines lost power: an API server after {took:.1?}");
    let listed: BTreeSet<String> = names_in_pages(api, MAPS, 500).await.into_iter().collect();
    let expected: BTreeSet<String> = (0..written).map(map_name).collect();
    assert_eq!(
        expected.difference(&listed).next(),
        None,
        "an acknowledged object is lost"
    );
    took
}

/// Returns the median and the maximum, in seconds. The benchmark checks them against the targets, because a busy
/// machine takes longer.
fn shown(what: &str, times: &[Duration]) -> Value {
    let mut times: Vec<f64> = times.iter().map(Duration::as_secs_f64).collect();
    times.sort_by(f64::total_cmp);
    let (median, most) = (times[times.len() / 2], times[times.len() - 1]);
    println!("{what}: {median:.1} s, {most:.1} s at most");
    json!({"p50": median, "max": most})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs REVOADA_PEERS"]
async fn machines_of_the_control_plane_lose_power_ten_times_and_nothing_is_lost() {
    let peers = match Machines::peers() {
        Ok(peers) => peers,
        Err(missing) => return not_run("a Kubernetes whose machines lose power", &missing),
    };
    let mut world = World::boot(&peers).await;
    let (_, workers) = world.cluster.followers_and_workers().await;
    let (own, api) = (workers[0], world.api_at(workers[0]));
    World::nodes(&api).await;
    let asked = std::env::var(TIMES_VARIABLE).ok().map(|times| times.parse().unwrap());
    let at_rest = match asked {
        Some(_) => Some(at_rest::costs(&world, &peers).await),
        None => None,
    };
    let times = asked.unwrap_or(TIMES);
    api.create("/api/v1/namespaces", &namespace("load")).await;
    let clients = Clients::start(world.api_at(own), world.api_at(own)).await;
    let World { machines, cluster, .. } = &mut world;
    for node in &mut cluster.nodes {
        // Somebody switches them on again: none is flapping, however often.
        node.config.operator = true;
    }
    let own = cluster.nodes[own].name().to_owned();
    let mut victims: Vec<String> = Vec::new();
    let (mut gaps, mut whole, mut acting, mut back) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for turn in 0..times {
        clients.more(10).await;
        let (leader, status) = cluster.settled().await;
        let leader = cluster.nodes[leader].name().to_owned();
        // Each second time the leader, where that is not the machine of the clients.
        let mut control_plane: Vec<String> = servers(&status).into_iter().filter(|name| *name != own).collect();
        control_plane.sort_by_key(|name| {
            let lost = victims.iter().filter(|victim| *victim == name).count();
            2 * lost + usize::from((*name == leader) != (turn % 2 == 0))
        });
        let victim = control_plane.remove(0);
        victims.push(victim.clone());
        let machine = cluster.index_of(&victim);
        *clients.longest.lock() = Duration::ZERO;
        let off = Instant::now();
        machines.power_off(machine, &mut cluster.nodes[machine]);
        let lab = format!("lab-{turn}");
        let account = format!("/api/v1/namespaces/{lab}/serviceaccounts/default");
        let acts = async {
            api.create("/api/v1/namespaces", &namespace(&lab)).await;
            until("controllers act again", PATIENCE, async || api.get(&account).await).await;
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {
                "containers": [{"name": "p", "image": "localhost/bb:1", "imagePullPolicy": "Never"}],
            }});
            api.create(&format!("/api/v1/namespaces/{lab}/pods"), &pod).await;
            until("the scheduler acts again", PATIENCE, async || {
                let pod = api.get(&format!("/api/v1/namespaces/{lab}/pods/p")).await?;
                pod["spec"]["nodeName"]
                    .is_string()
                    .then_some(())
                    .ok_or(pod["status"].to_string())
            })
            .await;
            off.elapsed()
        };
        let is_whole = async {
            until("three API servers are ready again", PATIENCE, async || {
                let (_, status) = cluster.look_from_leader().await?;
                let servers = servers(&status);
                let is_whole = servers.len() == 3 && !servers.contains(&victim);
                is_whole.then_some(()).ok_or(format!("{servers:?}"))
            })
            .await;
            off.elapsed()
        };
        let (acted, was_whole) = tokio::join!(acts, is_whole);
        clients.more(10).await;
        acting.push(acted);
        whole.push(was_whole);
        gaps.push(*clients.longest.lock());

        let on = Instant::now();
        machines.start(machine);
        cluster.nodes[machine].start();
        until("the machine runs Pods again", PATIENCE, async || {
            let (_, status) = cluster.look_from_leader().await?;
            let node = status.nodes.iter().find(|node| node.name == victim).unwrap();
            let ready = node.programs.iter().filter(|seen| seen.state == ProgramState::Ready);
            (node.role == Role::Worker && ready.count() == PROGRAMS_OF_MACHINES)
                .then_some(())
                .ok_or(format!("{node:?}"))
        })
        .await;
        back.push(on.elapsed());
        println!(
            "{victim} lost power{}: gap {:.1?}, controllers {acted:.1?}, whole {was_whole:.1?}, back after {:.1?}",
            if victim == leader { ", which led" } else { "" },
            gaps[turn],
            back[turn]
        );
    }
    let written = clients.end().await;
    cut_off(&world, &own, &api).await;
    let all_s = all_at_once(&mut world, &api, written).await.as_secs_f64();
    println!("{times} times; medians, and the longest; {written} objects, each told once");
    let figures = json!({
        "gap_s": shown("a write waited for", &gaps),
        "controllers_s": shown("controllers act again", &acting),
        "whole_s": shown("three API servers are ready again", &whole),
        "back_s": shown("the machine runs Pods again", &back),
        "all_s": all_s,
        "objects": written,
        "idle_cores": at_rest.map(|(cores, _)| cores),
        "idle_mb": at_rest.map(|(_, megabytes)| megabytes),
    });
    println!("figures: {figures}");
}
