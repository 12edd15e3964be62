//! A user of the guestbook on a machine of its own, who adds entries all the time and records which ones were acknowledged.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use test_machines::{Machine, wait_until};

/// Calls the guestbook at the floating address.
const CURL: &str =
    "curl -sf --cacert /mnt/shared/ca.pem --resolve guestbook.internal:443:10.98.0.100 https://guestbook.internal";
/// Number of entries that show that the guestbook works.
const ENTRIES_AWAITED: usize = 10;
/// Time limit for those.
const OUTAGE_LIMIT: Duration = Duration::from_secs(300);

pub struct GuestbookWriter<'a> {
    machine: &'a dyn Machine,
}

struct AcknowledgedEntry {
    text: String,
    /// Time of the answer, in seconds since 1970.
    at_s: f64,
}

impl<'a> GuestbookWriter<'a> {
    /// Starts writing, until the machine is switched off. `authority` is the certificate of the CA.
    pub fn start(machine: &'a dyn Machine, authority: &str) -> Result<Self> {
        fs::write(machine.shared().join("ca.pem"), authority).context("cannot write a certificate")?;
        let script = format!(
            "for number in $(seq 100000); do
               if {CURL} -m 2 -o /dev/null -d entry-$number; then echo entry-$number $(date +%s.%N); fi
               sleep 0.2
             done >/mnt/shared/acknowledged"
        );
        fs::write(machine.shared().join("writer.sh"), script).context("cannot write a script")?;
        machine.does(&["systemd-run", "sh", "/mnt/shared/writer.sh"], "")?;
        Ok(Self { machine })
    }

    fn acknowledged(&self) -> Vec<AcknowledgedEntry> {
        let record = fs::read_to_string(self.machine.shared().join("acknowledged")).unwrap_or_default();
        let entry = |line: &str| {
            let (text, at_s) = line.strip_suffix('\n')?.split_once(' ')?;
            Some(AcknowledgedEntry {
                text: text.to_owned(),
                at_s: at_s.parse().ok()?,
            })
        };
        record.split_inclusive('\n').filter_map(entry).collect()
    }

    /// Waits until further entries are acknowledged. Returns the number of all of them.
    pub fn wait_for_more(&self) -> Result<usize> {
        let wanted = self.acknowledged().len() + ENTRIES_AWAITED;
        wait_until("the guestbook accepts entries", OUTAGE_LIMIT, || {
            let count = self.acknowledged().len();
            ensure!(count >= wanted, "{count} of {wanted} are acknowledged");
            Ok(wanted)
        })
    }

    /// Returns the longest time between two acknowledgements since the first `count`.
    pub fn longest_outage_after(&self, count: usize) -> Result<Duration> {
        let entries = self.acknowledged();
        let gaps = entries
            .windows(2)
            .skip(count - 1)
            .map(|pair| pair[1].at_s - pair[0].at_s);
        Ok(Duration::try_from_secs_f64(gaps.fold(0.0, f64::max))?)
    }

    /// Checks that the guestbook has every acknowledged entry, and returns their number.
    pub fn check_rows(&self) -> Result<usize> {
        let acknowledged = self.acknowledged();
        let page = self.machine.does(&["sh", "-c", &format!("{CURL} -m 60")], "")?;
        let rows: BTreeSet<&str> = page.lines().collect();
        let texts = acknowledged.iter().map(|entry| entry.text.as_str());
        let lost: Vec<&str> = texts.filter(|text| !rows.contains(text)).collect();
        ensure!(lost.is_empty(), "acknowledged entries are lost: {lost:?}");
        Ok(acknowledged.len())
    }
}
