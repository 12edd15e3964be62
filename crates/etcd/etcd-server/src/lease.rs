//! The Lease service. The protocol counts in seconds, the keyspace in milliseconds.
//!
//! The leader answers a keep-alive from memory, as in etcd, and commits it shortly after. A new leader restarts the TTL of
//! every lease.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use revoada_core::keyspace::{KeyspaceOperation, KeyspaceOutcome, KeyspaceView, LeaseId, OperationAnswer, Revision};
use revoada_core::limits::{ETCD_KEEP_ALIVE_HEADERS_MS_MAX, ETCD_KEEP_ALIVES_IN_FLIGHT_MAX, LEASE_TTL_MS_MAX};
use revoada_etcd_proto::etcdserverpb::lease_server::Lease;
use revoada_etcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use revoada_store::{Consistency, KeyspaceError};
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::auth::{EtcdCredentials, NeededPermission};
use crate::{EtcdFace, alarm, keys, mismatched, refusal, refused};

/// The TTL that is reported for a lease that does not exist.
const NOT_THERE: i64 = -1;

/// A lease that was granted.
pub(super) struct EtcdLeaseGrant {
    /// The revision of the keyspace.
    pub revision: Revision,
    /// The lease's id.
    pub id: LeaseId,
    /// The granted TTL, which may be longer than the requested one.
    pub ttl_s: i64,
}

impl EtcdFace {
    /// Grants a lease with a TTL in seconds; with `id` 0 this node chooses the id.
    pub(super) async fn grant(&self, id: i64, ttl_s: i64) -> Result<EtcdLeaseGrant, Status> {
        let ttl_s = ttl_s.max(self.options.lease_ttl_s_min);
        let ttl_ms = (ttl_s as u64).saturating_mul(1_000);
        if ttl_ms > LEASE_TTL_MS_MAX {
            return Err(refusal::LEASE_TOO_LONG.into());
        }
        loop {
            let drawn = match id {
                // The protocol's ids are signed, and clients print them as such.
                0 => (self.draw()? & (i64::MAX as u64)).max(1),
                id => id as u64,
            };
            let operation = KeyspaceOperation::LeaseGrant {
                id: drawn,
                ttl_ms,
                now_ms: 0,
            };
            match self.keyspace.execute(operation).await {
                Ok(outcome) => {
                    return Ok(EtcdLeaseGrant {
                        revision: outcome.revision,
                        id: drawn,
                        ttl_s,
                    });
                }
                Err(KeyspaceError::Refused(taken))
                    if id == 0 && taken.kind() == revoada_core::error::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(refused(error)),
            }
        }
    }

    /// Returns the permissions for the keys of a lease, as far as this node knows the keys.
    pub(super) fn lease_needs(&self, id: LeaseId, writes: bool) -> Vec<NeededPermission> {
        self.at_hand(|view| lease_needs(view, id, writes))
    }

    /// Renews a lease. Checks the caller each time, because a stream can outlive a token or a permission.
    async fn keep_alive(&self, credentials: &EtcdCredentials, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        let caller = self.caller_with(credentials).await?;
        caller.require_user()?;
        if caller.is_judged() {
            caller.may(&self.lease_needs(id as u64, true))?;
        }
        let renewed = match self.keyspace.renew_at_once(id as u64) {
            Some(renewed) => Ok(renewed),
            None => {
                let (id, now_ms) = (id as u64, 0);
                // Boxed, because it would enlarge the future of every keep-alive.
                Box::pin(self.execute(KeyspaceOperation::LeaseKeepAlive { id, now_ms })).await
            }
        };
        match renewed {
            Ok(KeyspaceOutcome {
                revision,
                answer: OperationAnswer::Lease { ttl_ms, .. },
                ..
            }) => Ok(LeaseKeepAliveResponse {
                header: self.header(revision),
                id,
                ttl: (ttl_ms / 1_000) as i64,
            }),
            Ok(other) => Err(mismatched(&other.answer)),
            // An expired lease is reported by a TTL of 0, and the stream continues.
            Err(status) if status.code() == Code::NotFound => Ok(LeaseKeepAliveResponse {
                header: self.header_now(),
                id,
                ttl: 0,
            }),
            Err(status) => Err(status),
        }
    }
}

/// Returns the permissions for the keys that a lease has in a view.
fn lease_needs(view: &KeyspaceView, id: LeaseId, writes: bool) -> Vec<NeededPermission> {
    let keys = view.lease_keys(id).into_iter().flatten();
    keys.filter(|key| key.first() == Some(&keys::SPACE))
        .map(|key| NeededPermission {
            writes,
            key: Bytes::copy_from_slice(&key[1..]),
            end: Bytes::new(),
        })
        .collect()
}

#[tonic::async_trait]
impl Lease for EtcdFace {
    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> Result<Response<LeaseGrantResponse>, Status> {
        let caller = self.caller_with(&EtcdCredentials::of(&request)).await?;
        caller.require_user()?;
        self.room_for(&caller, alarm::LEASE_BYTES).await?;
        let request = request.into_inner();
        let EtcdLeaseGrant {
            revision,
            id,
            ttl_s: ttl,
        } = self.grant(request.id, request.ttl).await?;
        Ok(Response::new(LeaseGrantResponse {
            header: self.header(revision),
            id: id as i64,
            ttl,
            error: String::new(),
        }))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let id = request.get_ref().id as u64;
        let caller = self.caller(&request).await?;
        caller.may_change()?;
        caller.may(&self.lease_needs(id, true))?;
        let revision = self.execute(KeyspaceOperation::LeaseRevoke { id }).await?.revision;
        Ok(Response::new(LeaseRevokeResponse {
            header: self.header(revision),
        }))
    }

    type LeaseKeepAliveStream = Pin<Box<dyn Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let stream = Arc::new((self.clone(), EtcdCredentials::of(&request)));
        // One stream renews all leases of a client. Several renewals run at once; the responses stay in order.
        let answers = request
            .into_inner()
            .map(move |asked| {
                let stream = stream.clone();
                async move {
                    let (face, credentials) = &*stream;
                    face.keep_alive(credentials, asked?.id).await
                }
            })
            .buffered(ETCD_KEEP_ALIVES_IN_FLIGHT_MAX)
            .take_until(self.stopping());
        // The headers leave with the first response, as in etcd: a write of their own costs both sides as much as the
        // renewal. A client that waits for them before it sends anything gets them after the time limit.
        let mut answers = Box::pin(answers.peekable());
        let limit = Duration::from_millis(ETCD_KEEP_ALIVE_HEADERS_MS_MAX);
        drop(timeout(limit, answers.as_mut().peek()).await);
        Ok(Response::new(answers))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let caller = self.caller(&request).await?;
        caller.require_user()?;
        let request = request.into_inner();
        let id = request.id as u64;
        self.keyspace.settle_renewals(id).await;
        let view = self.view(Consistency::Linearizable).await?;
        if request.keys {
            caller.may(&self.lease_needs(id, false))?;
        }
        let header = self.header(view.revision());
        let Some(lease) = view.lease(id) else {
            return Ok(Response::new(LeaseTimeToLiveResponse {
                header,
                id: request.id,
                ttl: NOT_THERE,
                ..LeaseTimeToLiveResponse::default()
            }));
        };
        // Until a new leader has first checked the leases, their expiry times are from the old leader's clock. So the
        // rest is at most the lease's own TTL.
        let left_ms = lease
            .expires_at_ms
            .saturating_sub(self.keyspace.time_ms())
            .min(lease.ttl_ms);
        let keys = match view.lease_keys(id) {
            Some(attached) if request.keys => attached
                .filter(|key| key.first() == Some(&keys::SPACE))
                .map(|key| Bytes::copy_from_slice(&key[1..]))
                .collect(),
            _ => Vec::new(),
        };
        Ok(Response::new(LeaseTimeToLiveResponse {
            header,
            id: request.id,
            ttl: (left_ms / 1_000) as i64,
            granted_ttl: (lease.ttl_ms / 1_000) as i64,
            keys,
        }))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        let caller = self.caller(&request).await?;
        caller.require_user()?;
        let view = self.view(Consistency::Linearizable).await?;
        // Without the permission to read a key a caller may not list its lease either (etcd: `checkLeaseLeases`).
        if caller.is_judged() && caller.may_administer().is_err() {
            for lease in view.leases() {
                caller.may(&lease_needs(&view, lease.id, false))?;
            }
        }
        let leases = view.leases().map(|lease| LeaseStatus { id: lease.id as i64 });
        Ok(Response::new(LeaseLeasesResponse {
            header: self.header(view.revision()),
            leases: leases.collect(),
        }))
    }
}
