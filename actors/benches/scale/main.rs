//! The cost per node of a large cluster, measured with nodes without disks and sockets, in one process and virtual
//! time.
//!
//! ```text
//! cargo bench -p troupe-actors --bench scale [-- NODES,NODES,… [membership|assignment|layout|requests]]
//! ```
//!
//! Membership runs the code of a node, with a link between any two and 2 ms for each message. `docs/design/scale.md`
//! has the tables and explains their columns. The smallest size is 3.

#![expect(clippy::unwrap_used, reason = "a measurement that cannot go on stops")]

mod assignment;
mod layout;
mod membership;
#[expect(dead_code, reason = "the tests of replicas use the rest of it")]
#[path = "../../tests/replicas/world.rs"]
mod replicas;
mod requests;
#[expect(dead_code, reason = "the tests of the module use the rest of it")]
#[path = "../../control/membership/tests/world.rs"]
mod world;

use std::time::Instant;
use troupe_base::clock::WallMs;
use troupe_base::ids::NodeId;
use troupe_control::membership::{
    About, AdvertisedAddr, Effect, Event, MemberId, MemberState, MembershipCore, Message, Now,
};

const NODES: &[usize] = &[10, 100, 300, 1000];

#[expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]
fn now() -> Instant {
    Instant::now()
}

/// A table's name, and the function that prints it for the given cluster sizes.
type Part = (&'static str, fn(&[usize]));

fn number_of_nodes(text: &str) -> usize {
    text.parse().unwrap_or_else(|_| {
        panic!("{text:?} is no number of nodes: they come first, as in `-- 10,100 layout`")
    })
}

/// `NODES,NODES,…` and a part of the tables, in this order, both optional.
fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).filter(|given| !given.starts_with("--")).collect();
    let counts = arguments.first().map(|list| list.split(',').map(number_of_nodes).collect());
    let counts: Vec<usize> = counts.unwrap_or_else(|| NODES.to_vec());
    // Membership comes first: its memory measurement needs a heap that nothing has used yet.
    let parts: [Part; 4] = [
        ("membership", membership::measure),
        ("assignment", assignment::measure),
        ("layout", layout::measure),
        ("requests", requests::measure),
    ];
    let asked = arguments.get(1);
    let is_known = asked.is_none_or(|asked| parts.iter().any(|(name, _)| asked == name));
    assert!(is_known, "known tables: membership, assignment, layout, requests");
    for (name, measure) in parts.iter().filter(|(name, _)| asked.is_none_or(|asked| asked == name)) {
        println!("{name}:\n");
        measure(&counts);
        println!();
    }
}
