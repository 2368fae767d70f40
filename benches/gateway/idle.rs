//! Measures the resources that a server uses while it gets no requests.

use crate::Options;
use crate::contestant::Contestant;
use std::time::Instant;

/// The name for `--only`.
pub(crate) const NAME: &str = "idle";

/// Lets all contestants rest, watches them for as long again, and prints the mean of each one's
/// nodes.
pub(crate) fn print(options: &Options, contestants: &[Contestant<'_>]) {
    std::thread::sleep(options.rest());
    let begun = Instant::now();
    let clocks: Vec<_> = contestants
        .iter()
        .map(|contestant| contestant.server.clocks())
        .collect();
    std::thread::sleep(options.rest());
    let (column, rule) = if options.shows_threads {
        (" by thread |", "---|")
    } else {
        ("", "")
    };
    println!(
        "| idle, each node | of a core | memory without file pages |{column}\n|---|---|---|{rule}"
    );
    for (Contestant { name, server, .. }, before) in contestants.iter().zip(&clocks) {
        if server.pids.is_empty() {
            continue;
        }
        let time = server.time_since(before);
        let percent =
            100.0 * time.seconds() / begun.elapsed().as_secs_f64() / server.pids.len() as f64;
        let mib = server.anonymous_bytes() / f64::from(1 << 20);
        let threads = if options.shows_threads {
            format!(" {} |", time.shares())
        } else {
            String::new()
        };
        println!("| {name} | {percent:.2} % | {mib:.1} MiB |{threads}");
    }
    println!();
}
