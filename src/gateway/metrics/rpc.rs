use super::histogram::Histogram;
use super::{Exposition, Kind};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::NodeId;
use troupe_transport::{
    Link, LinkState, NotSent, OnOutcome, Peers, RequestError, Subsystem, Transport, UnknownOutcome,
};

/// A wrapper of the transport that counts every request to other nodes.
pub struct CountedPeers {
    peers: Peers,
    /// By [`Subsystem::ALL`].
    counts: Arc<[RpcCounts; Subsystem::ALL.len()]>,
}

#[derive(Debug, Default)]
struct RpcCounts {
    requests: AtomicU64,
    errors: AtomicU64,
    timeouts: AtomicU64,
    took: Histogram,
}

type Count = fn(&RpcCounts) -> &AtomicU64;

fn name(subsystem: Subsystem) -> &'static str {
    match subsystem {
        Subsystem::Control => "control",
        Subsystem::Membership => "membership",
        Subsystem::Merge => "merge",
        Subsystem::Replication => "replication",
        Subsystem::AntiEntropy => "anti-entropy",
        Subsystem::Operator => "operator",
    }
}

impl CountedPeers {
    /// Counts what is sent through `peers`.
    pub fn new(peers: Peers) -> Arc<CountedPeers> {
        Arc::new(CountedPeers { peers, counts: Arc::new(std::array::from_fn(|_| RpcCounts::default())) })
    }

    /// Writes the metrics under Garage's names. `rpc_endpoint` is the subsystem that receives the request.
    pub fn write(&self, out: &mut Exposition) {
        let counts = || Subsystem::ALL.into_iter().map(name).zip(self.counts.iter());
        let counters: [(&str, &str, Count); 3] = [
            ("rpc_request_counter", "Requests to other nodes, and messages without an answer.", |counts| {
                &counts.requests
            }),
            (
                "rpc_netapp_error_counter",
                "Requests to other nodes that were not sent, refused or lost.",
                |counts| &counts.errors,
            ),
            ("rpc_timeout_counter", "Requests to other nodes without an answer in time.", |counts| {
                &counts.timeouts
            }),
        ];
        for (metric, help, of) in counters {
            out.family(metric, help, Kind::Counter);
            for (endpoint, counts) in counts() {
                out.sample(metric, &[("rpc_endpoint", endpoint)], of(counts).load(Ordering::Relaxed) as f64);
            }
        }
        out.family("rpc_duration", "Seconds until another node answered.", Kind::Histogram);
        for (endpoint, counts) in counts() {
            counts.took.write(out, "rpc_duration", &[("rpc_endpoint", endpoint)]);
        }
    }
}

fn of(counts: &[RpcCounts; Subsystem::ALL.len()], subsystem: Subsystem) -> &RpcCounts {
    let at = Subsystem::ALL.iter().position(|other| *other == subsystem);
    &counts[at.expect("all subsystems are in the list of all")]
}

impl Transport for CountedPeers {
    fn ask(
        &self,
        to: NodeId,
        link: Link,
        subsystem: Subsystem,
        body: Bytes,
        deadline: Duration,
        on_outcome: OnOutcome,
    ) -> Result<(), NotSent> {
        let (counts, began) = (Arc::clone(&self.counts), monotonic_now());
        let counted: OnOutcome = Box::new(move |outcome| {
            let of_subsystem = of(&counts, subsystem);
            of_subsystem.requests.fetch_add(1, Ordering::Relaxed);
            match &outcome {
                Ok(_) => of_subsystem.took.record(began.elapsed()),
                Err(RequestError::Unknown(UnknownOutcome::Deadline)) => {
                    of_subsystem.timeouts.fetch_add(1, Ordering::Relaxed);
                }
                Err(_) => _ = of_subsystem.errors.fetch_add(1, Ordering::Relaxed),
            }
            on_outcome(outcome);
        });
        self.peers.ask(to, link, subsystem, body, deadline, counted).inspect_err(|_| {
            let of_subsystem = of(&self.counts, subsystem);
            of_subsystem.requests.fetch_add(1, Ordering::Relaxed);
            of_subsystem.errors.fetch_add(1, Ordering::Relaxed);
        })
    }

    fn tell(&self, to: NodeId, subsystem: Subsystem, body: Bytes) -> Result<(), NotSent> {
        let of_subsystem = of(&self.counts, subsystem);
        of_subsystem.requests.fetch_add(1, Ordering::Relaxed);
        self.peers
            .tell(to, subsystem, body)
            .inspect_err(|_| _ = of_subsystem.errors.fetch_add(1, Ordering::Relaxed))
    }

    fn links(&self) -> Arc<BTreeMap<NodeId, LinkState>> {
        self.peers.links()
    }
}
