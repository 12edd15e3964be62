//! File names of backups, which sort by time: `CLUSTER-IDENTITY.WRITER.TIME.rREVISION.snap`.

use std::time::SystemTime;

use revoada_attest::Digest;
use revoada_core::keyspace::Revision;
use revoada_core::limits::BACKUP_LABEL_BYTES_MAX;
use revoada_core::timestamp::Timestamp;

/// Suffix of an unfinished backup.
pub(super) const PART: &str = ".part";
/// Suffix of a finished backup.
const WHOLE: &str = ".snap";
/// Number of hexadecimal digits of the cluster's identity in a name.
const IDENTITY_DIGITS: usize = 8;

/// Time and revision of a backup: the parts in which the names of one writer's backups differ.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupName {
    taken_s: u64,
    revision: Revision,
}

/// Returns the common beginning of the names of one writer's backups of one cluster.
pub(super) fn prefix(cluster: &str, identity: &Digest, writer: &str) -> String {
    let identity = identity.to_string();
    let identity = identity.get(..IDENTITY_DIGITS).unwrap_or_default();
    // The labels of such names are often equal, and their writers would delete each other's backups.
    let is_mangled = !writer.is_ascii() || writer.len() > BACKUP_LABEL_BYTES_MAX;
    let mark = is_mangled.then(|| {
        format!(
            "-{:.IDENTITY_DIGITS$}",
            blake3::hash(writer.as_bytes()).to_hex().as_str()
        )
    });
    format!(
        "{}-{identity}.{}{}.",
        label(cluster),
        label(writer),
        mark.unwrap_or_default()
    )
}

/// Replaces all characters that have a meaning to a file system, a shell or [`BackupName::parse`].
fn label(name: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let label: String = name.chars().map(plain).take(BACKUP_LABEL_BYTES_MAX).collect();
    if label.is_empty() { "unnamed".to_owned() } else { label }
}

impl BackupName {
    /// The name of a backup that was taken at `now_ms`, in milliseconds since 1970.
    pub fn new(now_ms: u64, revision: Revision) -> Self {
        Self {
            taken_s: now_ms / 1_000,
            revision,
        }
    }

    /// Time of the backup, in milliseconds since 1970.
    pub fn taken_ms(&self) -> u64 {
        self.taken_s.saturating_mul(1_000)
    }

    /// Revision of the keyspace in the backup.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    pub(super) fn render(&self, prefix: &str) -> String {
        let taken = Timestamp::from_s(self.taken_s).rfc3339_seconds();
        let taken = taken.replace(['-', ':'], "");
        format!("{prefix}{taken}.r{}{WHOLE}", self.revision)
    }

    /// Parses the name of a file of this writer; none for all other files.
    pub(super) fn parse(name: &str, prefix: &str) -> Option<Self> {
        let (taken, revision) = name.strip_prefix(prefix)?.strip_suffix(WHOLE)?.split_once(".r")?;
        // Only the rendered form is accepted: 20261201T133000Z.
        let (date, time) = taken.split_once('T')?;
        let (year, rest) = date.split_at_checked(4)?;
        let (month, day) = rest.split_at_checked(2)?;
        let (hour, rest) = time.split_at_checked(2)?;
        let (minute, second) = rest.split_at_checked(2)?;
        let taken = format!("{year}-{month}-{day}T{hour}:{minute}:{second}");
        let taken = humantime::parse_rfc3339(&taken).ok()?;
        let parsed = Self {
            taken_s: taken.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs(),
            revision: revision.parse().ok()?,
        };
        (parsed.render(prefix) == name).then_some(parsed)
    }
}
