//! A server that takes part in the rounds, and one measurement of it.

use crate::load::{Load, Measured, Order, send_all};
use crate::node::Node;
use crate::response::Protocol;
use crate::server::{ProcessorTime, Server};
use crate::workload::{Operation, VALUE, Workload};
use crate::{Options, etcd, garage, k2v, redis};

/// The bare server stores nothing: its speed shows in this many seconds.
const BARE_SECONDS_MAX: f64 = 5.0;
/// The bare server may be asked the same thing twice, so it gets the writes of this many seconds in
/// a loop.
const BARE_RENDERED_SECONDS: f64 = 0.2;
/// A round gets at most this many times the writes of the round before: signing more would take
/// longer than sending them.
const WRITES_GROWTH_MAX: usize = 4;
/// The longest wait for the work that a load has left behind, in lengths of a measurement.
const QUIET_LENGTHS_MAX: f64 = 6.0;

pub(crate) struct Contestant<'s> {
    pub(crate) name: &'static str,
    pub(crate) server: &'s Server,
    pub(crate) api: Api<'s>,
}

#[derive(Clone, Copy)]
pub(crate) enum Api<'s> {
    K2v(&'s Node),
    /// The bare server gets the requests that this node gets.
    Bare(&'s Node),
    Garage(&'s Node),
    /// The calls share this many connections.
    Etcd {
        channels: usize,
    },
    Redis,
}

/// One workload on one contestant in one round.
pub(crate) struct Run {
    pub(crate) load: Measured,
    /// Of all the server's processes, from the warm-up until the server is quiet again.
    pub(crate) processor: ProcessorTime,
}

impl<'s> Contestant<'s> {
    pub(crate) fn of_node(name: &'static str, node: &'s Node) -> Contestant<'s> {
        Contestant {
            name,
            server: &node.server,
            api: Api::K2v(node),
        }
    }

    pub(crate) fn runs(&self, workload: Workload) -> bool {
        match self.api {
            Api::K2v(node) => {
                !workload.is_conditional() || k2v::Client::new(node).knows_conditions()
            }
            // It ignores conditions, so its inserts stand for the conditional writes.
            Api::Bare(_) => !workload.is_conditional(),
            Api::Garage(_) => garage::WORKLOADS.contains(&workload),
            Api::Etcd { channels } => workload.is_compared() && channels <= workload.connections(),
            Api::Redis => workload.is_compared(),
        }
    }

    /// Stores what a workload reads.
    pub(crate) fn prepare(&self, workload: Workload, options: &Options) {
        let batches = workload.stored(options.partitions);
        if !batches.is_empty() && !matches!(self.api, Api::Bare(_)) {
            send_all(
                self.server.address,
                self.protocol(),
                self.render(batches.into_iter()).into_iter(),
            );
            if matches!(self.api, Api::Etcd { .. }) {
                etcd::drop_read_buffer(self.server.address);
            }
            self.server.await_quiet(QUIET_LENGTHS_MAX * options.seconds);
        }
    }

    /// Measures the round after those in `earlier`.
    pub(crate) fn measure(&self, workload: Workload, earlier: &[Run], options: &Options) -> Run {
        let round = earlier.len();
        let mut load = Load {
            protocol: self.protocol(),
            connections: workload.connections(),
            body_bytes_min: workload.body_bytes_min(),
            ..options.load()
        };
        let mut order = workload.order();
        let mut rendered_seconds = load.warm_up_seconds + load.seconds;
        if matches!(self.api, Api::Bare(_)) {
            order = Order::Repeated;
            rendered_seconds = rendered_seconds.min(BARE_RENDERED_SECONDS);
            load.seconds = load.seconds.min(BARE_SECONDS_MAX);
        }
        let mut count = workload.request_count(rendered_seconds, options.partitions);
        if let (Order::Once, Some(last)) = (order, earlier.last()) {
            count = count.min(WRITES_GROWTH_MAX * last.load.requests);
        }
        let requests =
            self.render((0..count).map(|n| workload.operation(options.partitions, round, n)));
        let (load, processor) = self.server.time(|| {
            let measured = load.run(self.server.address, &requests, order);
            // Deferred work, such as a checkpoint, counts for this server and must not slow the
            // next one.
            self.server.await_quiet(QUIET_LENGTHS_MAX * load.seconds);
            measured
        });
        if matches!(self.api, Api::Garage(_)) {
            // The next contestant's flushes must not wait for what Garage has left unflushed.
            rustix::fs::sync();
        }
        Run { load, processor }
    }

    fn protocol(&self) -> Protocol {
        match self.api {
            Api::K2v(_) | Api::Bare(_) | Api::Garage(_) => Protocol::Http,
            Api::Etcd { channels } => Protocol::Grpc { channels },
            Api::Redis => Protocol::Resp,
        }
    }

    fn render(&self, operations: impl Iterator<Item = Operation>) -> Vec<Vec<u8>> {
        match self.api {
            Api::K2v(node) | Api::Bare(node) | Api::Garage(node) => {
                let client = k2v::Client::new(node);
                operations
                    .map(|operation| client.request(&operation, &VALUE))
                    .collect()
            }
            Api::Etcd { channels } => operations
                .map(|operation| etcd::request(channels, &operation, &VALUE))
                .collect(),
            Api::Redis => operations
                .map(|operation| redis::request(&operation, &VALUE))
                .collect(),
        }
    }
}
