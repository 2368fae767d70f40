//! Measures the cost of waiting polls.

use crate::workload::Workload;
use crate::{Options, k2v, node};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use troupe_harness::Home;

/// The name for `--only`.
pub(crate) const NAME: &str = "poll";

const POLLS: usize = 1000;
/// Longer than the node takes to accept all polls.
const ACCEPTED: Duration = Duration::from_secs(2);

/// Prints the memory of one waiting poll, its connection included.
pub(crate) fn print(options: &Options) {
    // A node that served nothing else has no freed memory to wait in.
    let node = node::start(Home::for_build(&options.binary));
    k2v::store(&node.client(), Workload::Read.stored(1).into_iter());
    let request = k2v::Client::new(&node).poll(&Workload::Read.stored_key(0, 0));
    let before = node.server.anonymous_bytes();
    let open = |_| {
        let mut stream = TcpStream::connect(node.server.address).expect("the node accepts");
        stream.write_all(&request).expect("the node reads");
        stream
    };
    let streams: Vec<TcpStream> = (0..POLLS).map(open).collect();
    std::thread::sleep(ACCEPTED.min(options.rest()));
    let bytes = (node.server.anonymous_bytes() - before) / POLLS as f64;
    for mut stream in streams {
        stream
            .set_nonblocking(true)
            .expect("the connection is open");
        let read = stream.read(&mut [0]);
        assert!(
            read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
            "a poll does not wait"
        );
    }
    println!(
        "{POLLS} waiting polls take {:.1} KiB each.\n",
        bytes / 1024.0
    );
}
