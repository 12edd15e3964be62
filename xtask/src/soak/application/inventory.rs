//! What exists on the machines of a soak: containers, mounts, loop devices, the floating address and revoada's processes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use test_machines::{Machine, wait_until};

use crate::application::FLOATING_ADDRESS;
use crate::application::servers::shell;

/// A kind of process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Program {
    pub name: &'static str,
    /// A part of its command line.
    words: &'static str,
    /// Number of such processes on all machines with the application, and without; none if it varies.
    expected: Option<[usize; 2]>,
}

impl Program {
    const fn new(name: &'static str, words: &'static str, expected: Option<[usize; 2]>) -> Self {
        Self { name, words, expected }
    }

    /// Returns the ids of its processes on a machine.
    pub fn processes(&self, machine: &dyn Machine) -> Result<Vec<String>> {
        Ok(self.among(&process_table(machine)?).map(str::to_owned).collect())
    }

    fn among<'a>(&self, table: &'a str) -> impl Iterator<Item = &'a str> {
        let lines = table.lines().filter(|line| line.contains(self.words));
        lines.filter_map(|line| line.split('/').nth(2))
    }
}

/// The processes that a soak kills and freezes.
pub const PROGRAMS: [Program; 11] = [
    Program::new("node", "revoada node --config", Some([3, 3])),
    Program::new("switch", " task switch ", None),
    Program::new("proxy", " task ingress", Some([3, 3])),
    Program::new("mirror engine", " task mirror serve", Some([2, 0])),
    Program::new("mirror guard", " task mirror-guard ", None),
    Program::new("sync helper", " task sync", Some([1, 0])),
    Program::new("keeper", " floating-address-keeper", Some([1, 1])),
    Program::new("supervisor", " task supervise ", Some([3, 0])),
    Program::new("holder", " task network", Some([3, 0])),
    Program::new("gateway", " task gateway ", None),
    Program::new("restic", "restic ", Some([0, 0])),
];

/// podman's monitor of a container.
pub const CONMON: Program = Program::new("conmon", "/conmon --", None);

/// Prints a line for each thing that exists: its kind, and after a colon its name.
const THINGS: &str = r#"
sleep 0.3
podman ps --all --format 'containers:{{.Names}}'
podman ps --filter status=running --format 'running containers:{{.Names}}'
awk '$2 ~ "^/var/lib/revoada/" && $1 ~ "^/dev/loop" && !seen[$1]++ { print "mounted volumes:" substr($1, 6) }' /proc/mounts
ls /var/lib/revoada/jobs/mirrors 2>/dev/null | sed 's/^/copies:/'
find /sys/fs/cgroup -type d -name '*revoada_*' -prune -printf 'guarded groups:%f\n' 2>/dev/null || :
grep -B1 '/32 host' /proc/net/fib_trie | grep -oF "$address" | sort -u | sed 's/^/floating addresses:/'
"#;

/// Returns a line for each process: `/proc/ID/cmdline:` and its words.
fn process_table(machine: &dyn Machine) -> Result<String> {
    Ok(shell(machine, "grep -as '' /proc/[0-9]*/cmdline || :")?.replace('\0', " "))
}

/// The number of things of each kind on all machines.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Inventory(BTreeMap<String, usize>);

impl Inventory {
    /// What the running application needs.
    pub fn with_application() -> Self {
        let mut inventory = Self::of_programs(|[with, _]| with);
        // Each replica has a container and that of its network.
        let things = [
            ("containers", 6),
            ("running containers", 6),
            ("mounted volumes", 1),
            ("loop devices", 1),
            ("copies", 2),
            ("guarded groups", 1),
        ];
        things.into_iter().for_each(|(kind, count)| inventory.add(kind, count));
        inventory
    }

    /// What remains after the job and its volume were deleted.
    pub fn without_application() -> Self {
        Self::of_programs(|[_, without]| without)
    }

    fn of_programs(choose: impl Fn([usize; 2]) -> usize) -> Self {
        let mut inventory = Self::default();
        inventory.add("floating addresses", 1);
        for program in PROGRAMS {
            inventory.add(program.name, program.expected.map_or(0, &choose));
        }
        inventory
    }

    fn add(&mut self, kind: &str, count: usize) {
        if count > 0 {
            *self.0.entry(kind.to_owned()).or_default() += count;
        }
    }
}

/// Takes inventories.
#[derive(Default)]
pub struct Census {
    /// The machines share their kernel with others, so only loop devices count that one of them had mounted.
    loop_devices: BTreeSet<LoopDevice>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LoopDevice {
    name: String,
    /// The kernel's number for this use of the device.
    sequence: Option<String>,
}

impl LoopDevice {
    fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            sequence: fs::read_to_string(format!("/sys/block/{name}/diskseq")).ok(),
        }
    }

    fn is_attached(&self) -> bool {
        *self == Self::named(&self.name) && Path::new(&format!("/sys/block/{}/loop", self.name)).exists()
    }
}

impl Census {
    /// Waits until exactly the `expected` things exist.
    pub fn expect(&mut self, machines: &[impl Machine], expected: &Inventory, limit: Duration) -> Result<()> {
        wait_until("nothing is missing or left over", limit, || {
            let found = self.take(machines)?;
            ensure!(found == *expected, "found {found:?}, expected {expected:?}");
            Ok(())
        })
    }

    fn take(&mut self, machines: &[impl Machine]) -> Result<Inventory> {
        let mut inventory = Inventory::default();
        for machine in machines {
            let things = shell(machine, &format!("address={FLOATING_ADDRESS}{THINGS}"))?;
            for (kind, name) in things.lines().filter_map(|line| line.split_once(':')) {
                inventory.add(kind, 1);
                if kind == "mounted volumes" {
                    self.loop_devices.insert(LoopDevice::named(name));
                }
            }
            let table = process_table(machine)?;
            for program in PROGRAMS.iter().filter(|program| program.expected.is_some()) {
                inventory.add(program.name, program.among(&table).count());
            }
        }
        self.loop_devices.retain(LoopDevice::is_attached);
        inventory.add("loop devices", self.loop_devices.len());
        Ok(inventory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_are_found_by_their_words() {
        let table = "/proc/7/cmdline:/usr/bin/conmon --api-version 1 \n/proc/12/cmdline:sleep 1 \n";
        assert_eq!(CONMON.among(table).collect::<Vec<_>>(), ["7"]);
    }
}
