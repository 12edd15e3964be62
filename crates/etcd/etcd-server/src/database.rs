//! The contents of etcd's database, for snapshots that etcd's own tools restore.
//!
//! Source: etcd, `server/storage/schema` and `server/storage/mvcc/kvstore.go`, `restore`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::{io, iter};

use bytes::Bytes;
use prost::Message as _;
use revoada_core::keyspace::{KeyspaceView, RetainedWrite, Revision};
use revoada_etcd_proto::bolt::BoltWriter;
use revoada_etcd_proto::database::{RevisionKey, bucket, field};
use revoada_etcd_proto::{leasepb, mvccpb};
use revoada_store::GroupMemberState;
use serde_json::json;

use crate::auth::AuthStore;
use crate::http::API_VERSION;
use crate::{keys, version_of};

/// The sources from which a database is written.
pub struct DatabaseContents {
    /// The keys and leases.
    pub view: KeyspaceView,
    /// The users and roles, if the file may have them.
    pub users: Option<Arc<AuthStore>>,
    /// The member that writes the file. A restore replaces its numbers.
    pub standing: GroupMemberState,
}

/// A key of a bucket with its value.
type DatabasePair = (Vec<u8>, Vec<u8>);

impl DatabaseContents {
    /// Writes all buckets.
    ///
    /// # Errors
    /// Fails if the sink does.
    pub fn write(&self, bolt: &mut BoltWriter<'_>) -> io::Result<()> {
        let retained = self.view.retained(&[keys::SPACE]);
        let last = Cell::new(0);
        let writes = retained.iter().inspect(|write| last.set(write.revision)).map(pair);
        // etcd continues at the revision of the last record. If another API wrote the newest one, a deletion of no key
        // takes its place.
        let newest = self.view.revision();
        let skips = iter::once_with(|| (last.get() < newest).then(|| (revision(newest, 0, true), Vec::new())));
        bolt.bucket(bucket::KEY, writes.chain(skips.flatten()))?;

        let leases = self.view.leases().map(|lease| {
            let stored = leasepb::Lease {
                id: lease.id as i64,
                ttl: (lease.ttl_ms / 1_000).max(1) as i64,
                remaining_ttl: 0,
            };
            (lease.id.to_be_bytes(), stored.encode_to_vec())
        });
        bolt.bucket(bucket::LEASE, leases)?;
        bolt.bucket(bucket::META, self.meta())?;
        bolt.bucket(bucket::CLUSTER, [(field::CLUSTER_VERSION, API_VERSION)])?;
        for empty in [bucket::ALARM, bucket::MEMBERS, bucket::MEMBERS_REMOVED] {
            bolt.bucket(empty, iter::empty::<DatabasePair>())?;
        }
        self.write_users(bolt)
    }

    /// Returns the pairs of the bucket `meta`.
    fn meta(&self) -> BTreeMap<&'static [u8], Vec<u8>> {
        let GroupMemberState {
            member,
            term,
            applied_index,
            ..
        } = self.standing;
        let members = json!({"voters": [member], "auto_leave": false});
        let mut meta = BTreeMap::from([
            (field::CONF_STATE, members.to_string().into_bytes()),
            (field::CONSISTENT_INDEX, applied_index.to_be_bytes().into()),
            (field::STORAGE_VERSION, API_VERSION.into()),
            (field::TERM, term.to_be_bytes().into()),
        ]);
        let compacted = self.view.compacted_revision();
        if compacted > 0 {
            for name in [field::FINISHED_COMPACTION, field::SCHEDULED_COMPACTION] {
                meta.insert(name, revision(compacted, 0, false));
            }
        }
        meta
    }

    fn write_users(&self, bolt: &mut BoltWriter<'_>) -> io::Result<()> {
        let store = self.users.as_deref();
        let auth = store.map(|store| {
            let enabled = (field::AUTH_ENABLED, vec![u8::from(store.enabled)]);
            [enabled, (field::AUTH_REVISION, store.revision.to_be_bytes().into())]
        });
        bolt.bucket(bucket::AUTH, auth.into_iter().flatten())?;
        let users = store.into_iter().flat_map(AuthStore::etcd_users);
        bolt.bucket(
            bucket::AUTH_USERS,
            users.map(|user| (user.name.clone(), user.encode_to_vec())),
        )?;
        let roles = store.into_iter().flat_map(AuthStore::etcd_roles);
        bolt.bucket(
            bucket::AUTH_ROLES,
            roles.map(|role| (role.name.clone(), role.encode_to_vec())),
        )
    }
}

/// Returns the record of a change.
fn pair(write: RetainedWrite<'_>) -> DatabasePair {
    let key = Bytes::copy_from_slice(&write.key[1..]);
    let stored = match write.version {
        Some(version) => version_of(key, version.clone()),
        None => mvccpb::KeyValue {
            key,
            ..mvccpb::KeyValue::default()
        },
    };
    let place = revision(write.revision, write.sub, write.version.is_none());
    (place, stored.encode_to_vec())
}

fn revision(main: Revision, sub: u32, deletes: bool) -> Vec<u8> {
    let sub = sub.into();
    RevisionKey { main, sub, deletes }.to_bytes()
}
