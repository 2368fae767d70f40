//! Values that only the disk knows, for reports that must not wait for it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use troupe_base::blocking;
use troupe_base::clock::monotonic_now;

/// How long a report waits for a reading. After that it shows the previous one.
const PATIENCE: Duration = Duration::from_secs(2);

/// The latest reading of a value. Readings run on a thread of their own, one at a time. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Sample<T> {
    state: Arc<Mutex<SampleState<T>>>,
    /// Held by the thread that reads.
    turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct SampleState<T> {
    latest: T,
    reading_since: Option<Instant>,
}

impl<T: Clone + Send + 'static> Sample<T> {
    /// The result of the last reading that finished.
    pub(super) fn latest(&self) -> T {
        self.state().latest.clone()
    }

    /// Takes a new reading. Returns after [`PATIENCE`] at the latest, and at once while an earlier reading hangs.
    pub(super) async fn refresh(self, read: impl FnOnce() -> T + Send + 'static) {
        if self.state().reading_since.is_some_and(|since| since.elapsed() >= PATIENCE) {
            return;
        }
        let reading = async move {
            let turn = Arc::clone(&self.turn).lock_owned().await;
            let read = move || {
                self.state().reading_since = Some(monotonic_now());
                let latest = read();
                *self.state() = SampleState { latest, reading_since: None };
                drop(turn);
            };
            blocking::run(read).await
        };
        // Without time or without a thread, the previous reading stays.
        let _ = timeout(PATIENCE, reading).await;
    }

    fn state(&self) -> MutexGuard<'_, SampleState<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[actix_web::test]
    async fn the_previous_reading_stays_while_the_next_one_hangs_and_no_third_begins() {
        let sample = Sample::<u8>::default();
        let (release, released) = mpsc::channel();
        sample.clone().refresh(move || released.recv().unwrap()).await;
        sample.clone().refresh(|| 9).await;
        assert_eq!(sample.latest(), 0);
        release.send(1).unwrap();
        drop(sample.turn.lock().await);
        assert_eq!(sample.latest(), 1);
    }
}
