//! A clock that was a year ahead for a while, and one that is behind.

use super::*;

const YEAR: u64 = 365 * 24 * 3_600 * SECOND;

/// Runs `ahead` with the clock a year ahead, and `after` with the right time: under the same leader, and under a new one.
fn after_a_wrong_clock(ahead: impl Fn(&mut SchedulerBench), after: impl Fn(&mut SchedulerBench)) {
    for changes_leader in [false, true] {
        let mut bench = SchedulerBench::new(2);
        bench.now_ns += YEAR;
        ahead(&mut bench);
        bench.now_ns -= YEAR;
        assert!(bench.state.is_clock_set_back(bench.now_ns));
        if changes_leader {
            bench.change_leader();
        } else {
            bench.settle();
        }
        assert!(!bench.state.is_clock_set_back(bench.now_ns));
        after(&mut bench);
    }
}

/// Checks that a condition begins to hold after exactly so many seconds.
fn holds_after(bench: &mut SchedulerBench, seconds: u64, condition: impl Fn(&SchedulerBench) -> bool) {
    bench.wait((seconds - 1) * SECOND);
    assert!(!condition(bench), "it holds too early");
    bench.wait(SECOND);
    assert!(condition(bench), "it does not hold after {seconds} s");
}

fn fail_first(bench: &mut SchedulerBench) {
    let failed = bench.live()[0].clone();
    bench.report(&failed, with_status(ClientStatus::Failed));
}

fn launches(bench: &mut SchedulerBench, scheduled_ns: u64) -> bool {
    let launch = WorkCommand::Launch {
        job: key("tick"),
        scheduled_ns: Some(scheduled_ns),
    };
    bench.send(launch).job.is_some()
}

fn periodic() -> WorkCommand {
    let schedule = json!({"Enabled": true, "SpecType": "cron", "Spec": "* * * * *"});
    run("tick", 1, &json!({"Type": "batch", "Periodic": schedule}))
}

#[test]
fn a_periodic_job_launches_again_and_uses_each_time_once() {
    let ahead = |bench: &mut SchedulerBench| drop(bench.send(periodic()));
    after_a_wrong_clock(ahead, |bench| {
        let now_ns = bench.now_ns;
        assert!(launches(bench, now_ns) && !launches(bench, now_ns));
    });
}

#[test]
fn a_leader_whose_clock_is_a_little_behind_repeats_no_launch() {
    let mut bench = SchedulerBench::new(1);
    bench.send(periodic());
    bench.wait(60 * SECOND);
    let due_ns = bench.now_ns;
    assert!(launches(&mut bench, due_ns));
    bench.now_ns -= 30 * SECOND;
    bench.change_leader();
    assert!(!launches(&mut bench, due_ns));
}

#[test]
fn a_failed_allocation_is_replaced_after_its_delay() {
    let ahead = |bench: &mut SchedulerBench| {
        bench.send(run("web", 1, &json!({})));
        fail_first(bench);
    };
    after_a_wrong_clock(ahead, |bench| holds_after(bench, 30, |bench| bench.live().len() == 1));
}

#[test]
fn attempts_of_next_year_use_up_none_of_today() {
    let policy = json!({"Attempts": 1, "Interval": 3_600 * SECOND, "Delay": 0, "Unlimited": false});
    let ahead = |bench: &mut SchedulerBench| {
        bench.send(run(
            "sum",
            1,
            &json!({"Type": "batch", "group": {"ReschedulePolicy": policy}}),
        ));
        fail_first(bench);
    };
    after_a_wrong_clock(ahead, |bench| {
        fail_first(bench);
        assert_eq!(bench.live().len(), 1);
    });
}

#[test]
fn a_deployment_keeps_its_progress_deadline() {
    let has_failed = |bench: &SchedulerBench| {
        let mut deployments = bench.state.all::<JobDeployment>();
        deployments.all(|deployment| deployment.status == DeploymentStatus::Failed)
    };
    let ahead = |bench: &mut SchedulerBench| drop(bench.send(run("web", 1, &json!({}))));
    after_a_wrong_clock(ahead, |bench| holds_after(bench, 600, has_failed));
}

#[test]
fn a_drain_keeps_its_deadline() {
    let ahead = |bench: &mut SchedulerBench| {
        bench.send(run("sum", 1, &json!({"Type": "batch"})));
        bench.send(drain(bench.live()[0].node, 120));
    };
    let has_moved = |bench: &SchedulerBench| bench.allocations().iter().any(|one| one.migrate);
    after_a_wrong_clock(ahead, |bench| holds_after(bench, 120, has_moved));
}

#[test]
fn the_update_of_a_system_job_takes_its_next_step() {
    let system = json!({"Type": "system"});
    let ahead = |bench: &mut SchedulerBench| {
        bench.send(run("logs", 1, &system));
        bench.send(run("logs", 1, &with_image(&system, "b")));
    };
    let is_updated = |bench: &SchedulerBench| bench.live().iter().all(|one| one.job_version == 1);
    after_a_wrong_clock(ahead, |bench| holds_after(bench, 30, is_updated));
}

#[test]
fn ended_records_are_deleted() {
    let ahead = |bench: &mut SchedulerBench| {
        bench.send(run("web", 1, &json!({})));
        bench.send(stop("web", false));
        bench.converge();
    };
    after_a_wrong_clock(ahead, |bench| {
        holds_after(bench, 3_600, |bench| bench.allocations().is_empty());
        holds_after(bench, 3 * 3_600, |bench| bench.state.all::<JobRecord>().len() == 0);
    });
}

#[test]
fn a_clock_that_is_behind_for_a_while_changes_no_record() {
    let mut bench = SchedulerBench::new(2);
    bench.now_ns += YEAR;
    bench.send(periodic());
    bench.send(run("web", 1, &json!({})));
    fail_first(&mut bench);
    let index = bench.state.index();
    bench.now_ns -= YEAR;
    bench.change_leader();
    assert_eq!(bench.state.index(), index);
    bench.now_ns += YEAR;
    bench.settle();
    assert_eq!(bench.state.index(), index);
}
