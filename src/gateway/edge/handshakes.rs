//! The threads that run a listener's TLS handshakes, so that a flood of replayed `ClientHello`
//! messages does not delay requests.
//!
//! Each thread limits the time that it spends on handshakes, not their number, because the cost of
//! a handshake depends on the certificate's key. When the time budget is used up, client addresses
//! are served round-robin (McKenney, "Stochastic Fairness Queueing", 1990).

use super::connection::ConnectionCore;
use super::limits::{
    HANDSHAKE_BURST, HANDSHAKE_QUEUES, HANDSHAKE_TIME_DIVISOR, WORKERS_PER_HANDSHAKE_THREAD,
};
use super::link::ClientLink;
use super::plaintext_http;
use super::shedding::ClientNetwork;
use super::tls::Certificate;
use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_rustls::server::TlsStream;

/// The TLS handshake threads of one listener. The threads exit when this value is dropped.
pub(super) struct Handshakes {
    certificate: Arc<Certificate>,
    threads: Vec<HandshakeThread>,
}

/// The result of accepting a connection on a TLS port.
pub(super) enum Opening {
    /// The client completed a TLS handshake. Boxed, because the connection's task would otherwise
    /// reserve memory for several copies of the TLS state.
    Tls(Box<TlsStream<TcpStream>>),
    /// The client sent a plaintext HTTP request instead of a TLS handshake. No byte of the request
    /// has been consumed.
    PlaintextHttp(TcpStream),
}

impl Handshakes {
    /// Starts the threads for a listener with `workers` workers; `None` means one per core.
    pub(super) fn start(
        certificate: Arc<Certificate>,
        workers: Option<usize>,
    ) -> io::Result<Arc<Handshakes>> {
        let workers =
            workers.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
        let threads =
            (0..workers.div_ceil(WORKERS_PER_HANDSHAKE_THREAD)).map(|_| HandshakeThread::start());
        Ok(Arc::new(Handshakes {
            certificate,
            threads: threads.collect::<io::Result<_>>()?,
        }))
    }

    /// Performs the TLS handshake of a new connection, or detects that the client speaks plaintext
    /// HTTP. Fails with `TimedOut` if the server closes the connection first.
    pub(super) async fn secure(&self, tcp: TcpStream, link: &ClientLink) -> io::Result<Opening> {
        let cut = poll_fn(|context| link.wake_later(context).map_or(Poll::Pending, Poll::Ready));
        tokio::select! {
            secured = self.accept(tcp, link) => secured,
            _ = cut => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    async fn accept(&self, tcp: TcpStream, link: &ClientLink) -> io::Result<Opening> {
        let mut first = [0];
        if tcp.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if plaintext_http::begins_request(first[0]) {
            return Ok(Opening::PlaintextHttp(tcp));
        }

        link.with(ConnectionCore::begin_handshake);
        let thread = &self.threads[rand::random_range(..self.threads.len())];
        // If this future is cancelled, dropping the `JoinSet` aborts the task, which closes the
        // socket.
        let mut task = JoinSet::new();
        task.spawn_on(
            Arc::clone(&thread.scheduler).run(link.source, self.certificate.accept(tcp)),
            &thread.runtime,
        );
        let secured = task.join_next().await.ok_or(io::ErrorKind::Interrupted)??;
        Ok(Opening::Tls(Box::new(secured?)))
    }
}

struct HandshakeThread {
    runtime: Handle,
    scheduler: Arc<HandshakeScheduler>,
    _stop: oneshot::Sender<()>,
}

impl HandshakeThread {
    fn start() -> io::Result<HandshakeThread> {
        let (stop, stopped) = oneshot::channel();
        let (started, runtime) = mpsc::sync_channel(1);
        // Sockets stay registered with their workers, so this runtime needs no file descriptor.
        let run = move || match Builder::new_current_thread().enable_time().build() {
            Ok(runtime) => {
                let _ = started.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopped);
            }
            Err(error) => _ = started.send(Err(error)),
        };
        std::thread::Builder::new()
            .name("tls-handshakes".to_owned())
            .spawn(run)?;
        Ok(HandshakeThread {
            runtime: runtime.recv().map_err(io::Error::other)??,
            scheduler: HandshakeScheduler::new(),
            _stop: stop,
        })
    }
}

/// Limits the time that one thread spends on TLS handshakes, and divides it fairly among client
/// addresses. Relies on tokio's mutexes serving waiters in order of arrival.
struct HandshakeScheduler {
    hasher: RandomState,
    /// The queues of waiting handshakes, selected by a hash of the client's address. Only the first
    /// handshake of each queue waits for `budget`.
    queues: [Mutex<()>; HANDSHAKE_QUEUES],
    budget: Mutex<TimeBudget>,
}

impl HandshakeScheduler {
    fn new() -> Arc<HandshakeScheduler> {
        let queues = std::array::from_fn(|_| Mutex::new(()));
        let budget = TimeBudget {
            spent_until: Instant::now(),
        };
        Arc::new(HandshakeScheduler {
            hasher: RandomState::new(),
            queues,
            budget: Mutex::new(budget),
        })
    }

    /// Runs the handshake `work` within the thread's time budget. Each poll of `work` is queued and
    /// charged separately, because the client controls which poll does the expensive computation.
    async fn run<T>(
        self: Arc<HandshakeScheduler>,
        source: ClientNetwork,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        loop {
            let first_in_queue = self.queues[self.queue_of(source)].lock().await;
            let mut budget = self.budget.lock().await;
            if let Some(refilled) = budget.pause_until(Instant::now()) {
                sleep_until(refilled).await;
            }
            let begun = Instant::now();
            let polled = poll_fn(|context| Poll::Ready(work.as_mut().poll(context))).await;
            budget.charge(begun, begun.elapsed());
            drop((budget, first_in_queue));
            match polled {
                Poll::Ready(output) => return output,
                Poll::Pending => until_woken().await,
            }
        }
    }

    fn queue_of(&self, source: ClientNetwork) -> usize {
        self.hasher.hash_one(source) as usize % HANDSHAKE_QUEUES
    }
}

/// Yields once without waking the task, so that the task sleeps until a waker that it registered
/// earlier is called.
async fn until_woken() {
    let mut next = Poll::Pending;
    poll_fn(|_| std::mem::replace(&mut next, Poll::Ready(()))).await;
}

/// A leaky bucket that limits the fraction of time that a thread spends on handshakes.
struct TimeBudget {
    spent_until: Instant,
}

impl TimeBudget {
    fn pause_until(&self, now: Instant) -> Option<Instant> {
        (self.spent_until > now + HANDSHAKE_BURST).then(|| self.spent_until - HANDSHAKE_BURST)
    }

    fn charge(&mut self, begun: Instant, took: Duration) {
        // Cap the charge: a step longer than `HANDSHAKE_BURST` means that the thread was suspended.
        self.spent_until =
            self.spent_until.max(begun) + took.min(HANDSHAKE_BURST) * HANDSHAKE_TIME_DIVISOR;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn a_flood_gets_a_quarter_of_the_time_and_a_suspended_thread_owes_nothing() {
        let start = Instant::now();
        let step = Duration::from_millis(1);
        let mut budget = TimeBudget { spent_until: start };
        let mut now = start;
        for _ in 0..1001 {
            now = budget.pause_until(now).unwrap_or(now);
            budget.charge(now, step);
            now += step;
        }
        assert_eq!(now - start + HANDSHAKE_BURST, 4001 * step);
        budget.charge(now, Duration::from_secs(60));
        assert_eq!(budget.pause_until(now + Duration::from_secs(60)), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_of_another_address_overtakes_a_flood() {
        let scheduler = HandshakeScheduler::new();
        let flood = ClientNetwork::default();
        let served = &RefCell::new(Vec::new());
        let mut others = (0..=255).map(|last| ClientNetwork::of([10, 0, 0, last].into()));
        let other = others
            .find(|other| scheduler.queue_of(*other) != scheduler.queue_of(flood))
            .unwrap();
        scheduler
            .budget
            .lock()
            .await
            .charge(Instant::now(), HANDSHAKE_BURST);
        let run = |source| {
            Arc::clone(&scheduler).run(source, async move { served.borrow_mut().push(source) })
        };
        futures_util::future::join_all([flood, flood, flood, other].map(run)).await;
        assert_eq!(*served.borrow(), [flood, other, flood, flood]);
    }
}
