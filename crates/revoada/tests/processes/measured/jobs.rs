//! The speed of jobs: a start, a move after a machine's death, and registrations beside a real Nomad.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use super::megabytes;
use crate::jobs::{JobsRig, raw_job};
use crate::support::{Hosts, PATIENCE, free_address, not_run, own_loopback, peer, until};

/// Returns a script that appends the time of its start to a file.
fn timed_script(starts: &Path) -> String {
    format!("date +%s%N >> {}; exec sleep 3600", starts.display())
}

/// Waits for the start with this number, from 0, and returns the time from `since` to it.
async fn start_after(starts: &Path, number: usize, since: SystemTime) -> Duration {
    let nanos = until("the task starts", PATIENCE, async || {
        let text = fs::read_to_string(starts).unwrap_or_default();
        text.lines().nth(number).and_then(|line| line.parse().ok()).ok_or(text)
    });
    (UNIX_EPOCH + Duration::from_nanos(nanos.await))
        .duration_since(since)
        .unwrap()
}

/// Returns the median and the maximum.
fn summary(mut times: Vec<Duration>) -> (Duration, Duration) {
    times.sort();
    (times[times.len() / 2], times[times.len() - 1])
}

#[tokio::test]
#[ignore = "long: needs REVOADA_BIN"]
async fn a_job_runs_within_300_ms_of_its_submission() {
    let mut rig = JobsRig::prepare("cluster-3m-nw", 5);
    rig.start().await;
    let (starts, mut times) = (rig.file("starts", ""), Vec::new());
    for number in 0..30 {
        let job = json!({"Job": raw_job(&format!("job-{number}"), &timed_script(&starts))});
        rig.file("job.json", &job.to_string());
        let since = SystemTime::now();
        rig.revoada(number % 5, &["apply", "-f", "job.json"]);
        times.push(start_after(&starts, number, since).await);
    }
    let (median, longest) = summary(times);
    println!("from `revoada apply` to the process: median {median:?}, longest {longest:?}");
    assert!(median <= Duration::from_millis(300));
}

/// The longest times from the death of a machine.
struct LongestAfterDeath {
    /// Until its task runs elsewhere.
    start: Duration,
    /// Until another node answers a read of Nomad's API.
    read: Duration,
}

/// Takes the power and the network from the machine of a task again and again.
async fn longest_after_death(count: usize, topology: &str, rounds: usize) -> Option<LongestAfterDeath> {
    if let Some(why) = Hosts::missing() {
        not_run("measured::jobs", &why);
        return None;
    }
    let hosts = Hosts::new(count);
    let mut rig = JobsRig::prepare_on(&hosts, topology);
    // An operator's restarts are no flapping.
    rig.cluster
        .nodes
        .iter_mut()
        .for_each(|node| node.config.operator = true);
    rig.start().await;
    let (starts, mut times, mut leaders) = (rig.file("starts", ""), Vec::new(), 0);
    let mut read = Duration::ZERO;
    rig.submit(0, &raw_job("web", &timed_script(&starts))).await;
    start_after(&starts, 0, UNIX_EPOCH).await;
    for round in 1..=rounds {
        let lost = rig.node_of(&rig.runs(0, "web", 1).await[0]);
        leaders += usize::from(rig.cluster.leader().await == lost);
        // The first read opens the connection to the leader on which the second one waits.
        let reader = (lost + 1) % count;
        rig.call_patiently(reader, "GET", "/v1/jobs", &Value::Null).await;
        let since = SystemTime::now();
        hosts.cut(&[lost]);
        rig.power_off(lost);
        rig.call_patiently(reader, "GET", "/v1/jobs", &Value::Null).await;
        read = read.max(since.elapsed().unwrap());
        times.push(start_after(&starts, round, since).await);
        hosts.heal();
        rig.cluster.nodes[lost].start();
        rig.all_are_ready().await;
    }
    let (median, longest) = summary(times);
    println!(
        "{rounds} machines died, {leaders} as the leader; the task ran again: median {median:?}, longest {longest:?}"
    );
    println!("the longest read took {read:?}");
    Some(LongestAfterDeath { start: longest, read })
}

#[tokio::test]
async fn work_of_a_dead_machine_does_not_wait_as_for_a_dead_process() {
    // A dead process is waited for 31 s.
    if let Some(longest) = longest_after_death(3, "quorum-3m", 1).await {
        assert!(longest.start < Duration::from_secs(28));
    }
}

#[tokio::test]
#[ignore = "long: needs REVOADA_BIN"]
async fn work_of_a_dead_machine_runs_elsewhere_within_three_seconds() {
    if let Some(longest) = longest_after_death(5, "cluster-3m-nw", 40).await {
        assert!(longest.start <= Duration::from_secs(3));
        // A connection to a dead machine times out after 3 s.
        assert!(longest.read < Duration::from_secs(3));
    }
}

/// Sends one request on a connection that stays open, and returns the answer's status line.
fn exchange(connection: &mut BufReader<TcpStream>, target: &str, token: &str, body: &str) -> std::io::Result<String> {
    let length = body.len();
    let request =
        format!("{target} HTTP/1.1\r\nHost: n\r\nX-Nomad-Token: {token}\r\nContent-Length: {length}\r\n\r\n{body}");
    connection.get_mut().write_all(request.as_bytes())?;
    let (mut status, mut line, mut length) = (String::new(), String::new(), 0);
    connection.read_line(&mut status)?;
    while connection.read_line(&mut line)? > 2 {
        if let Some(value) = std::mem::take(&mut line).to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
    }
    connection.read_exact(&mut vec![0; length]).map(|()| status)
}

/// Registers 500 jobs over some connections. Returns the jobs per second, and then the server's memory in MB.
fn register(address: SocketAddr, token: &str, pid: u32, clients: usize) -> (f64, f64) {
    let began = Instant::now();
    std::thread::scope(|scope| {
        for client in 0..clients {
            scope.spawn(move || {
                let mut connection = BufReader::new(TcpStream::connect(address).unwrap());
                for number in (client..500).step_by(clients) {
                    let job = json!({"Job": raw_job(&format!("job-{number}"), "sleep 600")}).to_string();
                    let status = exchange(&mut connection, "PUT /v1/jobs", token, &job).unwrap();
                    assert!(status.contains(" 200 "), "{status}");
                }
            });
        }
    });
    let rate = 500.0 / began.elapsed().as_secs_f64();
    (rate, megabytes(pid, "VmRSS:"))
}

struct RealNomadServer(Child);

impl Drop for RealNomadServer {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

async fn registrations_of_nomad(program: &Path, clients: usize) -> (f64, f64) {
    let (folder, host) = (tempfile::tempdir().unwrap(), own_loopback());
    let [http, rpc, serf] = [(); 3].map(|()| free_address(host).unwrap());
    let config = json!({
        "data_dir": folder.path().join("data"),
        "bind_addr": host,
        "ports": {"http": http.port(), "rpc": rpc.port(), "serf": serf.port()},
        "advertise": {"http": http, "rpc": rpc, "serf": serf},
        "server": {"enabled": true, "bootstrap_expect": 1},
        "consul": {"auto_advertise": false, "server_auto_join": false, "client_auto_join": false},
        "disable_update_check": true,
    });
    let file = folder.path().join("nomad.json");
    fs::write(&file, config.to_string()).unwrap();
    let mut command = Command::new(program);
    command
        .env_clear()
        .args(["agent", "-config"])
        .arg(file)
        .stdout(Stdio::null());
    let server = RealNomadServer(command.spawn().unwrap());
    until("Nomad leads", PATIENCE, async || {
        let answer =
            TcpStream::connect(http).and_then(|tcp| exchange(&mut BufReader::new(tcp), "GET /v1/jobs", "", ""));
        answer
            .as_ref()
            .is_ok_and(|status| status.contains(" 200 "))
            .then_some(())
            .ok_or(format!("{answer:?}"))
    })
    .await;
    register(http, "", server.0.id(), clients)
}

async fn own_registrations(clients: usize) -> (f64, f64) {
    let mut rig = JobsRig::prepare("solo", 1);
    rig.start().await;
    // Nomad's server runs no tasks either.
    let nodes = rig.call(0, "GET", "/v1/nodes", &Value::Null).unwrap();
    let path = format!("/v1/node/{}/eligibility", nodes[0]["ID"].as_str().unwrap());
    rig.call(0, "PUT", &path, &json!({"Eligibility": "ineligible"}))
        .unwrap();
    let node = &rig.cluster.nodes[0];
    let address = node.config.jobs.as_ref().and_then(|jobs| jobs.listen);
    register(address.unwrap(), &rig.cluster.token, node.pid(), clients)
}

#[tokio::test]
#[ignore = "long: needs REVOADA_BIN, REVOADA_PEERS"]
async fn jobs_are_registered_as_fast_as_by_nomad_in_less_memory() {
    let program = peer("nomad", "nomad").unwrap();
    let mut is_reached = true;
    for clients in [1, 16] {
        let (mut rates, mut memories) = (Vec::new(), Vec::new());
        for _ in 0..3 {
            let (own, theirs) = (
                own_registrations(clients).await,
                registrations_of_nomad(&program, clients).await,
            );
            println!("{clients} clients; jobs per second and MB: revoada {own:.0?}, Nomad {theirs:.0?}");
            rates.push(own.0 / theirs.0);
            memories.push(own.1 / theirs.1);
        }
        rates.sort_by(f64::total_cmp);
        memories.sort_by(f64::total_cmp);
        println!(
            "{clients} clients; medians: {:.2} times the rate, {:.2} times the memory",
            rates[1], memories[1]
        );
        is_reached &= rates[1] >= 1.0 && memories[1] < 1.0;
    }
    assert!(is_reached);
}
