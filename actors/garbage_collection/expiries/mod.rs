//! Deletes expired values in the background, by replacing them with tombstones.
//!
//! The store's *expiry schedule* lists the items that have expiring values, ordered by expiry time.
//! The deletion follows this schedule, and is throttled so that it does not slow down client
//! requests.
//!
//! Each replica deletes independently, without sending messages. Reads hide expired values whether
//! or not they are deleted, but the deletion is what wakes polls.

mod core;

pub use self::core::{DuePage, ExpiryPass};

use self::core::OtherWrites;
use actix::ArbiterHandle;
use futures_util::future::join_all;
use std::ops::{ControlFlow, Range};
use std::time::Duration;
use troupe_base::clock::{WallMs, monotonic_now};
use troupe_base::cluster_time::ClusterTime;
use troupe_base::job;
use troupe_base::job::Progress;
use troupe_base::limits::{
    CLOCK_JUMP_MS_MIN, EXPIRY_DELAY_FACTOR, EXPIRY_IDLE_INTERVAL_MS, EXPIRY_PASS_INTERVAL_MS,
    EXPIRY_RETRY_MS,
};
use troupe_causality::StoreChange;
use troupe_shard::Shards;
use troupe_store::{Snapshot, Store, StoreError, StoreSnapshot};

/// Statistics of the background task that deletes expired values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ExpiryProgress {
    /// The number of expiry schedule rows processed since the node started. The schedule has one
    /// row per item and expiry time.
    pub expired: u64,
    /// The number of expiry schedule rows that could not be processed since the node started,
    /// because a shard or the store returned an error. The next pass retries these rows.
    pub failures: u64,
    /// How long ago the values that are currently being deleted expired, in milliseconds. Zero if
    /// no value is waiting for deletion.
    pub lag_ms: u64,
    /// Whether there are expired values that reads already hide, but that may not be deleted yet,
    /// because the trusted time (`ClusterTime::deletes_upto`) lags behind the time that reads use.
    pub is_held_back: bool,
}

/// Spawns two background tasks on `arbiter`: the deletion of expired values, and a tick of the
/// cluster clock once per second. Returns a handle to the deletion's statistics.
///
/// The deletion blocks the arbiter's thread while it reads the store.
pub fn start(shards: Shards, arbiter: &ArbiterHandle) -> Progress<ExpiryProgress> {
    let time = shards.time().clone();
    time.tick();
    arbiter.spawn(job::every(Duration::from_secs(1), async move || {
        time.tick();
    }));

    let progress = Progress::default();
    arbiter.spawn(run(shards, progress.clone()));
    progress
}

async fn run(shards: Shards, progress: Progress<ExpiryProgress>) {
    let mut is_failing = false;
    let mut announcer = None;
    let mut others = OtherWrites::new(monotonic_now(), last_commit(&shards));
    job::repeat(async move || {
        let ClusterTime {
            earliest: now,
            deletes_upto: upto,
            ..
        } = shards.time().now();
        let began = monotonic_now();
        others.observe(began, last_commit(&shards));

        let is_held_back = now.0.saturating_sub(upto.0) > CLOCK_JUMP_MS_MIN
            && is_any_due(&**shards.store(), now) == Ok(true);
        progress.lock().is_held_back = is_held_back;

        let deleted = pass(&shards, upto, &mut others, &progress).await;
        let announced = announce(&shards, &mut announcer).await;
        let failure = deleted.and(announced).err();
        // Log only the first of consecutive failures.
        if !is_failing && let Some(error) = &failure {
            log::warn!("expired values stay hidden but are not deleted yet: {error}");
        }
        is_failing = failure.is_some();
        if is_failing {
            return Some(Duration::from_millis(EXPIRY_RETRY_MS));
        }
        progress.lock().lag_ms = 0;

        // Wait longer before the next pass if no value will expire in the meantime.
        let soon = WallMs(
            now.0
                .saturating_add(EXPIRY_IDLE_INTERVAL_MS + EXPIRY_PASS_INTERVAL_MS),
        );
        let is_idle = announcer.is_none() && is_any_due(&**shards.store(), soon) == Ok(false);
        let delay_ms = if is_idle {
            EXPIRY_IDLE_INTERVAL_MS
        } else {
            EXPIRY_PASS_INTERVAL_MS
        };
        Some((began + Duration::from_millis(delay_ms)).saturating_duration_since(monotonic_now()))
    })
    .await;
}

fn is_any_due(store: &dyn Store, at: WallMs) -> Result<bool, String> {
    let mut is_any = false;
    read(store, |snapshot| {
        snapshot.scan_due(None, at, &mut |_| {
            is_any = true;
            ControlFlow::Break(())
        })
    })?;
    Ok(is_any)
}

/// Runs one pass over the expiry schedule, and deletes the values that have expired by `upto`.
///
/// A failed read of the schedule ends the pass. After a failed deletion the pass continues, and
/// returns the last error at the end.
async fn pass(
    shards: &Shards,
    upto: WallMs,
    others: &mut OtherWrites,
    progress: &Progress<ExpiryProgress>,
) -> Result<(), String> {
    let mut pass = ExpiryPass::new(upto);
    let mut ahead = None;
    let mut result = Ok(());
    let store = &**shards.store();

    loop {
        let latest = shards.time().now().deletes_upto;
        let Some(page) = read(store, |snapshot| pass.next_page(snapshot))? else {
            return result;
        };
        progress.lock().lag_ms = latest.0.saturating_sub(page.oldest.moment().0);
        let has_backlog = page.is_full;
        result = delete(shards, upto, page, others, progress)
            .await
            .and(result);

        // If there is a backlog, a second cursor reads ahead, so that the values of other users do
        // not wait behind the backlog.
        if has_backlog {
            let ahead = ahead.get_or_insert_with(|| pass.clone());
            ahead.extend_to(latest);
            while let Some(mut page) = read(store, |snapshot| ahead.next_out_of_order(snapshot))? {
                // The cluster time may have moved backwards since the cursor was extended.
                page.rows
                    .retain(|_, rows| rows.iter().all(|row| row.at.is_due(latest)));
                result = delete(shards, latest, page, others, progress)
                    .await
                    .and(result);
            }
        }
    }
}

/// The state of the scan for expired values that reads already hide, but that may not be deleted
/// yet because a clock is untrusted. The scan wakes the subscribers of these values.
struct Announcer {
    /// The value of [`ClusterTime::untrusted_ms`] when the scan began.
    untrusted_ms: u64,
    /// The range between the earliest and the latest cluster time when the scan began. The scan
    /// skips values that expire in this range, because they were written before the clocks diverged
    /// and reads still show them.
    shown: Range<WallMs>,
    reached: WallMs,
    pass: ExpiryPass,
}

/// Wakes the subscribers of values that have expired only according to an untrusted clock.
///
/// Reads hide such a value, but it may not be deleted yet. Subscribers are notified only of
/// commits, so this function makes the shard store the item again unchanged. `announcer` keeps the
/// scan's position between calls.
async fn announce(shards: &Shards, announcer: &mut Option<Announcer>) -> Result<(), String> {
    let ClusterTime {
        deletes_upto,
        agreed,
        earliest,
        untrusted_ms,
        ..
    } = shards.time().now();

    // Notify slightly later than the value is hidden, because successive clock readings differ.
    let hidden = WallMs(earliest.0.saturating_sub(EXPIRY_PASS_INTERVAL_MS));
    let ended = WallMs(hidden.0 + untrusted_ms);

    // If this node has not heard from a majority yet, its own clock may be the only wrong clock.
    if agreed == WallMs(0) || ended.0 <= agreed.0 + CLOCK_JUMP_MS_MIN {
        *announcer = None;
        return Ok(());
    }

    // Restart the scan if a clock has moved backwards, or has been corrected after such a step.
    announcer.take_if(|known| {
        known.untrusted_ms.abs_diff(untrusted_ms) > CLOCK_JUMP_MS_MIN
            || ended.0 + CLOCK_JUMP_MS_MIN < known.reached.0
    });
    let new = || Announcer {
        untrusted_ms,
        shown: hidden..ended,
        reached: ended,
        pass: ExpiryPass::new(ended),
    };
    let Announcer {
        shown,
        reached,
        pass,
        ..
    } = announcer.get_or_insert_with(new);
    *reached = ended;
    pass.extend_to(ended);

    while let Some(page) = read(&**shards.store(), |snapshot| pass.next_page(snapshot))? {
        let began = monotonic_now();
        let batches = page.rows.into_iter().filter_map(|(shard, mut rows)| {
            // If an item is not due for deletion yet, the shard stores it unchanged, which wakes
            // its subscribers.
            rows.retain(|row| !shown.contains(&row.at.moment()));
            (!rows.is_empty()).then(|| shards.expire(shard, deletes_upto, rows))
        });
        let stored: Result<(), _> = join_all(batches).await.into_iter().collect();
        stored.map_err(|error| error.with_source())?;
        job::rest(began, EXPIRY_DELAY_FACTOR).await;
    }
    Ok(())
}

/// Deletes the values in `page` that have expired by `upto`, and updates `progress`. Sleeps after
/// each commit to throttle the deletion. Continues after a failure, and returns the last error.
async fn delete(
    shards: &Shards,
    upto: WallMs,
    page: DuePage,
    others: &mut OtherWrites,
    progress: &Progress<ExpiryProgress>,
) -> Result<(), String> {
    if page.rows.is_empty() {
        tokio::task::yield_now().await;
        return Ok(());
    }

    let mut result = Ok(());
    let is_quiet = others.is_quiet(monotonic_now());
    for commit in page.into_commits(shards.time().now().deletes_upto, is_quiet) {
        let began = monotonic_now();
        let batches = commit.into_iter().map(|(shard, rows)| async move {
            (rows.len() as u64, shards.expire(shard, upto, rows).await)
        });
        for (rows, stored) in join_all(batches).await {
            match stored {
                Ok(()) => progress.lock().expired += rows,
                Err(error) => {
                    progress.lock().failures += rows;
                    result = Err(error.with_source());
                }
            }
        }

        others.skip_to(last_commit(shards));
        job::rest(began, EXPIRY_DELAY_FACTOR).await;
        others.observe(monotonic_now(), last_commit(shards));
    }
    result
}

fn last_commit(shards: &Shards) -> StoreChange {
    shards.store().timelines().last_change()
}

fn read<T>(
    store: &dyn Store,
    step: impl FnOnce(&StoreSnapshot<'_>) -> Result<T, StoreError>,
) -> Result<T, String> {
    store
        .snapshot()
        .and_then(|snapshot| step(&snapshot))
        .map_err(|error| error.to_string())
}
