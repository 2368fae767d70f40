//! Measures the cost per node of a large cluster. The nodes have no disks or sockets, and run in
//! one process under virtual time.
//!
//! ```text
//! cargo bench -p troupe-engine --bench scale [-- NODES,NODES,…]
//! ```
//!
//! The membership benchmark runs the production code, with a link between every two nodes and a
//! delay of 2 ms per message. `benches/scale.md` has the table and explains its rows. The
//! smallest size is 3.

#![expect(clippy::unwrap_used, reason = "a measurement that cannot go on stops")]

mod assignment;
mod layout;
mod membership;
mod requests;

use std::time::Instant;

const NODES: [usize; 6] = [3, 10, 30, 100, 300, 1000];

/// The names of some rows, and their cells for one size of the cluster.
type Figures = Vec<(&'static str, String)>;

type Measurement = fn(usize) -> Figures;

/// Each measurement, and the largest cluster for which it fits into one process. Membership comes
/// first: the measurement of its memory needs a heap that nothing else has used.
const PARTS: [(Measurement, usize); 4] = [
    (membership::measure, usize::MAX),
    (assignment::measure, usize::MAX),
    (layout::measure, 100),
    (requests::measure, 30),
];

#[expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]
fn now() -> Instant {
    Instant::now()
}

fn number_of_nodes(text: &str) -> usize {
    let count = text.parse().ok().filter(|count| *count >= 3);
    count.unwrap_or_else(|| {
        panic!("{text:?} is no number of nodes: give 3 or more, as in `-- 10,100`")
    })
}

fn main() {
    let given: Vec<String> = std::env::args()
        .skip(1)
        .filter(|given| !given.starts_with("--"))
        .collect();
    let mut counts: Vec<usize> = given
        .iter()
        .flat_map(|list| list.split(','))
        .map(number_of_nodes)
        .collect();
    if counts.is_empty() {
        counts = NODES.to_vec();
    }
    counts.sort_unstable();
    let print = |name: &str, cells: Vec<String>| println!("| {name} | {} |", cells.join(" | "));
    print("nodes", counts.iter().map(usize::to_string).collect());
    println!("|---|{}", "---|".repeat(counts.len()));
    for (measure, count_max) in PARTS {
        let columns: Vec<Figures> = counts
            .iter()
            .filter(|count| **count <= count_max)
            .map(|count| measure(*count))
            .collect();
        for (row, (name, _)) in columns.first().into_iter().flatten().enumerate() {
            let cell = |at| {
                columns
                    .get(at)
                    .map_or_else(String::new, |column: &Figures| column[row].1.clone())
            };
            print(name, (0..counts.len()).map(cell).collect());
        }
    }
}
