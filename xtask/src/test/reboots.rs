//! `revoada reboot` on three machines with systemd, of which all run it in the same minute while a user writes to a mirrored volume.
//!
//! The command runs only inside these machines. Each has its own process 1, so a reboot ends nothing but that machine, and the
//! test then boots it again. That holds for the refusals too, if one of them should break.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use test_machines::{Machine as _, SystemdMachine, Wire, wait_until};

use super::report::{NotRun, TestRunReport};
use super::step;
use crate::application::servers::{self, node_name, shell};
use crate::application::{WriterPace, shop};
use crate::docs;

pub const STEP: &str = "three reboots at once";

const PACE: WriterPace = WriterPace {
    pause: Duration::from_millis(200),
    request_limit: Duration::from_secs(5),
    outage_limit: Duration::from_secs(180),
    overlaps: false,
};
/// Time limit for a machine to get its turn and shut down, and for every other wait.
const WAIT_LIMIT: Duration = Duration::from_secs(300);

/// A service that cannot move, because it has an ordinary volume. It counts its starts there.
const PINNED_SERVICE: &str = r#"name: pinned
services:
  counter:
    image: localhost/shop:1
    command: [sh, -c, "trap exit TERM; echo start >>/data/starts; httpd -f -p 8000 & wait"]
    restart: always
    volumes: ["starts:/data"]
volumes:
  starts:
"#;

/// A batch job that keeps the first node from rebooting for longer than the test waits.
const SLOW_BATCH: &str = r#"job "slow" {
  type = "batch"
  constraint {
    attribute = "${node.unique.name}"
    value     = "node-1"
  }
  group "slow" {
    task "slow" {
      driver = "docker"
      config {
        image = "localhost/shop:1"
        args  = ["sh", "-c", "trap exit TERM; httpd -f -p 8000 & wait"]
      }
    }
  }
}
"#;

/// Runs the step with `program`, or reports why it cannot run here. The machines' disks are in `target`.
pub fn check(report: &mut TestRunReport, program: &Path, target: &Path) -> Result<()> {
    if !report.wants(STEP) {
        return Ok(());
    }
    if let Some(reason) = servers::reason_not_to_boot() {
        report.not_run.push(NotRun::new(STEP, reason));
        return Ok(());
    }
    step(report, STEP, || {
        Ok(on_new_servers(program, target).map_err(|error| format!("{error:#}")))
    })
}

fn on_new_servers(program: &Path, target: &Path) -> Result<String> {
    let wire = Arc::new(Wire::new()?);
    let boot = |number| servers::boot_in_namespaces(&wire, number, target);
    let mut servers = [boot(0)?, boot(1)?, boot(2)?];
    let shared = servers[0].shared();
    servers::share_program(program, shared)?;
    shop::share(shared, 2)?;
    fs::write(shared.join("pinned.yaml"), PINNED_SERVICE)?;
    fs::write(shared.join("slow.nomad.hcl"), SLOW_BATCH)?;
    for server in &servers {
        servers::install(server)?;
        shop::import_image(server, "podman")?;
    }
    let outcome = three_servers(&wire, &mut servers);
    outcome.inspect_err(|_| servers.iter().for_each(|one| println!("{}", servers::diagnosis(one))))
}

fn three_servers(wire: &Arc<Wire>, servers: &mut [SystemdMachine<'_>; 3]) -> Result<String> {
    let [reboot, timer] = docs::commands_of("docs/reboots.md", "three_servers")?;
    shell(&servers[0], "revoada init lab --api jobs")?;
    refusals(&servers[0])?;
    only_voter(&mut servers[0], &reboot.join("\n"))?;
    for joining in &servers[1..] {
        joining.does(&["revoada", "join"], &shell(&servers[0], "revoada join-token create")?)?;
    }
    servers::wait_for_health(&servers[0])?;
    unfinished_commands(&servers[0])?;

    let mut writer = shop::deploy(wire, &servers[0], PACE)?;
    servers::wait_for_health(&servers[0])?;
    let began = Instant::now();
    for server in &*servers {
        shell(server, &timer.join("\n"))?;
        shell(
            server,
            "touch /run/reboot-required; systemctl start --no-block revoada-reboot",
        )?;
    }
    let mut waiting = vec![0, 1, 2];
    while !waiting.is_empty() {
        let off = wait_until("a machine reboots", WAIT_LIMIT, || {
            waiting.iter().copied().find(|number| servers[*number].has_halted())
        })?;
        waiting.retain(|number| *number != off);
        println!("{} is off after {:.0?}", node_name(off), began.elapsed());
        servers[off].power_off()?;
        let other = &servers[(off + 1) % 3];
        wait_for_node(other, off, "membership", "dead")?;
        // Both need the two other machines: a change needs the quorum, and an entry needs the volume.
        shell(other, "echo x | revoada secret set quorum")?;
        writer.wait_for_more()?;
        ensure!(
            !servers.iter_mut().any(SystemdMachine::has_halted),
            "two machines reboot at once"
        );
        servers[off].power_on()?;
    }
    for number in 0..3 {
        wait_for_node(&servers[0], number, "state", "active")?;
    }
    servers::wait_for_health(&servers[0])?;
    wait_for_starts(&servers[0], 3)?;
    writer.wait_for_more()?;
    let (took, outage) = (began.elapsed(), writer.longest_outage(began));
    let rows = writer.finish().check_rows()?;
    drain_of_operator(servers)?;
    Ok(format!(
        "three reboots took {took:.0?}; all {rows} acknowledged rows are there; no write succeeded for {outage:.1?} at most"
    ))
}

/// Runs a script whose last command has to exit with `code` and to print `text`.
fn expect_exit(server: &SystemdMachine<'_>, script: &str, code: u8, text: &str) -> Result<()> {
    let printed = shell(server, &format!("exec 2>&1; set +e; {script}; echo \"exit $?\""))?;
    print!("$ {script}\n{printed}");
    ensure!(
        printed.contains(text) && printed.ends_with(&format!("exit {code}\n")),
        "`{script}` should exit with {code} and print {text:?}"
    );
    Ok(())
}

/// Waits until a field of a node in `status` has this value.
fn wait_for_node(server: &SystemdMachine<'_>, number: usize, field: &str, value: &str) -> Result<()> {
    let name = node_name(number);
    wait_until(&format!("the {field} of {name} is {value}"), WAIT_LIMIT, || {
        let status: Value = serde_json::from_str(&shell(server, "revoada status -o json")?)?;
        let mut nodes = status["nodes"].as_array().into_iter().flatten();
        let node = nodes.find(|node| node["name"] == *name).context("it is not listed")?;
        ensure!(node[field] == value, "it is {}", node[field]);
        Ok(())
    })
}

/// Waits until `status` has a problem with this text, or has none.
fn wait_for_problem(server: &SystemdMachine<'_>, text: &str, is_present: bool) -> Result<()> {
    wait_until(
        &format!("the problem {text:?} is there: {is_present}"),
        WAIT_LIMIT,
        || {
            let status = shell(server, "revoada status -o json")?;
            ensure!(status.contains(text) == is_present, "{status}");
            Ok(())
        },
    )
}

/// Waits until the service that cannot move runs, and has started this often with its data.
fn wait_for_starts(server: &SystemdMachine<'_>, starts: usize) -> Result<()> {
    wait_until("the service with the ordinary volume runs", WAIT_LIMIT, || {
        let lines = shell(server, "revoada exec pinned counter -- head /data/starts")?;
        ensure!(lines.lines().count() == starts, "its starts: {lines:?}");
        Ok(())
    })
}

/// Waits until a machine has shut down, and boots it again.
fn complete_reboot(server: &mut SystemdMachine<'_>) -> Result<()> {
    wait_until("the machine shuts down", WAIT_LIMIT, || server.has_halted())?;
    server.power_off()?;
    server.power_on()
}

fn refusals(server: &SystemdMachine<'_>) -> Result<()> {
    let trial = "mkdir -p /srv/trial; cd /srv/trial; revoada up --detach --nodes 1 --topology solo >/dev/null; trap 'revoada down >/dev/null' EXIT";
    for (script, code, text) in [
        ("revoada reboot", 2, "--yes"),
        ("revoada reboot --yes --endpoint /var/lib/revoada", 2, "--endpoint"),
        ("revoada reboot --yes --context lab", 2, "--context"),
        ("revoada reboot --yes --dir /var/lib/revoada", 2, "--dir"),
        (format!("{trial}; revoada reboot --yes").as_str(), 2, "trial cluster"),
        ("revoada reboot --yes --if-required", 0, "no reboot is required"),
        ("systemctl -q disable revoada; revoada reboot --yes", 6, "not enabled"),
    ] {
        expect_exit(server, script, code, text)?;
    }
    shell(server, "systemctl -q enable revoada").map(drop)
}

fn only_voter(server: &mut SystemdMachine<'_>, reboot: &str) -> Result<()> {
    shell(server, "revoada deploy -f pinned.yaml")?;
    // The shutdown may end the shell before it has reported the command's result.
    let output = server.run(&["timeout", "300", "bash", "-c", reboot], "")?;
    print!("$ {reboot}\n{}{}", output.reported, output.printed);
    ensure!(
        output.is_success || output.reported.contains("turn"),
        "`{reboot}` has failed"
    );
    complete_reboot(server)?;
    wait_for_node(server, 0, "state", "active")?;
    wait_for_starts(server, 2)
}

/// Lets commands on the first server end while they have the turn. Each has to end its drain.
fn unfinished_commands(server: &SystemdMachine<'_>) -> Result<()> {
    shell(
        server,
        "revoada apply -f slow.nomad.hcl; until revoada ps | grep -q 'slow.* running'; do sleep 1; done",
    )?;
    let in_turn = "revoada reboot --yes 2>/srv/out & until grep -qs 'batch job' /srv/out; do sleep 0.2; done; cat /srv/out; rm /srv/out";
    for (end, code) in [
        ("kill -TERM $!", 130),
        ("kill -KILL $!", 137),
        ("revoada restore node-1", 6),
    ] {
        expect_exit(
            server,
            &format!("{in_turn}; revoada status; {end}; wait $!"),
            code,
            "draining",
        )?;
        wait_for_node(server, 0, "state", "active")?;
    }
    expect_exit(server, "revoada reboot --yes --timeout 10s", 6, "1 batch job to finish")?;
    wait_for_node(server, 0, "state", "active")?;
    wait_for_problem(server, "node-1 has not rebooted", true)?;
    shell(server, "revoada job stop slow --purge --yes").map(drop)
}

/// Reboots a node that an operator has drained, which it has to stay.
fn drain_of_operator(servers: &mut [SystemdMachine<'_>; 3]) -> Result<()> {
    let [first, _, third] = servers;
    wait_for_problem(first, "has not rebooted", false)?;
    shell(first, "revoada drain node-3")?;
    shell(
        third,
        "touch /run/reboot-required; systemctl start --no-block revoada-reboot",
    )?;
    complete_reboot(third)?;
    expect_exit(
        first,
        "until revoada reboot --yes --timeout 3s 2>&1 | grep 'node-3 is drained'; do :; done",
        0,
        "majority",
    )?;
    wait_for_node(first, 2, "state", "draining")?;
    shell(first, "revoada restore node-3")?;
    wait_for_node(first, 2, "state", "active")
}
