//! Batches cross-thread wake-ups, so that another thread is woken once for all the messages that
//! this thread has for it.
//!
//! A thread that is woken for the first message handles only that message and sleeps again. Each
//! message then costs a system call and a context switch, and a message to another node also costs
//! a packet. To avoid this, a thread that [batches its wake-ups](batch_wakes) first runs all its
//! ready tasks. No timer is involved, so a single request is not delayed.

use futures_util::task::AtomicWaker;
use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

thread_local! {
    static PENDING: RefCell<Option<PendingWakes>> = const { RefCell::new(None) };
}

struct PendingWakes {
    /// The waker of the [`batch_wakes`] task.
    task: Waker,
    targets: Vec<Arc<AtomicWaker>>,
}

/// A guard that disables batching and delivers the pending wake-ups when the `batch_wakes` task is
/// dropped.
struct Batching;

impl Drop for Batching {
    fn drop(&mut self) {
        // The thread-local variable is already destroyed if the thread is exiting.
        let _ = PENDING.try_with(|pending| wake_all(pending.take()));
    }
}

/// Enables batching of wake-ups on this thread, and delivers the wake-ups that `wake_soon` has
/// deferred. Runs until it is dropped.
///
/// Spawn this on a single-threaded runtime. No task on that runtime may block while it waits for
/// the target of a wake-up, because the wake-up would never be delivered.
pub async fn batch_wakes() {
    let _batching = Batching;
    poll_fn(|context| {
        wake_all(PENDING.replace(Some(PendingWakes {
            task: context.waker().clone(),
            targets: Vec::new(),
        })));
        Poll::<()>::Pending
    })
    .await;
}

/// Wakes `target`. If this thread runs `batch_wakes`, the wake-up is deferred until the tasks that
/// are currently ready have run.
pub fn wake_soon(target: &Arc<AtomicWaker>) {
    let defer = |pending: &RefCell<Option<PendingWakes>>| {
        let mut pending = pending.borrow_mut();
        let PendingWakes { task, targets } = pending.as_mut()?;
        if targets.is_empty() {
            task.wake_by_ref();
        }
        if !targets.iter().any(|other| Arc::ptr_eq(other, target)) {
            targets.push(Arc::clone(target));
        }
        Some(())
    };
    if PENDING.try_with(defer).ok().flatten().is_none() {
        target.wake();
    }
}

fn wake_all(pending: Option<PendingWakes>) {
    pending
        .into_iter()
        .flat_map(|pending| pending.targets)
        .for_each(|target| target.wake());
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    #[derive(Default)]
    struct WakeCount(AtomicUsize);

    impl Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_wake_waits_for_the_batching_task_and_is_not_lost_with_it() {
        let target = Arc::new(AtomicWaker::new());
        let count = Arc::new(WakeCount::default());
        let wakes = || count.0.load(Ordering::Relaxed);
        let wake = || {
            target.register(&Waker::from(Arc::clone(&count)));
            wake_soon(&target);
        };
        wake();
        assert_eq!(wakes(), 1, "at once without the task");
        let mut task = Box::pin(batch_wakes());
        assert!(task.as_mut().now_or_never().is_none());
        wake();
        wake();
        assert_eq!(wakes(), 1);
        assert!(task.as_mut().now_or_never().is_none());
        assert_eq!(wakes(), 2, "once for both");
        wake();
        drop(task);
        assert_eq!(wakes(), 3);
        wake();
        assert_eq!(wakes(), 4);
    }
}
