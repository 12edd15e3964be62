//! A database whose machine is cut off has to freeze, in the control groups that the machine's systemd and engine have made.

use anyhow::{Context, Result};
use serde_json::Value;
use test_machines::{Machine, Wire};

use crate::application::servers::shell;

/// Prints the topmost control group whose name has `$id`, if it has processes and is not frozen.
const FIND_GROUP: &str = r#"
test "$(stat -fc %T /sys/fs/cgroup)" = cgroup2fs
group=$(find /sys/fs/cgroup -type d -name "*revoada_$id*" -prune -print)
grep -qx 'populated 1' "$group/cgroup.events"
grep -qx 0 "$group/cgroup.freeze"
echo "$group""#;

/// Waits until `$group` is frozen and uses no processor time. One with a process that waits for a flush never reports "frozen".
const AWAIT_FREEZE: &str = r#"
until grep -qx 1 "$group/cgroup.freeze"; do test -d "$group"; sleep 0.2; done
used() { grep usage_usec "$group/cpu.stat"; }
until before=$(used); sleep 2; test "$(used)" = "$before"; do :; done
grep -qx 1 "$group/cgroup.freeze"
grep -qx 'populated 1' "$group/cgroup.events""#;

/// Cuts the machine with the service `db` off from the two others. Returns the service's control group once that is frozen.
pub fn cut_off_and_await_freeze(wire: &Wire, machine: &dyn Machine, number: usize) -> Result<String> {
    let listed: Value = serde_json::from_str(&shell(machine, "revoada ps -o json")?)?;
    let mut replicas = listed["items"].as_array().into_iter().flatten();
    let database = replicas.find(|replica| replica["group"] == "db" && replica["status"] == "running");
    let id = database.and_then(|replica| replica["id"].as_str());
    let id = id.context("no database runs")?.replace('-', "");
    let group = shell(machine, &format!("id={id}{FIND_GROUP}"))?.trim().to_owned();
    wire.cut(&[number], &[(number + 1) % 3, (number + 2) % 3])?;
    shell(machine, &format!("group='{group}'{AWAIT_FREEZE}")).context("the database did not freeze")?;
    println!("{group} is frozen");
    Ok(group)
}

/// Waits until a control group has no processes.
pub fn await_end(machine: &dyn Machine, group: &str) -> Result<()> {
    let script = format!("while grep -qsx 'populated 1' '{group}/cgroup.events'; do sleep 1; done");
    shell(machine, &script).map(drop)
}
