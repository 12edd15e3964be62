//! The KV service: ranges, puts, deletions, transactions, compaction.

use prost::Message;
use revoada_core::keyspace::{KeyspaceOperation, OpResult, OperationAnswer, Revision, Txn, TxnOp};
use revoada_etcd_proto::etcdserverpb::kv_server::Kv;
use revoada_etcd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use revoada_store::{Consistency, KeyspaceError, TxnOutcome};
use tonic::{Request, Response, Status};

use crate::auth::{EtcdCaller, EtcdCredentials, NeededPermission};
use crate::txn::{ConvertedRequest, ResponseShape};
use crate::{EtcdFace, learner, mismatched, refusal, refused, txn, version_of};

impl EtcdFace {
    /// Executes one operation as a transaction, and returns the revision after it.
    async fn one(
        &self,
        credentials: &EtcdCredentials,
        caller: EtcdCaller,
        needs: &[NeededPermission],
        op: TxnOp,
    ) -> Result<(Revision, OpResult), Status> {
        let TxnOutcome { revision, mut answer } =
            self.txn_as(credentials, caller, needs, Txn::always(vec![op])).await?;
        match answer.results.pop() {
            Some(result) => Ok((revision, result)),
            None => Err(mismatched(&OperationAnswer::Txn(answer))),
        }
    }

    /// Identifies the caller of a change, and refuses a request that is too large.
    async fn caller_of_change<T: Message>(
        &self,
        request: &Request<T>,
    ) -> Result<(EtcdCredentials, EtcdCaller), Status> {
        self.is_of_allowed_size(request)?;
        let credentials = EtcdCredentials::of(request);
        let caller = self.caller_with(&credentials).await?;
        Ok((credentials, caller))
    }

    fn is_of_allowed_size<T: Message>(&self, request: &Request<T>) -> Result<(), Status> {
        match request.get_ref().encoded_len() > self.options.request_bytes_max {
            true => Err(refusal::TOO_LARGE.into()),
            false => Ok(()),
        }
    }
}

/// Returns the consistency that a read asks for.
pub(super) const fn consistency(serializable: bool) -> Consistency {
    if serializable {
        Consistency::Stale
    } else {
        Consistency::Linearizable
    }
}

#[tonic::async_trait]
impl Kv for EtcdFace {
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let credentials = EtcdCredentials::of(&request);
        let request = request.into_inner();
        if !request.serializable && self.group.is_asked_learner() {
            return Err(learner::refusal());
        }
        let ConvertedRequest { op: query, shape } = txn::range(&request)?;
        let view = self.view(consistency(request.serializable)).await?;
        // The state that answers has the users that judge, so no node shows entries by permissions of another time.
        let caller = self.caller_in(&view, &credentials)?;
        if caller.is_judged() {
            caller.may(&[txn::range_needs(&request)])?;
        }
        let answer = view.range(&query).map_err(super::refusal::unreadable)?;
        Ok(Response::new(txn::range_answered(
            self.header(answer.revision),
            answer,
            &shape,
        )))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let (credentials, caller) = self.caller_of_change(&request).await?;
        let request = request.into_inner();
        let mut needs = Vec::new();
        if caller.is_judged() {
            needs = txn::put_needs(&request);
            // A client that attaches a key to a lease also decides about the other keys of that lease.
            needs.extend(self.lease_needs(request.lease as u64, true));
        }
        let bytes = txn::put_bytes(&request);
        let ConvertedRequest { op, shape } = txn::put(request)?;
        self.room_for(&caller, bytes).await?;
        let (revision, result) = self.one(&credentials, caller, &needs, op).await?;
        match (result, shape) {
            (OpResult::Put { previous, .. }, ResponseShape::Put { key }) => Ok(Response::new(PutResponse {
                header: self.header(revision),
                prev_kv: previous.map(|previous| version_of(key, previous)),
            })),
            (result, _) => Err(Status::internal(format!("a put was answered by {result:?}"))),
        }
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let (credentials, caller) = self.caller_of_change(&request).await?;
        caller.may_change()?;
        let op = txn::delete(request.get_ref())?;
        let needs = txn::delete_needs(request.get_ref());
        let (revision, result) = self.one(&credentials, caller, &needs, op).await?;
        match result {
            OpResult::Deleted { count, previous } => {
                Ok(Response::new(txn::deleted(self.header(revision), count, previous)))
            }
            result => Err(Status::internal(format!("a deletion was answered by {result:?}"))),
        }
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        self.is_of_allowed_size(&request)?;
        let credentials = EtcdCredentials::of(&request);
        let caller = match txn::only_stale_reads(request.get_ref()) {
            true => self.caller_at_hand(&request)?,
            false => self.caller_with(&credentials).await?,
        };
        let request = request.into_inner();
        let stale = txn::may_be_stale(&request);
        let mut needs = Vec::new();
        if caller.is_judged() {
            needs = txn::txn_needs(&request);
            for lease in txn::leases(&request) {
                needs.extend(self.lease_needs(lease, true));
            }
        }
        let bytes = txn::txn_bytes(&request);
        let ConvertedRequest { op: txn, shape } = txn::txn(request, self.options.txn_ops_max)?;
        let TxnOutcome { revision, answer } = if txn::only_reads(&txn) {
            caller.may(&needs)?;
            // It changes nothing, so execute it on a copy, which is free, instead of through the log.
            let mut view = self.view(consistency(stale)).await?;
            if caller.is_judged() {
                // The view may hold a revocation, and values from after it, that this node lacked a moment ago.
                self.caller_in(&view, &credentials)?.may(&needs)?;
            }
            let refusal = |error| refused(KeyspaceError::Refused(error));
            let outcome = view.apply(KeyspaceOperation::Txn(txn)).map_err(refusal)?;
            match outcome.answer {
                OperationAnswer::Txn(answer) => TxnOutcome {
                    revision: outcome.revision,
                    answer,
                },
                other => return Err(mismatched(&other)),
            }
        } else {
            self.room_for(&caller, bytes).await?;
            self.txn_as(&credentials, caller, &needs, txn).await?
        };
        Ok(Response::new(txn::answered(
            self.header(revision),
            revision,
            answer,
            &shape,
        )))
    }

    /// `physical` is always true: compacted revisions are deleted before the response.
    async fn compact(&self, request: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        let caller = self.caller(&request).await?;
        caller.may_administer()?;
        caller.may_change()?;
        let revision = u64::try_from(request.into_inner().revision).unwrap_or(0);
        let revision = self.execute(KeyspaceOperation::Compact { revision }).await?.revision;
        Ok(Response::new(CompactionResponse {
            header: self.header(revision),
        }))
    }
}
