//! A load generator that costs little: one thread, ready-made requests, one request in flight per connection.

use crate::response::Protocol;
use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// More than the longest response.
const BUFFER_BYTES: usize = 128 << 10;
const STORING_CONNECTIONS: usize = 16;
/// Storing ends with its last request, long before this.
const STORING_SECONDS_MAX: f64 = 86_400.0;

#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) protocol: Protocol,
    pub(crate) connections: usize,
    pub(crate) seconds: f64,
    pub(crate) warm_up_seconds: f64,
    /// A shorter answer was not the answer.
    pub(crate) body_bytes_min: usize,
}

/// How the connections go through the requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// Each request is sent once. The measurement ends early if they run out.
    Once,
    /// Round and round.
    Repeated,
    /// Each connection repeats one request of its own.
    Own,
}

pub(crate) struct Measured {
    /// All requests, including those of the warm-up.
    pub(crate) requests: usize,
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) p999_ms: f64,
}

struct Shared {
    load: Load,
    requests: Vec<Vec<u8>>,
    order: Order,
    sent: Cell<usize>,
    begin: Instant,
    end: Instant,
    latencies: RefCell<Vec<u32>>,
}

impl Load {
    /// Sends the requests, and measures what is answered after the warm-up. Panics if a request fails.
    pub(crate) fn run(self, address: SocketAddr, requests: Vec<Vec<u8>>, order: Order) -> Measured {
        let begin = Instant::now() + Duration::from_secs_f64(self.warm_up_seconds);
        let end = begin + Duration::from_secs_f64(self.seconds);
        let (sent, latencies) = Default::default();
        let shared = Rc::new(Shared { load: self, requests, order, sent, begin, end, latencies });
        tokio::task::LocalSet::new().block_on(&runtime(), async {
            let start = |number| tokio::task::spawn_local(connection(address, number, Rc::clone(&shared)));
            let tasks: Vec<_> = (0..self.connections).map(start).collect();
            for task in tasks {
                task.await.expect("a connection works");
            }
        });
        let elapsed = Instant::now().min(end).saturating_duration_since(begin).as_secs_f64();
        let mut latencies = shared.latencies.take();
        latencies.sort_unstable();
        let at = |share: f64| {
            let place = (latencies.len() as f64 * share) as usize;
            latencies.get(place).map_or(f64::NAN, |&micros| f64::from(micros) / 1000.0)
        };
        Measured {
            requests: shared.sent.get(),
            per_second: latencies.len() as f64 / elapsed,
            p50_ms: at(0.5),
            p99_ms: at(0.99),
            p999_ms: at(0.999),
        }
    }
}

/// Sends each request once, without measuring.
pub(crate) fn send_all(address: SocketAddr, protocol: Protocol, requests: Vec<Vec<u8>>) {
    let (connections, seconds) = (STORING_CONNECTIONS, STORING_SECONDS_MAX);
    let load = Load { protocol, connections, seconds, warm_up_seconds: 0.0, body_bytes_min: 0 };
    load.run(address, requests, Order::Once);
}

/// Sends one request on a new connection, and returns the head and the body of its response.
pub(crate) fn ask(address: SocketAddr, protocol: Protocol, request: &[u8]) -> io::Result<(String, String)> {
    runtime().block_on(async {
        let (mut stream, mut buffer) = (TcpStream::connect(address).await?, Vec::new());
        stream.write_all(request).await?;
        loop {
            receive(&mut stream, &mut buffer).await?;
            if let Some(response) = protocol.parse(&buffer) {
                return Ok((response.head.to_owned(), String::from_utf8_lossy(response.body).into_owned()));
            }
        }
    })
}

/// The median, or NaN if there are no values.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => f64::NAN,
        count => (values[(count - 1) / 2] + values[count / 2]) / 2.0,
    }
}

async fn connection(address: SocketAddr, number: usize, shared: Rc<Shared>) {
    let Shared { load, requests, order, .. } = &*shared;
    let mut stream = TcpStream::connect(address).await.expect("the server accepts");
    stream.set_nodelay(true).expect("TCP_NODELAY");
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    loop {
        let (n, started) = (shared.sent.get(), Instant::now());
        if started >= shared.end || (*order == Order::Once && n >= requests.len()) {
            return;
        }
        shared.sent.set(n + 1);
        let request = &requests[if *order == Order::Own { number } else { n % requests.len() }];
        stream.write_all(request).await.expect("the server reads");
        buffer.clear();
        let response = loop {
            receive(&mut stream, &mut buffer).await.expect("the server answers");
            if let Some(response) = load.protocol.parse(&buffer) {
                break response;
            }
        };
        assert!(
            response.is_success && response.body.len() >= load.body_bytes_min,
            "request {n} to {address} was answered: {}{}",
            response.head,
            String::from_utf8_lossy(response.body),
        );
        let ended = Instant::now();
        if ended >= shared.begin && ended < shared.end {
            let micros = u32::try_from((ended - started).as_micros()).unwrap_or(u32::MAX);
            shared.latencies.borrow_mut().push(micros);
        }
    }
}

async fn receive(stream: &mut TcpStream, buffer: &mut Vec<u8>) -> io::Result<()> {
    match stream.read_buf(buffer).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}
