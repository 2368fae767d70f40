//! Measures what an attack costs another tenant: the p99 of its calls before and during the attack, as a ratio.

use crate::{Client, unique};
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

/// The fewest calls in one measurement.
const CALLS_MIN: usize = 200;

/// The pause between two calls, so that the bystander is no load itself.
const PAUSE: Duration = Duration::from_millis(2);

/// Writes and reads as `tenant`, first alone and then while `attack` runs, and prints the ratio of the two p99.
///
/// Every call must succeed. The ratio is not asserted, because other tests share the machine. What `attack` returns
/// (its connections, for example) lives until the measurement ends.
pub fn during<T>(name: &str, tenant: &Client, attack: impl FnOnce() -> T) -> T {
    let tenant = tenant.clone();
    let partition = unique("bystander");
    let mut count = 0;
    let call = move || {
        let sort_key = (count / 2).to_string();
        match count % 2 {
            0 => tenant.put(&partition, &sort_key, None, "value").expect(204),
            _ => tenant.get(&partition, &sort_key).expect(200),
        };
        count += 1;
    };
    calling_during(name, call, attack)
}

/// Like [`during`], for any `call` that panics when it fails.
pub fn calling_during<T>(name: &str, mut call: impl FnMut() + Send, attack: impl FnOnce() -> T) -> T {
    let before = p99(&mut call, || false);
    let (outcome, during) = std::thread::scope(|scope| {
        // A panic of the attack also drops the sender, and so ends the measurement.
        let (running, ended) = mpsc::channel::<()>();
        let measuring = scope.spawn(move || p99(&mut call, || ended.try_recv() == Err(TryRecvError::Empty)));
        let outcome = attack();
        drop(running);
        (outcome, measuring.join().expect("the bystander is served during the attack"))
    });
    let ratio = during.div_duration_f64(before);
    println!("{name}: bystander's p99 {before:.1?} before, {during:.1?} during, ratio {ratio:.1}");
    outcome
}

fn p99(call: &mut impl FnMut(), goes_on: impl Fn() -> bool) -> Duration {
    let mut latencies = Vec::new();
    while latencies.len() < CALLS_MIN || goes_on() {
        let begun = Instant::now();
        call();
        latencies.push(begun.elapsed());
        std::thread::sleep(PAUSE);
    }
    latencies.sort_unstable();
    latencies[(latencies.len() - 1) * 99 / 100]
}
