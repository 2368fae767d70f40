//! Exports the local copy to Kotlin and Swift. The documentation comments appear in both languages.
//!
//! Every call that may wait for the disk is `async`, and runs on a thread of this library, because
//! UniFFI polls futures on the caller's thread, which may be the main thread.

mod bucket;
mod callbacks;
mod copy;
mod error;
mod key_ring;
mod partition;
mod records;

use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};

use error::{CopyError, Result};

uniffi::setup_scaffolding!("troupe");

/// Runs `work` on a pool of threads, which end when they are idle.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    static POOL: LazyLock<Result<Runtime>> = LazyLock::new(|| {
        let pool = Builder::new_current_thread()
            .thread_name("troupe-call")
            .build();
        pool.map_err(CopyError::other)
    });
    let pool = POOL.as_ref().map_err(CopyError::clone)?;
    pool.spawn_blocking(work).await.map_err(CopyError::other)?
}

/// Runs `work` to its end in a runtime of its own, so that none of its sockets is open afterwards.
async fn in_runtime<T: Send + 'static>(
    work: impl Future<Output = troupe_local_copy::Result<T>> + Send + 'static,
) -> Result<T> {
    blocking(|| {
        let runtime = Builder::new_current_thread().enable_all().build();
        Ok(runtime.map_err(CopyError::other)?.block_on(work)?)
    })
    .await
}
