//! From the .deb to a cluster: what a user types on two bare machines, without a network beyond their wire.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use test_machines::{Debian, Machine as _, SystemdMachine, Wire, wait_until};

use crate::docs;

/// The goal from a package to a running node.
const INSTALL_GOAL: Duration = Duration::from_secs(10);
const PATIENCE: Duration = Duration::from_secs(60);
/// A copy of the program that no package owns.
const LOOSE_PROGRAM: &str = "/srv/revoada";

/// Runs the whole life of the package, with a summary: an error where something is not as it should be.
pub fn check(deb: &Path, target: &Path) -> Result<Result<String, String>> {
    let wire = Wire::new()?;
    let first = SystemdMachine::boot(&wire, 0, &Debian::BARE, target)?;
    let second = SystemdMachine::boot(&wire, 1, &Debian::BARE, target)?;
    Ok(two_servers(&first, &second, deb).map_err(|error| format!("{error:#}")))
}

/// Types the commands of the pages that name this function.
fn two_servers(first: &SystemdMachine, second: &SystemdMachine, deb: &Path) -> Result<String> {
    let [install, restart, change_user] = docs::commands_of("docs/install.md", "two_servers")?;
    let [init, join] = docs::commands_of("docs/machines.md", "two_servers")?;
    first.receive(deb)?;
    let began = Instant::now();
    let reported = typed(first, &install, "")?;
    ensure!(
        reported.contains("`revoada init`"),
        "dpkg did not print the next step: {reported}"
    );
    ensure!(!is_active(first)?, "the node runs before it has a configuration");
    let (invite, init) = init.split_last().context("the block has no commands")?;
    typed(first, init, "")?;
    let took = began.elapsed();
    ensure!(
        took <= INSTALL_GOAL,
        "starting a node took {took:.1?}, more than {INSTALL_GOAL:?}"
    );

    let package = second.receive(deb)?;
    typed(second, &install, "")?;
    let token = typed(first, std::slice::from_ref(invite), "")?;
    typed(second, &join, &token)?;
    for machine in [first, second] {
        wait_for_nodes(machine, 2)?;
    }
    upgrade(second, &package, &restart)?;
    remove(second, &package)?;
    typed(second, &change_user, "")?;
    wait_for_nodes(second, 2)?;
    let user = second.does(&["systemctl", "show", "--value", "-p", "User", "revoada"], "")?;
    ensure!(user.trim() == "revoada", "the node runs as {user:?}");
    join_as_root(second)?;
    Ok(format!("a node runs {:.1} s after `dpkg -i` began", took.as_secs_f64()))
}

/// A node that runs as another user can read the files that `join` writes as root.
fn join_as_root(machine: &SystemdMachine) -> Result<()> {
    let commands = [
        "systemctl stop revoada",
        "rm /var/lib/revoada/directory.json",
        "touch /var/lib/soft /var/lib/hard",
        "ln -s /var/lib/soft /var/lib/revoada/.revoada-link01",
        "ln /var/lib/hard /var/lib/revoada/.revoada-link02",
        "revoada join",
    ];
    typed(machine, &commands.map(str::to_owned), "")?;
    let owners = machine.does(&["stat", "-c", "%U", "/var/lib/soft", "/var/lib/hard"], "")?;
    ensure!(
        owners.split_whitespace().eq(["root"; 2]),
        "`join` followed a link: {owners}"
    );
    wait_for_nodes(machine, 2)
}

/// Runs the commands of a block in the folder with the package, and returns their output.
fn typed(machine: &SystemdMachine, commands: &[String], input: &str) -> Result<String> {
    let (limit, script) = (
        PATIENCE.as_secs().to_string(),
        format!("cd /srv\n{}", commands.join("\n")),
    );
    machine.does(&["timeout", &limit, "sh", "-ec", &script], input)
}

/// An upgrade leaves the node running, and a restart continues with its data.
fn upgrade(machine: &SystemdMachine, package: &str, restart: &[String]) -> Result<()> {
    let process = || machine.does(&["systemctl", "show", "--value", "-p", "MainPID", "revoada"], "");
    let before = process()?;
    let reported = machine.does(&["dpkg", "-i", package], "")?;
    ensure!(
        reported.contains("systemctl restart revoada"),
        "dpkg did not print the restart command: {reported}"
    );
    ensure!(before == process()?, "an upgrade of the package restarts the node");
    typed(machine, restart, "")?;
    wait_for_nodes(machine, 2)
}

/// The data stays when the package is removed, and the next installation continues with it.
fn remove(machine: &SystemdMachine, package: &str) -> Result<()> {
    machine.does(&["cp", "/usr/bin/revoada", LOOSE_PROGRAM], "")?;
    let reported = machine.does(&["dpkg", "--purge", "revoada"], "")?;
    ensure!(
        reported.contains("stay in /var/lib/revoada"),
        "dpkg did not print the data directory: {reported}"
    );
    ensure!(!is_active(machine)?, "the node runs without its package");
    machine.does(&["test", "-e", "/var/lib/revoada/node.key"], "")?;
    install_without_package(machine)?;
    machine.does(&["dpkg", "-i", package], "")?;
    rejoin(machine)
}

/// `install` runs the node that the package has left, and `install --remove` stops it and leaves only its
/// configuration and data.
fn install_without_package(machine: &SystemdMachine) -> Result<()> {
    let find = "find /usr/local /etc -not -type d -name '*revoada*' -o -name hosts.toml";
    let installed = || typed(machine, &[find.to_owned()], "");
    let before = installed()?;
    machine.does(&[LOOSE_PROGRAM, "install"], "")?;
    rejoin(machine)?;
    let reported = machine.does(&["revoada", "install", "--remove"], "")?;
    ensure!(
        reported.contains("stay in /etc/revoada and /var/lib/revoada"),
        "`install --remove` did not print the node's folders: {reported}"
    );
    ensure!(!is_active(machine)?, "the node runs after `install --remove`");
    let after = installed()?;
    ensure!(before == after, "`install --remove` left files: {after}");
    let again = machine.run(&[LOOSE_PROGRAM, "install", "--remove"], "")?;
    ensure!(
        !again.is_success && again.reported.contains("not installed"),
        "a second `install --remove` did not refuse: {}",
        again.reported
    );
    Ok(())
}

/// Starts the second machine's node with the data that it has.
fn rejoin(machine: &SystemdMachine) -> Result<()> {
    let reported = machine.does(&["revoada", "join"], "")?;
    ensure!(
        reported.contains("joined as node-2"),
        "the machine rejoined as a different node: {reported}"
    );
    wait_for_nodes(machine, 2)
}

fn is_active(machine: &SystemdMachine) -> Result<bool> {
    let asked = machine.run(&["systemctl", "is-active", "--quiet", "revoada"], "")?;
    Ok(asked.is_success)
}

/// Waits until the machine sees so many nodes alive, with a leader.
fn wait_for_nodes(machine: &SystemdMachine, count: usize) -> Result<()> {
    wait_until(&format!("{count} nodes are alive, with a leader"), PATIENCE, || {
        let output = machine.run(&["revoada", "status", "-o", "json"], "")?;
        let status: Value = serde_json::from_str(&output.printed).unwrap_or_default();
        let nodes = status["nodes"].as_array().map_or(&[][..], Vec::as_slice);
        let alive = nodes.iter().filter(|node| node["membership"] == "alive").count();
        let has_leader = !status["cluster"]["leader"].is_null();
        ensure!(alive == count && has_leader, "{}{}", output.printed, output.reported);
        Ok(())
    })
}
