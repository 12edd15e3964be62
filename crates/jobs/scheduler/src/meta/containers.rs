//! The values of the entries that say how a node runs a task's container.

use super::values::TRUE;

/// A Pod's `emptyDir` with the medium `Memory`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryVolume {
    /// Its name in the Pod.
    pub name: String,
    /// Its size limit; 0 for none.
    pub size_bytes: u64,
}

impl MemoryVolume {
    pub(super) fn read(text: &str) -> Self {
        let (name, size) = text.split_once(':').unwrap_or((text, ""));
        Self {
            name: name.to_owned(),
            size_bytes: size.parse().unwrap_or(0),
        }
    }

    pub(super) fn text(&self) -> String {
        format!("{}:{}", self.name, self.size_bytes)
    }
}

/// The timing of an image's `HEALTHCHECK`. As in Docker, 0 stands for a value that is not set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct ImageCheckTiming {
    /// Time between two runs.
    pub interval_ns: u64,
    /// Time limit of one.
    pub timeout_ns: u64,
    /// Time after the container's start in which failures do not count.
    pub start_period_ns: u64,
    /// The number of failures in a row that make the container unhealthy.
    pub retries: u64,
}

impl ImageCheckTiming {
    /// Takes the values that are not set from `other`.
    pub fn or(self, other: Self) -> Self {
        let either = |own: u64, other: u64| if own == 0 { other } else { own };
        Self {
            interval_ns: either(self.interval_ns, other.interval_ns),
            timeout_ns: either(self.timeout_ns, other.timeout_ns),
            start_period_ns: either(self.start_period_ns, other.start_period_ns),
            retries: either(self.retries, other.retries),
        }
    }

    pub(super) fn read(text: &str) -> Self {
        let number = |name: &str| {
            let value = text
                .split(',')
                .find_map(|item| item.strip_prefix(name)?.strip_prefix('='));
            value.and_then(|value| value.parse::<u64>().ok()).unwrap_or(0)
        };
        Self {
            interval_ns: number("interval"),
            timeout_ns: number("timeout"),
            start_period_ns: number("start_period"),
            retries: number("retries"),
        }
    }

    pub(super) fn text(self) -> String {
        let all = [
            ("interval", self.interval_ns),
            ("timeout", self.timeout_ns),
            ("start_period", self.start_period_ns),
            ("retries", self.retries),
        ];
        let set = all.into_iter().filter(|(_, value)| *value > 0);
        let items = Vec::from_iter(set.map(|(name, value)| format!("{name}={value}")));
        if items.is_empty() {
            TRUE.to_owned()
        } else {
            items.join(",")
        }
    }
}
