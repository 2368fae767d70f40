//! Runs futures side by side, in a fixed order. Cancelling a task means dropping its future.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

/// A future on the heap.
pub(crate) type Task<'a, T = ()> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Returns the result of the future that ends first, and cancels the other. `first` is always polled first.
pub(crate) fn race<T>(
    first: impl Future<Output = T>,
    second: impl Future<Output = T>,
) -> impl Future<Output = T> {
    // An `async fn` would store each argument twice, so nested calls would overflow the stack.
    let mut first = Box::pin(first);
    let mut second = Box::pin(second);
    poll_fn(move |context| match first.as_mut().poll(context) {
        Poll::Pending => second.as_mut().poll(context),
        ready @ Poll::Ready(_) => ready,
    })
}

/// Returns the result of `main`, and runs the endless task `background` until then.
pub(crate) fn beside<T>(
    main: impl Future<Output = T>,
    background: impl Future<Output = Infallible>,
) -> impl Future<Output = T> {
    let background = Box::pin(background);
    race(main, async { match background.await {} })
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
