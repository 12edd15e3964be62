//! Bodies that end when their caller loses a permission.

use std::io;

use axum::body::Body;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use revoada_store::StoreError;
use revoada_store::access::AuthenticatedCaller;

use crate::permission::{NomadPermission, require_all};

/// Resolves as soon as the caller lacks one of the permissions, or its credential is revoked.
pub(crate) fn permission_lost(
    caller: &AuthenticatedCaller,
    needed: Vec<NomadPermission>,
) -> BoxFuture<'static, StoreError> {
    let caller = caller.clone();
    Box::pin(async move { caller.lost(|standing| require_all(standing, &needed)).await })
}

/// Returns `body` until `lost` resolves. It then fails, so that nobody takes a part for the whole.
pub(crate) fn until_lost(body: Body, lost: BoxFuture<'static, StoreError>) -> Body {
    let open = (body.into_data_stream(), lost);
    Body::from_stream(stream::try_unfold(open, |(mut chunks, mut lost)| async {
        let chunk = tokio::select! {
            biased;
            error = &mut lost => return Err(io::Error::other(error)),
            chunk = chunks.next() => chunk.transpose().map_err(io::Error::other)?,
        };
        Ok(chunk.map(|chunk| (chunk, (chunks, lost))))
    }))
}
