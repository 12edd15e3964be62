//! The tutorial, as a reader types it: on three machines with Debian, systemd and podman, and no network beyond their wire.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use test_machines::{Machine as _, SystemdMachine, Wire};

use super::report::{NotRun, TestRunReport};
use super::step;
use crate::application::servers;
use crate::application::{FLOATING_ADDRESS, WriterPace, guestbook};
use crate::docs::{self, PageCommand};

pub const STEP: &str = "the tutorial";

const PACE: WriterPace = WriterPace {
    pause: Duration::from_millis(200),
    request_limit: Duration::from_secs(2),
    outage_limit: Duration::from_secs(300),
    overlaps: false,
};

/// Time limit for one command, in seconds.
const COMMAND_LIMIT_S: &str = "600";
/// The folder in which the reader types.
const APPLICATION: &str = "/srv/guestbook";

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
    servers::share_program(program, servers[0].shared())?;
    guestbook::share(servers[0].shared())?;
    for server in &servers {
        servers::install(server)?;
        guestbook::import_images(server, "podman")?;
        server.does(&["mkdir", APPLICATION], "")?;
    }
    servers[0].does(&["cp", "-rT", "/mnt/shared/guestbook", APPLICATION], "")?;
    three_servers(&wire, &mut servers)
}

/// Types the blocks of the page in their order, and does between them what its text asks the reader to do.
fn three_servers(wire: &Arc<Wire>, servers: &mut [SystemdMachine<'_>; 3]) -> Result<String> {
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

    let writer = guestbook::start_writer(wire, &servers[0], FLOATING_ADDRESS, PACE)?;
    let (mut spared, mut outages) = (vec![0, 1, 2], Vec::new());
    while let Some(&any) = spared.first() {
        let database = servers::server_with_database(&servers[any])?;
        let cut = if spared.contains(&database) { database } else { any };
        spared.retain(|number| *number != cut);
        let other = (cut + 1) % servers.len();

        writer.wait_for_more()?;
        let began = Instant::now();
        println!("server {} loses power", cut + 1);
        servers[cut].power_off()?;
        writer.wait_for_more()?;
        typed(&servers[other], &after_cut, "")?;
        let outage = writer.longest_outage(began).as_secs_f64();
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
