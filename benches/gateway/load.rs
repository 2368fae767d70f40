//! A load generator that costs little: one thread, and one request in flight per connection.

use crate::grpc::Channel;
use crate::nats_inbox::Inbox;
use crate::response::{self, Protocol, Response};
use crate::server::TIME_LIMIT;
use futures_util::future::join_all;
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use std::{fmt, io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;

/// More than most responses.
const BUFFER_BYTES: usize = 128 << 10;
const STORING_CONNECTIONS: usize = 16;
/// A server may refuse a batch while it is behind. Storing repeats it after this pause, for
/// [`TIME_LIMIT`] at most.
const STORING_PAUSE: Duration = Duration::from_millis(100);
/// The length of a load that ends by itself, long before this.
const UNLIMITED_SECONDS: f64 = 86_400.0;

#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) protocol: Protocol,
    pub(crate) connections: usize,
    pub(crate) seconds: f64,
    pub(crate) warm_up_seconds: f64,
    /// A connection waits this long after each operation.
    pub(crate) pause: Duration,
    /// A shorter answer was not the answer.
    pub(crate) body_bytes_min: usize,
}

/// How the connections go through ready-made requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// Each request is sent once. The measurement ends early if they run out.
    Once,
    /// Round and round.
    Repeated,
    /// Each connection repeats one request of its own.
    Own,
}

/// Why an operation was not counted.
#[derive(Debug)]
pub(crate) enum Uncounted {
    /// There are no more operations. The connection ends.
    Finished,
    /// The answer was an error, or too short. The connection goes on.
    Refused(String),
    /// The connection ends.
    Broken(io::Error),
}

pub(crate) struct Measured {
    /// All operations, including those of the warm-up.
    pub(crate) requests: usize,
    /// The rate and the latencies are those of the operations that succeeded.
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) p999_ms: f64,
    pub(crate) failures: Failures,
}

/// Shown as a remark behind a figure, which is empty if nothing failed.
#[derive(Default)]
pub(crate) struct Failures {
    count: usize,
    first: Option<String>,
}

/// Makes one call at a time. With gRPC, several of these may share a TCP connection.
pub(crate) struct Connection {
    /// From 0, among the connections of a load.
    pub(crate) number: usize,
    link: Link,
    buffer: Vec<u8>,
}

enum Link {
    Own(TcpStream, Parser),
    Shared(Channel),
    Nats(Inbox),
}

/// Returns `None` until the bytes hold a whole response.
type Parser = Box<dyn Fn(&[u8]) -> Option<Response<'_>>>;

/// Opens the connections of one load.
struct Connector {
    addresses: Vec<SocketAddr>,
    protocol: Protocol,
    channels: Vec<OnceCell<Channel>>,
}

/// What the connections of a load have done.
struct Tally {
    begin: Instant,
    end: Instant,
    operations: Cell<usize>,
    latencies_micros: RefCell<Vec<u32>>,
    failures: RefCell<Failures>,
}

impl Load {
    /// Sends ready-made requests, and measures what is answered after the warm-up. Panics if a
    /// request fails.
    pub(crate) fn run(self, address: SocketAddr, requests: &[Vec<u8>], order: Order) -> Measured {
        self.try_run(address, requests, order).without_failures()
    }

    /// Like [`Load::run`], but counts the failures.
    pub(crate) fn try_run(
        self,
        address: SocketAddr,
        requests: &[Vec<u8>],
        order: Order,
    ) -> Measured {
        let sent = Cell::new(0);
        self.drive(address, &async |connection| {
            let n = sent.replace(sent.get() + 1);
            let request = match order {
                Order::Once => requests.get(n).ok_or(Uncounted::Finished)?,
                Order::Repeated => &requests[n % requests.len()],
                Order::Own => &requests[connection.number],
            };
            connection
                .call(request, self.body_bytes_min)
                .await
                .map(drop)
        })
    }

    /// Repeats an operation of one or more calls on every connection, and measures those that end
    /// after the warm-up.
    pub(crate) fn drive(
        self,
        address: SocketAddr,
        operation: &impl AsyncFn(&mut Connection) -> Result<(), Uncounted>,
    ) -> Measured {
        self.drive_all(&[address], operation)
    }

    /// Like [`Load::drive`], with connections that go to the addresses in turn.
    pub(crate) fn drive_all(
        self,
        addresses: &[SocketAddr],
        operation: &impl AsyncFn(&mut Connection) -> Result<(), Uncounted>,
    ) -> Measured {
        let begin = Instant::now() + Duration::from_secs_f64(self.warm_up_seconds);
        let end = begin + Duration::from_secs_f64(self.seconds);
        let (operations, latencies_micros, failures) = Default::default();
        let tally = Tally {
            begin,
            end,
            operations,
            latencies_micros,
            failures,
        };
        runtime().block_on(async {
            let connector = Connector::new(addresses, self.protocol);
            let all = join_all((0..self.connections).map(async |number| {
                if let Err(error) = self.repeat(&connector, number, operation, &tally).await {
                    tally.failures.borrow_mut().add(error.to_string());
                }
            }));
            // The connections are one task, whose budget would interrupt them.
            let all = tokio::task::unconstrained(all);
            if tokio::time::timeout_at((end + TIME_LIMIT).into(), all)
                .await
                .is_err()
            {
                tally.failures.borrow_mut().add("no answer".to_owned());
            }
        });
        tally.measured()
    }

    async fn repeat(
        self,
        connector: &Connector,
        number: usize,
        operation: &impl AsyncFn(&mut Connection) -> Result<(), Uncounted>,
        tally: &Tally,
    ) -> io::Result<()> {
        let mut connection = connector.open(number).await?;
        loop {
            let started = Instant::now();
            if started >= tally.end {
                return Ok(());
            }
            match operation(&mut connection).await {
                Ok(()) => tally.succeed(started),
                Err(Uncounted::Refused(answer)) => tally.failures.borrow_mut().add(answer),
                Err(Uncounted::Finished) => return Ok(()),
                Err(Uncounted::Broken(error)) => return Err(error),
            }
            tally.operations.update(|count| count + 1);
            if !self.pause.is_zero() {
                tokio::time::sleep(self.pause).await;
            }
        }
    }
}

/// Sends each request until it succeeds. The requests are made while the server works on earlier
/// ones.
pub(crate) fn send_all(
    address: SocketAddr,
    protocol: Protocol,
    requests: impl Iterator<Item = Vec<u8>>,
) {
    let connections = STORING_CONNECTIONS;
    let seconds = UNLIMITED_SECONDS;
    let pause = Duration::ZERO;
    let load = Load {
        protocol,
        connections,
        seconds,
        warm_up_seconds: 0.0,
        pause,
        body_bytes_min: 0,
    };
    let requests = RefCell::new(requests);
    let measured = load.drive(address, &async |connection| {
        let request = requests.borrow_mut().next().ok_or(Uncounted::Finished)?;
        let begun = Instant::now();
        while let Err(failure) = connection.call(&request, 0).await {
            let is_busy =
                matches!(&failure, Uncounted::Refused(answer) if answer.starts_with("HTTP/1.1 503"));
            assert!(is_busy && begun.elapsed() < TIME_LIMIT, "{address} does not store a batch: {failure:?}");
            tokio::time::sleep(STORING_PAUSE).await;
        }
        Ok(())
    });
    measured.without_failures();
}

/// Sends one request on a new connection, and returns the body of its response.
pub(crate) fn ask(
    address: SocketAddr,
    protocol: Protocol,
    request: &[u8],
) -> Result<String, Uncounted> {
    runtime().block_on(async {
        let mut connection = Connector::new(&[address], protocol)
            .open(0)
            .await
            .map_err(Uncounted::Broken)?;
        let answered = tokio::time::timeout(TIME_LIMIT, connection.call(request, 0)).await;
        let response = answered.map_err(|elapsed| Uncounted::Broken(elapsed.into()))??;
        Ok(String::from_utf8_lossy(response.body).into_owned())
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

impl Connection {
    /// Succeeds if the response is a success, and its body has at least `body_bytes_min`.
    pub(crate) async fn call(
        &mut self,
        request: &[u8],
        body_bytes_min: usize,
    ) -> Result<Response<'_>, Uncounted> {
        let (head_bytes, is_success) = self.exchange(request).await.map_err(Uncounted::Broken)?;
        let (head, body) = self.buffer.split_at(head_bytes);
        let head = std::str::from_utf8(head).expect("a head is text");
        if is_success && body.len() >= body_bytes_min {
            return Ok(Response {
                head,
                body,
                is_success,
            });
        }
        let status = head.lines().next().unwrap_or_default();
        Err(Uncounted::Refused(format!(
            "{status} {}",
            String::from_utf8_lossy(body).trim()
        )))
    }

    /// Reads the response into the buffer. Returns the length of its head, and whether it is a
    /// success.
    async fn exchange(&mut self, request: &[u8]) -> io::Result<(usize, bool)> {
        self.buffer.clear();
        match &mut self.link {
            Link::Own(stream, parse) => {
                stream.write_all(request).await?;
                while stream.read_buf(&mut self.buffer).await? > 0 {
                    if let Some(response) = parse(&self.buffer) {
                        return Ok((response.head.len(), response.is_success));
                    }
                }
                Err(io::ErrorKind::UnexpectedEof.into())
            }
            Link::Shared(channel) => {
                channel.call(request, &mut self.buffer).await?;
                Ok((0, true))
            }
            Link::Nats(inbox) => inbox.call(request, &mut self.buffer).await,
        }
    }
}

impl Connector {
    fn new(addresses: &[SocketAddr], protocol: Protocol) -> Connector {
        let channels = match protocol {
            Protocol::Grpc { channels } => vec![OnceCell::new(); channels],
            _ => Vec::new(),
        };
        Connector {
            addresses: addresses.to_vec(),
            protocol,
            channels,
        }
    }

    async fn open(&self, number: usize) -> io::Result<Connection> {
        let connect = || self.connect(number);
        let link = match self.protocol {
            Protocol::Http => Link::Own(connect().await?, Box::new(response::http)),
            Protocol::Resp => Link::Own(connect().await?, Box::new(response::resp)),
            Protocol::HttpPipeline { calls } => Link::Own(
                connect().await?,
                Box::new(move |bytes| response::http_pipeline(bytes, calls)),
            ),
            Protocol::RespPipeline { calls } => Link::Own(
                connect().await?,
                Box::new(move |bytes| response::resp_pipeline(bytes, calls)),
            ),
            Protocol::Nats => Link::Nats(Inbox::open(connect().await?, number).await?),
            Protocol::Grpc { channels } => {
                let open = || async { connect().await.map(Channel::open) };
                let channel = self.channels[number % channels].get_or_try_init(open);
                Link::Shared(channel.await?.clone())
            }
        };
        Ok(Connection {
            number,
            link,
            buffer: Vec::with_capacity(BUFFER_BYTES),
        })
    }

    async fn connect(&self, number: usize) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(self.addresses[number % self.addresses.len()]).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

impl Measured {
    /// Panics if an operation has failed.
    pub(crate) fn without_failures(self) -> Measured {
        assert!(
            self.failures.is_empty(),
            "the server does not serve{}",
            self.failures
        );
        self
    }
}

impl Failures {
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn add(&mut self, failure: String) {
        self.count += 1;
        self.first.get_or_insert(failure);
    }
}

impl fmt::Display for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.first
            .iter()
            .try_for_each(|first| write!(f, " ({} failed, the first with: {first})", self.count))
    }
}

impl Tally {
    fn succeed(&self, started: Instant) {
        let ended = Instant::now();
        if ended >= self.begin && ended < self.end {
            let micros = u32::try_from((ended - started).as_micros()).unwrap_or(u32::MAX);
            self.latencies_micros.borrow_mut().push(micros);
        }
    }

    fn measured(self) -> Measured {
        let elapsed = Instant::now()
            .min(self.end)
            .saturating_duration_since(self.begin)
            .as_secs_f64();
        let mut latencies = self.latencies_micros.take();
        latencies.sort_unstable();
        let at = |share: f64| {
            let place = (latencies.len() as f64 * share) as usize;
            latencies
                .get(place)
                .map_or(f64::NAN, |&micros| f64::from(micros) / 1000.0)
        };
        Measured {
            requests: self.operations.get(),
            per_second: latencies.len() as f64 / elapsed.max(f64::MIN_POSITIVE),
            p50_ms: at(0.5),
            p99_ms: at(0.99),
            p999_ms: at(0.999),
            failures: self.failures.take(),
        }
    }
}

pub(crate) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}
