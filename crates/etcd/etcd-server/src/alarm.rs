//! Alarms: problems of a member that all members know, and the requests that they refuse because of them.
//!
//! NOSPACE refuses requests that need space, CORRUPT refuses every change (etcd: `applierV3Capped`,
//! `applierV3Corrupt`). An alarm stays until it is disarmed.

use std::collections::BTreeSet;
use std::sync::Arc;

use revoada_core::keyspace::{KeyspaceOperation, KeyspaceView, Revision};
use revoada_core::limits::{KEYSPACE_BYTES, KEYSPACE_ENTRY_BYTES, QUOTA_FREE_PERCENT, QUOTA_POLL};
use revoada_etcd_proto::etcdserverpb::{AlarmMember, AlarmType};
use revoada_store::KeyspaceRoom;
use serde::{Deserialize, Serialize};
use tokio::time::MissedTickBehavior;
use tonic::Status;

use crate::auth::EtcdCaller;
use crate::options::EtcdOptions;
use crate::record::KeyspaceRecord;
use crate::{EtcdFace, refusal};

/// Size of a put for the quota, besides its key and value, in bytes (etcd: `kvOverhead`).
pub const PUT_BYTES: u64 = 256;
/// Size of a lease for the quota, in bytes (etcd: `leaseOverhead`).
pub const LEASE_BYTES: u64 = 64;

/// Returns the record that stores the alarms.
pub const fn record() -> KeyspaceRecord<Alarms> {
    KeyspaceRecord::new(b"\0etcd-alarms", "the record of alarms")
}

/// The kind of an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmKind {
    /// The keyspace has reached its quota.
    NoSpace,
    /// Members hold different data.
    Corrupt,
}

impl AlarmKind {
    /// Returns its name in the protocol.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
        }
    }
}

/// The raised alarms, each with the id of its member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarms(BTreeSet<(u64, AlarmKind)>);

impl Alarms {
    /// True if any member has raised an alarm of this kind.
    pub fn any(&self, kind: AlarmKind) -> bool {
        self.0.iter().any(|(_, raised)| *raised == kind)
    }

    /// Raises an alarm.
    pub fn raise(&mut self, member: u64, kind: AlarmKind) {
        self.0.insert((member, kind));
    }

    /// Disarms an alarm. Returns false if it was not raised.
    pub fn end(&mut self, member: u64, kind: AlarmKind) -> bool {
        self.0.remove(&(member, kind))
    }

    /// Returns the alarms of one kind, or all.
    pub fn shown(&self, kind: Option<AlarmKind>) -> Vec<AlarmMember> {
        let wanted = |raised: &&(u64, AlarmKind)| kind.is_none_or(|kind| raised.1 == kind);
        self.0
            .iter()
            .filter(wanted)
            .map(|&(id, kind)| member(id, kind))
            .collect()
    }

    /// Returns the alarms as text for a member's status (etcd: the text form of the message).
    pub fn texts(&self) -> Vec<String> {
        let text = |(member, kind): &(u64, AlarmKind)| format!("memberID:{member} alarm:{} ", kind.name());
        self.0.iter().map(text).collect()
    }
}

/// Converts an alarm to the protocol's message.
pub fn member(member: u64, kind: AlarmKind) -> AlarmMember {
    let alarm = match kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    AlarmMember {
        member_id: member,
        alarm: alarm as i32,
    }
}

/// Converts the protocol's kind; `AlarmType::None` is `None`.
pub fn kind(alarm: AlarmType) -> Option<AlarmKind> {
    match alarm {
        AlarmType::None => None,
        AlarmType::Nospace => Some(AlarmKind::NoSpace),
        AlarmType::Corrupt => Some(AlarmKind::Corrupt),
    }
}

/// Returns the size of a keyspace in bytes: keys, values, history, and the overhead of each.
pub fn taken(view: &KeyspaceView) -> u64 {
    in_use(view) + view.history_bytes()
}

/// Returns the size of a keyspace's newest revision, without its history, in bytes.
pub fn in_use(view: &KeyspaceView) -> u64 {
    KEYSPACE_BYTES + view.data_bytes() + view.len() as u64 * KEYSPACE_ENTRY_BYTES
}

/// Returns the used and the allowed size of a keyspace with these options, and the alarms that are raised.
pub fn room(view: &KeyspaceView, options: &EtcdOptions) -> KeyspaceRoom {
    let alarms = record().of(view).ok().flatten();
    let any = |kind| alarms.as_ref().is_some_and(|alarms| alarms.value.any(kind));
    KeyspaceRoom {
        taken_bytes: taken(view),
        quota_bytes: options.quota_bytes,
        is_full: any(AlarmKind::NoSpace),
        is_corrupt: any(AlarmKind::Corrupt),
    }
}

impl EtcdFace {
    /// Disarms this member's alarm NOSPACE once there is room again, and on the leader also those of removed members.
    /// Until then it compacts all revisions older than the last check, because clients that compact write a key first,
    /// which is refused.
    pub(super) async fn recover(&self) {
        let Some(quota) = self.options.quota_bytes.filter(|_| self.options.recovers) else {
            return;
        };
        let mut looks = tokio::time::interval(QUOTA_POLL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut before = 0;
        loop {
            looks.tick().await;
            let (taken, revision) = self.at_hand(|view| (taken(view), view.revision()));
            let done = match self.full_of_mine() {
                // A node without the present state knows neither the alarms nor the revisions that can be compacted.
                mine if mine.is_empty() || !self.keyspace.is_current() => Ok(()),
                mine if taken < quota / 100 * QUOTA_FREE_PERCENT => self.end_no_space(&mine).await,
                _ => self.forget(before).await,
            };
            if let Err(error) = done {
                tracing::warn!(%error, "cannot free space in the full keyspace; retrying");
            }
            before = revision;
        }
    }

    /// Returns the members whose alarm NOSPACE this one has to disarm.
    fn full_of_mine(&self) -> BTreeSet<u64> {
        let alarms = self.alarms().unwrap_or_default();
        let full = alarms.0.iter().filter(|(_, kind)| *kind == AlarmKind::NoSpace);
        let mut full: BTreeSet<u64> = full.map(|(member, _)| *member).collect();
        if !full.is_empty() {
            let leads = self.group.standing().leader == Some(self.member_id);
            let members = self.group.members();
            let is_gone = |id: &u64| members.iter().all(|member| member.id != *id);
            full.retain(|id| *id == self.member_id || leads && is_gone(id));
        }
        full
    }

    async fn end_no_space(&self, members: &BTreeSet<u64>) -> Result<(), Status> {
        let end = |alarms: &mut Alarms| {
            alarms
                .0
                .retain(|(member, kind)| *kind != AlarmKind::NoSpace || !members.contains(member));
            Ok(())
        };
        self.change_record(&self.alarm_record, &|| Ok(Alarms::default()), &end)
            .await?;
        tracing::info!("the keyspace has free space again: disarmed the NOSPACE alarm");
        Ok(())
    }

    async fn forget(&self, revision: Revision) -> Result<(), Status> {
        if revision > self.at_hand(KeyspaceView::compacted_revision) {
            self.execute(KeyspaceOperation::Compact { revision }).await?;
        }
        Ok(())
    }

    /// Returns the alarms that this member knows.
    pub(super) fn alarms(&self) -> Result<Arc<Alarms>, Status> {
        let known = self.at_hand(|view| self.alarm_record.of(view))?;
        Ok(known.map(|alarms| alarms.value).unwrap_or_default())
    }

    /// Refuses a request that needs more bytes than the quota leaves, and raises the alarm NOSPACE.
    pub(super) async fn room_for(&self, caller: &EtcdCaller, bytes: u64) -> Result<(), Status> {
        caller.may_change()?;
        if bytes == 0 {
            return Ok(());
        }
        if caller.is_capped() {
            return Err(refusal::NO_SPACE.into());
        }
        let full = |quota: u64| caller.taken() + bytes >= quota;
        if self.options.quota_bytes.is_some_and(full) {
            let raise = |alarms: &mut Alarms| {
                alarms.raise(self.member_id, AlarmKind::NoSpace);
                Ok(())
            };
            self.change_record(&self.alarm_record, &|| Ok(Alarms::default()), &raise)
                .await?;
            tracing::warn!(
                taken_bytes = caller.taken(),
                quota_bytes = self.options.quota_bytes,
                "the keyspace has reached its quota: compact it, then run `etcdctl alarm disarm`"
            );
            return Err(refusal::NO_SPACE.into());
        }
        Ok(())
    }
}
