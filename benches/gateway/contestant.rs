//! A server that is measured in each round of the benchmark, and the result of one measurement.

use crate::load::{Load, Measured, Order, send_all};
use crate::node::Node;
use crate::response::Protocol;
use crate::server::{CpuTime, Server};
use crate::workload::{Operation, VALUE, Workload};
use crate::{Options, etcd, garage, k2v, nats, redis};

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
    pub(crate) name: String,
    pub(crate) server: &'s Server,
    api: Api<'s>,
    /// The calls in each request, if they are pipelined.
    pipeline: Option<usize>,
}

#[derive(Clone, Copy)]
pub(crate) enum Api<'s> {
    K2v(&'s Node),
    /// A node that leads all transactions of its cluster. Only those are measured.
    Leader(&'s Node),
    /// The bare server gets the requests that this node gets.
    Bare(&'s Node),
    Garage(&'s Node),
    /// The calls share this many connections.
    Etcd {
        channels: usize,
    },
    Nats,
    Redis,
}

/// One workload on one contestant in one round.
pub(crate) struct Run {
    /// A pipeline counts as its calls, but its latency is that of its last answer.
    pub(crate) load: Measured,
    /// Of all the server's processes, from the warm-up until the server is quiet again.
    pub(crate) cpu: CpuTime,
}

impl<'s> Contestant<'s> {
    pub(crate) fn new(name: &str, server: &'s Server, api: Api<'s>) -> Contestant<'s> {
        Contestant {
            name: name.to_owned(),
            server,
            api,
            pipeline: None,
        }
    }

    pub(crate) fn of_node(name: &str, node: &'s Node) -> Contestant<'s> {
        Contestant::new(name, &node.server, Api::K2v(node))
    }

    /// Returns the same server with `calls` calls in each request, or `None` if its API has no
    /// pipelines. The result uses fewer connections, so that the number of calls in flight stays
    /// the same.
    pub(crate) fn pipelined(&self, calls: usize) -> Option<Contestant<'s>> {
        matches!(self.api, Api::K2v(_) | Api::Redis).then(|| Contestant {
            name: format!("{}, pipelines of {calls}", self.name),
            pipeline: Some(calls),
            ..*self
        })
    }

    pub(crate) fn runs(&self, workload: Workload) -> bool {
        if self.pipeline.is_some() {
            return matches!(workload, Workload::Read | Workload::Set);
        }
        match self.api {
            Api::K2v(node) => {
                !workload.is_conditional() || k2v::Client::new(node).knows_conditions()
            }
            Api::Leader(_) => workload.is_conditional(),
            // It ignores conditions, so its inserts stand for the conditional writes.
            Api::Bare(_) => !workload.is_conditional(),
            Api::Garage(_) => garage::WORKLOADS.contains(&workload),
            Api::Etcd { channels } => workload.is_compared() && channels <= workload.connections(),
            Api::Nats => nats::WORKLOADS.contains(&workload),
            Api::Redis => workload.is_compared(),
        }
    }

    /// Stores what a workload reads. Pipelines read the items of their server's plain contestant.
    pub(crate) fn prepare(&self, workload: Workload, options: &Options) {
        let batches = workload.stored(options.partitions);
        let has_own_items = self.pipeline.is_none() && !matches!(self.api, Api::Bare(_));
        if has_own_items && !batches.is_empty() {
            send_all(
                self.server.address,
                self.protocol(),
                self.render(batches.into_iter()).into_iter(),
            );
            self.server.await_quiet(QUIET_LENGTHS_MAX * options.seconds);
        }
    }

    /// Measures the round after those in `earlier`.
    pub(crate) fn measure(&self, workload: Workload, earlier: &[Run], options: &Options) -> Run {
        // Keys depend on the round, and contestants on one server must not write the same ones.
        let round = earlier.len() + self.pipeline.unwrap_or(0) * options.rounds.get();
        let calls = self.pipeline.unwrap_or(1);
        let mut load = Load {
            protocol: self.protocol(),
            connections: workload.connections() / calls,
            body_bytes_min: workload.body_bytes_min() * calls,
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
        let operations = (0..count.next_multiple_of(calls))
            .map(|n| workload.operation(options.partitions, round, n));
        let requests = match self.pipeline {
            Some(calls) => self.render_pipelines(&operations.collect::<Vec<_>>(), calls),
            None => self.render(operations),
        };

        let (load, cpu) = self.server.time(|| {
            let mut measured = load.run(self.server.address, &requests, order);
            measured.requests *= calls;
            measured.per_second *= calls as f64;

            // Deferred work, such as a checkpoint, counts for this server and must not slow the
            // next one.
            self.server.await_quiet(QUIET_LENGTHS_MAX * load.seconds);
            measured
        });
        if matches!(self.api, Api::Garage(_) | Api::Nats) {
            // The next contestant's flushes must not wait for what this server has left unflushed.
            rustix::fs::sync();
        }
        Run { load, cpu }
    }

    fn protocol(&self) -> Protocol {
        match (self.api, self.pipeline) {
            (Api::K2v(_), Some(calls)) => Protocol::HttpPipeline { calls },
            (Api::K2v(_) | Api::Leader(_) | Api::Bare(_) | Api::Garage(_), _) => Protocol::Http,
            (Api::Etcd { channels }, _) => Protocol::Grpc { channels },
            (Api::Nats, _) => Protocol::Nats,
            (Api::Redis, Some(calls)) => Protocol::RespPipeline { calls },
            (Api::Redis, None) => Protocol::Resp,
        }
    }

    fn render_pipelines(&self, operations: &[Operation], calls: usize) -> Vec<Vec<u8>> {
        let pipelines = operations.chunks(calls);
        if let Api::K2v(node) = self.api {
            let client = k2v::Client::new(node);
            return pipelines.map(|one| client.pipeline(one, &VALUE)).collect();
        }

        let command = |operation| redis::request(operation, &VALUE);
        pipelines
            .map(|one| one.iter().flat_map(command).collect())
            .collect()
    }

    fn render(&self, operations: impl Iterator<Item = Operation>) -> Vec<Vec<u8>> {
        match self.api {
            Api::K2v(node) | Api::Leader(node) | Api::Bare(node) | Api::Garage(node) => {
                let client = k2v::Client::new(node);
                operations
                    .map(|operation| client.request(&operation, &VALUE))
                    .collect()
            }
            Api::Etcd { channels } => operations
                .map(|operation| etcd::request(channels, &operation, &VALUE))
                .collect(),
            Api::Nats => operations
                .flat_map(|operation| nats::requests(&operation, &VALUE))
                .collect(),
            Api::Redis => operations
                .map(|operation| redis::request(&operation, &VALUE))
                .collect(),
        }
    }
}
