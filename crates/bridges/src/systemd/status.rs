//! The `status` of a unit's document.

use revoada_core::timestamp::Timestamp;
use serde_json::{Map, Value};

use super::document::DesiredUnit;
use super::manager::ListedUnit;
use super::properties::UnitProperties;
use super::signals::JobResult;

/// State of one unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct UnitStatus {
    load: String,
    active: String,
    sub: String,
    result: Option<String>,
    main_pid: u64,
    restarts: u64,
    /// Time of the last state change, in microseconds since 1970; 0 if there was none.
    since_us: u64,
    job: Option<JobResult>,
    /// The unit file is newer than the definition that systemd has loaded.
    needs_reload: bool,
}

impl Default for UnitStatus {
    /// Returns the state of a unit that is not loaded.
    fn default() -> Self {
        Self {
            load: "loaded".to_owned(),
            active: "inactive".to_owned(),
            sub: "dead".to_owned(),
            result: None,
            main_pid: 0,
            restarts: 0,
            since_us: 0,
            job: None,
            needs_reload: false,
        }
    }
}

impl UnitStatus {
    pub(super) fn listed(listed: &ListedUnit) -> Self {
        Self {
            load: listed.load.clone(),
            active: listed.active.clone(),
            sub: listed.sub.clone(),
            ..Self::default()
        }
    }

    /// Takes over newer properties.
    pub(super) fn update(&mut self, properties: &UnitProperties) {
        let text = |name: &str, into: &mut String| {
            if let Some(text) = properties.text(name) {
                text.clone_into(into);
            }
        };
        text("LoadState", &mut self.load);
        text("ActiveState", &mut self.active);
        text("SubState", &mut self.sub);
        self.update_details(properties);
    }

    /// Takes over the properties that a list of units lacks.
    pub(super) fn update_details(&mut self, properties: &UnitProperties) {
        if let Some(result) = properties.text("Result") {
            self.result = Some(result.to_owned());
        }
        let number = |name: &str, into: &mut u64| {
            if let Some(number) = properties.number(name) {
                *into = number;
            }
        };
        number("MainPID", &mut self.main_pid);
        number("NRestarts", &mut self.restarts);
        number("StateChangeTimestamp", &mut self.since_us);
    }

    pub(super) const fn job_ended(&mut self, result: JobResult) {
        self.job = Some(result);
    }

    /// Keeps the result of the last job, which systemd does not store, if the unit has not changed since.
    pub(super) fn remember(&mut self, before: &Self) {
        if self.since_us == before.since_us {
            self.job = before.job;
        }
    }

    pub(super) const fn needs_reload(&mut self, needs: bool) {
        self.needs_reload = needs;
    }

    /// Returns true if the unit has a definition: systemd also has units that are only referred to.
    pub(super) fn is_there(&self) -> bool {
        self.load != "not-found" && self.load != "stub"
    }

    /// Returns true if the unit can be stopped.
    pub(super) fn is_active(&self) -> bool {
        self.active != "inactive" && self.active != "failed"
    }

    /// Returns true if the unit has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.active == "failed"
    }

    /// Returns true if the unit has been inactive since systemd started.
    pub(super) fn never_ran(&self) -> bool {
        !self.is_active() && self.since_us == 0
    }

    /// Returns true if a unit that should be active has to be started.
    pub(super) fn is_missed(&self, wanted: &DesiredUnit) -> bool {
        !self.is_active() && (self.never_ran() || self.has_failed() || !wanted.runs_once())
    }

    /// Returns the content of `status`. Fields with default values are left out.
    pub(super) fn content(&self) -> Value {
        let mut content = Map::new();
        let mut say = |name: &str, value: Value| {
            content.insert(name.to_owned(), value);
        };
        if self.load != "loaded" {
            say("loadState", (*self.load).into());
        }
        say("activeState", (*self.active).into());
        say("subState", (*self.sub).into());
        if let Some(result) = &self.result {
            say("result", (**result).into());
        }
        if self.main_pid != 0 {
            say("mainPid", self.main_pid.into());
        }
        if self.restarts != 0 {
            say("restarts", self.restarts.into());
        }
        if self.since_us != 0 {
            say("since", Timestamp::from_us(self.since_us).rfc3339_micros().into());
        }
        if let Some(job) = self.job {
            say("lastJob", job.name().into());
        }
        if self.needs_reload {
            say("needsReload", true.into());
        }
        content.into()
    }
}
