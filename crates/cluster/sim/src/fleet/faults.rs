//! Rates and durations of failures, by kind: from a profile or from a file.
//!
//! There are a few kinds of failures, each with two numbers that people can know of their machines. Times between
//! failures and times to repair have exponential distributions, which Ford et al. (OSDI 2010) found good enough for a
//! population of machines of different ages. Rejected: a distribution for each kind. Nobody who runs five machines
//! could say which one, and the mean decides.

use std::time::Duration;

use revoada_core::timestamp::milliseconds;
use serde::de::{self, Deserializer};
use serde::{Deserialize, Serialize, Serializer};

/// A year of 365.25 days.
pub const YEAR: Duration = Duration::from_secs(31_557_600);
/// The longest duration in a rate.
const DURATION_MAX: Duration = Duration::from_secs(100 * 31_557_600);
/// The shortest mean time between two failures of one machine: below it there would be no working cluster.
const BETWEEN_MIN: Duration = Duration::from_secs(60);
/// The most failures of one kind in a year, of one machine.
const PER_YEAR_MAX: f64 = 100_000.0;

/// Rates of failures. A kind without a rate does not happen.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Faults {
    /// The name of the profile or file.
    pub name: String,
    /// A machine crashes or hangs, and restarts with its disk.
    pub crashes: Option<Failing>,
    /// A machine breaks, and comes back repaired with its disk.
    pub machines: Option<Failing>,
    /// A disk breaks; the machine comes back with an empty one.
    pub disks: Option<Wearing>,
    /// An operator reboots all machines, one at a time.
    pub reboots: Option<Rolling>,
    /// One machine is cut off from all others.
    pub isolations: Option<Happening>,
    /// The network splits into two parts.
    pub splits: Option<Happening>,
    /// A zone fails: the power or the switch that its machines share. It needs machines that share zones.
    pub zones: Option<Happening>,
}

/// Rate of a failure that is repaired, per machine.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Failing {
    /// The mean time between two failures.
    #[serde(
        rename(serialize = "mtbf_ms"),
        serialize_with = "to_ms",
        deserialize_with = "from_text"
    )]
    pub mtbf: Duration,
    /// The mean time to repair.
    #[serde(
        rename(serialize = "mttr_ms"),
        serialize_with = "to_ms",
        deserialize_with = "from_text"
    )]
    pub mttr: Duration,
}

/// Rate of wear, per machine.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Wearing {
    /// The annual failure rate: 0.0157 is 1.57 % a year.
    pub afr: f64,
    /// The mean time to replacement.
    #[serde(
        rename(serialize = "mttr_ms"),
        serialize_with = "to_ms",
        deserialize_with = "from_text"
    )]
    pub mttr: Duration,
}

/// Interval of an operation that an operator does on one machine after the other.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rolling {
    /// The time between the beginnings of two rounds.
    #[serde(
        rename(serialize = "every_ms"),
        serialize_with = "to_ms",
        deserialize_with = "from_text"
    )]
    pub every: Duration,
    /// Downtime of each machine.
    #[serde(
        rename(serialize = "downtime_ms"),
        serialize_with = "to_ms",
        deserialize_with = "from_text"
    )]
    pub downtime: Duration,
}

/// Rate of an event that passes by itself.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Happening {
    /// Number of events in a year.
    #[serde(rename(serialize = "per_year", deserialize = "perYear"))]
    pub per_year: f64,
    /// The mean duration.
    #[serde(
        rename(serialize = "duration_ms"),
        serialize_with = "to_ms",
        deserialize_with = "from_text"
    )]
    pub duration: Duration,
}

/// A rate that is out of range.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("{kind}.{field} is {given}: {wanted}")]
pub struct FaultsError {
    /// The kind of failure.
    pub kind: &'static str,
    /// The field of that kind.
    pub field: &'static str,
    /// The given value.
    pub given: String,
    /// The permitted range.
    pub wanted: String,
}

/// The format of a file with rates.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FaultsFile {
    /// The profile that the file extends. Without one, only the kinds of failures in the file happen.
    #[serde(rename = "extends")]
    pub base: Option<String>,
    #[serde(default)]
    crashes: RateSetting<Failing>,
    #[serde(default)]
    machines: RateSetting<Failing>,
    #[serde(default)]
    disks: RateSetting<Wearing>,
    #[serde(default)]
    reboots: RateSetting<Rolling>,
    #[serde(default)]
    isolations: RateSetting<Happening>,
    #[serde(default)]
    splits: RateSetting<Happening>,
    #[serde(default)]
    zones: RateSetting<Happening>,
}

/// A rate in a file. `null` turns the kind of failure off, which differs from a missing field.
#[derive(Debug, Default)]
enum RateSetting<R> {
    #[default]
    Nothing,
    Is(Option<R>),
}

impl<R> RateSetting<R> {
    fn or(self, base: Option<R>) -> Option<R> {
        match self {
            Self::Nothing => base,
            Self::Is(rate) => rate,
        }
    }
}

impl<'de, R: Deserialize<'de>> Deserialize<'de> for RateSetting<R> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::deserialize(deserializer).map(Self::Is)
    }
}

impl FaultsFile {
    /// Returns the rates of the file under this name; `None` if it extends a profile that does not exist.
    pub fn into_faults(self, name: impl Into<String>) -> Option<Faults> {
        let base = match &self.base {
            Some(base) => Faults::by_name(base)?,
            None => Faults::none(),
        };
        Some(Faults {
            name: name.into(),
            crashes: self.crashes.or(base.crashes),
            machines: self.machines.or(base.machines),
            disks: self.disks.or(base.disks),
            reboots: self.reboots.or(base.reboots),
            isolations: self.isolations.or(base.isolations),
            splits: self.splits.or(base.splits),
            zones: self.zones.or(base.zones),
        })
    }
}

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);

impl Faults {
    /// The names of the profiles, with a description.
    pub const PROFILES: [(&str, &str); 4] = [
        ("homelab", "a few machines at home, without spare parts"),
        ("datacenter", "servers in racks, with somebody on call"),
        ("harsh", "extreme failure rates, as a stress test"),
        ("none", "nothing fails"),
    ];

    /// Returns the profile of that name.
    pub fn by_name(name: &str) -> Option<Self> {
        Some(match name {
            "homelab" => Self::homelab(),
            "datacenter" => Self::datacenter(),
            "harsh" => Self::harsh(),
            "none" => Self::none(),
            _ => return None,
        })
    }

    /// Returns true if anything fails by these rates in a cluster with so many shared zones.
    pub const fn any(&self, zones: usize) -> bool {
        self.crashes.is_some()
            || self.machines.is_some()
            || self.disks.is_some()
            || self.reboots.is_some()
            || self.isolations.is_some()
            || self.splits.is_some()
            || (self.zones.is_some() && zones > 0)
    }

    /// The profile without failures.
    pub fn none() -> Self {
        Self {
            name: "none".to_owned(),
            crashes: None,
            machines: None,
            disks: None,
            reboots: None,
            isolations: None,
            splits: None,
            zones: None,
        }
    }

    /// A few machines at home.
    ///
    /// Published: disks, Backblaze, Drive Stats for 2024 (1.57 % a year). Zones, U.S. Energy Information
    /// Administration, 2018-11-30: one power interruption a year and customer, about two hours, without major events.
    /// Assumed, because nobody publishes numbers for machines at home: a crash or a hang every two months, with ten
    /// minutes until the restart; a broken machine every five years, with three days until the part arrives; monthly
    /// updates, three minutes a machine; two pulled or broken links a year and machine, and one between two rooms, five
    /// minutes each.
    pub fn homelab() -> Self {
        Self {
            name: "homelab".to_owned(),
            crashes: Some(failing(60 * DAY, 10 * MINUTE)),
            machines: Some(failing(5 * YEAR, 3 * DAY)),
            disks: Some(Wearing {
                afr: 0.0157,
                mttr: 3 * DAY,
            }),
            reboots: Some(Rolling {
                every: 30 * DAY,
                downtime: 3 * MINUTE,
            }),
            isolations: Some(happening(2.0, 5 * MINUTE)),
            splits: Some(happening(1.0, 5 * MINUTE)),
            zones: Some(happening(1.0, 2 * HOUR)),
        }
    }

    /// Servers in racks.
    ///
    /// Published: J. Dean's typical first year of a cluster of 1,800 servers (Google I/O and Data-Intensive Computing
    /// Symposium, 2008): 1,000 failures of single machines, that is one in 1.8 years; 20 failures of racks of 40 to 80
    /// machines, 1 to 6 hours each, that is 0.44 to 0.89 a year and rack; 4 network maintenances that cost connections
    /// for half an hour. Disks: Backblaze, Drive Stats for 2024 (1.57 % a year). Gill et al. (SIGCOMM 2011): 5 % of
    /// top-of-rack switches fail in a year. Ford et al. (OSDI 2010): most of the downtime of machines is planned
    /// reboots, and most failures are short. Assumed, for want of published numbers: a short failure takes five minutes
    /// and happens three times a year and machine; reboots are monthly; a machine or a disk is replaced within half a
    /// day.
    pub fn datacenter() -> Self {
        Self {
            name: "datacenter".to_owned(),
            crashes: Some(failing(YEAR / 3, 5 * MINUTE)),
            machines: Some(failing(YEAR * 18 / 10, 12 * HOUR)),
            disks: Some(Wearing {
                afr: 0.0157,
                mttr: 12 * HOUR,
            }),
            reboots: Some(Rolling {
                every: 30 * DAY,
                downtime: 5 * MINUTE,
            }),
            isolations: Some(happening(0.05, HOUR)),
            splits: Some(happening(4.0, 30 * MINUTE)),
            zones: Some(happening(0.67, 3 * HOUR)),
        }
    }

    /// Far too many failures of every kind. It has no source: it shows how a topology behaves when much fails at once.
    pub fn harsh() -> Self {
        Self {
            name: "harsh".to_owned(),
            crashes: Some(failing(5 * DAY, 15 * MINUTE)),
            machines: Some(failing(60 * DAY, 2 * DAY)),
            disks: Some(Wearing {
                afr: 0.2,
                mttr: 2 * DAY,
            }),
            reboots: Some(Rolling {
                every: 7 * DAY,
                downtime: 5 * MINUTE,
            }),
            isolations: Some(happening(26.0, 10 * MINUTE)),
            splits: Some(happening(12.0, 30 * MINUTE)),
            zones: Some(happening(6.0, 4 * HOUR)),
        }
    }

    /// Checks that so many machines can be rebooted one after the other within a round.
    ///
    /// # Errors
    /// [`FaultsError`] names the longest downtime of each.
    pub fn check_for(&self, nodes: usize) -> Result<(), FaultsError> {
        let Some(Rolling { every, downtime }) = self.reboots else {
            return Ok(());
        };
        let share_ms = every.as_millis() / nodes.max(1) as u128;
        if downtime.as_millis() < share_ms {
            return Ok(());
        }
        let share = share_ms as f64 / 1e3;
        Err(FaultsError {
            kind: "reboots",
            field: "downtime",
            given: format!("{} s", downtime.as_secs_f64()),
            wanted: format!(
                "it must be less than {share} s, since {nodes} nodes are rebooted one after the other in `every`"
            ),
        })
    }

    /// Checks the rates for any number of nodes; [`Faults::check_for`] checks them for a given one.
    ///
    /// # Errors
    /// [`FaultsError`] names the first number that is out of range.
    pub fn check(&self) -> Result<(), FaultsError> {
        let is = |kind, field, fine: bool, given: String, wanted: &str| match fine {
            true => Ok(()),
            false => Err(FaultsError {
                kind,
                field,
                given,
                wanted: wanted.to_owned(),
            }),
        };
        let long = |duration: Duration| format!("{} s", duration.as_secs_f64());
        let between = |kind, field, given: Duration| {
            let fine = (BETWEEN_MIN..=DURATION_MAX).contains(&given);
            is(kind, field, fine, long(given), "it must be from 1m to 100y")
        };
        let away = |kind, field, given: Duration| {
            let fine = (Duration::from_millis(1)..=DURATION_MAX).contains(&given);
            is(kind, field, fine, long(given), "it must be from 1ms to 100y")
        };
        let rate = |kind, field, given: f64| {
            let fine = given > 0.0 && given <= PER_YEAR_MAX;
            is(
                kind,
                field,
                fine,
                given.to_string(),
                "it must be above 0, and at most 100000; write `null` for a kind that does not happen",
            )
        };
        for (kind, failing) in [("crashes", self.crashes), ("machines", self.machines)] {
            if let Some(Failing { mtbf, mttr }) = failing {
                between(kind, "mtbf", mtbf)?;
                away(kind, "mttr", mttr)?;
            }
        }
        if let Some(Wearing { afr, mttr }) = self.disks {
            rate("disks", "afr", afr)?;
            away("disks", "mttr", mttr)?;
        }
        if let Some(Rolling { every, downtime }) = self.reboots {
            between("reboots", "every", every)?;
            away("reboots", "downtime", downtime)?;
            let wanted = "it must be at most half of `every`";
            is("reboots", "downtime", downtime * 2 <= every, long(downtime), wanted)?;
        }
        let passing = [
            ("isolations", self.isolations),
            ("splits", self.splits),
            ("zones", self.zones),
        ];
        for (kind, happening) in passing {
            if let Some(Happening { per_year, duration }) = happening {
                rate(kind, "perYear", per_year)?;
                away(kind, "duration", duration)?;
            }
        }
        Ok(())
    }
}

const fn failing(mtbf: Duration, mttr: Duration) -> Failing {
    Failing { mtbf, mttr }
}

const fn happening(per_year: f64, duration: Duration) -> Happening {
    Happening { per_year, duration }
}

fn to_ms<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(milliseconds(*duration))
}

/// Parses a duration in the syntax of declarations: `150ms`, `2h`, `7d`, `3y`.
fn from_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(deserializer)?;
    humantime::parse_duration(&text).map_err(|_| {
        de::Error::custom(format!(
            "`{text}` is not a duration: write a number and a unit, e.g. 10m, 3d, 2y"
        ))
    })
}
