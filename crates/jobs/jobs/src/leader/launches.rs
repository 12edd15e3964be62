//! The times at which the leader launches periodic jobs.

use std::collections::BTreeMap;

use revoada_scheduler::{JobRecord, NamespacedName, WorkCommand, WorkState, is_far_ahead};

/// The next launch of each periodic job.
#[derive(Default)]
pub struct PeriodicLaunches {
    due_ns: BTreeMap<NamespacedName, u64>,
    /// The time of the last check; none before the first.
    checked_ns: Option<u64>,
}

fn next_launch(state: &WorkState, job: &NamespacedName, after_ns: u64) -> Option<u64> {
    let version = state.newest_version(job).filter(|version| !version.stop)?;
    let is_parameterized = version.job.parameterized_job.is_some() && !version.job.dispatched;
    revoada_jobspec::next_launch_ns(version.job.periodic.as_ref().filter(|_| !is_parameterized)?, after_ns)
}

impl PeriodicLaunches {
    /// Plans the next launch of a job that has changed or was deleted. Times that a wrong clock has stored do not count.
    pub fn plan(&mut self, state: &WorkState, job: &NamespacedName, now_ns: u64) {
        let plausible = |time_ns: u64| Some(time_ns).filter(|time_ns| !is_far_ahead(*time_ns, now_ns));
        let launched_ns = state
            .get::<JobRecord>(job)
            .and_then(|job| plausible(job.last_launch_ns));
        let submitted_ns = state.newest_version(job).and_then(|newest| plausible(newest.submit_ns));
        let after_ns = launched_ns.unwrap_or(now_ns).max(submitted_ns.unwrap_or(0));
        match next_launch(state, job, after_ns) {
            Some(due_ns) => self.due_ns.insert(job.clone(), due_ns),
            None => self.due_ns.remove(job),
        };
    }

    /// Adds the launches that are due. After a step of the clock in either direction, it first plans all jobs again.
    pub fn launch(&mut self, state: &WorkState, now_ns: u64, commands: &mut Vec<WorkCommand>) {
        let checked_ns = self.checked_ns.replace(now_ns);
        if checked_ns.is_none_or(|checked_ns| is_far_ahead(checked_ns, now_ns) || is_far_ahead(now_ns, checked_ns)) {
            for job in state.all::<JobRecord>() {
                self.plan(state, &job.key, now_ns);
            }
        }
        self.due_ns.retain(|job, due_ns| {
            if *due_ns > now_ns {
                return true;
            }
            // Launches that were missed without a leader are made up for once.
            let has_missed = next_launch(state, job, *due_ns).is_some_and(|second| second <= now_ns);
            commands.push(WorkCommand::Launch {
                job: job.clone(),
                scheduled_ns: Some(if has_missed { now_ns } else { *due_ns }),
            });
            next_launch(state, job, now_ns).map(|next| *due_ns = next).is_some()
        });
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::go_syntax::SECOND_NS;
    use revoada_jobspec::{JobTarget, admit_job};
    use revoada_scheduler::JobRegistration;
    use serde_json::json;

    use super::super::fixtures::cluster;
    use super::*;

    const HOUR: u64 = 3_600;
    const YEAR: u64 = 365 * 24 * HOUR;
    /// A full hour, in seconds since 1970.
    const TODAY: u64 = 57 * YEAR;

    /// Submits an hourly job at the first of these seconds, checks at each of them, and returns those with a launch.
    fn launched_at(seconds: &[u64], changes_leader: bool) -> Vec<u64> {
        let (mut state, mut launches) = (cluster(1), PeriodicLaunches::default());
        let job = json!({
            "ID": "tick", "Type": "batch", "Periodic": {"Enabled": true, "SpecType": "cron", "Spec": "0 * * * *"},
            "TaskGroups": [{"Name": "g", "Tasks": [{"Name": "t", "Driver": "docker", "Config": {"image": "a"}}]}],
        });
        let target = JobTarget {
            region: "global",
            namespace: None,
        };
        let registration = JobRegistration {
            job: admit_job(job, target).unwrap().job,
            ..JobRegistration::default()
        };
        let register = WorkCommand::Register(registration);
        state.execute(register, seconds[0] * SECOND_NS).unwrap();
        let has_launch = |second: &u64| {
            if changes_leader {
                launches = PeriodicLaunches::default();
            }
            let mut commands = Vec::new();
            let mut has_launched = false;
            // A leader checks many times in a second.
            for now_ns in [second * SECOND_NS - 1, second * SECOND_NS] {
                launches.launch(&state, now_ns, &mut commands);
                for command in commands.drain(..) {
                    has_launched |= state.execute(command, now_ns).unwrap().job.is_some();
                }
            }
            has_launched
        };
        seconds.iter().copied().filter(has_launch).collect()
    }

    #[test]
    fn a_schedule_goes_on_after_the_clock_was_ahead() {
        for changes_leader in [false, true] {
            let seconds = [TODAY + 5, TODAY + YEAR + 5, TODAY + 10, TODAY + HOUR, TODAY + HOUR + 5];
            assert_eq!(launched_at(&seconds, changes_leader), [TODAY + YEAR + 5, TODAY + HOUR]);
            let submitted_ahead = [TODAY + YEAR + 5, TODAY + 10, TODAY + HOUR, TODAY + 2 * HOUR];
            assert_eq!(launched_at(&submitted_ahead, changes_leader), submitted_ahead[2..]);
        }
    }

    #[test]
    fn a_clock_that_was_behind_repeats_no_launch() {
        let seconds = [TODAY - 5, TODAY, TODAY - YEAR + 5, TODAY + 10, TODAY + HOUR];
        assert_eq!(launched_at(&seconds, false), [TODAY, TODAY + HOUR]);
    }
}
