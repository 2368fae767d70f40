//! The future types that calls return. They own their data, so they can be spawned, stored and
//! joined.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;

use crate::error::Error;

/// The future of a K2V call, which resolves to `Result<T, Error>`. Like any future, it does nothing
/// until it is awaited.
///
/// The future is `Send + 'static`, because it borrows neither the handle that created it nor the
/// call's arguments.
///
/// ```no_run
/// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
/// use futures_util::future::try_join_all;
/// let users = ["ann", "bob"];
/// let plans = try_join_all(users.map(|user| bucket.partition(user).get("plan"))).await?;
/// tokio::spawn(bucket.partition("ann").incr("visits", 1));
/// # Ok(())
/// # }
/// ```
#[must_use = "a call does nothing until it is awaited"]
pub struct CallFuture<T>(BoxFuture<'static, Result<T, Error>>);

impl<T> CallFuture<T> {
    pub(crate) fn new(call: impl Future<Output = Result<T, Error>> + Send + 'static) -> Self {
        Self(Box::pin(call))
    }
}

impl<T> Future for CallFuture<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(context)
    }
}

impl<T> fmt::Debug for CallFuture<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallFuture").finish_non_exhaustive()
    }
}

/// A call that starts only when it is first polled, so that its options `O` can be changed until
/// then. `R` is the call's result.
pub(crate) struct Deferred<'a, O, R> {
    options: Option<O>,
    running: Option<BoxFuture<'a, R>>,
}

impl<'a, O, R> Deferred<'a, O, R> {
    pub(crate) fn new(options: O) -> Self {
        Self {
            options: Some(options),
            running: None,
        }
    }

    /// Returns the call's options, so that they can be changed.
    ///
    /// # Panics
    /// If the call has already been polled. Silently ignoring a condition or an expiry would be
    /// worse than a panic.
    pub(crate) fn options(&mut self) -> &mut O {
        let options = self.options.as_mut();
        options.expect("the options of a call must be set before it is polled")
    }

    /// Polls the call. On the first poll, calls `start` with the options to create the underlying
    /// future.
    pub(crate) fn poll<F: Future<Output = R> + Send + 'a>(
        &mut self,
        context: &mut Context<'_>,
        start: impl FnOnce(O) -> F,
    ) -> Poll<R> {
        if let Some(options) = self.options.take() {
            self.running = Some(Box::pin(start(options)));
        }
        let running = self.running.as_mut().expect("the call has begun");
        running.as_mut().poll(context)
    }
}

/// `Deferred` is always `Unpin`, because the options are never pinned and the running future is
/// boxed.
impl<O, R> Unpin for Deferred<'_, O, R> {}

impl<O, R> fmt::Debug for Deferred<'_, O, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.running.is_some() {
            "begun"
        } else {
            "not begun"
        })
    }
}
