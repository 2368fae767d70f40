//! Divides a thread's CPU time fairly among tenants.
//!
//! Work that can take long is wrapped in [`time_sliced`]. Each poll of that future is a *time
//! slice*, whose duration is measured. Once the slices of a scheduling round have used
//! [`CPU_ROUND_US`], further slices wait in a [`FairQueue`]. Before the next round, the thread
//! polls its sockets and serves short requests, which are never queued.

use super::{FairQueue, Tenant};
use crate::clock::monotonic_now;
use crate::limits::{CPU_ROUND_US, TIME_SLICE_US};
use crate::request_context::current_tenant;
use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

thread_local! {
    /// This thread's scheduler. `None` on a thread without [`run_scheduler`], and while a time
    /// slice is running.
    static SCHEDULER: RefCell<Option<Box<Scheduler>>> = const { RefCell::new(None) };
}

/// The future returned by [`time_sliced`].
#[must_use]
pub struct TimeSliced<F> {
    work: F,
    wakeup: Option<oneshot::Receiver<()>>,
    last_slice_us: u64,
    spent_us: u64,
}

#[derive(Default)]
struct Scheduler {
    /// The tasks waiting for a time slice, each with the duration of its last slice in
    /// microseconds.
    waiting: FairQueue<(u64, oneshot::Sender<()>)>,
    /// The number of time slices run in the current round. `spent_us` is their total duration.
    slices: u64,
    spent_us: u64,
    /// The waker of the [`run_scheduler`] task, set while that task sleeps because no slice is
    /// waiting.
    sleeping: Option<Waker>,
}

/// A guard that stores its content in [`SCHEDULER`] when it is dropped, even during a panic.
struct Restore(Option<Box<Scheduler>>);

/// Wraps `work` so that it runs within the current tenant's fair share of this thread. Each poll is
/// one time slice, so long work must yield regularly.
pub fn time_sliced<F: Future + Unpin>(work: F) -> TimeSliced<F> {
    TimeSliced {
        work,
        wakeup: None,
        last_slice_us: 0,
        spent_us: 0,
    }
}

/// Runs this thread's fair scheduler for `time_sliced` futures, until it is dropped.
///
/// Spawn this on a single-threaded runtime, in the same way as the tasks that serve requests. On a
/// thread without a scheduler, time slices run immediately.
pub async fn run_scheduler() {
    let _restore = Restore(SCHEDULER.replace(Some(Box::default())));
    loop {
        let spent_us = poll_fn(|context| {
            with_scheduler(|it| it.poll_waiting(context)).unwrap_or(Poll::Pending)
        })
        .await;
        let began = monotonic_now();
        tokio::task::yield_now().await;
        with_scheduler(|it| {
            it.begin_round(us_since(began).saturating_sub(it.spent_us.saturating_sub(spent_us)));
        });
    }
}

impl<F> TimeSliced<F> {
    /// Returns the time charged for polling this future so far. Always zero on a thread without
    /// [`run_scheduler`].
    pub fn spent(&self) -> Duration {
        Duration::from_micros(self.spent_us)
    }
}

impl<F: Future + Unpin> Future for TimeSliced<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let TimeSliced {
            work,
            wakeup,
            last_slice_us,
            spent_us,
        } = self.get_mut();

        if wakeup.is_none() {
            *wakeup =
                with_scheduler(|it| it.queue_if_busy(current_tenant(), *last_slice_us)).flatten();
        }
        if let Some(wakeup) = wakeup {
            // Receiving fails if the thread's scheduler has ended, and the slice then runs
            // immediately.
            let _ = ready!(Pin::new(wakeup).poll(context));
        }
        let has_waited = wakeup.take().is_some();

        // Take the scheduler out, so that nested `time_sliced` work within this slice does not
        // queue again.
        let mut scheduler = Restore(SCHEDULER.take());
        let Some(scheduler) = &mut scheduler.0 else {
            return Pin::new(work).poll(context);
        };

        let began = monotonic_now();
        let polled = Pin::new(work).poll(context);
        *last_slice_us = us_since(began);

        scheduler.slices += 1;
        scheduler.spent_us += *last_slice_us;
        let charged_us = (*last_slice_us).min(*TIME_SLICE_US.end());
        *spent_us += charged_us;
        if has_waited {
            scheduler.waiting.charge(current_tenant(), charged_us);
        }
        polled
    }
}

impl Scheduler {
    fn queue_if_busy(
        &mut self,
        tenant: Option<Tenant>,
        last_slice_us: u64,
    ) -> Option<oneshot::Receiver<()>> {
        if self.waiting.is_empty() && self.spent_us < CPU_ROUND_US {
            return None;
        }
        let (begin, wakeup) = oneshot::channel();
        self.waiting.push(tenant, (last_slice_us, begin));
        self.sleeping.take().into_iter().for_each(Waker::wake);
        Some(wakeup)
    }

    /// Returns `Pending` until a time slice is waiting, and then the microseconds used in the
    /// current round.
    fn poll_waiting(&mut self, context: &Context<'_>) -> Poll<u64> {
        if self.waiting.is_empty() {
            self.sleeping = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(self.spent_us)
    }

    /// Starts a scheduling round, by waking as many waiting time slices as are expected to fill it.
    ///
    /// `others_us` is the time that other work has used since the last round. The round is at least
    /// half that long, so that a flood of short requests cannot starve long requests.
    fn begin_round(&mut self, others_us: u64) {
        let usual_us = (self.spent_us / self.slices.max(1)).max(*TIME_SLICE_US.start());
        self.slices = 0;
        self.spent_us = 0;
        let mut left_us = CPU_ROUND_US.max(others_us / 2);
        while left_us > 0
            && let Some((_, (last_slice_us, begin))) = self.waiting.pop()
        {
            // Do not wait for the slice to run, because a response whose client has stalled is not
            // polled.
            if begin.send(()).is_ok() {
                left_us = left_us.saturating_sub(last_slice_us.max(usual_us));
            }
        }
    }
}

impl Drop for Restore {
    fn drop(&mut self) {
        // The thread-local variable is already destroyed if the thread is exiting.
        let _ = SCHEDULER.try_with(|scheduler| scheduler.replace(self.0.take()));
    }
}

fn with_scheduler<T>(act: impl FnOnce(&mut Scheduler) -> T) -> Option<T> {
    SCHEDULER.with_borrow_mut(|scheduler| scheduler.as_deref_mut().map(act))
}

fn us_since(began: Instant) -> u64 {
    u64::try_from(monotonic_now().saturating_duration_since(began).as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{WallMs, simulate_clocks};
    use crate::request_context::for_tenant;
    use futures_util::FutureExt;
    use std::sync::mpsc;

    /// One slice, which takes a whole round on the paused clock.
    fn slice(
        user: &'static str,
        note: &mpsc::Sender<&'static str>,
    ) -> impl Future<Output = ()> + use<> {
        let note = note.clone();
        let work = Box::pin(async move {
            tokio::time::advance(Duration::from_micros(CPU_ROUND_US)).now_or_never();
            note.send(user).unwrap();
        });
        for_tenant(
            Some(Tenant::of_key([1; 12]).user("app", user)),
            time_sliced(time_sliced(work)),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_user_passes_the_woken_polls_of_another_and_a_stalled_response_delays_nobody() {
        simulate_clocks(WallMs(0));
        tokio::spawn(run_scheduler());
        tokio::spawn(async {}).await.unwrap();
        let (note, order) = mpsc::channel();
        assert!(
            slice("first", &note).now_or_never().is_some(),
            "an idle thread lets nothing wait"
        );
        let mut stalled = Box::pin(slice("stalled", &note));
        assert!(stalled.as_mut().now_or_never().is_none());
        let users = std::iter::repeat_n("eve", 40).chain(["ann"]);
        for task in users
            .map(|user| tokio::spawn(slice(user, &note)))
            .collect::<Vec<_>>()
        {
            task.await.unwrap();
        }
        assert_eq!(
            order.try_iter().take(4).collect::<Vec<_>>(),
            ["first", "eve", "ann", "eve"]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn work_is_charged_for_running_and_not_for_waiting() {
        simulate_clocks(WallMs(0));
        tokio::spawn(run_scheduler());
        tokio::spawn(async {}).await.unwrap();
        let slice = Duration::from_micros(CPU_ROUND_US);
        let mut work = time_sliced(Box::pin(async {
            for _ in 0..2 {
                tokio::time::advance(slice).now_or_never();
                tokio::time::sleep(100 * slice).await;
            }
        }));
        (&mut work).await;
        assert_eq!(work.spent(), 2 * slice);
    }

    #[test]
    fn a_round_grows_with_the_time_of_the_short_requests() {
        let mut scheduler = Scheduler {
            spent_us: CPU_ROUND_US,
            slices: 1,
            ..Scheduler::default()
        };
        let _wakeups: Vec<_> = (0..20)
            .map(|_| scheduler.queue_if_busy(None, CPU_ROUND_US))
            .collect();
        scheduler.begin_round(0);
        assert_eq!(scheduler.waiting.len(), 19);
        scheduler.begin_round(20 * CPU_ROUND_US);
        assert_eq!(scheduler.waiting.len(), 9);
    }
}
