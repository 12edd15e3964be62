//! Client for the etcd calls that mirroring and copying need.

use std::error::Error;
use std::fmt;

use bytes::Bytes;
use futures::{Stream, stream};
use hyper::header::HeaderValue;
use revoada_core::error::ErrorKind;
use revoada_etcd_proto::database::SNAPSHOT_FORMAT;
use revoada_etcd_proto::etcdserverpb as pb;
use revoada_etcd_proto::etcdserverpb::auth_client::AuthClient;
use revoada_etcd_proto::etcdserverpb::cluster_client::ClusterClient;
use revoada_etcd_proto::etcdserverpb::kv_client::KvClient;
use revoada_etcd_proto::etcdserverpb::lease_client::LeaseClient;
use revoada_etcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use revoada_etcd_proto::etcdserverpb::watch_client::WatchClient;
use revoada_etcd_proto::mvccpb::KeyValue;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};

use super::connect::EtcdChannel;

/// End of a range without a limit: all keys from its start.
const NO_END: &[u8] = b"\0";

/// Error of a call. Its source is the source of the gRPC status, because the status' own text repeats this one.
#[derive(Debug)]
pub struct EtcdCallError(Status);

impl fmt::Display for EtcdCallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.message())
    }
}

impl Error for EtcdCallError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source()
    }
}

impl From<Status> for EtcdCallError {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

impl EtcdCallError {
    /// Returns the kind of condition.
    pub fn kind(&self) -> ErrorKind {
        match self.0.code() {
            Code::OutOfRange => ErrorKind::Compacted,
            Code::Unimplemented => ErrorKind::Unsupported,
            Code::ResourceExhausted => ErrorKind::Exhausted,
            Code::PermissionDenied | Code::Unauthenticated => ErrorKind::Denied,
            Code::InvalidArgument | Code::FailedPrecondition
                if self.0.message().contains("auth") || is_about_token(self.0.message()) =>
            {
                ErrorKind::Denied
            }
            Code::InvalidArgument => ErrorKind::Invalid,
            Code::NotFound => ErrorKind::NotFound,
            _ => ErrorKind::Unavailable,
        }
    }
}

impl EtcdCallError {
    /// Returns true if the requested revision does not exist yet.
    pub(super) fn is_about_future(&self) -> bool {
        self.0.message().contains("future revision")
    }
}

/// Returns true if etcd refuses the token, and a new login may help.
pub(super) fn is_about_token(message: &str) -> bool {
    let refusals = [
        "invalid auth token",
        "revision of auth store is old",
        "user name is empty",
    ];
    refusals.iter().any(|refusal| message.contains(refusal))
}

/// Precondition of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyCondition {
    /// The key was last written at this revision; 0 means that it does not exist.
    WrittenAt(Bytes, i64),
    /// The key has this value.
    Has(Bytes, Bytes),
}

/// Change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyChange {
    /// Set the value and the lease.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// ID of the lease, 0 for none.
        lease: i64,
    },
    /// Delete the key.
    Delete {
        /// The key.
        key: Bytes,
    },
}

/// Client for one member.
#[derive(Clone)]
pub struct EtcdClient {
    kv: KvClient<EtcdChannel>,
    lease: LeaseClient<EtcdChannel>,
    auth: AuthClient<EtcdChannel>,
    channel: EtcdChannel,
}

/// A snapshot that is being received.
pub struct EtcdSnapshotDownload(Streaming<pb::SnapshotResponse>);

impl EtcdSnapshotDownload {
    /// Returns the next part of the file; none after the last.
    ///
    /// # Errors
    /// Returns the error of the server, or of the connection.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, EtcdCallError> {
        Ok(self.0.message().await?.map(|part| part.blob))
    }
}

/// One page of a range.
#[derive(Debug, Clone, Default)]
pub struct EtcdRangePage {
    /// Pairs in the order of keys.
    pub kvs: Vec<KeyValue>,
    /// More pairs follow.
    pub more: bool,
    /// Number of pairs from the first one of this page to the end of the range.
    pub count: u64,
    /// Newest revision.
    pub revision: i64,
    /// ID of the cluster.
    pub cluster_id: u64,
}

/// A lease with its TTL, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTime {
    /// ID of the lease.
    pub id: i64,
    /// TTL that was granted.
    pub granted_s: i64,
    /// Remaining TTL.
    pub left_s: i64,
}

impl EtcdClient {
    /// Returns a client that uses this connection.
    pub fn new(channel: EtcdChannel) -> Self {
        let origin = channel.origin();
        let kv = KvClient::with_origin(channel.clone(), origin.clone());
        Self {
            kv: kv
                .max_decoding_message_size(usize::MAX)
                .max_encoding_message_size(usize::MAX),
            lease: LeaseClient::with_origin(channel.clone(), origin.clone()),
            auth: AuthClient::with_origin(channel.clone(), origin),
            channel,
        }
    }

    /// Logs in, and returns a client with the user's token.
    ///
    /// # Errors
    /// Fails if the name or the password is wrong, or etcd does not answer.
    pub async fn logged_in(&mut self, name: &str, password: &str) -> Result<Self, EtcdCallError> {
        let token = self.token(name, password).await?;
        Ok(self.with_token(token))
    }

    /// Logs in, and returns the token, which is valid until etcd refuses it.
    ///
    /// # Errors
    /// As [`Self::logged_in`].
    pub(super) async fn token(&mut self, name: &str, password: &str) -> Result<HeaderValue, EtcdCallError> {
        let request = pb::AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let token = self.auth.authenticate(request).await?.into_inner().token;
        let mut token: HeaderValue = token
            .parse()
            .map_err(|_| Status::internal("the token is not a valid header value"))?;
        token.set_sensitive(true);
        Ok(token)
    }

    /// Returns the same client with this token.
    pub(super) fn with_token(&self, token: HeaderValue) -> Self {
        let mut channel = self.channel.clone();
        channel.token = Some(token);
        Self::new(channel)
    }

    /// Returns true if the connection has ended.
    pub(super) fn is_closed(&self) -> bool {
        self.channel.is_closed()
    }

    /// Returns the version of this member.
    ///
    /// # Errors
    /// Returns the error of etcd.
    pub(super) async fn version(&self) -> Result<String, EtcdCallError> {
        let mut maintenance = MaintenanceClient::with_origin(self.channel.clone(), self.channel.origin());
        let status = maintenance.status(pb::StatusRequest::default()).await?;
        Ok(status.into_inner().version)
    }

    /// Begins to read a snapshot in etcd's format from a revoada; a version that does not know the format sends its own.
    ///
    /// # Errors
    /// Returns the error of the server.
    pub async fn snapshot(&self) -> Result<EtcdSnapshotDownload, EtcdCallError> {
        let mut maintenance = MaintenanceClient::with_origin(self.channel.clone(), self.channel.origin());
        let mut request = Request::new(pb::SnapshotRequest {});
        let format = MetadataValue::from_static("etcd");
        request.metadata_mut().insert(SNAPSHOT_FORMAT, format);
        Ok(EtcdSnapshotDownload(maintenance.snapshot(request).await?.into_inner()))
    }

    /// Returns the number of voting members, without learners.
    ///
    /// # Errors
    /// Returns the error of etcd, also if this user may not list the members.
    pub(super) async fn voters(&self) -> Result<usize, EtcdCallError> {
        let mut cluster = ClusterClient::with_origin(self.channel.clone(), self.channel.origin());
        // The view of this member is enough, and available even without a leader.
        let listed = cluster
            .member_list(pb::MemberListRequest { linearizable: false })
            .await?;
        let members = listed.into_inner().members;
        Ok(members.iter().filter(|member| !member.is_learner).count())
    }

    /// Runs a transaction; fails at once if this member has no leader.
    ///
    /// # Errors
    /// Returns the error of etcd, or of the connection.
    pub(super) async fn transact(&mut self, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        Ok(self.kv.txn(with_leader(txn)).await?.into_inner())
    }

    /// Opens a watch, which ends if this member loses its leader; `requests` creates it, and may ask for progress.
    ///
    /// # Errors
    /// Returns the error of etcd.
    pub(super) async fn watch(
        &self,
        requests: impl Stream<Item = pb::WatchRequest> + Send + 'static,
    ) -> Result<Streaming<pb::WatchResponse>, EtcdCallError> {
        let watch = WatchClient::with_origin(self.channel.clone(), self.channel.origin());
        let mut watch = watch.max_decoding_message_size(usize::MAX);
        Ok(watch.watch(with_leader(requests)).await?.into_inner())
    }

    /// Reads the pairs from `from` up to but without `end` (to the last if it is empty), at most `limit` (0 for all),
    /// at `revision` (0 for the newest).
    ///
    /// # Errors
    /// Returns the error of etcd; `OutOfRange` if the revision was compacted.
    pub async fn page(
        &mut self,
        from: &[u8],
        end: &[u8],
        limit: i64,
        revision: i64,
    ) -> Result<EtcdRangePage, EtcdCallError> {
        let from = if from.is_empty() { NO_END } else { from };
        let end = if end.is_empty() { NO_END } else { end };
        self.range(pb::RangeRequest {
            key: Bytes::copy_from_slice(from),
            range_end: Bytes::copy_from_slice(end),
            limit,
            revision,
            ..pb::RangeRequest::default()
        })
        .await
    }

    /// Returns the number of keys, and the newest revision.
    ///
    /// # Errors
    /// As [`Self::page`].
    pub async fn count(&mut self) -> Result<EtcdRangePage, EtcdCallError> {
        self.range(pb::RangeRequest {
            key: Bytes::from_static(NO_END),
            range_end: Bytes::from_static(NO_END),
            count_only: true,
            ..pb::RangeRequest::default()
        })
        .await
    }

    /// Reads one key at a revision, 0 for the newest.
    ///
    /// # Errors
    /// As [`Self::page`].
    pub async fn get(&mut self, key: &[u8], revision: i64) -> Result<Option<KeyValue>, EtcdCallError> {
        let page = self.range(pb::RangeRequest {
            key: Bytes::copy_from_slice(key),
            revision,
            ..pb::RangeRequest::default()
        });
        Ok(page.await?.kvs.pop())
    }

    pub(super) async fn range(&mut self, request: pb::RangeRequest) -> Result<EtcdRangePage, EtcdCallError> {
        let answer = self.kv.range(request).await?.into_inner();
        let header = answer.header.unwrap_or_default();
        Ok(EtcdRangePage {
            kvs: answer.kvs,
            more: answer.more,
            count: u64::try_from(answer.count).unwrap_or_default(),
            revision: header.revision,
            cluster_id: header.cluster_id,
        })
    }

    /// Makes all changes if all conditions hold, or none. Returns true if they held.
    ///
    /// # Errors
    /// Returns the error of etcd.
    pub async fn change(&mut self, conditions: &[KeyCondition], changes: &[KeyChange]) -> Result<bool, EtcdCallError> {
        let txn = pb::TxnRequest {
            compare: conditions.iter().map(compare).collect(),
            success: changes.iter().map(request).collect(),
            failure: Vec::new(),
        };
        Ok(self.kv.txn(txn).await?.into_inner().succeeded)
    }

    /// Returns all leases with their TTLs, without those that expire meanwhile.
    ///
    /// # Errors
    /// Returns the error of etcd.
    pub async fn leases(&mut self) -> Result<Vec<LeaseTime>, EtcdCallError> {
        let listed = self.lease.lease_leases(pb::LeaseLeasesRequest::default()).await?;
        let mut leases = Vec::new();
        for listed in listed.into_inner().leases {
            let request = pb::LeaseTimeToLiveRequest {
                id: listed.id,
                keys: false,
            };
            let answer = match self.lease.lease_time_to_live(request).await {
                Ok(answer) => answer.into_inner(),
                Err(status) if status.code() == Code::NotFound => continue,
                Err(status) => return Err(status.into()),
            };
            if answer.ttl > 0 {
                leases.push(LeaseTime {
                    id: answer.id,
                    granted_s: answer.granted_ttl,
                    left_s: answer.ttl,
                });
            }
        }
        Ok(leases)
    }

    /// Grants a lease, or restarts the TTL of an existing one.
    ///
    /// # Errors
    /// Returns the error of etcd.
    pub async fn hold_lease(&mut self, id: i64, granted_s: i64) -> Result<(), EtcdCallError> {
        let renewals = stream::once(std::future::ready(pb::LeaseKeepAliveRequest { id }));
        let mut renewed = self.lease.lease_keep_alive(renewals).await?.into_inner();
        if renewed.message().await?.is_some_and(|renewed| renewed.ttl > 0) {
            return Ok(());
        }
        let request = pb::LeaseGrantRequest { ttl: granted_s, id };
        match self.lease.lease_grant(request).await {
            // Another client has just granted it.
            Err(status) if status.message().contains("lease already exists") => Ok(()),
            granted => Ok(granted.map(drop)?),
        }
    }

    /// Returns the names of users and roles, and the state of authentication.
    ///
    /// # Errors
    /// Returns the error of etcd.
    pub async fn users(&mut self) -> Result<EtcdAuthSummary, EtcdCallError> {
        let is_enabled = match self.auth.auth_status(pb::AuthStatusRequest::default()).await {
            // etcd 3.4 lacks this call.
            Err(status) if status.code() == Code::Unimplemented => false,
            answer => answer?.into_inner().enabled,
        };
        let users = self.auth.user_list(pb::AuthUserListRequest::default()).await?;
        let roles = self.auth.role_list(pb::AuthRoleListRequest::default()).await?;
        Ok(EtcdAuthSummary {
            users: users.into_inner().users,
            roles: roles.into_inner().roles,
            is_enabled,
        })
    }
}

/// The users and roles of an etcd.
#[derive(Debug, Clone)]
pub struct EtcdAuthSummary {
    /// The names of the users.
    pub users: Vec<String>,
    /// The names of the roles.
    pub roles: Vec<String>,
    /// Authentication is enabled; false if etcd is too old to report it.
    pub is_enabled: bool,
}

/// Returns a request that a member without a leader refuses at once instead of queuing it.
fn with_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    metadata.insert("hasleader", MetadataValue::from_static("true"));
    request
}

fn compare(condition: &KeyCondition) -> pb::Compare {
    use pb::compare::{CompareResult, CompareTarget, TargetUnion};
    let (key, target, union) = match condition {
        KeyCondition::WrittenAt(key, revision) => (key, CompareTarget::Mod, TargetUnion::ModRevision(*revision)),
        KeyCondition::Has(key, value) => (key, CompareTarget::Value, TargetUnion::Value(value.clone())),
    };
    pb::Compare {
        result: CompareResult::Equal as i32,
        target: target as i32,
        key: key.clone(),
        target_union: Some(union),
        ..pb::Compare::default()
    }
}

fn request(change: &KeyChange) -> pb::RequestOp {
    use pb::request_op::Request;
    let request = match change.clone() {
        KeyChange::Put { key, value, lease } => Request::RequestPut(pb::PutRequest {
            key,
            value,
            lease,
            ..pb::PutRequest::default()
        }),
        KeyChange::Delete { key } => Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key,
            ..pb::DeleteRangeRequest::default()
        }),
    };
    pb::RequestOp { request: Some(request) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_etcd_says_is_said_once() {
        let error = EtcdCallError::from(Status::invalid_argument("etcdserver: user name is empty"));
        assert_eq!(error.to_string(), "etcdserver: user name is empty");
        assert!(error.source().is_none());
    }
}
