//! Turns the readings of one task into rates, and keeps their history across its restarts.

use std::collections::VecDeque;
use std::time::Duration;

use revoada_scheduler::{USAGE_STEPS_KEPT, UsageSample};
use tokio::time::Instant;

use super::FIRST_INTERVAL;
use crate::driver::TaskUsage;

/// The measurements of one start of a task.
struct MeasuredRun {
    pid: u32,
    /// The number of attempts to measure it, and the time of the last one.
    attempts: u32,
    attempted: Instant,
    last: Option<RunReading>,
}

#[derive(Clone, Copy)]
struct RunReading {
    time: Instant,
    cpu_ns: u64,
    sample: UsageSample,
}

/// The measurements of a task.
#[derive(Default)]
pub(super) struct TaskMeter {
    /// None while it does not run.
    run: Option<MeasuredRun>,
    /// The CPU time of all its runs.
    pub cpu_total_ns: u64,
    /// The mean of each step, oldest first.
    history: VecDeque<UsageSample>,
    /// The number of the newest step, and the sum and the number of its samples.
    step: u64,
    step_sum: UsageSample,
    step_samples: u64,
}

impl TaskMeter {
    /// Returns the newest sample; none unless the task runs.
    pub fn current(&self) -> Option<UsageSample> {
        Some(self.run.as_ref()?.last?.sample)
    }

    pub fn history(&self) -> Vec<UsageSample> {
        self.history.iter().copied().collect()
    }

    /// Returns true if its history shows no use at all.
    pub fn is_blank(&self) -> bool {
        self.history.iter().all(|sample| *sample == UsageSample::default())
    }

    /// Returns true if the run with this process has to be measured now, and counts the attempt. A new run is measured at
    /// once and again a moment later, and then in each round.
    pub fn begin(&mut self, pid: u32, now: Instant, is_round: bool) -> bool {
        self.run.take_if(|run| run.pid != pid);
        let run = self.run.get_or_insert(MeasuredRun {
            pid,
            attempts: 0,
            attempted: now,
            last: None,
        });
        let has_rested = now - run.attempted >= FIRST_INTERVAL;
        let is_due = run.attempts == 0 || (has_rested && (is_round || run.attempts == 1));
        if is_due {
            (run.attempts, run.attempted) = (run.attempts.saturating_add(1), now);
        }
        is_due
    }

    /// Takes a reading. The first one of a run gives the mean since its start, which was `uptime` ago.
    pub fn record(&mut self, usage: TaskUsage, uptime: Duration, now: Instant, step: u64) {
        let Some(run) = &mut self.run else { return };
        let cpu_ns = usage.user_ns.saturating_add(usage.system_ns);
        let (spent_ns, elapsed) = match run.last {
            Some(last) => (cpu_ns.saturating_sub(last.cpu_ns), now - last.time),
            // The kernel counts in ticks, so a shorter time would give a wild rate.
            None => (cpu_ns, uptime.max(FIRST_INTERVAL)),
        };
        let sample = UsageSample {
            millicores: spent_ns / u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX).max(1),
            memory_bytes: usage.resident_bytes,
        };
        run.last = Some(RunReading {
            time: now,
            cpu_ns,
            sample,
        });
        self.cpu_total_ns = self.cpu_total_ns.saturating_add(spent_ns);
        self.add_to_history(sample, step);
    }

    /// Notes that the task does not run.
    pub fn record_absence(&mut self, step: u64) {
        self.run = None;
        if step > self.step {
            self.add_to_history(UsageSample::default(), step);
        }
    }

    /// Adds a sample, which also stands for the steps that had none.
    fn add_to_history(&mut self, sample: UsageSample, step: u64) {
        let new_steps = match self.history.is_empty() {
            true => 1,
            false => step.saturating_sub(self.step).min(USAGE_STEPS_KEPT as u64) as usize,
        };
        if new_steps > 0 {
            self.history.extend(std::iter::repeat_n(sample, new_steps));
            self.history
                .drain(..self.history.len().saturating_sub(USAGE_STEPS_KEPT));
            (self.step, self.step_sum, self.step_samples) = (step, UsageSample::default(), 0);
        }
        (self.step_sum, self.step_samples) = (self.step_sum.plus(sample), self.step_samples + 1);
        if let Some(newest) = self.history.back_mut() {
            *newest = UsageSample {
                millicores: self.step_sum.millicores / self.step_samples,
                memory_bytes: self.step_sum.memory_bytes / self.step_samples,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn usage(cpu_ms: u64) -> TaskUsage {
        TaskUsage {
            resident_bytes: 100,
            user_ns: cpu_ms * 1_000_000,
            system_ns: 0,
        }
    }

    #[test]
    fn a_rate_covers_the_time_since_the_last_reading_and_the_total_outlasts_a_restart() {
        let (mut meter, start) = (TaskMeter::default(), Instant::now());
        let millicores = |meter: &TaskMeter| meter.current().map(|sample| sample.millicores);
        assert!(meter.begin(7, start, false));
        meter.record(usage(1_000), 4 * SECOND, start, 0);
        assert_eq!(millicores(&meter), Some(250));
        meter.record(usage(4_000), 6 * SECOND, start + 2 * SECOND, 0);
        assert_eq!(millicores(&meter), Some(1_500));

        assert!(meter.begin(8, start + 3 * SECOND, false));
        assert_eq!(millicores(&meter), None);
        meter.record(usage(10), Duration::ZERO, start + 3 * SECOND, 0);
        assert_eq!((millicores(&meter), meter.cpu_total_ns), (Some(10), 4_010_000_000));
    }

    #[test]
    fn a_new_run_is_measured_twice_and_then_only_in_rounds() {
        let (mut meter, start) = (TaskMeter::default(), Instant::now());
        let attempts = [(0, false), (0, true), (1, false), (3, false), (5, true)];
        let due = attempts.map(|(second, is_round)| meter.begin(7, start + second * SECOND, is_round));
        assert_eq!(due, [true, false, true, false, true]);
    }

    #[test]
    fn a_history_has_the_mean_of_each_step_and_fades_after_the_end() {
        let (mut meter, start) = (TaskMeter::default(), Instant::now());
        meter.begin(7, start, false);
        for (second, cpu_ms, step) in [(1, 100, 4), (2, 400, 4), (3, 900, 6)] {
            meter.record(usage(cpu_ms), SECOND, start + second * SECOND, step);
        }
        meter.record_absence(7);
        let history: Vec<u64> = meter.history().iter().map(|sample| sample.millicores).collect();
        assert_eq!((history, meter.is_blank()), (vec![200, 500, 500, 0], false));
        meter.record_absence(1_000);
        assert!(meter.is_blank() && meter.history().len() == USAGE_STEPS_KEPT);
    }
}
