//! Clients that use all nodes. Each client records which of its writes were acknowledged.

mod batches;
mod items;
mod names;
mod probes;
mod sets;
mod subscribers;

use crate::caller::{Caller, Count, Violations};
use crate::cluster::TestCluster;
use crate::service::Service;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// One client's record, to be compared with what a node returns after the cluster has recovered.
pub(crate) trait Book: Send {
    /// Does one thing through any node.
    fn turn(&mut self, caller: &mut Caller);

    /// Compares the whole record with what this node returns. A request that the node cannot serve
    /// is retried.
    fn check(&mut self, caller: &mut Caller, node: IpAddr, may_be_torn: bool) -> Option<()>;
}

/// All clients of a run.
pub(crate) struct Clients {
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<(Box<dyn Book>, Caller)>>,
}

impl Clients {
    /// Starts clients that pause this long between two calls.
    pub(crate) fn start(
        cluster: &TestCluster,
        service: &Arc<Service>,
        violations: &Violations,
        seed: u64,
        rest: Duration,
    ) -> Clients {
        let addrs = cluster.addrs();
        let sets = [(); 2].map(|()| Arc::new(Mutex::default()));
        let mut books: Vec<Box<dyn Book>> = Vec::new();
        for writer in 0..3 {
            books.push(Box::new(items::Writer::new(format!("items-{writer}"))));
        }
        for (number, set) in sets.iter().enumerate() {
            for adder in 0..2 {
                books.push(Box::new(sets::Adder::new(number, adder, set)));
            }
            books.push(Box::new(subscribers::OfItem::new(
                "sets",
                format!("set-{number}"),
            )));
        }
        books.push(Box::new(batches::Writer::new("batches".to_owned())));
        for pk in ["items-0", "batches"] {
            books.push(Box::new(subscribers::OfRange::new(pk.to_owned())));
        }
        let acknowledged = Arc::default();
        for _ in 0..2 {
            books.push(Box::new(names::Operator::new(cluster, &acknowledged)));
        }
        for &node in &addrs {
            books.push(Box::new(probes::Probe::new(node, service)));
        }
        let is_over = Arc::new(AtomicBool::new(false));
        let start = |(number, mut book): (usize, Box<dyn Book>)| {
            let own_seed = seed.wrapping_mul(1_000).wrapping_add(number as u64);
            let mut caller = Caller::new(addrs.clone(), &cluster.credentials, violations, own_seed);
            caller.allows_damage = cluster.allows_damage;
            caller.allows_unknown = cluster.allows_unknown;
            let is_over = Arc::clone(&is_over);
            std::thread::spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    book.turn(&mut caller);
                    std::thread::sleep(rest);
                }
                (book, caller)
            })
        };
        let threads = books.into_iter().enumerate().map(start).collect();
        Clients { is_over, threads }
    }

    /// Ends them.
    pub(crate) fn finish(mut self) -> Books {
        self.is_over.store(true, Ordering::Relaxed);
        let mut books = Books {
            books: Vec::new(),
            count: Count::default(),
        };
        for thread in self.threads.drain(..) {
            let (book, caller) = thread.join().expect("a client does not panic");
            books.count += caller.count;
            books.books.push((book, caller));
        }
        books
    }
}

impl Drop for Clients {
    /// Stops the client threads. Drop the clients before their cluster: after a panic the nodes'
    /// network is removed, and further calls would use the machine's default route.
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // The run has failed already.
            let _ = thread.join();
        }
    }
}

/// What all clients know in the end.
pub(crate) struct Books {
    books: Vec<(Box<dyn Book>, Caller)>,
    pub(crate) count: Count,
}

impl Books {
    /// Compares all of it with what each node shows.
    pub(crate) fn check(&mut self, nodes: &[IpAddr], may_be_torn: bool, violations: &Violations) {
        for (book, caller) in &mut self.books {
            caller.addrs = nodes.to_vec();
            for &node in nodes {
                let deadline = Instant::now() + Duration::from_secs(60);
                while book.check(caller, node, may_be_torn).is_none() {
                    if Instant::now() > deadline {
                        violations.add(format!(
                            "{node} does not answer although nothing is broken any more"
                        ));
                        return;
                    }
                    std::thread::sleep(Duration::from_millis(50));
                }
            }
        }
    }
}
