//! Divides the time of a thread among accounts.
//!
//! Work that can be long is [`time_sliced`]. Each poll of it is a *time slice*, whose length is
//! measured. When the slices of a round have had [`CPU_ROUND_US`], further ones wait in a
//! [`FairQueue`]. The thread then looks at its sockets and serves the short requests, which never
//! queue, before it begins the next round.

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
    /// `None` on a thread without [`run_scheduler`], and during a slice.
    static SCHEDULER: RefCell<Option<Box<Scheduler>>> = const { RefCell::new(None) };
}

/// The future of [`time_sliced`].
#[must_use]
pub struct TimeSliced<F> {
    work: F,
    wakeup: Option<oneshot::Receiver<()>>,
    last_slice_us: u64,
    spent_us: u64,
}

#[derive(Default)]
struct Scheduler {
    /// Each with the time of its last slice.
    waiting: FairQueue<(u64, oneshot::Sender<()>)>,
    /// The slices of this round, and their time.
    slices: u64,
    spent_us: u64,
    /// The task of [`run_scheduler`], while nothing waits.
    sleeping: Option<Waker>,
}

/// Puts this into [`SCHEDULER`] when it is dropped, also by a panic.
struct Restore(Option<Box<Scheduler>>);

/// Runs `work` on the current account's share of this thread. Long work must yield now and then,
/// which ends a slice.
pub fn time_sliced<F: Future + Unpin>(work: F) -> TimeSliced<F> {
    TimeSliced {
        work,
        wakeup: None,
        last_slice_us: 0,
        spent_us: 0,
    }
}

/// Runs the rounds of this thread until it is dropped. Spawn it on a single-threaded runtime, in
/// the same way as the tasks that serve requests. Without it, no slice waits.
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
    /// The time of its slices so far. Zero on a thread without [`run_scheduler`].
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
            // It fails if the thread's scheduler has ended.
            let _ = ready!(Pin::new(wakeup).poll(context));
        }
        let has_waited = wakeup.take().is_some();

        // Work within this slice finds no scheduler, so it does not queue again.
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

    /// The time of this round so far, once a slice waits.
    fn poll_waiting(&mut self, context: &Context<'_>) -> Poll<u64> {
        if self.waiting.is_empty() {
            self.sleeping = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(self.spent_us)
    }

    /// Wakes as many slices as are likely to fill a round. Other work has had `others_us` since the
    /// last one. A round gets at least half as much, so that a flood of short requests cannot
    /// starve the long ones.
    fn begin_round(&mut self, others_us: u64) {
        let usual_us = (self.spent_us / self.slices.max(1)).max(*TIME_SLICE_US.start());
        self.slices = 0;
        self.spent_us = 0;
        let mut left_us = CPU_ROUND_US.max(others_us / 2);
        while left_us > 0
            && let Some((_, (last_slice_us, begin))) = self.waiting.pop()
        {
            // Nothing waits for the slice to run: a response whose client stalls is not polled.
            if begin.send(()).is_ok() {
                left_us = left_us.saturating_sub(last_slice_us.max(usual_us));
            }
        }
    }
}

impl Drop for Restore {
    fn drop(&mut self) {
        // The variable is gone already if the thread is ending.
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
