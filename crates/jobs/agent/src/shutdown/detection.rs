//! Tells a shutdown of the machine from a stop of the node alone. The node gets SIGTERM in both cases.
//!
//! Only systemd knows, and it is busiest just then. So silence counts as a shutdown: a needless handover restarts a service,
//! while a missed one aborts its volume under it.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{sleep, timeout};

/// This folder exists where systemd runs (sd_booted(3)).
const SYSTEMD_RUNS: &str = "/run/systemd/system";
/// systemd creates this file early in a shutdown (systemd-user-sessions(8)). It also exists during a boot and before a
/// scheduled shutdown, so it counts only while systemd is silent.
const NO_LOGIN: &str = "/run/nologin";
/// The time that systemd gets before that file counts.
const PROMPT_ANSWER_TIME: Duration = Duration::from_secs(2);
/// The longest wait for systemd's answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(15);
/// The pause before the next question, and between two checks of the file.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The state of a machine that shuts down.
const STOPPING: &str = "stopping";
/// The other states that systemd itself reports (systemctl(1), `is-system-running`).
const OTHER_STATES: [&str; 5] = ["initializing", "starting", "running", "degraded", "maintenance"];

/// What the node has found out about its machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShutdownEvidence {
    /// systemd has reported this state.
    State(&'static str),
    /// systemd is slow, and logins are closed.
    LoginsClosed,
    /// systemd has not answered in time.
    Silence,
    /// systemd does not run the machine.
    NoSystemd,
}

impl ShutdownEvidence {
    pub fn is_shutting_down(self) -> bool {
        matches!(self, Self::State(STOPPING) | Self::LoginsClosed | Self::Silence)
    }
}

impl fmt::Display for ShutdownEvidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State(state) => write!(f, "systemd reports \"{state}\""),
            Self::LoginsClosed => write!(f, "systemd has not answered yet, and {NO_LOGIN} exists"),
            Self::Silence => write!(f, "systemd has not answered within {ANSWER_TIME_MAX:?}"),
            Self::NoSystemd => f.write_str("systemd does not run the machine"),
        }
    }
}

/// Examines this machine.
pub(super) async fn examine() -> ShutdownEvidence {
    let has_systemd = Path::new(SYSTEMD_RUNS).exists();
    decide(ask_systemd, has_systemd, || Path::new(NO_LOGIN).exists()).await
}

/// Returns the machine's state; none if systemd has not reported one.
async fn ask_systemd() -> Option<&'static str> {
    let mut question = Command::new("systemctl");
    let answer = question
        .arg("is-system-running")
        .kill_on_drop(true)
        .output()
        .await
        .ok()?;
    let mut states = OTHER_STATES.into_iter().chain([STOPPING]);
    states.find(|state| state.as_bytes() == answer.stdout.trim_ascii())
}

async fn decide<A: Future<Output = Option<&'static str>>>(
    ask: impl Fn() -> A,
    has_systemd: bool,
    are_logins_closed: impl Fn() -> bool,
) -> ShutdownEvidence {
    let answer = async {
        loop {
            match ask().await {
                Some(state) => return ShutdownEvidence::State(state),
                None if !has_systemd => return ShutdownEvidence::NoSystemd,
                // The SIGTERM for all processes of the unit may have hit the question.
                None => sleep(POLL_INTERVAL).await,
            }
        }
    };
    let sign = async {
        sleep(PROMPT_ANSWER_TIME).await;
        while !are_logins_closed() {
            sleep(POLL_INTERVAL).await;
        }
        ShutdownEvidence::LoginsClosed
    };
    let first = async {
        tokio::select! {
            biased;
            evidence = answer => evidence,
            evidence = sign => evidence,
        }
    };
    timeout(ANSWER_TIME_MAX, first)
        .await
        .unwrap_or(ShutdownEvidence::Silence)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::ShutdownEvidence::{LoginsClosed, NoSystemd, Silence, State};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_answer_of_systemd_rules_a_shutdown_out() {
        for (seconds, state, are_logins_closed, expected, is_shutting_down) in [
            (0, "stopping", false, State("stopping"), true),
            (10, "stopping", false, State("stopping"), true),
            (10, "running", false, State("running"), false),
            (1, "starting", true, State("starting"), false),
            (10, "stopping", true, LoginsClosed, true),
            (60, "stopping", false, Silence, true),
        ] {
            let ask = || async {
                sleep(Duration::from_secs(seconds)).await;
                Some(state)
            };
            let evidence = decide(ask, true, || are_logins_closed).await;
            assert_eq!((evidence, evidence.is_shutting_down()), (expected, is_shutting_down));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_question_is_repeated_where_systemd_runs() {
        for (has_systemd, expected) in [(true, State("stopping")), (false, NoSystemd)] {
            let has_failed = Cell::new(false);
            let ask = || async { has_failed.replace(true).then_some("stopping") };
            assert_eq!(decide(ask, has_systemd, || false).await, expected);
        }
        assert!(!NoSystemd.is_shutting_down());
    }
}
