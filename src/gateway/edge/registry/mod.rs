//! The open connections of one listener. The registry checks their deadlines every second (the
//! *sweep*), and evicts (*sheds*) some of them when all connection slots are in use.
//!
//! A full listener frees a slot for a new client in the order that [`shedding`] defines. It never
//! sheds an authenticated request that makes progress or waits for the server. If only such
//! requests remain, it refuses the new client. There is no limit per IP address, because all users
//! behind a proxy share one address.
//!
//! All workers of a listener share its registry and its capacity. With a registry per worker, a
//! worker that was delayed while other workers took all slots would have nothing to shed. The
//! registry's lock is taken when a client connects or opens an additional HTTP/2 stream, and once
//! per second.

use super::capacity::{Capacity, Slot};
use super::connection::ConnectionCore;
use super::limits::{SHED_DIVISOR, SWEEP_INTERVAL, UNAUTHENTICATED_DIVISOR};
use super::link::ClientLink;
use super::shedding;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Instant;
use troupe_base::lock;
use troupe_control::Control;

/// The open connections of one listener. Enforces their deadlines and the connection limit.
pub struct Registry {
    control: Option<Control>,
    capacity: Arc<Capacity>,
    state: Mutex<RegistryState>,
}

#[derive(Debug, Default)]
struct RegistryState {
    /// The number of connections and HTTP/2 streams that were refused since the last periodic
    /// check.
    refused: usize,
    /// All connections of the listener. A closed connection stays in the list until the next
    /// periodic check.
    links: Vec<Weak<ClientLink>>,
}

impl Registry {
    /// Creates a registry, and spawns a task that checks all its connections every second until the
    /// registry is dropped. The task enforces deadlines, and checks the credentials of requests
    /// against `control`.
    pub fn start(capacity: Arc<Capacity>, control: Option<Control>) -> Arc<Registry> {
        let registry = Arc::new(Registry {
            control,
            capacity,
            state: Mutex::default(),
        });
        let weak = Arc::downgrade(&registry);
        actix_rt::spawn(async move {
            let mut ticks = tokio::time::interval(SWEEP_INTERVAL);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let Some(registry) = weak.upgrade() else {
                    return;
                };
                registry.sweep(Instant::now());
            }
        });
        registry
    }

    /// Registers a new connection, evicting other connections if the listener is full. Returns
    /// `None` if no slot can be freed, in which case the connection must be refused.
    pub fn admit(&self, now: Instant, address: Option<IpAddr>) -> Option<Arc<ClientLink>> {
        let mut state = self.lock();
        let slot = self.take_slot(&mut state, now)?;
        let link = Arc::new(ClientLink::new(ConnectionCore::new(now), slot, address));
        state.links.push(Arc::downgrade(&link));
        Some(link)
    }

    /// Takes a connection slot for an additional concurrent HTTP/2 request, evicting other
    /// connections if necessary. Returns `None` if no slot can be freed.
    pub(super) fn slot(&self, now: Instant) -> Option<Slot> {
        self.take_slot(&mut self.lock(), now)
    }

    /// Takes a free connection slot, evicting other connections if there is none. The caller holds
    /// the registry's lock throughout, so that no other worker takes the freed slot.
    fn take_slot(&self, state: &mut RegistryState, now: Instant) -> Option<Slot> {
        let slot = self.capacity.slot().or_else(|| {
            shed(
                &state.links,
                self.capacity
                    .connections_max
                    .div_ceil(UNAUTHENTICATED_DIVISOR),
                now,
            );
            self.capacity.slot()
        });
        state.refused += usize::from(slot.is_none());
        slot
    }

    fn sweep(&self, now: Instant) {
        let mut state = self.lock();
        let refused = std::mem::take(&mut state.refused);
        let mut links = Vec::with_capacity(state.links.len());
        state.links.retain(|link| {
            let link = link.upgrade();
            let is_open = link.is_some();
            links.extend(link);
            is_open
        });
        drop(state);

        if refused > 0 {
            log::warn!(
                "{refused} clients were refused: all {} connections are busy (`connections_max`)",
                self.capacity.connections_max
            );
        }

        for link in links {
            link.sweep(now, |credential| {
                self.control
                    .as_ref()
                    .is_none_or(|control| credential.is_valid(control))
            });
        }
    }

    fn lock(&self) -> MutexGuard<'_, RegistryState> {
        lock(&self.state)
    }
}

/// Frees connection slots by closing a batch of idle, stalled or unauthenticated connections and
/// streams, if there are any.
fn shed(links: &[Weak<ClientLink>], unauthenticated_share: usize, now: Instant) {
    let links: Vec<Arc<ClientLink>> = links.iter().filter_map(Weak::upgrade).collect();
    let mut slots = Vec::new();
    let mut candidates = Vec::new();
    for link in &links {
        link.candidates(now, |request, candidate| {
            slots.push((link, request));
            candidates.push(candidate);
        });
    }
    let in_order = shedding::order(&candidates, unauthenticated_share, rand::random)
        .into_iter()
        .map(|at| slots[at]);
    // A candidate may have made progress since it was listed. The next one is shed instead.
    let shed = in_order.filter(|(link, request)| link.shed(*request, now));
    let count = shed.take(candidates.len().div_ceil(SHED_DIVISOR)).count();
    log::debug!("{count} connections and streams were closed to free slots");
}

#[cfg(test)]
mod tests;
