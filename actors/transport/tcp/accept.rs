//! The `handshakes` thread, which accepts incoming connections. It passes a connection to the
//! transport's thread once the client has proven that it knows `rpc_secret`.
//!
//! All work that an unauthenticated client can cause is done on this thread at a limited rate, so
//! that it cannot delay established links.

use super::handshake::{Handshake, ProvenConnection, in_time};
use super::network::{PeerSocket, jitter};
use super::run::log_rejection;
use crate::Link;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::sync::mpsc::{Receiver, Sender};
use tokio::task::AbortHandle;
use tokio::time::{Interval, MissedTickBehavior};
use troupe_base::limits::{HANDSHAKES_MAX, HANDSHAKES_PER_SECOND_MAX};

/// The delay before retrying after `accept` fails, for example because all file descriptors are in
/// use.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Accepts and authenticates connections on `listener`, and sends the authenticated connections to
/// `hand_over`. Runs until the receiver of `hand_over` is dropped.
pub(super) async fn accept_links(
    handshake: Handshake,
    listener: std::net::TcpListener,
    hand_over: Sender<ProvenConnection>,
) {
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => {
            return log::error!("the RPC port accepts no connections, restart the node: {error}");
        }
    };
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / HANDSHAKES_PER_SECOND_MAX);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let acceptor = Arc::new(HandshakeAcceptor {
        handshake,
        ticks: Mutex::new(ticks),
        hand_over,
    });
    tokio::select! {
        () = acceptor.hand_over.closed() => {}
        () = acceptor.accept_all(listener) => {}
    }
}

/// Authenticates connections that were accepted elsewhere, and sends the authenticated connections
/// to `hand_over`. Unlike [`accept_links`], this limits neither the rate nor the number of
/// handshakes.
pub(super) async fn verify_all(
    handshake: Handshake,
    mut accepted: Receiver<Box<dyn PeerSocket>>,
    hand_over: Sender<ProvenConnection>,
) {
    while let Some(socket) = accepted.recv().await {
        let handshake = handshake.clone();
        let hand_over = hand_over.clone();
        tokio::spawn(async move {
            if let Ok(proven) = in_time(handshake.verify(socket)).await {
                drop(hand_over.send(proven).await);
            }
        });
    }
}

struct HandshakeAcceptor {
    handshake: Handshake,
    /// The rate limiter: each TLS handshake waits for one tick. The mutex serves waiters in order
    /// of arrival.
    ticks: Mutex<Interval>,
    hand_over: Sender<ProvenConnection>,
}

/// An accepted connection whose client has not yet proven that it knows `rpc_secret`.
struct UnprovenConnection {
    from: SocketAddr,
    is_silent: AtomicBool,
}

impl HandshakeAcceptor {
    async fn accept_all(self: &Arc<Self>, listener: TcpListener) {
        let mut pending: Vec<(Arc<UnprovenConnection>, AbortHandle)> = Vec::new();
        loop {
            let (tcp, from) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    log::debug!("no connection can be accepted on the RPC port: {error}");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };

            pending.retain(|(_, task)| !task.is_finished());
            if pending.len() >= HANDSHAKES_MAX {
                let connections: Vec<&UnprovenConnection> =
                    pending.iter().map(|(unproven, _)| &**unproven).collect();
                let (_, task) = pending.remove(to_evict(&connections, jitter()));
                task.abort();
            }

            let unproven = Arc::new(UnprovenConnection {
                from,
                is_silent: AtomicBool::new(true),
            });
            let task = tokio::spawn(Arc::clone(self).verify(tcp, Arc::clone(&unproven)));
            pending.push((unproven, task.abort_handle()));
            // Yield, so that the evicted task closes its socket and the new task checks for its
            // first byte.
            tokio::task::yield_now().await;
        }
    }

    async fn verify(self: Arc<Self>, tcp: TcpStream, unproven: Arc<UnprovenConnection>) {
        let verified = in_time(async {
            if tcp.peek(&mut [0]).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            unproven.is_silent.store(false, Ordering::Relaxed);
            self.ticks.lock().await.tick().await;
            self.handshake.verify(Box::new(tcp)).await
        });
        match verified.await {
            // Sending fails only if the node is stopping.
            Ok(proven) => drop(self.hand_over.send(proven).await),
            Err(error) => log_rejection(&error, unproven.from),
        }
    }
}

impl UnprovenConnection {
    /// Returns the source by which connections are counted: the IPv4 address, or the /64 network
    /// for IPv6, because one machine can use every address of such a network.
    fn source(&self) -> IpAddr {
        match self.from.ip().to_canonical() {
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
            ip @ IpAddr::V4(_) => ip,
        }
    }
}

/// Returns the index of the unauthenticated connection to close when there are too many. `pending`
/// must be non-empty and ordered oldest first.
///
/// The candidates are the connections from the sources with the most connections. The oldest
/// candidate that has sent nothing is chosen, or a random candidate if all have sent data. Choosing
/// by age alone would always evict the node with the highest latency. The newest connection never
/// counts as silent, because its first bytes may be about to arrive.
fn to_evict(pending: &[&UnprovenConnection], random: u32) -> usize {
    let mut by_source: BTreeMap<IpAddr, usize> = BTreeMap::new();
    pending
        .iter()
        .for_each(|unproven| *by_source.entry(unproven.source()).or_default() += 1);
    // A legitimate node dials all of its links at once, so that many connections weigh no more than
    // a single connection.
    let weight = |at: usize| by_source[&pending[at].source()].max(Link::ALL.len());
    let most = (0..pending.len()).map(weight).max();
    let candidates: Vec<usize> = (0..pending.len())
        .filter(|at| Some(weight(*at)) == most)
        .collect();
    let is_silent =
        |at: &usize| at + 1 < pending.len() && pending[*at].is_silent.load(Ordering::Relaxed);
    candidates
        .iter()
        .copied()
        .find(is_silent)
        .unwrap_or(candidates[random as usize % candidates.len()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Every connection that can be evicted. Each is given as its address and whether it is silent.
    fn evictable(pending: &[(&str, bool)]) -> Vec<usize> {
        let unproven = |(ip, is_silent): &(&str, bool)| UnprovenConnection {
            from: SocketAddr::new(ip.parse().unwrap(), 1),
            is_silent: AtomicBool::new(*is_silent),
        };
        let pending: Vec<UnprovenConnection> = pending.iter().map(unproven).collect();
        let pending: Vec<&UnprovenConnection> = pending.iter().collect();
        (0..100)
            .map(|random| to_evict(&pending, random))
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    #[test]
    fn the_oldest_silent_connection_is_evicted_or_else_a_random_one() {
        let node = "10.0.0.1";
        let one = "10.0.0.2";
        let other = "10.0.0.3";
        assert_eq!(
            evictable(&[(node, false), (one, true), (one, true), (other, false)]),
            [1]
        );
        assert_eq!(
            evictable(&[(node, false), (node, false), (one, false), (other, true)]),
            [0, 1, 2, 3]
        );
    }

    #[test]
    fn a_flood_evicts_only_connections_of_its_own_network() {
        let pending = [
            ("10.0.0.1", true),
            ("fd00::1", false),
            ("fd00::2", false),
            ("fd00::3", false),
        ];
        assert_eq!(evictable(&pending), [1, 2, 3]);
    }
}
