//! Leases: keys that exist as long as a client keeps them alive.
//!
//! Each operation carries the time of the leader that accepted it, which cannot be compared with another leader's. A
//! new leader cannot know either when its predecessor last renewed a lease, so it restarts the TTL of all leases before
//! it expires any (as etcd does: server/lease/lessor.go, `Promote`).

use imbl::{OrdMap, OrdSet};

use super::entry::{LeaseId, NO_LEASE};
use super::map::MapKey;

/// The state of a lease, for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseInfo {
    /// Its id.
    pub id: LeaseId,
    /// Its TTL, in milliseconds.
    pub ttl_ms: u64,
    /// The time at which it expires unless it is kept alive, in milliseconds by the clock of the leader that granted or
    /// last renewed it.
    pub expires_at_ms: u64,
    /// Number of keys attached to it.
    pub keys: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) ttl_ms: u64,
    pub(super) expires_at_ms: u64,
    pub(super) keys: OrdSet<MapKey>,
}

/// All leases, by id and by the time at which they expire.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Leases {
    by_id: OrdMap<LeaseId, Lease>,
    by_end: OrdSet<(u64, LeaseId)>,
}

impl Leases {
    pub(super) fn new() -> Self {
        Self {
            by_id: OrdMap::new(),
            by_end: OrdSet::new(),
        }
    }

    pub(super) fn contains(&self, id: LeaseId) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.by_id.iter().map(|(id, lease)| (*id, lease))
    }

    /// Adds a lease, which must not exist yet.
    pub(super) fn insert(&mut self, id: LeaseId, ttl_ms: u64, expires_at_ms: u64) {
        self.by_end.insert((expires_at_ms, id));
        self.by_id.insert(
            id,
            Lease {
                ttl_ms,
                expires_at_ms,
                keys: OrdSet::new(),
            },
        );
    }

    /// Restarts the TTL of a lease at `now_ms`.
    pub(super) fn renew(&mut self, id: LeaseId, now_ms: u64) -> Option<&Lease> {
        let lease = self.by_id.get_mut(&id)?;
        self.by_end.remove(&(lease.expires_at_ms, id));
        lease.expires_at_ms = now_ms.saturating_add(lease.ttl_ms);
        self.by_end.insert((lease.expires_at_ms, id));
        Some(lease)
    }

    /// Restarts the TTL of all leases at `now_ms`, and returns their number.
    pub(super) fn renew_all(&mut self, now_ms: u64) -> usize {
        let ids: Vec<LeaseId> = self.by_id.keys().copied().collect();
        for id in &ids {
            self.renew(*id, now_ms);
        }
        ids.len()
    }

    pub(super) fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        let lease = self.by_id.remove(&id)?;
        self.by_end.remove(&(lease.expires_at_ms, id));
        Some(lease)
    }

    /// Returns the leases that have expired at `now_ms`, the earliest first.
    pub(super) fn over(&self, now_ms: u64) -> impl Iterator<Item = LeaseId> {
        self.by_end
            .iter()
            .take_while(move |(end, _)| *end <= now_ms)
            .map(|(_, id)| *id)
    }

    /// Attaches a key to a lease; does nothing for [`NO_LEASE`] or a lease that does not exist.
    pub(super) fn attach(&mut self, id: LeaseId, key: MapKey) {
        if id == NO_LEASE {
            return;
        }
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.keys.insert(key);
        }
    }

    /// Detaches a key, if the lease exists.
    pub(super) fn detach(&mut self, id: LeaseId, key: &MapKey) {
        if id == NO_LEASE {
            return;
        }
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.keys.remove(key);
        }
    }
}

impl Lease {
    pub(super) fn info(&self, id: LeaseId) -> LeaseInfo {
        LeaseInfo {
            id,
            ttl_ms: self.ttl_ms,
            expires_at_ms: self.expires_at_ms,
            keys: self.keys.len(),
        }
    }
}
