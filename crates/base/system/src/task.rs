//! Blocking work within a task.

use tokio::task::JoinError;

/// Runs blocking work on a thread for that. A panic of the work becomes the caller's.
///
/// Never returns if the runtime shuts down before the work begins: the caller's task ends with the runtime.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await;
    match done.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_of_blocking_work_becomes_the_callers() {
        let caller = tokio::spawn(blocking(|| std::panic::panic_any(7_u8)));
        let failed: Result<(), JoinError> = caller.await;
        assert_eq!(failed.unwrap_err().into_panic().downcast_ref(), Some(&7_u8));
    }
}
