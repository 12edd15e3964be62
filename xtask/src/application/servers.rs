//! Servers on which revoada is installed as a systemd unit, and the commands that an operator types there.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use test_machines::{Debian, Machine, SystemdMachine, Wire, output_of};

use crate::test::tools::{self, SystemTool};

/// Debian 12 with all that the tutorial installs.
pub const DEBIAN_WITH_PODMAN: Debian = Debian {
    name: "debian-podman",
    release: "bookworm",
    packages: "systemd-sysv,dbus,podman,runc,containernetworking-plugins,iptables,restic,curl",
};

/// Time limit for one script, in seconds of the server's clock.
const SCRIPT_LIMIT_S: &str = "600";

/// A machine inside namespaces cannot raise the limits that podman sets by default.
const PODMAN_IN_NAMESPACES: &str = r#"
printf '%s\n' '[containers]' 'default_ulimits=["nofile=1024:1024","nproc=4096:4096"]' 'pids_limit=0' \
  '[engine]' 'runtime="runc"' >/etc/containers/containers.conf
"#;

/// What an operator sees first when something is wrong.
const DIAGNOSIS: &str = "exec 2>&1; set +e
for words in status doctor 'ps -a' 'volume list' events; do echo \"\\$ revoada $words\"; timeout 60 revoada $words | tail -n 30; done
journalctl --no-pager --output cat --lines 30 --identifier revoada; true";

/// Installs what servers in namespaces need, and returns what this machine still lacks for them.
pub fn reason_not_to_boot() -> Option<String> {
    tools::install_missing(&[SystemTool::new("debootstrap", "debootstrap")]);
    SystemdMachine::reason_not_to_boot(&DEBIAN_WITH_PODMAN)
}

/// Boots a server in namespaces, with podman.
pub fn boot_in_namespaces<'a>(wire: &'a Wire, number: usize, below: &Path) -> Result<SystemdMachine<'a>> {
    let server = SystemdMachine::boot(wire, number, &DEBIAN_WITH_PODMAN, below)?;
    shell(&server, PODMAN_IN_NAMESPACES)?;
    Ok(server)
}

/// Puts the program into the servers' shared folder, for [`install`].
pub fn share_program(program: &Path, shared: &Path) -> Result<()> {
    output_of(Command::new("strip").arg("-o").arg(shared.join("revoada")).arg(program)).map(drop)
}

/// Installs the program from the shared folder.
pub fn install(server: &dyn Machine) -> Result<()> {
    shell(server, "/mnt/shared/revoada install").map(drop)
}

/// Runs a script that has to succeed in the shared folder, and returns its stdout.
pub fn shell(server: &dyn Machine, script: &str) -> Result<String> {
    let in_folder = format!("cd /mnt/shared\n{script}");
    let output = server.run(&["timeout", SCRIPT_LIMIT_S, "bash", "-ec", &in_folder], "")?;
    output.of_success(&format!("`{script}`"))
}

/// Returns the name of the node on the server with this number.
pub fn node_name(number: usize) -> String {
    format!("node-{}", number + 1)
}

/// Creates a cluster on the first server, with these arguments of `init`, and joins the others in their order.
pub fn form_cluster(servers: &[&dyn Machine], init_arguments: &str) -> Result<()> {
    let (first, others) = servers.split_first().context("a cluster needs a server")?;
    shell(*first, &format!("revoada init {init_arguments}"))?;
    for joining in others {
        joining.does(&["revoada", "join"], &shell(*first, "revoada join-token create")?)?;
    }
    wait_for_health(*first)
}

/// Waits until `revoada health` succeeds.
pub fn wait_for_health(server: &dyn Machine) -> Result<()> {
    shell(server, "until revoada health >/dev/null 2>&1; do sleep 2; done").map(drop)
}

/// The same for three servers, one of which keeps failing: after four times in ten minutes, it is quarantined for ten more.
pub fn wait_for_health_without_quarantine(server: &dyn Machine) -> Result<()> {
    let restore = "for number in 1 2 3; do revoada restore node-$number || true; done";
    shell(server, &format!("until revoada health; do {restore}; sleep 1; done")).map(drop)
}

/// Waits until the service `db` runs, and returns the number of its server.
pub fn server_with_database(server: &dyn Machine) -> Result<usize> {
    let line = shell(server, r"until revoada ps | grep 'db\[0\].* running'; do sleep 2; done")?;
    let has_it = |number: &usize| line.contains(&node_name(*number));
    (0..3).find(has_it).with_context(|| format!("no known node: {line}"))
}

/// Returns the state of the cluster as a server sees it, for the message of a failed test.
pub fn diagnosis(server: &dyn Machine) -> String {
    shell(server, DIAGNOSIS).unwrap_or_else(|error| format!("{error:#}"))
}
