//! Converts requests to operations of the keyspace, and their results to responses.
//!
//! Some parts of a request, such as a sort order other than by key, are applied to the keyspace's result. So the
//! response needs them too: they are its [`ResponseShape`].

use std::cmp::Ordering;

use bytes::Bytes;
use revoada_core::keyspace::{
    Compare, CompareRelation, CompareTarget, KeyEntry, KeyRange, OpResult, RangeAnswer, RangeQuery, Revision, Txn,
    TxnAnswer, TxnOp,
};
use revoada_etcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget as Target, TargetUnion};
use revoada_etcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use revoada_etcd_proto::etcdserverpb::request_op::Request;
use revoada_etcd_proto::etcdserverpb::response_op::Response;
use revoada_etcd_proto::etcdserverpb::{
    self as pb, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, ResponseHeader, ResponseOp, TxnRequest,
};
use tonic::Status;

use crate::alarm::PUT_BYTES;
use crate::auth::{self, NeededPermission};
use crate::{key_value, keys, refusal, version_of};

/// Returns the permission for a range request.
pub fn range_needs(request: &RangeRequest) -> NeededPermission {
    auth::read(&request.key, &request.range_end)
}

/// Returns the permissions for a put.
pub fn put_needs(request: &PutRequest) -> Vec<NeededPermission> {
    let mut needs = vec![auth::write(&request.key, &Bytes::new())];
    if request.prev_kv {
        needs.push(auth::read(&request.key, &Bytes::new()));
    }
    needs
}

/// Returns the permissions for a deletion.
pub fn delete_needs(request: &DeleteRangeRequest) -> Vec<NeededPermission> {
    let mut needs = vec![auth::write(&request.key, &request.range_end)];
    if request.prev_kv {
        needs.push(auth::read(&request.key, &request.range_end));
    }
    needs
}

/// Returns the permissions for both branches of a transaction.
pub fn txn_needs(request: &TxnRequest) -> Vec<NeededPermission> {
    let compares = request
        .compare
        .iter()
        .map(|compare| auth::read(&compare.key, &compare.range_end));
    let ops = request.success.iter().chain(&request.failure);
    let of_ops = ops.flat_map(|op| match &op.request {
        Some(Request::RequestRange(range)) => vec![range_needs(range)],
        Some(Request::RequestPut(put)) => put_needs(put),
        Some(Request::RequestDeleteRange(delete)) => delete_needs(delete),
        Some(Request::RequestTxn(nested)) => txn_needs(nested),
        None => Vec::new(),
    });
    compares.chain(of_ops).collect()
}

/// Returns the leases to which puts in either branch of a transaction attach keys.
pub fn leases(request: &TxnRequest) -> Vec<u64> {
    let ops = request.success.iter().chain(&request.failure);
    let of_ops = ops.flat_map(|op| match &op.request {
        Some(Request::RequestPut(put)) => vec![put.lease as u64],
        Some(Request::RequestTxn(nested)) => leases(nested),
        _ => Vec::new(),
    });
    of_ops.filter(|lease| *lease != 0).collect()
}

/// Returns the size of a put for the quota, in bytes (etcd: `costPut`).
pub fn put_size(key: &[u8], value: &[u8]) -> u64 {
    PUT_BYTES + (key.len() + value.len()) as u64
}

/// Returns the size of a put request for the quota, in bytes.
pub fn put_bytes(request: &PutRequest) -> u64 {
    put_size(&request.key, &request.value)
}

/// Returns the size of a transaction for the quota, in bytes: that of its larger branch (etcd: `costTxn`).
pub fn txn_bytes(request: &TxnRequest) -> u64 {
    let bytes = |ops: &[RequestOp]| -> u64 {
        let of_op = |op: &RequestOp| match &op.request {
            Some(Request::RequestPut(put)) => put_bytes(put),
            Some(Request::RequestTxn(nested)) => txn_bytes(nested),
            _ => 0,
        };
        ops.iter().map(of_op).sum()
    };
    bytes(&request.success).max(bytes(&request.failure))
}

/// The parts of a request that shape its response.
pub enum ResponseShape {
    Range(RangeShape),
    Put {
        key: Bytes,
    },
    Delete,
    Txn {
        then: Vec<ResponseShape>,
        otherwise: Vec<ResponseShape>,
    },
}

/// Order, limit and content of the entries in a range response.
pub struct RangeShape {
    /// The sort order; none for the keyspace's own: by key, ascending.
    sort: Option<(SortTarget, SortOrder)>,
    /// The limit, if it applies after sorting and so was not passed to the keyspace; 0 for none.
    limit: usize,
    /// The values were only needed for sorting, and are removed from the response.
    strip_values: bool,
}

/// Converts a revision of the protocol, in which negative numbers mean 0.
fn revision(number: i64) -> Revision {
    u64::try_from(number).unwrap_or(0)
}

/// Refuses an empty key.
pub fn require_key(key: &[u8]) -> Result<(), refusal::EtcdApiError> {
    match key {
        [] => Err(refusal::EMPTY_KEY),
        _ => Ok(()),
    }
}

/// A request in the keyspace's terms.
pub struct ConvertedRequest<O, S = ResponseShape> {
    /// The part that the keyspace executes.
    pub op: O,
    /// The part that applies to the keyspace's result.
    pub shape: S,
}

/// Checks a range request and converts it.
pub fn range(request: &RangeRequest) -> Result<ConvertedRequest<RangeQuery, RangeShape>, Status> {
    require_key(&request.key)?;
    let (Ok(order), Ok(target)) = (
        SortOrder::try_from(request.sort_order),
        SortTarget::try_from(request.sort_target),
    ) else {
        return Err(refusal::INVALID_SORT.into());
    };
    // Results come sorted by key, ascending. Another target without an order is ascending, as in etcd.
    let sort = match (target, order) {
        (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => None,
        (target, SortOrder::None) => Some((target, SortOrder::Ascend)),
        other => Some(other),
    };
    let limit = u64::try_from(request.limit).unwrap_or(0);
    let by_value = matches!(sort, Some((SortTarget::Value, _)));
    let query = RangeQuery {
        range: keys::range(&request.key, &request.range_end),
        revision: (request.revision > 0).then_some(revision(request.revision)),
        limit: if sort.is_some() { 0 } else { limit },
        after: None,
        keys_only: request.keys_only && !by_value,
        count_only: request.count_only,
        min_mod_revision: revision(request.min_mod_revision),
        max_mod_revision: revision(request.max_mod_revision),
        min_create_revision: revision(request.min_create_revision),
        max_create_revision: revision(request.max_create_revision),
    };
    let shape = RangeShape {
        limit: if sort.is_some() {
            usize::try_from(limit).unwrap_or(usize::MAX)
        } else {
            0
        },
        sort,
        strip_values: request.keys_only && by_value,
    };
    Ok(ConvertedRequest { op: query, shape })
}

/// Checks a put and converts it.
pub fn put(request: PutRequest) -> Result<ConvertedRequest<TxnOp>, Status> {
    require_key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(refusal::VALUE_PROVIDED.into());
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(refusal::LEASE_PROVIDED.into());
    }
    let op = TxnOp::Put {
        key: keys::stored(&request.key),
        // Copied, because a slice would keep the request's whole buffer alive.
        value: Bytes::copy_from_slice(&request.value),
        lease: request.lease as u64,
        keep_value: request.ignore_value,
        keep_lease: request.ignore_lease,
        same_prefix_bytes: 0,
        previous: request.prev_kv,
    };
    let shape = ResponseShape::Put { key: request.key };
    Ok(ConvertedRequest { op, shape })
}

/// Checks a deletion and converts it.
pub fn delete(request: &DeleteRangeRequest) -> Result<TxnOp, Status> {
    require_key(&request.key)?;
    Ok(TxnOp::Delete {
        range: keys::range(&request.key, &request.range_end),
        previous: request.prev_kv,
    })
}

/// Checks a transaction and converts it. Each of its lists has at most `ops_max` items, and those of nested
/// transactions share what the outer lists leave (etcd: `checkTxnRequest`).
pub fn txn(request: TxnRequest, ops_max: usize) -> Result<ConvertedRequest<Txn>, Status> {
    let longest = request
        .compare
        .len()
        .max(request.success.len())
        .max(request.failure.len());
    if longest > ops_max {
        return Err(refusal::TOO_MANY_OPS.into());
    }
    let left = ops_max - longest;
    let compares = request.compare.into_iter().map(compare).collect::<Result<_, _>>()?;
    let (then, then_shapes) = ops(request.success, left)?;
    let (otherwise, otherwise_shapes) = ops(request.failure, left)?;
    let txn = Txn {
        compares,
        then,
        otherwise,
    };
    let shape = ResponseShape::Txn {
        then: then_shapes,
        otherwise: otherwise_shapes,
    };
    Ok(ConvertedRequest { op: txn, shape })
}

fn ops(requests: Vec<RequestOp>, ops_max: usize) -> Result<(Vec<TxnOp>, Vec<ResponseShape>), Status> {
    let mut ops = Vec::with_capacity(requests.len());
    let mut shapes = Vec::with_capacity(requests.len());
    for request in requests {
        // etcd's error for an operation without a kind (`checkRequestOp`).
        let (op, shape) = match request.request.ok_or(refusal::KEY_NOT_FOUND)? {
            Request::RequestRange(request) => {
                let ConvertedRequest { op, shape } = range(&request)?;
                (TxnOp::Range(op), ResponseShape::Range(shape))
            }
            Request::RequestPut(request) => put(request).map(|put| (put.op, put.shape))?,
            Request::RequestDeleteRange(request) => (delete(&request)?, ResponseShape::Delete),
            Request::RequestTxn(request) => {
                let nested = txn(request, ops_max)?;
                (TxnOp::Txn(Box::new(nested.op)), nested.shape)
            }
        };
        ops.push(op);
        shapes.push(shape);
    }
    Ok((ops, shapes))
}

fn compare(compare: pb::Compare) -> Result<Compare, Status> {
    require_key(&compare.key)?;
    let range = keys::range(&compare.key, &compare.range_end);
    let relation = match compare.result() {
        CompareResult::Equal => CompareRelation::Equal,
        CompareResult::NotEqual => CompareRelation::NotEqual,
        CompareResult::Greater => CompareRelation::Greater,
        CompareResult::Less => CompareRelation::Less,
    };
    // The target decides. A value of another type counts as the target's zero value (etcd: `applyCompare`).
    let given = compare.target_union.as_ref();
    let (relation, target) = match compare.target() {
        Target::Version => numbered(
            relation,
            CompareTarget::VersionNumber,
            match given {
                Some(TargetUnion::Version(number)) => *number,
                _ => 0,
            },
        ),
        Target::Create => numbered(
            relation,
            CompareTarget::Create,
            match given {
                Some(TargetUnion::CreateRevision(number)) => *number,
                _ => 0,
            },
        ),
        Target::Mod => numbered(
            relation,
            CompareTarget::Mod,
            match given {
                Some(TargetUnion::ModRevision(number)) => *number,
                _ => 0,
            },
        ),
        Target::Value => {
            let value = match given {
                Some(TargetUnion::Value(value)) => Bytes::copy_from_slice(value),
                _ => Bytes::new(),
            };
            (relation, CompareTarget::Value(value))
        }
        Target::Lease => match given {
            // All numbers are valid lease ids, including negative ones.
            Some(TargetUnion::Lease(lease))
                if matches!(relation, CompareRelation::Equal | CompareRelation::NotEqual) =>
            {
                (relation, CompareTarget::Lease(*lease as u64))
            }
            Some(TargetUnion::Lease(lease)) => numbered(relation, CompareTarget::Lease, *lease),
            _ => (relation, CompareTarget::Lease(0)),
        },
    };
    Ok(Compare {
        range,
        target,
        relation,
    })
}

/// Converts a comparison with a number. The protocol's numbers are signed, the keyspace's are not: every stored number
/// is greater than a negative one, and different from it.
fn numbered(
    relation: CompareRelation,
    target: fn(u64) -> CompareTarget,
    number: i64,
) -> (CompareRelation, CompareTarget) {
    match (u64::try_from(number), relation) {
        (Ok(number), relation) => (relation, target(number)),
        (Err(_), CompareRelation::Greater | CompareRelation::NotEqual) => (CompareRelation::NotEqual, target(u64::MAX)),
        (Err(_), CompareRelation::Less | CompareRelation::Equal) => (CompareRelation::Equal, target(u64::MAX)),
    }
}

/// True if neither branch of a transaction can change anything.
pub fn only_reads(txn: &Txn) -> bool {
    txn.then.iter().chain(&txn.otherwise).all(|op| match op {
        TxnOp::Range(_) => true,
        TxnOp::Txn(nested) => only_reads(nested),
        TxnOp::Put { .. } | TxnOp::Delete { .. } => false,
    })
}

/// True if a request only has reads that may be stale, so that a node answers it from its own state.
pub fn only_stale_reads(request: &TxnRequest) -> bool {
    let ops = request.success.iter().chain(&request.failure);
    ops.map(|op| &op.request).all(|op| match op {
        Some(Request::RequestRange(range)) => range.serializable,
        Some(Request::RequestTxn(nested)) => only_stale_reads(nested),
        _ => false,
    })
}

/// True if every read in a request may be stale. Then the whole transaction may be.
pub fn may_be_stale(request: &TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| match &op.request {
            Some(Request::RequestRange(range)) => range.serializable,
            Some(Request::RequestTxn(nested)) => may_be_stale(nested),
            _ => true,
        })
}

/// Builds the response of a transaction. Only the outermost has the full `header`; nested ones have the revision.
pub fn answered(
    header: Option<ResponseHeader>,
    after: Revision,
    answer: TxnAnswer,
    shape: &ResponseShape,
) -> pb::TxnResponse {
    let none = Vec::new();
    let shapes = match shape {
        ResponseShape::Txn { then, .. } if answer.succeeded => then,
        ResponseShape::Txn { otherwise, .. } => otherwise,
        _ => &none,
    };
    let responses = answer
        .results
        .into_iter()
        .zip(shapes)
        .map(|(result, shape)| ResponseOp {
            response: response(after, result, shape),
        });
    pb::TxnResponse {
        header,
        succeeded: answer.succeeded,
        responses: responses.collect(),
    }
}

fn response(after: Revision, result: OpResult, shape: &ResponseShape) -> Option<Response> {
    let header = |revision: Revision| {
        Some(ResponseHeader {
            revision: revision as i64,
            ..ResponseHeader::default()
        })
    };
    Some(match (result, shape) {
        (OpResult::Range(answer), ResponseShape::Range(shape)) => {
            Response::ResponseRange(range_answered(header(answer.revision), answer, shape))
        }
        (OpResult::Put { previous, .. }, ResponseShape::Put { key }) => Response::ResponsePut(PutResponse {
            header: header(after),
            prev_kv: previous.map(|previous| version_of(key.clone(), previous)),
        }),
        (OpResult::Deleted { count, previous }, ResponseShape::Delete) => {
            Response::ResponseDeleteRange(deleted(header(after), count, previous))
        }
        (OpResult::Txn(nested), shape) => Response::ResponseTxn(answered(header(after), after, nested, shape)),
        (result, _) => {
            tracing::error!(?result, "the keyspace returned an unexpected response");
            return None;
        }
    })
}

/// Builds the response of a deletion.
pub fn deleted(header: Option<ResponseHeader>, count: u64, previous: Vec<KeyEntry>) -> DeleteRangeResponse {
    DeleteRangeResponse {
        header,
        deleted: count as i64,
        prev_kvs: previous.into_iter().map(key_value).collect(),
    }
}

/// Builds the response of a range request.
pub fn range_answered(header: Option<ResponseHeader>, answer: RangeAnswer, shape: &RangeShape) -> RangeResponse {
    let RangeAnswer {
        mut entries,
        mut more,
        count,
        ..
    } = answer;
    if let Some((target, order)) = shape.sort {
        entries.sort_by(|left, right| {
            let ascending = by(target, left, right);
            if order == SortOrder::Descend {
                ascending.reverse()
            } else {
                ascending
            }
        });
        if shape.limit > 0 && entries.len() > shape.limit {
            entries.truncate(shape.limit);
            more = true;
        }
    }
    let mut kvs: Vec<_> = entries.into_iter().map(key_value).collect();
    if shape.strip_values {
        for kv in &mut kvs {
            kv.value = Bytes::new();
        }
    }
    RangeResponse {
        header,
        kvs,
        more,
        count: count as i64,
    }
}

fn by(target: SortTarget, left: &KeyEntry, right: &KeyEntry) -> Ordering {
    let (a, b) = (&left.version, &right.version);
    match target {
        SortTarget::Key => left.key.cmp(&right.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}

/// Returns the range of a single key.
pub fn one(key: &[u8]) -> KeyRange {
    keys::range(key, &[])
}
