//! Watches that end with the permission behind them.

use std::task::Poll;

use futures::{FutureExt as _, StreamExt as _, stream};

use super::ResourceRange;
use crate::access::caller::AuthenticatedCaller;
use crate::watch::WatchStream;

/// Leaves out the events that the caller may not see, and ends with an error when it may no longer watch the range.
pub(super) fn guard(events: WatchStream, caller: AuthenticatedCaller, range: ResourceRange) -> WatchStream {
    if caller.credential().is_none() {
        return events;
    }
    let (watcher, watched) = (caller.clone(), range.clone());
    let mut lost = async move { watcher.lost(|standing| watched.check(standing)).await }.boxed();
    let mut events = Some(events);
    Box::pin(stream::poll_fn(move |context| {
        let Some(open) = &mut events else {
            return Poll::Ready(None);
        };
        let error = match lost.poll_unpin(context) {
            Poll::Ready(error) => error,
            Poll::Pending => loop {
                let event = match std::task::ready!(open.poll_next_unpin(context)) {
                    Some(Ok(event)) => event,
                    end => return Poll::Ready(end),
                };
                // This node applied a revocation before any later event, so none of those gets through.
                let standing = match caller
                    .standing_at_hand()
                    .and_then(|now| range.check(&now).map(|()| now))
                {
                    Ok(standing) => standing,
                    Err(error) => break error,
                };
                if event
                    .object()
                    .is_none_or(|got| range.shows(&standing, &got.resource.reference))
                {
                    return Poll::Ready(Some(Ok(event)));
                }
            },
        };
        events = None;
        Poll::Ready(Some(Err(error)))
    }))
}
