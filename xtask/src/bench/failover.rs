//! Measures the failover of the tutorial's database, on three machines in namespaces with the default timing. It needs root.
//!
//! A user adds five entries a second over HTTPS, and each needs a new connection to the database. The requests overlap, so one
//! that hangs on a dead machine does not hide the return of the application.

mod timeline;

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use test_machines::{Machine as _, SystemdMachine, Wire};

use super::page::PromisedBound::{self, AtMost};
use super::{BenchmarkRow, BenchmarkRun};
use crate::application::servers::{self, shell};
use crate::application::{EntryWriter, FLOATING_ADDRESS, WriterPace, guestbook};

const COMMAND: &str = "cargo xtask bench failover";

const PACE: WriterPace = WriterPace {
    pause: Duration::from_millis(200),
    request_limit: Duration::from_secs(15),
    outage_limit: Duration::from_secs(120),
    overlaps: true,
};

/// The guestbook's answer if it cannot use its database.
const DATABASE_FAILURE: &str = "the database is unavailable";

/// Runs for `$seconds`. The hog fills a GiB again and again. That limit needs no memory controller, which such a machine may lack.
const LOAD: &str = r#"
systemd-run --quiet --collect --unit load --property RuntimeMaxSec="$seconds" --property LimitAS=1G --property MemoryMax=1G \
  bash -c 'for _ in {1..40}; do while :; do :; done & done; while :; do tail /dev/zero 2>/dev/null; done'"#;
/// The pause between two looks at the database under that load.
const LOOK_PAUSE: Duration = Duration::from_secs(10);

/// Prints a line that differs for each start of the database.
const DATABASE_START: &str =
    "until revoada exec guestbook db -- psql -U postgres -Atc 'select pg_postmaster_start_time()'; do sleep 1; done";

/// The servers with the running application.
struct FailoverLab<'a> {
    wire: &'a Arc<Wire>,
    servers: [SystemdMachine<'a>; 3],
}

/// The nodes of the volume's two copies.
struct CopyPlaces {
    writer: usize,
    standby: usize,
}

/// The outcome of one power cut of the writer.
struct MeasuredFailover {
    seconds: f64,
    failed_connections: usize,
    /// The requests that failed before they reached the application.
    other_failures: usize,
    timeline: String,
}

pub fn measure(bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
    if let Some(reason) = servers::reason_not_to_boot() {
        bail!("it {reason}");
    }
    let wire = Arc::new(Wire::new()?);
    let boot = |number| servers::boot_in_namespaces(&wire, number, &bench.base);
    let mut lab = FailoverLab {
        wire: &wire,
        servers: [boot(0)?, boot(1)?, boot(2)?],
    };
    let rows = lab.deploy(bench).and_then(|()| lab.measure(bench));
    rows.inspect_err(|_| {
        lab.servers
            .iter()
            .for_each(|one| println!("{}", servers::diagnosis(one)))
    })
}

impl FailoverLab<'_> {
    fn deploy(&self, bench: &BenchmarkRun) -> Result<()> {
        let [first, second, third] = &self.servers;
        servers::share_program(&bench.binary, first.shared())?;
        guestbook::share(first.shared())?;
        for server in &self.servers {
            servers::install(server)?;
            guestbook::import_images(server, "podman")?;
        }
        servers::form_cluster(&[first, second, third], "lab --api jobs")?;
        shell(
            first,
            &format!("revoada ingress enable --address {FLOATING_ADDRESS} --yes"),
        )?;
        shell(first, guestbook::DEPLOY).map(drop)
    }

    fn measure(&mut self, bench: &BenchmarkRun) -> Result<Vec<BenchmarkRow>> {
        let rounds: usize = bench.size.rounds.parse()?;
        let mut cuts = (0..rounds).map(|_| self.cut_writer()).collect::<Result<Vec<_>>>()?;
        cuts.sort_by(|one, other| one.seconds.total_cmp(&other.seconds));
        let (median, worst) = (&cuts[rounds / 2], &cuts[rounds - 1]);
        println!(
            "the median failover:\n{}the worst:\n{}",
            median.timeline, worst.timeline
        );
        let stalls = (0..rounds.div_ceil(4)).map(|_| self.cut_standby());
        let mut stalls = stalls.collect::<Result<Vec<_>>>()?;
        stalls.sort_by(f64::total_cmp);
        let load_seconds: u64 = bench.size.steady_seconds.parse()?;
        let restarts = self.restarts_under_load(Duration::from_secs(load_seconds))?;
        let sum = |of: fn(&MeasuredFailover) -> usize| cuts.iter().map(of).sum::<usize>() as f64;
        let row = |what: &str, goal, measured| BenchmarkRow::new(format!("failover: {what}"), goal, measured, COMMAND);
        Ok(vec![
            row(
                "from a power cut to the first commit elsewhere, p50, s",
                AtMost(5.0),
                median.seconds,
            ),
            row(
                "from a power cut to the first commit elsewhere, max, s",
                AtMost(7.0),
                worst.seconds,
            ),
            row(
                "new connections to the database that fail",
                AtMost(0.0),
                sum(|cut| cut.failed_connections),
            ),
            row(
                "requests that fail before they reach the application, for each cut",
                PromisedBound::None,
                sum(|cut| cut.other_failures) / rounds as f64,
            ),
            row(
                "stall when the other copy's machine dies, p50, s",
                AtMost(1.5),
                stalls[stalls.len() / 2],
            ),
            row(
                &format!("restarts in {load_seconds} s of 40 busy loops and a memory hog"),
                AtMost(0.0),
                restarts.into(),
            ),
        ])
    }

    /// Waits until the copies are in sync and each server has a web replica, as in the tutorial.
    fn settle(&self) -> Result<CopyPlaces> {
        let operator = &self.servers[0];
        servers::wait_for_health_without_quarantine(operator)?;
        shell(operator, "until revoada job rebalance guestbook; do sleep 2; done")?;
        servers::wait_for_health(operator)?;
        let listed: Value = serde_json::from_str(&shell(operator, "revoada volume list -o json")?)?;
        let volumes = listed["items"].as_array().into_iter().flatten();
        let copies = Vec::from_iter(volumes.filter_map(|one| one["mirror"]["copies"].as_array()).flatten());
        let find = |is_writer: bool| {
            let copy = copies.iter().find(|copy| copy["is_writer"] == is_writer);
            let number = (0..3).find(|number| copy.is_some_and(|copy| copy["node"] == servers::node_name(*number)));
            number.with_context(|| format!("the volume lacks a copy: {listed}"))
        };
        Ok(CopyPlaces {
            writer: find(true)?,
            standby: find(false)?,
        })
    }

    /// Starts a user who asks at `address`, and returns once the application serves that one.
    fn start_user(&self, address: &str) -> Result<EntryWriter> {
        let user = guestbook::start_writer(self.wire, &self.servers[0], address, PACE)?;
        (0..3).try_for_each(|_| user.wait_for_more())?;
        Ok(user)
    }

    fn cut_writer(&mut self) -> Result<MeasuredFailover> {
        let CopyPlaces { writer, standby } = self.settle()?;
        let mut user = self.start_user(FLOATING_ADDRESS)?;
        let (cut, cut_time) = (Instant::now(), SystemTime::now());
        // A request that begins before the cable is out may still be committed by the old writer.
        self.wire.plug(writer, false)?;
        let unplugged = Instant::now();
        self.servers[writer].power_off()?;
        let took = user.first_commit_after(unplugged)? - cut;
        (0..3).try_for_each(|_| user.wait_for_more())?;
        user.check_rows()?;
        let failures = user.finish().failures_after(unplugged);
        let failed_connections = failures.iter().filter(|error| error.contains(DATABASE_FAILURE)).count();
        let (node, seconds) = (servers::node_name(writer), took.as_secs_f64());
        println!("{node} lost power: {seconds:.2} s, {failed_connections} connections to the database failed");
        let timeline = timeline::of_failover(&self.servers, [standby, 3 - writer - standby], cut_time, took)?;
        self.servers[writer].power_on()?;
        Ok(MeasuredFailover {
            seconds,
            failed_connections,
            other_failures: failures.len() - failed_connections,
            timeline,
        })
    }

    /// Returns the longest time without a commit. The user asks the writer's machine, so the floating address does not count.
    fn cut_standby(&mut self) -> Result<f64> {
        let CopyPlaces { writer, standby } = self.settle()?;
        let (user, cut) = (self.start_user(&Wire::address(writer))?, Instant::now());
        self.servers[standby].power_off()?;
        user.first_commit_after(Instant::now())?;
        (0..5).try_for_each(|_| user.wait_for_more())?;
        let seconds = user.longest_outage(cut).as_secs_f64();
        println!(
            "{} lost power: writes stalled for {seconds:.2} s",
            servers::node_name(standby)
        );
        user.check_rows()?;
        let has_stayed = servers::server_with_database(&self.servers[writer])? == writer;
        ensure!(has_stayed, "the database has moved");
        self.servers[standby].power_on()?;
        Ok(seconds)
    }

    /// Returns the number of times that the database is found to have started again while its machine is overloaded.
    fn restarts_under_load(&self, span: Duration) -> Result<u32> {
        let CopyPlaces { writer, standby } = self.settle()?;
        let pace = WriterPace {
            pause: Duration::from_secs(1),
            overlaps: false,
            ..PACE
        };
        let user = guestbook::start_writer(self.wire, &self.servers[0], FLOATING_ADDRESS, pace)?;
        let look = || shell(&self.servers[standby], DATABASE_START);
        let (mut last, mut restarts) = (look()?, 0);
        shell(&self.servers[writer], &format!("seconds={}{LOAD}", span.as_secs()))?;
        let began = Instant::now();
        while began.elapsed() < span + LOOK_PAUSE {
            thread::sleep(LOOK_PAUSE);
            let start = look()?;
            restarts += u32::from(start != last);
            last = start;
        }
        user.wait_for_more()?;
        user.check_rows()?;
        Ok(restarts)
    }
}
