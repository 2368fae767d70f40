//! Simulated TCP streams between machines. The production transport runs on top, with its TLS,
//! pings and probation. Bytes are never lost or reordered: a fault delays them until the fault
//! ends, or until the transport closes the connection.

use crate::plan::Plan;
use crate::speeds::Speeds;
use futures_util::future::{BoxFuture, ready};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use troupe_base::limits::HANDSHAKES_MAX;
use troupe_test_fakes::random::Random;
use troupe_transport::tcp::{PeerSocket, SocketDialer};

const FIRST_PORT: u16 = 3901;

/// The longest write that passes a [`Route::Narrow`].
const TUNNEL_BYTES: usize = 1380;

pub(crate) fn addr_of(machine: usize) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, 1], FIRST_PORT + machine as u16))
}

/// The way from one machine to another.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Sound,
    Cut,
    /// It drops large packets, as a tunnel with a wrong MTU does.
    Narrow,
    /// It takes up to half a second.
    Congested,
}

/// Clones share it.
#[derive(Clone)]
pub(crate) struct Network(Arc<Mutex<Wires>>);

struct Wires {
    now_us: u64,
    speeds: Speeds,
    /// Until when each machine's uplink is busy.
    uplinks_us: Vec<u64>,
    random: Random,
    /// The numbers of a connection's two pipes differ in their last bit.
    pipes: BTreeMap<u64, Pipe>,
    connections: u64,
    routes: BTreeMap<(usize, usize), Route>,
    /// Machines that are off or asleep.
    silent: BTreeSet<usize>,
    listeners: BTreeMap<usize, mpsc::Sender<Box<dyn PeerSocket>>>,
    delivered_bytes: usize,
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    from: usize,
    to: usize,
    /// Each with the earliest time of its arrival.
    in_flight: VecDeque<(u64, Packet)>,
    received: Vec<u8>,
    has_ended: bool,
    has_reader: bool,
    reader: Option<Waker>,
}

enum Packet {
    Open,
    Data(Vec<u8>),
    Close,
}

impl Network {
    pub(crate) fn new(seed: u64, plan: &Plan) -> Network {
        Network(Arc::new(Mutex::new(Wires {
            now_us: 0,
            speeds: plan.speeds,
            uplinks_us: vec![0; plan.nodes],
            random: Random::new(seed),
            pipes: BTreeMap::new(),
            connections: 0,
            routes: BTreeMap::new(),
            silent: BTreeSet::new(),
            listeners: BTreeMap::new(),
            delivered_bytes: 0,
        })))
    }

    pub(crate) fn dialer(&self, machine: usize) -> Arc<dyn SocketDialer> {
        Arc::new(Dialer {
            network: self.clone(),
            machine,
        })
    }

    pub(crate) fn listen(&self, machine: usize) -> mpsc::Receiver<Box<dyn PeerSocket>> {
        let (listener, accepted) = mpsc::channel(HANDSHAKES_MAX);
        self.wires().listeners.insert(machine, listener);
        accepted
    }

    pub(crate) fn set_route(&self, from: usize, to: usize, route: Route) {
        self.wires().routes.insert((from, to), route);
    }

    /// A silent machine neither sends nor receives, so its peers do not learn that a socket closes.
    pub(crate) fn set_silent(&self, machine: usize, is_silent: bool) {
        if is_silent {
            self.wires().silent.insert(machine);
        } else {
            self.wires().silent.remove(&machine);
        }
    }

    pub(crate) fn delivered_bytes(&self) -> usize {
        self.wires().delivered_bytes
    }

    /// Delivers what has arrived by `now_us`. Returns `now_us` if there was anything, and otherwise
    /// when the next packet arrives.
    pub(crate) fn deliver(&self, now_us: u64) -> u64 {
        let mut wires = self.wires();
        wires.now_us = now_us;
        let mut next_us = u64::MAX;
        let mut due = Vec::new();
        for (number, pipe) in &wires.pipes {
            if let Some(at_us) = wires.arrival_us(pipe) {
                next_us = next_us.min(at_us);
                due.extend((at_us <= now_us).then_some(*number));
            }
        }
        drop(wires);

        for number in due {
            while let Some(packet) = self.take_arrived(number) {
                self.receive(number, packet);
            }
        }
        next_us.max(now_us)
    }

    fn take_arrived(&self, number: u64) -> Option<Packet> {
        let mut wires = self.wires();
        if wires.arrival_us(wires.pipes.get(&number)?)? > wires.now_us {
            return None;
        }
        Some(wires.pipe(number).in_flight.pop_front()?.1)
    }

    fn receive(&self, number: u64, packet: Packet) {
        let mut wires = self.wires();
        let pipe = wires.pipe(number);
        if let Some(reader) = pipe.reader.take() {
            reader.wake();
        }
        match packet {
            Packet::Open => {
                pipe.has_reader = true;
                let machine = pipe.to;
                let listener = wires.listeners.get(&machine).cloned();
                drop(wires);

                // If no process takes the socket, dropping it refuses the connection.
                let socket = Box::new(Socket {
                    network: self.clone(),
                    reads: number,
                });
                if let Some(listener) = listener {
                    drop(listener.try_send(socket));
                }
            }
            Packet::Data(bytes) if pipe.has_reader => {
                pipe.received.extend_from_slice(&bytes);
                wires.delivered_bytes += bytes.len();
            }
            Packet::Data(_) => wires.send(number ^ 1, Packet::Close),
            Packet::Close => pipe.has_ended = true,
        }
    }

    fn wires(&self) -> MutexGuard<'_, Wires> {
        troupe_base::lock(&self.0)
    }
}

impl Wires {
    fn pipe(&mut self, number: u64) -> &mut Pipe {
        self.pipes
            .get_mut(&number)
            .expect("a pipe outlives its sockets")
    }

    fn route(&self, pipe: &Pipe) -> Route {
        if self.silent.contains(&pipe.from) || self.silent.contains(&pipe.to) {
            return Route::Cut;
        }
        *self
            .routes
            .get(&(pipe.from, pipe.to))
            .unwrap_or(&Route::Sound)
    }

    /// When the pipe's next packet arrives. `None` if there is none, or it is held up.
    fn arrival_us(&self, pipe: &Pipe) -> Option<u64> {
        let (at_us, packet) = pipe.in_flight.front()?;
        match (self.route(pipe), packet) {
            (Route::Cut, _) => None,
            (Route::Narrow, Packet::Data(bytes)) if bytes.len() > TUNNEL_BYTES => None,
            _ => Some(*at_us),
        }
    }

    /// How long a packet that is sent now takes to leave its machine.
    fn sending_us(&mut self, from: usize, packet: &Packet) -> u64 {
        let Packet::Data(bytes) = packet else {
            return 0;
        };
        let begins_us = self.uplinks_us[from].max(self.now_us);
        self.uplinks_us[from] = begins_us + bytes.len() as u64 * self.speeds.uplink_us_per_byte;
        self.uplinks_us[from] - self.now_us
    }

    fn send(&mut self, number: u64, packet: Packet) {
        let Pipe { from, to, .. } = self.pipes[&number];
        let jitter_us = match (self.route(&self.pipes[&number]), &packet) {
            // A runtime that ends drops its sockets in an order that no seed determines.
            (_, Packet::Close) => 0,
            (Route::Congested, _) => self.random.between(0, 500_000),
            _ => self.random.between(0, self.speeds.shortest_turn_us()),
        };
        let way_us = self.sending_us(from, &packet) + self.speeds.least_delay_us(from, to);
        let at_us = self.now_us + way_us + jitter_us;
        self.pipe(number).in_flight.push_back((at_us, packet));
    }
}

struct Dialer {
    network: Network,
    machine: usize,
}

impl SocketDialer for Dialer {
    fn connect(&self, addr: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn PeerSocket>>> {
        let peer = usize::from(addr.port() - FIRST_PORT);
        let mut wires = self.network.wires();
        wires.connections += 1;
        let reads = 2 * wires.connections;
        let pipe = |from, to, has_reader| Pipe {
            from,
            to,
            has_reader,
            ..Pipe::default()
        };
        wires.pipes.insert(reads, pipe(peer, self.machine, true));
        wires
            .pipes
            .insert(reads ^ 1, pipe(self.machine, peer, false));
        wires.send(reads ^ 1, Packet::Open);

        let network = self.network.clone();
        Box::pin(ready(Ok(Box::new(Socket { network, reads }) as _)))
    }

    fn jitter(&self) -> u32 {
        self.network.wires().random.next() as u32
    }
}

struct Socket {
    network: Network,
    /// The number of its incoming pipe.
    reads: u64,
}

impl PeerSocket for Socket {
    fn remote_addr(&self) -> io::Result<SocketAddr> {
        Ok(addr_of(self.network.wires().pipe(self.reads).from))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut wires = self.network.wires();
        let pipe = wires.pipe(self.reads);
        if pipe.received.is_empty() && !pipe.has_ended {
            pipe.reader = Some(context.waker().clone());
            return Poll::Pending;
        }

        let bytes = pipe.received.len().min(buffer.remaining());
        buffer.put_slice(pipe.received.drain(..bytes).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.network
            .wires()
            .send(self.reads ^ 1, Packet::Data(bytes.to_vec()));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.network.wires().send(self.reads ^ 1, Packet::Close);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let mut wires = self.network.wires();
        let writes = self.reads ^ 1;
        let machine = wires.pipe(writes).from;
        wires.pipe(self.reads).has_reader = false;

        if !wires.pipe(writes).has_reader {
            wires.pipes.remove(&writes);
            wires.pipes.remove(&self.reads);
        } else if wires.silent.contains(&machine) {
            wires.pipe(writes).in_flight.clear();
        } else {
            wires.send(writes, Packet::Close);
        }
    }
}
