//! The tutorial, as a reader types it: on three machines with Debian, systemd and podman, and no network beyond their wire.

mod writer;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use test_machines::{Debian, Machine as _, SystemdMachine, Wire, output_of};

use super::report::{NotRun, TestRunReport};
use super::step;
use super::tools::{self, SystemTool};
use crate::cargo;
use crate::docs::{self, PageCommand};
use writer::GuestbookWriter;

pub const STEP: &str = "the tutorial";

const SERVER: Debian = Debian {
    name: "debian-podman",
    release: "bookworm",
    packages: "systemd-sysv,dbus,podman,runc,containernetworking-plugins,iptables,restic,curl",
};
const PYTHON: Debian = Debian {
    name: "debian-python",
    release: "bookworm",
    packages: "python3,python3-psycopg2",
};
const POSTGRESQL: Debian = Debian {
    name: "debian-postgresql",
    release: "bookworm",
    packages: "postgresql-15",
};

/// Time limit for one command, in seconds.
const COMMAND_LIMIT_S: &str = "600";
/// The folder in which the reader types.
const APPLICATION: &str = "/srv/guestbook";

/// Prepares a server. A machine inside namespaces cannot raise the limits that podman sets by default.
const PREPARATION: &str = r#"
printf '%s\n' '[containers]' 'default_ulimits=["nofile=1024:1024","nproc=4096:4096"]' 'pids_limit=0' \
  '[engine]' 'runtime="runc"' >/etc/containers/containers.conf
/srv/revoada install
podman import --quiet -c 'ENV PATH=/usr/sbin:/usr/bin' /mnt/shared/debian.tar docker.io/library/debian:bookworm-slim
podman import --quiet -c 'ENV PATH=/usr/local/bin:/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin' \
  -c 'ENV PGDATA=/var/lib/postgresql/data' -c 'VOLUME /var/lib/postgresql/data' -c 'EXPOSE 5432' -c 'STOPSIGNAL SIGINT' \
  -c 'ENTRYPOINT ["docker-entrypoint.sh"]' -c 'CMD ["postgres"]' /mnt/shared/postgres.tar docker.io/library/postgres:15
"#;

/// Runs the step with `program`, or reports why it cannot run here. The machines' disks are in `target`.
pub fn check(report: &mut TestRunReport, program: &Path, target: &Path) -> Result<()> {
    if !report.wants(STEP) {
        return Ok(());
    }
    tools::install_missing(&[SystemTool::new("debootstrap", "debootstrap")]);
    if let Some(reason) = SystemdMachine::reason_not_to_boot(&SERVER) {
        report.not_run.push(NotRun::new(STEP, reason));
        return Ok(());
    }
    step(report, STEP, || {
        Ok(on_new_servers(program, target).map_err(|error| format!("{error:#}")))
    })
}

fn on_new_servers(program: &Path, target: &Path) -> Result<String> {
    let wire = Wire::new()?;
    let boot = |number| SystemdMachine::boot(&wire, number, &SERVER, target);
    let mut servers = [boot(0)?, boot(1)?, boot(2)?];
    pack_images(servers[0].shared())?;
    for server in &servers {
        server.receive(program)?;
        server.does(&["sh", "-ec", PREPARATION], "")?;
        server.does(&["mkdir", APPLICATION], "")?;
    }
    let example = cargo::root().join("examples/guestbook");
    output_of(Command::new("cp").arg("-r").arg(example).arg(servers[0].shared()))?;
    servers[0].does(&["cp", "-rT", "/mnt/shared/guestbook", APPLICATION], "")?;
    three_servers(&mut servers, &boot(3)?)
}

fn pack_images(folder: &Path) -> Result<()> {
    let script = folder.join("images.sh");
    fs::write(&script, include_str!("images.sh")).context("cannot write a script")?;
    let sources = [PYTHON.folder()?, POSTGRESQL.folder()?];
    output_of(Command::new("sh").arg(script).args(sources).arg(folder)).map(drop)
}

/// Types the blocks of the page in their order, and does between them what its text asks the reader to do.
fn three_servers(servers: &mut [SystemdMachine<'_>; 3], laptop: &SystemdMachine<'_>) -> Result<String> {
    let [
        init,
        invite,
        join,
        status,
        deploy,
        write,
        update,
        break_it,
        roll_back,
        backup,
        restore,
        enable_ingress,
        route,
        trust,
        mirror,
        after_cut,
        after_boot,
    ] = docs::blocks_of("docs/tutorial.md", "three_servers")?;
    typed(&servers[0], &init, "")?;
    for joining in &servers[1..] {
        let token = typed(&servers[0], &invite, "")?;
        typed(joining, &join, &token)?;
    }
    let first_chapters = [
        &status, &deploy, &write, &update, &break_it, &roll_back, &backup, &restore,
    ];
    for block in first_chapters.into_iter().chain([&enable_ingress, &route]) {
        typed(&servers[0], block, "")?;
    }
    for server in &*servers {
        typed(server, &trust, "")?;
    }
    typed(&servers[0], &mirror, "")?;

    let writer = GuestbookWriter::start(laptop, &servers[0].does(&["revoada", "ingress", "ca"], "")?)?;
    let (mut spared, mut outages) = (vec![0, 1, 2], Vec::new());
    while let Some(&any) = spared.first() {
        let database = server_with_database(&servers[any])?;
        let cut = if spared.contains(&database) { database } else { any };
        spared.retain(|number| *number != cut);
        let other = (cut + 1) % servers.len();

        let before = writer.wait_for_more()?;
        println!("server {} loses power", cut + 1);
        servers[cut].power_off()?;
        writer.wait_for_more()?;
        typed(&servers[other], &after_cut, "")?;
        let outage = writer.longest_outage_after(before)?.as_secs_f64();
        let ran = if cut == database { "with" } else { "without" };
        outages.push(format!("{outage:.1} s {ran} the database"));
        writer.check_rows()?;
        servers[cut].power_on()?;
        typed(&servers[other], &after_boot, "")?;
    }
    let rows = writer.check_rows()?;
    Ok(format!(
        "all {rows} acknowledged rows are back; no write succeeded for {}",
        outages.join(", ")
    ))
}

/// Returns the number of the server that runs the database.
fn server_with_database(server: &SystemdMachine<'_>) -> Result<usize> {
    let listed = server.does(&["revoada", "ps"], "")?;
    let line = listed
        .lines()
        .find(|line| line.contains("db[0]") && line.contains("running"));
    let has_it = |number: &usize| line.is_some_and(|line| line.contains(&format!("node-{}", number + 1)));
    (0..3)
        .find(has_it)
        .with_context(|| format!("no node runs the database: {listed}"))
}

/// Types the commands of a block, compares their output with the page, and returns the last one's stdout.
fn typed(server: &SystemdMachine<'_>, block: &[PageCommand], input: &str) -> Result<String> {
    let mut printed = String::new();
    for command in block {
        println!("$ {}", command.text);
        let script = format!("cd {APPLICATION}\n{}", command.text);
        let output = server.run(&["timeout", COMMAND_LIMIT_S, "bash", "-ec", &script], input)?;
        let both = format!("{}{}", output.reported, output.printed);
        print!("{both}");
        let place = format!("docs/tutorial.md:{}", command.line);
        ensure!(output.is_success != command.must_fail, "{place}: unexpected exit code");
        if let Some(line) = command.missing_line(&both) {
            bail!("{place}: the output lacks {line:?}");
        }
        printed = output.printed;
    }
    Ok(printed)
}
