//! Runs blocking work outside the actors' threads, on a new thread for each call.
//!
//! Tokio's blocking pool panics if the operating system cannot start the pool's first thread, which
//! can happen at any time under a memory or thread limit. This module returns an error instead.

use crate::lock;
use crate::process;
use std::io;
use std::sync::{Arc, Mutex};
use std::thread;
use tokio::sync::oneshot;

/// The reason why a blocking task returned no result.
#[derive(Debug, thiserror::Error)]
pub enum BlockingError {
    /// The operating system could not start a thread, so the task did not run.
    #[error("cannot start a thread, so nothing was done; try again: {0}")]
    NoThread(#[from] io::Error),
    #[error("a background task panicked: see the log")]
    Panicked,
}

/// Runs `work` on a new thread and returns its result. In the simulator, `work` runs on the calling
/// thread.
pub async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BlockingError> {
    // A real thread would finish at a nondeterministic time, so a seed could not reproduce the run.
    if process::is_simulated() {
        return Ok(work());
    }

    let (done, result) = oneshot::channel();
    // The caller may have stopped waiting.
    let run = move || _ = done.send(work());
    thread::Builder::new()
        .name("blocking".to_owned())
        .spawn(run)?;
    result.await.map_err(|_| BlockingError::Panicked)
}

/// Runs `work` on a new thread, or on the calling thread if no thread can be started. Use this for
/// work that must finish before the node exits.
///
/// # Errors
/// [`BlockingError::Panicked`] if `work` panicked on the new thread.
pub async fn run_or_inline<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BlockingError> {
    let kept = Arc::new(Mutex::new(Some(work)));
    let take = |kept: &Mutex<Option<_>>| lock(kept).take();
    let given = Arc::clone(&kept);
    match run(move || take(&given).map(|work| work())).await {
        Ok(result) => result.ok_or(BlockingError::Panicked),
        Err(BlockingError::NoThread(_)) => take(&kept)
            .map(|work| work())
            .ok_or(BlockingError::Panicked),
        Err(BlockingError::Panicked) => Err(BlockingError::Panicked),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_job_returns_its_result_unless_it_panics() {
        assert_eq!(run(|| 7).await.ok(), Some(7));
        assert_eq!(run_or_inline(|| 7).await.ok(), Some(7));
        assert!(matches!(
            run(|| panic!("on purpose")).await,
            Err::<(), _>(BlockingError::Panicked)
        ));
    }
}
