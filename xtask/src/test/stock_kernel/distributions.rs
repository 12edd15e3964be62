//! The tutorial's application on three virtual machines that differ as users' machines do.
//!
//! Their clocks are slowed, so the cluster keeps its default timing. While a user writes entries, an operator restarts a
//! node and Docker, makes a backup, and reboots the database's machine under each engine. That machine is also cut off
//! under each engine. Then it runs out of memory, and loses power.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use test_machines::{Machine, MachineImage, Processor, VirtualMachine, Wire};

use super::{DEBIAN_12, DEBIAN_13, ServerKind, freezing};
use crate::application::servers::{self, DEBIAN_WITH_PODMAN, shell};
use crate::application::{EntryWriter, FLOATING_ADDRESS, WriterPace, guestbook};

const WITH_PODMAN: usize = 0;
const WITH_DOCKER: usize = 1;

pub(super) const SERVERS: [ServerKind; 3] = [
    ServerKind {
        image: &DEBIAN_12,
        engine: "podman",
        // An emulated device would keep the host's time. This one keeps the machine's.
        setup: "modprobe softdog; echo softdog >/etc/modules-load.d/watchdog.conf",
    },
    ServerKind {
        image: &DEBIAN_13,
        engine: "docker",
        // The commands of docs/security.md, without the ports of the ingress.
        setup: "systemctl start docker
            ufw allow from 10.98.0.0/24 to any port 7100,7200,7400:7655 proto tcp
            ufw allow from 10.98.0.0/24 to any port 7100 proto udp
            ufw allow 22/tcp; ufw --force enable",
    },
    ServerKind {
        image: &MachineImage {
            name: "debian-12-linux-5.10",
            debian: DEBIAN_WITH_PODMAN,
            kernel_release: "bullseye",
            packages: &["crun", "netavark"],
        },
        engine: "podman",
        setup: "",
    },
];

/// The factor by which emulated machines' clocks are slowed.
const SLOWDOWN: u32 = 4;

const PACE: WriterPace = WriterPace {
    pause: Duration::from_secs(2),
    request_limit: Duration::from_secs(30),
    outage_limit: Duration::from_secs(15 * 60),
    overlaps: false,
};

/// Spares the emulation the build and most calls of the engine, and makes PostgreSQL keep its log in the volume.
const OVERRIDES: &str = "services:
  web:
    build: !reset null
    image: docker.io/library/debian:bookworm-slim
    command: [python3, /app.py]
    volumes: ['./web/app.py:/app.py:ro']
    healthcheck: { disable: true }
  db:
    command: [postgres, -c, logging_collector=on, -c, log_filename=all]
    healthcheck: { interval: 15s, start_period: 5m }
volumes:
  db:
    x-revoada: { size: 256MiB, copies: 3 }
";

const NAMES_CLOSED_PORTS: &str =
    r"until revoada network check 2>&1 | tr -s '\n ' ' ' | grep 'node-2 has .* 80 and 443 closed'; do sleep 2; done";

/// Lets a program take all memory. The kernel has to kill that one, and neither the node nor the database's container.
const MEMORY_HOG: &str = r#"
node=$(systemctl show --property MainPID --value revoada)
test "$(cat /proc/$node/oom_score_adj)" -lt 0
test "$(cat /sys/fs/cgroup/revoada.slice/memory.min)" -gt 0
for process in $(pgrep -x postgres); do test "$(cat /proc/$process/oom_score_adj)" -ge 0; done
tail /dev/zero || :
test "$(systemctl show --property MainPID --value revoada)" = "$node"
"#;

/// Prints PostgreSQL's lines about its starts and stops.
const DATABASE_LIFE: &str = "revoada exec guestbook db -- \
    grep -E 'shutdown request|database system (was|shutdown was)' /var/lib/postgresql/data/log/all";

pub fn run(program: &Path, target: &Path) -> Result<String> {
    let wire = Arc::new(Wire::new()?);
    let processor = Processor::choose(&DEBIAN_12, SLOWDOWN)?;
    let start = |number: usize| VirtualMachine::start(&wire, number, SERVERS[number].image, processor, target);
    let mut machines = [start(0)?, start(1)?, start(2)?];
    let shared = machines[0].shared().to_owned();
    servers::share_program(program, &shared)?;
    guestbook::share(&shared)?;
    fs::write(shared.join("guestbook/overrides.yaml"), OVERRIDES).context("cannot write a Compose file")?;
    let kernels = thread::scope(|scope| {
        let pairs = machines.iter_mut().zip(&SERVERS);
        let preparing: Vec<_> = pairs.map(|(one, kind)| scope.spawn(|| prepare(one, kind))).collect();
        let prepared = preparing.into_iter().map(|thread| thread.join());
        prepared
            .map(|kernel| kernel.map_err(|_| anyhow!("a preparation panicked"))?)
            .collect::<Result<Vec<_>>>()
    })?;
    let rows = operate(&wire, &mut machines).inspect_err(|_| {
        machines.iter().for_each(|one| println!("{}", servers::diagnosis(one)));
    })?;
    Ok(format!(
        "all {rows} acknowledged rows are back, on Linux {}",
        kernels.join(", ")
    ))
}

/// Installs revoada and the images, and returns the version of the machine's kernel.
fn prepare(machine: &mut VirtualMachine<'_>, kind: &ServerKind) -> Result<String> {
    machine.wait_for_login()?;
    shell(machine, kind.setup)?;
    servers::install(machine)?;
    guestbook::import_images(machine, kind.engine)?;
    Ok(shell(machine, "uname -r")?.trim().to_owned())
}

/// Runs the whole story, and returns the number of acknowledged rows.
fn operate(wire: &Arc<Wire>, machines: &mut [VirtualMachine<'_>; 3]) -> Result<usize> {
    let [first, second, third] = &*machines;
    servers::form_cluster(&[first, second, third], "lab --api jobs")?;
    let watchdog = "echo 'watchdog: /dev/watchdog' >>/etc/revoada/node.yaml; systemctl restart revoada";
    shell(&machines[WITH_PODMAN], watchdog)?;
    servers::wait_for_health(first)?;
    print!("{}", shell(first, "revoada doctor")?);
    shell(
        first,
        &format!("revoada ingress enable --address {FLOATING_ADDRESS} --yes"),
    )?;
    shell(first, NAMES_CLOSED_PORTS)?;
    shell(&machines[WITH_DOCKER], "ufw allow 80,443/tcp")?;
    shell(first, "until revoada network check; do sleep 2; done")?;
    shell(first, &format!("{} -f overrides.yaml", guestbook::DEPLOY))?;
    let writer = guestbook::start_writer(wire, first, FLOATING_ADDRESS, PACE)?;
    let mut story = Story { machines, writer };

    story.event("the database moves to Docker", |story| story.move_database(WITH_DOCKER))?;
    story.event("its node restarts", |story| {
        let before = story.database_life()?;
        shell(&story.machines[WITH_DOCKER], "systemctl restart revoada")?;
        servers::wait_for_health(&story.machines[WITH_DOCKER])?;
        ensure!(story.database_life()? == before, "the database has restarted too");
        Ok(())
    })?;
    story.event("Docker restarts", |story| {
        shell(&story.machines[WITH_DOCKER], "systemctl restart docker").map(drop)
    })?;
    story.event("a backup is made", |story| {
        let backup = "revoada backup setup --repository /mnt/shared/backups --every 6h; revoada backup now";
        shell(&story.machines[0], backup).map(drop)
    })?;
    story.event("the machine with Docker reboots", |story| story.reboot(WITH_DOCKER))?;
    story.event("the machine with a watchdog reboots", |story| story.reboot(WITH_PODMAN))?;
    story.event("the machine with Docker is cut off", |story| {
        story.cut_off(wire, WITH_DOCKER)
    })?;
    story.event("a machine with podman is cut off", |story| {
        story.cut_off(wire, WITH_PODMAN)
    })?;
    story.event("a program takes all memory of the database's machine", |story| {
        let before = story.database_life()?;
        let number = servers::server_with_database(&story.machines[0])?;
        shell(&story.machines[number], MEMORY_HOG)?;
        ensure!(story.database_life()? == before, "the database has restarted");
        Ok(())
    })?;
    story.event("the database's machine loses power", |story| {
        let number = servers::server_with_database(&story.machines[0])?;
        story.machines[number].power_off()?;
        story.writer.wait_for_more()?;
        println!("{} acknowledged rows are back", story.writer.check_rows()?);
        story.machines[number].power_on()
    })
}

/// The machines with the running application.
struct Story<'a, 'wire> {
    machines: &'a mut [VirtualMachine<'wire>; 3],
    writer: EntryWriter,
}

impl Story<'_, '_> {
    /// Runs an event, after which the cluster has to become healthy with all rows. Returns their number.
    fn event(&mut self, name: &str, happen: impl FnOnce(&mut Self) -> Result<()>) -> Result<usize> {
        println!("{name}");
        let began = Instant::now();
        let rows = happen(self)
            .and_then(|()| self.writer.wait_for_more())
            .and_then(|()| servers::wait_for_health_without_quarantine(&self.machines[0]))
            .and_then(|()| self.writer.check_rows())
            .with_context(|| format!("when {name}"))?;
        let outage = self.writer.longest_outage(began);
        println!("{name}: {rows} rows; no write succeeded for {outage:.0?} of the host's time");
        Ok(rows)
    }

    fn move_database(&self, number: usize) -> Result<()> {
        let machine = &self.machines[number];
        servers::wait_for_health(machine)?;
        if servers::server_with_database(machine)? != number {
            let node = servers::node_name(number);
            shell(machine, &format!("revoada volume move guestbook_db --to {node}"))?;
        }
        self.writer.wait_for_more()
    }

    /// Cuts a machine off while it runs the database, which has to freeze there, and to end once the machine is back.
    fn cut_off(&self, wire: &Wire, number: usize) -> Result<()> {
        self.move_database(number)?;
        let machine = &self.machines[number];
        servers::wait_for_health(machine)?;
        let group = freezing::cut_off_and_await_freeze(wire, machine, number)?;
        self.writer.wait_for_more()?;
        wire.heal()?;
        freezing::await_end(machine, &group)
    }

    fn database_life(&self) -> Result<String> {
        shell(&self.machines[0], DATABASE_LIFE)
    }

    /// Reboots a machine while it runs the database, which has to get only its own stop signal, and to stop cleanly.
    fn reboot(&mut self, number: usize) -> Result<()> {
        self.move_database(number)?;
        let before = self.database_life()?;
        let console = self.machines[number].shut_down_for_reboot()?;
        let is_orderly = console.contains("reboot: Restarting system") && !console.contains("softdog: Initiating");
        ensure!(is_orderly, "the machine was reset: {console}");
        self.machines[number].power_on()?;
        self.writer.wait_for_more()?;
        servers::wait_for_health_without_quarantine(&self.machines[number])?;
        let life = self.database_life()?;
        let added: Vec<&str> = life.lines().skip(before.lines().count()).collect();
        let is_clean =
            matches!(added[..], [stop, start] if stop.contains("fast shutdown") && start.contains("was shut down at"));
        ensure!(is_clean, "the database was not handed over: {added:?}");
        Ok(())
    }
}
