//! The Lock service: one client at a time holds a name, for as long as its lease lives.

use bytes::Bytes;
use revoada_core::keyspace::{NO_LEASE, Txn, TxnOp};
use revoada_etcd_proto::v3lockpb::lock_server::Lock;
use revoada_etcd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::{Request, Response, Status};

use crate::auth::EtcdCredentials;
use crate::queue::QueueTurn;
use crate::txn::{one, require_key};
use crate::{EtcdFace, auth};

#[tonic::async_trait]
impl Lock for EtcdFace {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let credentials = EtcdCredentials::of(&request);
        let request = request.into_inner();
        let lease = self.lease_for(&credentials, &request.name, request.lease).await?;
        let QueueTurn { revision, place } = self.queue_up(&credentials, &request.name, lease, Bytes::new()).await?;
        Ok(Response::new(LockResponse {
            header: self.header(revision),
            key: place.key,
        }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        let credentials = EtcdCredentials::of(&request);
        let key = &request.get_ref().key;
        require_key(key)?;
        let needs = [auth::write(key, &Bytes::new())];
        let txn = Txn::always(vec![TxnOp::delete(one(key))]);
        let revision = self.change_as(&credentials, &needs, NO_LEASE, 0, txn).await?.revision;
        Ok(Response::new(UnlockResponse {
            header: self.header(revision),
        }))
    }
}
