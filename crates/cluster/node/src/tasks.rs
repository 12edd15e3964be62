//! Background tasks of a node.

use tokio::task::{JoinError, JoinSet};

/// Waits until one of these tasks has panicked; for ever, if none does. Cancel-safe.
pub async fn panicked(tasks: &mut JoinSet<()>) -> JoinError {
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended
            && error.is_panic()
        {
            return error;
        }
    }
    std::future::pending().await
}
