//! A bounded thread pool for blocking disk reads, so that threads that serve requests do not block
//! on the disk.
//!
//! Rows are borrowed from a memory map, and touching a page that is not in memory blocks the
//! thread. Before a read, the caller therefore passes a *prefetch* function, which reads the same
//! rows, to [`Readers::fetch`]. That method runs the function on a non-blocking
//! [probe](Store::probe), and runs it again on the pool if a page was not in memory. The real read
//! then finds its pages in memory.
//!
//! Jobs wait in a [`FairQueue`], and each tenant is charged for the time that its jobs occupy a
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
    /// Limits how many requests this thread resumes after a disk wait before it polls its sockets
    /// again.
    static RESUMING: FairSemaphore = FairSemaphore::new(RESUMED_READS_MAX);
}

/// A node's thread pool for blocking disk reads. Cheap to clone. Threads start on demand and exit
/// when they are idle.
#[derive(Clone)]
pub struct Readers(Arc<Pool>);

/// Statistics of the reader pool since the node started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReaderStats {
    /// The number of jobs that the pool has processed.
    pub reads: u64,
    /// The total time that completed jobs spent queued and running.
    pub waited: Duration,
    /// The number of jobs that are queued or running now.
    pub in_flight: usize,
}

/// A handle to a prefetch that loads rows into memory. If the prefetch needs the disk, its job is
/// already queued, and dropping the handle cancels the job unless it has started.
#[must_use]
pub struct Fetch(Option<Queued<()>>);

/// The caller's handle to a queued job. The handle owns the job and the queue has only a weak
/// reference, so that a caller that times out on a stalled disk leaves none of its request's data
/// in the queue.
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
    /// The queue length at which cancelled jobs are next removed from the queue.
    prune_at: usize,
    threads: usize,
    stats: ReaderStats,
}

/// The function that a job runs. It returns the time from queueing the job to its completion.
type Work = Box<dyn FnOnce() -> Duration + Send>;

/// A job of the reader pool. The thread that runs the job takes the function out, leaving `None`.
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

    /// Starts loading the rows of an upcoming read into memory. Await [`Fetch::done`] before the
    /// real read.
    ///
    /// `prefetch` builds a function that reads those rows, and is called only if some of the
    /// store's pages may not be in memory. The function should continue after a read error, so that
    /// all of its disk requests are issued at once.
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

        // Skip the probe if the tenant has a backlog. A probe that misses starts a disk read, which
        // would bypass the queues of other tenants.
        if !self.0.is_backlogged(owner) {
            read(&probe);
            if !has_missed.load(Ordering::Relaxed) {
                return Fetch(None);
            }
        }

        drop(probe);
        let store = Arc::clone(store);
        // Errors are ignored here, because the real read reports them.
        Fetch(Some(self.queue(owner, move || {
            store.snapshot().iter().for_each(&read);
        })))
    }

    /// Runs `work`, which reads rows, on the pool and returns its result. `work` is skipped if the
    /// future is dropped while the job is still queued.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`] if `work` panics.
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

    /// Runs CPU-intensive `work` on the pool, like [`Readers::run`]. Only one such job runs at a
    /// time, each job is followed by a delay proportional to its duration, and tenants are queued
    /// fairly.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`] if `work` panics, or if it has not finished after
    /// [`DISK_READ_TIMEOUT_S`].
    pub async fn run_long<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let run = async {
            let permit = self.0.long_work.acquire(current_tenant(), 1, 1).await;
            // The job owns the permit, because a started job keeps running after its caller times
            // out.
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
        waited.map_err(|_| StoreError::Unreadable(FailureCause::DiskStalled.into()))?
    }

    /// Returns the pool's statistics since the node started.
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
        // In the simulator, run the jobs on this thread, because a real thread would make the run
        // nondeterministic.
        if process::is_simulated() {
            return self.0.serve(Duration::ZERO);
        }

        let pool = Arc::clone(&self.0);
        let thread = thread::Builder::new()
            .name("reader".to_owned())
            .stack_size(READER_STACK_BYTES);
        if let Err(error) = thread.spawn(move || pool.serve(Duration::from_secs(READER_IDLE_S))) {
            log::warn!(
                "cannot start a thread for disk reads, so the calling thread reads instead: \
                 {error}"
            );
            // Blocking the calling thread is better than not reading at all.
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
            .map_err(|_| StoreError::Unreadable(FailureCause::DiskStalled.into()))
    }
}

/// Delays a request that has waited for the disk, so that requests for cached rows can run first. A
/// fast disk delivers rows faster than a thread can process them, and the resulting backlog queues
/// here.
async fn yield_to_cached_requests() {
    let resuming = RESUMING.with(FairSemaphore::clone);
    let tenant = current_tenant();
    // The permit is held by a separate task. A response future is not polled while its client
    // stalls, so it would keep the permit.
    let task = tokio::spawn(async move {
        let _permit = resuming.acquire(tenant, 1, 1).await;
        tokio::task::yield_now().await;
    });
    // Joining the task fails only if the runtime is shutting down.
    let _ = task.await;
}

impl<T> Queued<T> {
    /// Waits for the job's result. Fails if the job panics.
    async fn result(mut self) -> Result<T, oneshot::error::RecvError> {
        (&mut self.done).await
    }
}

impl Pool {
    /// Returns whether all threads are busy and `owner` already has a job in the queue.
    fn is_backlogged(&self, owner: Option<Tenant>) -> bool {
        let state = self.state();
        state.stats.in_flight > self.threads_max && state.jobs.len_of(owner) > 0
    }

    /// Runs queued jobs on the calling thread until the queue has been empty for `time_limit`. The
    /// caller must already have incremented `PoolState::threads`, which this function decrements
    /// when it returns.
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
