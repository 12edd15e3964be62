//! The Election service: one client at a time leads under a name, with a value that the others can see.

use std::pin::Pin;

use futures::{Stream, StreamExt};
use revoada_core::keyspace::{KeyEntry, NO_LEASE, Txn, TxnOp};
use revoada_etcd_proto::v3electionpb::election_server::Election;
use revoada_etcd_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use revoada_store::{TxnOutcome, watch_keys};
use tokio::sync::mpsc;
use tonic::{Code, Request, Response, Status};

use crate::auth::{self, EtcdCredentials};
use crate::queue::{QueueHead, QueueTurn, created_at, prefix, queue_needs};
use crate::txn::{one, put_size, require_key};
use crate::{EtcdFace, key_value, keys};

/// Makes an error with etcd's text; its server gives these no code of their own.
fn refusal(text: &'static str) -> Status {
    Status::new(Code::Unknown, text)
}

const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const NO_KEY: &str = "\"leader\" field must be provided";

impl EtcdFace {
    /// Sets the value of `leader`, if it still leads and the caller has the permission.
    async fn proclaim_as(
        &self,
        credentials: &EtcdCredentials,
        leader: &LeaderKey,
        value: bytes::Bytes,
    ) -> Result<u64, Status> {
        require_key(&leader.key)?;
        let needs = [auth::write(&leader.key, &bytes::Bytes::new())];
        let bytes = put_size(&leader.key, &value);
        let txn = Txn {
            compares: vec![created_at(&leader.key, leader.rev as u64)],
            then: vec![TxnOp::Put {
                key: keys::stored(&leader.key),
                value,
                lease: leader.lease as u64,
                keep_value: false,
                keep_lease: false,
                same_prefix_bytes: 0,
                previous: false,
            }],
            otherwise: Vec::new(),
        };
        let TxnOutcome { revision, answer } = self
            .change_as(credentials, &needs, leader.lease as u64, bytes, txn)
            .await?;
        if answer.succeeded {
            Ok(revision)
        } else {
            Err(refusal(NOT_LEADER))
        }
    }

    /// Sends the leader to `leads`, and again after each change of the leader or its value.
    async fn observe(self, name: bytes::Bytes, leads: mpsc::Sender<Result<LeaderResponse, Status>>) {
        let mut sent: Option<KeyEntry> = None;
        loop {
            let QueueHead { revision, first } = match self.first_of(&name).await {
                Ok(found) => found,
                Err(status) => {
                    drop(leads.send(Err(status)).await);
                    return;
                }
            };
            if first.is_some() && first != sent {
                let answer = LeaderResponse {
                    header: self.header(revision),
                    kv: first.clone().map(key_value),
                };
                if leads.send(Ok(answer)).await.is_err() {
                    return;
                }
                sent = first;
            }
            let mut events = watch_keys(self.keyspace.clone(), keys::prefix(&prefix(&name)), revision);
            tokio::select! {
                event = events.next() => if event.is_none() { return },
                () = leads.closed() => return,
                () = self.stopping() => return,
            }
        }
    }
}

#[tonic::async_trait]
impl Election for EtcdFace {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, Status> {
        let credentials = EtcdCredentials::of(&request);
        let CampaignRequest { name, lease, value } = request.into_inner();
        let lease = self.lease_for(&credentials, &name, lease).await?;
        let QueueTurn { revision, place } = self.queue_up(&credentials, &name, lease, value.clone()).await?;
        let leader = LeaderKey {
            name,
            key: place.key,
            rev: place.created as i64,
            lease: lease as i64,
        };
        let revision = if place.was_there {
            self.proclaim_as(&credentials, &leader, value).await?
        } else {
            revision
        };
        Ok(Response::new(CampaignResponse {
            header: self.header(revision),
            leader: Some(leader),
        }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, Status> {
        let credentials = EtcdCredentials::of(&request);
        let request = request.into_inner();
        let leader = request.leader.ok_or_else(|| refusal(NO_KEY))?;
        let revision = self.proclaim_as(&credentials, &leader, request.value).await?;
        Ok(Response::new(ProclaimResponse {
            header: self.header(revision),
        }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        self.caller(&request)
            .await?
            .may(&queue_needs(&request.get_ref().name)[1..])?;
        let QueueHead { revision, first } = self.first_of(&request.into_inner().name).await?;
        let first = first.ok_or_else(|| refusal(NO_LEADER))?;
        Ok(Response::new(LeaderResponse {
            header: self.header(revision),
            kv: Some(key_value(first)),
        }))
    }

    type ObserveStream = Pin<Box<dyn Stream<Item = Result<LeaderResponse, Status>> + Send>>;

    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        self.caller(&request)
            .await?
            .may(&queue_needs(&request.get_ref().name)[1..])?;
        let (leads, seen) = mpsc::channel(1);
        tokio::spawn(Self::observe(self.clone(), request.into_inner().name, leads));
        let answers = futures::stream::unfold(
            seen,
            |mut seen| async move { seen.recv().await.map(|next| (next, seen)) },
        );
        Ok(Response::new(Box::pin(answers)))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        let credentials = EtcdCredentials::of(&request);
        let leader = request.into_inner().leader.ok_or_else(|| refusal(NO_KEY))?;
        require_key(&leader.key)?;
        let needs = [auth::write(&leader.key, &bytes::Bytes::new())];
        let txn = Txn {
            compares: vec![created_at(&leader.key, leader.rev as u64)],
            then: vec![TxnOp::delete(one(&leader.key))],
            otherwise: Vec::new(),
        };
        let revision = self.change_as(&credentials, &needs, NO_LEASE, 0, txn).await?.revision;
        Ok(Response::new(ResignResponse {
            header: self.header(revision),
        }))
    }
}
