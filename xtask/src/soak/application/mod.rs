//! `cargo xtask soak --application`: an application survives random, overlapping faults and operations.
//!
//! Three machines with systemd run the shop behind a floating address, with backups. A round has [`ROUND`] of events.
//! Then all faults end, and without an operator the application answers, `health` succeeds, every acknowledged row is
//! there, and exactly the needed containers, mounts and helpers exist. Throughout, the cluster must not call everything
//! fine while the application is down. A seed fixes the events, but not their timing against the cluster's own steps.

mod events;
mod inventory;
mod site;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use test_machines::{Machine, Wire, wait_until};

use crate::application::servers::shell;
use crate::application::{EntryWriter, WriterPace, shop};
use events::{EventSchedule, SoakEvent};
use inventory::{Census, Inventory};
use site::{LastingFault, SoakSite};

const ROUND: Duration = Duration::from_secs(40);
/// Time limit for each condition after the faults of a round have ended.
const RECOVERY_LIMIT: Duration = Duration::from_secs(180);
/// The longest outage during which `health` may succeed on all machines, without a warning.
const SILENT_OUTAGE_MAX: Duration = Duration::from_secs(45);
/// The time without an acknowledged row from which the application counts as down.
const OUTAGE_MIN: Duration = Duration::from_secs(5);
const FAULTS_AT_ONCE_MAX: usize = 3;

const PACE: WriterPace = WriterPace {
    pause: Duration::from_millis(300),
    request_limit: Duration::from_secs(3),
    outage_limit: RECOVERY_LIMIT,
    overlaps: false,
};

/// Does what only an operator can, and succeeds if the cluster and the application are healthy.
///
/// A drain is an operator's order. A quarantine lasts for ten minutes, and a failed backup is repeated after minutes. A deploy
/// that a fault has failed, such as a full disk, stays failed until the next one.
const TEND: &str = r#"
if systemctl is-active --quiet 'operation-*'; then echo 'an operation still runs'; exit 1; fi
for node in $(revoada status | awk '/^\W*node-[0-9] .*(quarantined|drain)/' | grep -o 'node-[0-9]' | sort -u); do revoada restore $node; done
revoada health >/run/health || { cat /run/health; ! grep -q backup /run/health || revoada backup now; sleep 1; exit 1; }
! revoada status | grep 'deployment of version .* has failed' || { WEB_EDITION=again-$(date +%s) revoada deploy; exit 1; }
revoada job status shop | grep '^shop in default: healthy'
"#;

/// The result of a soak that has passed.
#[derive(Debug, Default)]
pub struct SoakSummary {
    pub rounds: u32,
    pub rows: usize,
    /// The number of events of each kind.
    pub events: BTreeMap<&'static str, u32>,
    /// The longest time from the end of a round's faults until the application had accepted rows again.
    pub slowest_recovery: Duration,
}

impl fmt::Display for SoakSummary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} rounds with {} events; all {} acknowledged rows are there; the slowest recovery took {:.0} s",
            self.rounds,
            self.events.values().sum::<u32>(),
            self.rows,
            self.slowest_recovery.as_secs_f64()
        )
    }
}

/// Runs rounds for `duration`. The machines' disks are mounted in `target`. Progress goes to stderr.
pub fn run(program: &Path, target: &Path, seed: u64, duration: Duration) -> Result<SoakSummary> {
    let wire = Arc::new(Wire::new()?);
    let site = SoakSite::boot(&wire, program, target)?;
    let writer = shop::deploy(&wire, site.operator(), PACE)?;
    let mut soak = Soak {
        site,
        writer,
        began: Instant::now(),
        ends: Vec::new(),
        fine_since: None,
        summary: SoakSummary::default(),
    };
    soak.run(seed, duration)
        .inspect_err(|_| eprintln!("{}", soak.site.diagnosis()))
        .with_context(|| format!("in round {} of seed {seed}", soak.summary.rounds))?;
    Ok(soak.summary)
}

struct Soak<'a> {
    site: SoakSite<'a>,
    writer: EntryWriter,
    began: Instant,
    /// The faults that last, each with the time at which it ends.
    ends: Vec<(Instant, LastingFault)>,
    /// Since when `health` has seen no problem in the present outage.
    fine_since: Option<Instant>,
    summary: SoakSummary,
}

impl Soak<'_> {
    fn run(&mut self, seed: u64, duration: Duration) -> Result<()> {
        let backups = "revoada backup setup --repository /mnt/shared/backups --every 6h; revoada backup now";
        shell(self.site.operator(), backups)?;
        let mut census = Census::default();
        self.settle(&mut census)?;
        let (mut schedule, end) = (EventSchedule::new(seed), Instant::now() + duration);
        while Instant::now() < end {
            self.summary.rounds += 1;
            let mut planned = Duration::ZERO;
            while planned < ROUND {
                let event = schedule.draw();
                self.begin(&event)?;
                self.pass_time(event.pause)?;
                planned += event.pause;
            }
            self.settle(&mut census)?;
        }
        shell(self.site.operator(), "revoada job stop shop --purge")?;
        wait_until("the volume is deleted", RECOVERY_LIMIT, || {
            shell(self.site.operator(), "revoada volume delete shop_db --yes")
        })?;
        census.expect(self.site.machines(), &Inventory::without_application(), RECOVERY_LIMIT)
    }

    fn note(&self, text: impl fmt::Display) {
        eprintln!("{:7.1} s  {text}", self.began.elapsed().as_secs_f64());
    }

    fn begin(&mut self, event: &SoakEvent) -> Result<()> {
        if self.ends.len() >= FAULTS_AT_ONCE_MAX || !self.site.allows(event) {
            return Ok(());
        }
        self.note(event);
        *self.summary.events.entry(event.kind.name()).or_default() += 1;
        if let Some(fault) = self.site.begin(event)? {
            self.ends.push((Instant::now() + event.lasts, fault));
        }
        Ok(())
    }

    /// Lets `time` pass, ends the faults that are due, and watches `health`.
    fn pass_time(&mut self, time: Duration) -> Result<()> {
        let end = Instant::now() + time;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            thread::sleep(left.min(Duration::from_secs(1)));
            self.end_faults(|due| due <= Instant::now())?;
            self.watch_health()?;
        }
        Ok(())
    }

    fn end_faults(&mut self, is_due: impl Fn(Instant) -> bool) -> Result<()> {
        let due: Vec<_> = self.ends.extract_if(.., |(due, _)| is_due(*due)).collect();
        for (_, fault) in due {
            self.note(format_args!("end of {fault:?}"));
            self.site.end(fault)?;
        }
        Ok(())
    }

    /// Fails if the application has been down for long, while every answer of `health` was a success without a warning.
    fn watch_health(&mut self) -> Result<()> {
        if self.writer.outage() < OUTAGE_MIN || !self.site.running().all(sees_no_problem) {
            self.fine_since = None;
            return Ok(());
        }
        let is_brief = self.fine_since.get_or_insert_with(Instant::now).elapsed() < SILENT_OUTAGE_MAX;
        ensure!(is_brief, "`health` calls everything fine while the application is down");
        Ok(())
    }

    /// Ends all faults, and judges the result.
    fn settle(&mut self, census: &mut Census) -> Result<()> {
        self.end_faults(|_| true)?;
        let healed = Instant::now();
        while self.writer.outage() > healed.elapsed() && healed.elapsed() < RECOVERY_LIMIT {
            self.pass_time(PACE.pause)?;
        }
        let recovery = healed.elapsed();
        self.writer.wait_for_more()?;
        self.summary.slowest_recovery = self.summary.slowest_recovery.max(recovery);
        for machine in self.site.machines() {
            wait_until("all is healthy", RECOVERY_LIMIT, || shell(machine, TEND))?;
        }
        self.summary.rows = self.writer.check_rows()?;
        census.expect(self.site.machines(), &Inventory::with_application(), RECOVERY_LIMIT)?;
        self.note(format_args!("so far: {}", self.summary));
        Ok(())
    }
}

fn sees_no_problem(machine: &dyn Machine) -> bool {
    let health = shell(machine, "timeout 3 revoada health 2>&1");
    health.is_ok_and(|printed| !printed.to_lowercase().contains("warn"))
}
