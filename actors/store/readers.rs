//! A bounded pool of threads that wait for the disk, so that no thread that serves others has to.
//!
//! Rows are borrowed from a memory map, and a page that is not in memory stops the thread that
//! touches it. So a caller first passes a prefetch of its read to [`Readers::fetch`]. That runs it
//! on a [probe](Store::probe), and once more on the pool if a page was absent. The real read then
//! finds its pages in memory.
//!
//! Jobs wait in a [`FairQueue`], and each account is charged the time for which its jobs held a
//! thread.

use crate::{FailureCause, Store, StoreError, StoreSnapshot};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use troupe_base::clock::monotonic_now;
use troupe_base::job::delay_for_share;
use troupe_base::limits::{
    DISK_READ_TIMEOUT_S, LONG_READ_DELAY_FACTOR, READER_IDLE_S, READER_STACK_BYTES,
    READER_THREADS_MAX, RESUMED_READS_MAX,
};
use troupe_base::lock;
use troupe_base::process;
use troupe_base::request_context::{RequestContext, current_tenant};
use troupe_base::tenant::{FairQueue, FairSemaphore, Tenant};

thread_local! {
    /// The requests that this thread resumes before it next looks at its sockets.
    static RESUMING: FairSemaphore = FairSemaphore::new(RESUMED_READS_MAX);
}

/// The pool of a node. Cheap to clone. Its threads start on demand, and end when they are idle.
#[derive(Clone)]
pub struct Readers(Arc<Pool>);

/// What the pool has done since the node started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReaderStats {
    /// Jobs that have run.
    pub reads: u64,
    /// Their time in the queue and on a thread.
    pub waited: Duration,
    /// Jobs that are queued or running now.
    pub in_flight: usize,
}

/// Rows on their way into memory. The job is queued already, and dropping this withdraws it.
#[must_use]
pub struct Fetch(Option<Queued<()>>);

/// Owns a job until its turn. So a caller that gives up on a silent disk leaves nothing of its
/// request in the queue.
struct Queued<T> {
    done: oneshot::Receiver<T>,
    _job: Arc<Job>,
}

struct Pool {
    state: Mutex<PoolState>,
    to_reader: Condvar,
    threads_max: usize,
    long_work: FairSemaphore,
}

#[derive(Default)]
struct PoolState {
    jobs: FairQueue<Weak<Job>>,
    /// The number of jobs at which the withdrawn ones are next removed.
    prune_at: usize,
    threads: usize,
    stats: ReaderStats,
}

/// Returns how long ago it was queued.
type Work = Box<dyn FnOnce() -> Duration + Send>;

/// Empty once it runs.
type Job = Mutex<Option<Work>>;

impl Default for Readers {
    fn default() -> Readers {
        Readers::with_threads(READER_THREADS_MAX)
    }
}

impl Readers {
    fn with_threads(threads_max: usize) -> Readers {
        Readers(Arc::new(Pool {
            state: Mutex::default(),
            to_reader: Condvar::new(),
            threads_max,
            long_work: FairSemaphore::new(1),
        }))
    }

    /// Brings the rows that a prefetch reads into memory. `prefetch` is called only if the store
    /// may lack pages. The function that it returns should go on after an error, so that the disk
    /// gets all of its requests at once.
    pub fn fetch<R: Fn(&StoreSnapshot<'_>) + Send + 'static>(
        &self,
        store: &Arc<dyn Store>,
        prefetch: impl FnOnce() -> R,
    ) -> Fetch {
        let has_missed = AtomicBool::new(false);
        let Some(probe) = store.probe(&has_missed) else {
            return Fetch(None);
        };
        let read = prefetch();
        let owner = current_tenant();

        // A probe that misses starts a read of the disk, which would overtake the queues of other
        // accounts.
        if !self.0.is_backlogged(owner) {
            read(&probe);
            if !has_missed.load(Ordering::Relaxed) {
                return Fetch(None);
            }
        }

        drop(probe);
        let store = Arc::clone(store);
        // The real read reports the error.
        Fetch(Some(self.queue(owner, move || {
            store.snapshot().iter().for_each(&read);
        })))
    }

    /// Runs `work`, which reads rows, on the pool. It is skipped if the future is dropped before
    /// its turn.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`] if it panics.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let queued = self.queue(current_tenant(), work);
        queued
            .result()
            .await
            .map_err(|_| StoreError::Unreadable(FailureCause::ReaderPanicked.into()))
    }

    /// Like [`Readers::run`], for work that keeps a processor busy. One runs at a time, a pause
    /// follows it, and accounts are queued fairly.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`] if it panics, or after [`DISK_READ_TIMEOUT_S`].
    pub async fn run_long<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let run = async {
            let permit = self.0.long_work.acquire(current_tenant(), 1, 1).await;
            // The job keeps the permit, because it goes on when its caller gives up.
            let runtime = Handle::current();
            let job = move || {
                let began = monotonic_now();
                let result = work();
                let pause = delay_for_share(began, LONG_READ_DELAY_FACTOR);
                runtime.spawn(async move {
                    sleep(pause).await;
                    drop(permit);
                });
                result
            };
            self.run(job).await
        };
        let waited = timeout(Duration::from_secs(DISK_READ_TIMEOUT_S), run).await;
        waited.map_err(|_| StoreError::Unreadable(FailureCause::DiskSilent.into()))?
    }

    /// What the pool has done.
    pub fn stats(&self) -> ReaderStats {
        self.0.state().stats
    }

    fn queue<T: Send + 'static>(
        &self,
        owner: Option<Tenant>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Queued<T> {
        let (answer, done) = oneshot::channel();
        let queued = monotonic_now();
        let job: Arc<Job> = Arc::new(Mutex::new(Some(Box::new(move || {
            let _ = answer.send(work());
            queued.elapsed()
        }))));
        let mut state = self.0.state();
        state.push(owner, Arc::downgrade(&job));
        let needs_thread =
            state.stats.in_flight > state.threads && state.threads < self.0.threads_max;
        state.threads += usize::from(needs_thread);
        drop(state);
        if needs_thread {
            self.add_thread();
        } else {
            self.0.to_reader.notify_one();
        }
        Queued { done, _job: job }
    }

    fn add_thread(&self) {
        // No seed would determine when a real thread answers.
        if process::is_simulated() {
            return self.0.serve(Duration::ZERO);
        }

        let pool = Arc::clone(&self.0);
        let thread = thread::Builder::new()
            .name("reader".to_owned())
            .stack_size(READER_STACK_BYTES);
        if let Err(error) = thread.spawn(move || pool.serve(Duration::from_secs(READER_IDLE_S))) {
            log::warn!("the system refuses a thread that waits for the disk: {error}");
            // Waiting here is better than not reading at all.
            self.0.serve(Duration::ZERO);
        }
    }
}

impl Fetch {
    /// Waits until the rows are in memory.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`] after [`DISK_READ_TIMEOUT_S`].
    pub async fn done(self) -> Result<(), StoreError> {
        let Some(queued) = self.0 else { return Ok(()) };
        let began = monotonic_now();
        // Boxed, so that a read that need not wait carries no timer.
        let waited = Box::pin(timeout(
            Duration::from_secs(DISK_READ_TIMEOUT_S),
            queued.result(),
        ))
        .await;
        yield_to_cached_requests().await;
        RequestContext::waited_for_disk(began.elapsed());
        waited
            .map(drop)
            .map_err(|_| StoreError::Unreadable(FailureCause::DiskSilent.into()))
    }
}

/// A fast disk delivers more rows than a thread can answer. Those requests queue here, where others
/// can pass them.
async fn yield_to_cached_requests() {
    let resuming = RESUMING.with(FairSemaphore::clone);
    let tenant = current_tenant();
    // A task of its own, because a response whose client stalls is not polled, and would keep its
    // permit.
    let task = tokio::spawn(async move {
        let _permit = resuming.acquire(tenant, 1, 1).await;
        tokio::task::yield_now().await;
    });
    // It fails only if the runtime stops.
    let _ = task.await;
}

impl<T> Queued<T> {
    /// Fails if the job panics.
    async fn result(mut self) -> Result<T, oneshot::error::RecvError> {
        (&mut self.done).await
    }
}

impl Pool {
    /// Whether all threads are taken, and `owner` has a job that waits for one.
    fn is_backlogged(&self, owner: Option<Tenant>) -> bool {
        let state = self.state();
        state.stats.in_flight > self.threads_max && state.jobs.len_of(owner) > 0
    }

    /// Runs jobs until there has been none for `time_limit`. The caller was counted as a thread.
    fn serve(&self, time_limit: Duration) {
        let mut state = self.state();
        loop {
            let woken = self
                .to_reader
                .wait_timeout_while(state, time_limit, |state| state.jobs.is_empty());
            (state, _) = woken.unwrap_or_else(PoisonError::into_inner);
            let Some((owner, job)) = state.jobs.pop() else {
                state.threads -= 1;
                return;
            };

            // The job runs without the lock.
            drop(state);
            let began = monotonic_now();
            let work = job.upgrade().and_then(|job| job.lock().ok()?.take());
            let waited = work
                .and_then(|work| catch_unwind(AssertUnwindSafe(work)).ok())
                .unwrap_or_default();

            state = self.state();
            if !state.jobs.is_empty() {
                state.jobs.charge(
                    owner,
                    u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX),
                );
            }
            state.stats.in_flight -= 1;
            state.stats.reads += 1;
            state.stats.waited += waited;
        }
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        lock(&self.state)
    }
}

impl PoolState {
    fn push(&mut self, owner: Option<Tenant>, job: Weak<Job>) {
        if self.jobs.len() >= self.prune_at {
            self.stats.in_flight -= self.jobs.extract(|job| job.strong_count() == 0).len();
            self.prune_at = 2 * self.jobs.len();
        }
        self.jobs.push(owner, job);
        self.stats.in_flight += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Barrier, mpsc};
    use std::task::{Context, Waker};

    /// A pool of one thread, which is busy until the sender is dropped.
    fn busy_pool() -> (Readers, mpsc::Sender<()>, Queued<()>) {
        let readers = Readers::with_threads(1);
        let (release, released) = mpsc::channel::<()>();
        let (start, started) = mpsc::channel();
        let done = readers.queue(Some(Tenant::of_key([0; 12])), move || {
            start.send(()).unwrap();
            let _ = released.recv();
        });
        started.recv().unwrap();
        (readers, release, done)
    }

    #[tokio::test]
    async fn as_many_reads_wait_at_once_as_the_pool_has_threads() {
        let readers = Readers::default();
        let all = Arc::new(Barrier::new(READER_THREADS_MAX));
        let wait = |_| {
            let all = Arc::clone(&all);
            readers.queue(Some(Tenant::of_key([1; 12])), move || _ = all.wait())
        };
        for done in (0..2 * READER_THREADS_MAX).map(wait).collect::<Vec<_>>() {
            done.result().await.unwrap();
        }
        assert_eq!(readers.0.state().threads, READER_THREADS_MAX);
    }

    #[tokio::test]
    async fn a_key_with_a_long_queue_delays_another_by_one_read() {
        let (readers, release, _busy) = busy_pool();
        let (note, order) = mpsc::channel();
        let queue = |key: u8| {
            let note = note.clone();
            readers.queue(Some(Tenant::of_key([key; 12])), move || {
                note.send(key).unwrap();
            })
        };
        let jobs = [1, 1, 1, 1, 2].map(queue);
        assert!(readers.0.is_backlogged(Some(Tenant::of_key([1; 12]))));
        assert!(!readers.0.is_backlogged(Some(Tenant::of_key([3; 12]))));
        drop(release);
        for job in jobs {
            job.result().await.unwrap();
        }
        assert_eq!(order.try_iter().collect::<Vec<_>>(), [1, 2, 1, 1, 1]);
    }

    #[tokio::test]
    async fn the_read_of_a_client_that_hung_up_is_skipped_and_a_panic_costs_no_thread() {
        let (readers, release, _busy) = busy_pool();
        let (note, ran) = mpsc::channel();
        drop(readers.queue(None, move || note.send(())));
        drop(release);
        assert!(readers.run(|| panic!("on purpose")).await.is_err());
        assert_eq!(readers.run(|| 7).await, Ok(7));
        assert!(ran.try_recv().is_err());
    }

    #[test]
    fn requests_that_give_up_on_a_silent_disk_leave_nothing_behind() {
        let (readers, _release, _busy) = busy_pool();
        let body = Arc::new(());
        for _ in 0..100 {
            let body = Arc::clone(&body);
            drop(readers.queue(Some(Tenant::of_key([1; 12])), move || drop(body)));
        }
        assert_eq!(
            (Arc::strong_count(&body), readers.stats().in_flight),
            (1, 2)
        );
    }

    #[tokio::test]
    async fn a_cached_request_passes_those_whose_rows_have_arrived_and_a_stalled_one_delays_none() {
        let arrived = || {
            let (answer, done) = oneshot::channel();
            answer.send(()).unwrap();
            Fetch(Some(Queued {
                done,
                _job: Arc::default(),
            }))
            .done()
        };
        let mut stalled: Vec<_> = (0..RESUMED_READS_MAX)
            .map(|_| Box::pin(arrived()))
            .collect();
        for request in &mut stalled {
            assert!(
                request
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                    .is_pending()
            );
        }
        let cold: Vec<_> = (0..32).map(|_| tokio::spawn(arrived())).collect();
        tokio::spawn(Fetch(None).done()).await.unwrap().unwrap();
        assert!(cold.iter().filter(|request| request.is_finished()).count() <= RESUMED_READS_MAX);
        for request in cold {
            request.await.unwrap().unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_never_answers_is_an_error() {
        let (_readers, _release, done) = busy_pool();
        let error = Fetch(Some(done)).done().await.unwrap_err();
        assert!(
            error.to_string().contains("the disk has not answered"),
            "{error}"
        );
    }
}
