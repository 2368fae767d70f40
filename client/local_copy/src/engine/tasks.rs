//! Runs futures side by side, in a fixed order. Cancelling a task means dropping its future.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

/// A future on the heap.
pub(crate) type Task<'a, T = ()> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Returns the result of the future that ends first, and cancels the other. `first` is always polled first.
pub(crate) async fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> T {
    let mut first = pin!(first);
    let mut second = pin!(second);
    poll_fn(|context| match first.as_mut().poll(context) {
        Poll::Pending => second.as_mut().poll(context),
        ready @ Poll::Ready(_) => ready,
    })
    .await
}

/// Returns the result of `main`, and runs the endless task `background` until then.
pub(crate) async fn beside<T>(
    main: impl Future<Output = T>,
    background: impl Future<Output = Infallible>,
) -> T {
    race(main, async { match background.await {} }).await
}

/// Runs all `tasks` to their ends.
pub(crate) async fn join_all<T>(mut tasks: Vec<Task<'_, T>>) {
    poll_fn(|context| {
        tasks.retain_mut(|task| task.as_mut().poll(context).is_pending());
        if tasks.is_empty() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

/// Runs endless `tasks`.
pub(crate) async fn forever(tasks: Vec<Task<'_, Infallible>>) -> Infallible {
    join_all(tasks).await;
    std::future::pending().await
}
