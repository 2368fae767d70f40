//! Deletes expired values: turns the rows that the schedule names into tombstones, at a pace that
//! leaves clients alone.
//!
//! Each replica does this for itself, and sends nothing. Reads do not depend on it, but polls are
//! woken by it.

mod core;

pub use self::core::{DuePage, ExpiryPass};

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
use troupe_shard::Shards;
use troupe_store::{Snapshot, Store, StoreError, StoreSnapshot};

/// Counters of the deletion of expired values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ExpiryProgress {
    /// Rows of the schedule that were handled since the start: one for each item and time of
    /// expiry.
    pub expired: u64,
    /// Rows that a shard or the store refused since the start. The next pass tries them again.
    pub failures: u64,
    /// How long the values that are being deleted have been due, in milliseconds; zero if none is
    /// due.
    pub lag_ms: u64,
    /// Whether values are hidden that the clocks do not allow to delete yet.
    pub is_held_back: bool,
}

/// Starts the deletion and the ticks of the cluster's clock on `arbiter`, which it blocks with
/// store reads.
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
    job::repeat(async move || {
        let ClusterTime {
            earliest: now,
            deletes_upto: upto,
            ..
        } = shards.time().now();
        let began = monotonic_now();

        let is_held_back = now.0.saturating_sub(upto.0) > CLOCK_JUMP_MS_MIN
            && is_any_due(&**shards.store(), now) == Ok(true);
        progress.lock().is_held_back = is_held_back;

        let deleted = pass(&shards, upto, &progress).await;
        let announced = announce(&shards, &mut announcer).await;
        let failure = deleted.and(announced).err();
        // A lasting failure is logged once.
        if !is_failing && let Some(error) = &failure {
            log::warn!("expired values stay hidden but are not deleted yet: {error}");
        }
        is_failing = failure.is_some();
        if is_failing {
            return Some(Duration::from_millis(EXPIRY_RETRY_MS));
        }
        progress.lock().lag_ms = 0;

        // Pause for longer if no value becomes due meanwhile.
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

/// One pass over the store. Returns the last error, if there was any.
async fn pass(
    shards: &Shards,
    upto: WallMs,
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
        result = delete(shards, upto, page, progress).await.and(result);

        // A second cursor runs ahead of a backlog, so that other users' values do not wait for it.
        if has_backlog {
            let ahead = ahead.get_or_insert_with(|| pass.clone());
            ahead.extend_to(latest);
            while let Some(mut page) = read(store, |snapshot| ahead.next_out_of_order(snapshot))? {
                // The time may have gone back since the cursor was extended.
                page.rows
                    .retain(|_, rows| rows.iter().all(|row| row.at.is_due(latest)));
                result = delete(shards, latest, page, progress).await.and(result);
            }
        }
    }
}

/// The search for the values that are hidden, but may not be deleted yet.
struct Announcer {
    /// [`ClusterTime::untrusted_ms`] when the search began.
    untrusted_ms: u64,
    /// From the earliest to the latest time of that moment. The values that end in between are
    /// older, and still shown.
    shown: Range<WallMs>,
    reached: WallMs,
    pass: ExpiryPass,
}

/// Wakes the subscribers of the values that have ended by an untrusted clock. Such a value is
/// hidden but not deleted yet, and subscribers learn only of commits.
async fn announce(shards: &Shards, announcer: &mut Option<Announcer>) -> Result<(), String> {
    let ClusterTime {
        deletes_upto,
        agreed,
        earliest,
        untrusted_ms,
        ..
    } = shards.time().now();

    // A little later than the value is hidden, because each reading of the clocks differs.
    let hidden = WallMs(earliest.0.saturating_sub(EXPIRY_PASS_INTERVAL_MS));
    let ended = WallMs(hidden.0 + untrusted_ms);

    // A node that has heard no majority yet may have the only wrong clock.
    if agreed == WallMs(0) || ended.0 <= agreed.0 + CLOCK_JUMP_MS_MIN {
        *announcer = None;
        return Ok(());
    }

    // The search starts over if a clock was set back, or has returned from that.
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
            // The shard stores an item that is not due yet as it is, which wakes its subscribers.
            rows.retain(|row| !shown.contains(&row.at.moment()));
            (!rows.is_empty()).then(|| shards.expire(shard, deletes_upto, rows))
        });
        let stored: Result<(), _> = join_all(batches).await.into_iter().collect();
        stored.map_err(|error| error.with_source())?;
        job::rest(began, EXPIRY_DELAY_FACTOR).await;
    }
    Ok(())
}

/// Deletes the values of one step, and pauses after each commit.
async fn delete(
    shards: &Shards,
    upto: WallMs,
    page: DuePage,
    progress: &Progress<ExpiryProgress>,
) -> Result<(), String> {
    if page.rows.is_empty() {
        tokio::task::yield_now().await;
        return Ok(());
    }

    let mut result = Ok(());
    for commit in page.into_commits(shards.time().now().deletes_upto) {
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
        job::rest(began, EXPIRY_DELAY_FACTOR).await;
    }
    result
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
