//! Values that a node reuses for a minute: tokens, hashes, and upstream's decisions.
//!
//! Each of them can be had again, so a full table drops its oldest. Rejected: a task that sweeps, which would wake an idle node.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::UpstreamCredentials;
use super::limits::{RECENT_TIME, RECENT_VALUES_MAX};

/// The key of a value: a hash of its subject and its caller, which stays in memory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallerKey([u8; 32]);

impl CallerKey {
    pub fn of(subject: &str, credentials: Option<&UpstreamCredentials>) -> Self {
        let pair = credentials.map(UpstreamCredentials::pair).unwrap_or_default();
        Self(blake3::keyed_hash(blake3::hash(subject.as_bytes()).as_bytes(), pair.as_bytes()).into())
    }
}

/// A bounded table of values that expire.
pub(super) struct RecentValues<V>(Mutex<BTreeMap<CallerKey, (Instant, V)>>);

impl<V> Default for RecentValues<V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<V: Clone> RecentValues<V> {
    pub fn get(&self, key: CallerKey) -> Option<V> {
        let values = self.0.lock();
        let (since, value) = values.get(&key)?;
        (since.elapsed() < RECENT_TIME).then(|| value.clone())
    }

    pub fn put(&self, key: CallerKey, value: V) {
        let mut values = self.0.lock();
        values.retain(|_, (since, _)| since.elapsed() < RECENT_TIME);
        values.insert(key, (Instant::now(), value));
        if values.len() > RECENT_VALUES_MAX {
            let oldest = values.iter().min_by_key(|(_, (since, _))| *since);
            let oldest = oldest.map_or(key, |(key, _)| *key);
            values.remove(&oldest);
        }
    }

    pub fn remove(&self, key: CallerKey) {
        self.0.lock().remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_value_goes_when_it_is_old_or_the_table_is_full() {
        let values = RecentValues::default();
        let key = |number: usize| CallerKey::of(&number.to_string(), None);
        for number in 0..=RECENT_VALUES_MAX {
            values.put(key(number), number);
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        assert_eq!((values.get(key(0)), values.get(key(1))), (None, Some(1)));
        tokio::time::advance(RECENT_TIME).await;
        assert_eq!(values.get(key(RECENT_VALUES_MAX)), None);
    }
}
