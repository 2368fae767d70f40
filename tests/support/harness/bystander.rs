//! Checks that another tenant is served during an attack: each of its calls succeeds at the first
//! attempt. The benchmark `gateway --only users` measures how fast.

use crate::{Client, unique};
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

/// The calls after the attack has returned, while it still holds what it has taken.
const LAST_CALLS: usize = 50;

/// The pause between two calls, so that the bystander is no load itself.
const PAUSE: Duration = Duration::from_millis(2);

/// Writes and reads as `tenant` before, while and after `attack` runs. What `attack` returns (its
/// connections, for example) lives until the last call.
pub fn during<T>(name: &str, tenant: &Client, attack: impl FnOnce() -> T) -> T {
    let tenant = tenant.clone().once();
    let partition = unique("bystander");
    let mut count = 0;
    let call = move || {
        let sort_key = (count / 2).to_string();
        match count % 2 {
            0 => {
                _ = tenant
                    .put(&partition, &sort_key, None, &sort_key)
                    .expect(204);
            }
            _ => assert!(tenant.read(&partition, &sort_key).holds(&[Some(&sort_key)])),
        }
        count += 1;
    };
    calling_during(name, call, attack)
}

/// Like [`during`], for any `call` that panics when it fails.
pub fn calling_during<T>(
    name: &str,
    mut call: impl FnMut() + Send,
    attack: impl FnOnce() -> T,
) -> T {
    call();
    std::thread::scope(|scope| {
        // A panic of the attack also drops the sender, and so ends the calls.
        let (running, ended) = mpsc::channel::<()>();
        let bystander = scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                call();
                std::thread::sleep(PAUSE);
            }
            (0..LAST_CALLS).for_each(|_| call());
        });
        let result = attack();
        drop(running);
        assert!(
            bystander.join().is_ok(),
            "{name}: the bystander was not served"
        );
        result
    })
}
