use super::Exposition;
use super::exposition::Histogram;
use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::NodeId;
use troupe_transport::{
    Link, LinkState, NotSent, OnResult, Peers, RequestError, Subsystem, Transport, UnknownResult,
};

/// A wrapper of the transport that counts every request to other nodes.
pub struct CountedPeers {
    peers: Peers,
    /// The counters of each subsystem, in the order of [`Subsystem::ALL`].
    counts: Arc<[RpcCounts; Subsystem::ALL.len()]>,
}

#[derive(Default)]
struct RpcCounts {
    requests: Counter,
    errors: Counter,
    timeouts: Counter,
    took: Histogram,
}

type Count = fn(&RpcCounts) -> &Counter;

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
    /// Wraps the transport `peers`, so that all requests sent through the wrapper are counted.
    pub fn new(peers: Peers) -> Arc<CountedPeers> {
        Arc::new(CountedPeers {
            peers,
            counts: Arc::default(),
        })
    }

    /// Adds the RPC metrics to `out`, under Garage's names. The label `rpc_endpoint` is the
    /// subsystem that receives the request.
    pub fn write(&self, out: &mut Exposition) {
        let counts = || {
            Subsystem::ALL
                .into_iter()
                .map(|to| [("rpc_endpoint", name(to).to_owned())])
                .zip(self.counts.iter())
        };

        let counters: [(&str, &str, Count); 3] = [
            (
                "rpc_request_counter",
                "Requests to other nodes, including one-way messages.",
                |counts| &counts.requests,
            ),
            (
                "rpc_netapp_error_counter",
                "Requests to other nodes that could not be sent, were rejected or were lost.",
                |counts| &counts.errors,
            ),
            (
                "rpc_timeout_counter",
                "Requests to other nodes that timed out.",
                |counts| &counts.timeouts,
            ),
        ];
        for (metric, help, of) in counters {
            out.family(
                metric,
                help,
                counts().map(|(labels, counts)| (labels, of(counts).clone())),
            );
        }

        let took = counts().map(|(labels, counts)| (labels, counts.took.read()));
        out.family("rpc_duration", "Seconds until another node answered.", took);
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
        on_result: OnResult,
    ) -> Result<(), NotSent> {
        let counts = Arc::clone(&self.counts);
        let began = monotonic_now();
        let counted: OnResult = Box::new(move |result| {
            let of_subsystem = of(&counts, subsystem);
            of_subsystem.requests.inc();
            match &result {
                Ok(_) => of_subsystem.took.observe(began.elapsed()),
                Err(RequestError::Unknown(UnknownResult::Deadline)) => {
                    of_subsystem.timeouts.inc();
                }
                Err(_) => _ = of_subsystem.errors.inc(),
            }
            on_result(result);
        });

        self.peers
            .ask(to, link, subsystem, body, deadline, counted)
            .inspect_err(|_| {
                let of_subsystem = of(&self.counts, subsystem);
                of_subsystem.requests.inc();
                of_subsystem.errors.inc();
            })
    }

    fn tell(&self, to: NodeId, subsystem: Subsystem, body: Bytes) -> Result<(), NotSent> {
        let of_subsystem = of(&self.counts, subsystem);
        of_subsystem.requests.inc();
        self.peers
            .tell(to, subsystem, body)
            .inspect_err(|_| _ = of_subsystem.errors.inc())
    }

    fn links(&self) -> Arc<BTreeMap<NodeId, LinkState>> {
        self.peers.links()
    }

    fn time_left(&self, waited: Duration, limit: Duration) -> Duration {
        self.peers.time_left(waited, limit)
    }
}
