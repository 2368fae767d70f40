//! Corrects revocations that are dated in the future because the cluster time has moved backwards.

use troupe_base::clock::{WallMs, wall_now};
use troupe_base::job;
use troupe_control::ControlError;
use troupe_engine::Engine;

/// Checks the cluster time every second, and records a clock correction in the control plane when
/// one is needed. Never returns.
///
/// A correction is needed when the time has moved far backwards, even if that happened while the
/// node was stopped. It is also needed once the time is known after a restore or a data loss whose
/// revocations are not dated yet.
pub(super) async fn watch(engine: Engine) {
    loop {
        if let Some(now) = engine.shards.time().moved_back_to()
            && engine.control.serves()
        {
            match record_correction(&engine, now).await {
                Ok(()) => log::warn!(
                    "the time has gone back: revocations that were dated in the future count as \
                     made now. Times to live and jobs keep their dates: if the clock is right, run \
                     `troupe repair trust-clock -a`. A sign-out may not end the temporary \
                     credentials that the wrong clock has issued: replace their access key"
                ),
                Err(error) => log::debug!("a correction of the clock is not recorded yet: {error}"),
            }
        }

        if let Ok(now) = engine.shards.time().now().current()
            && engine.control.snapshot().awaits_clock_correction(now)
            && let Err(error) = engine.record_clock_correction(now).await
        {
            log::debug!("the revocations of a restore or loss are not dated yet: {error}");
        }
        job::next_second().await;
    }
}

/// Treats this node's clock as correct, on an operator's command. Restarts durations that began in
/// the future, and records a clock correction in the control plane.
///
/// # Errors
/// The cluster could not record the correction. The clock is trusted nevertheless.
pub(super) async fn trust_clock(engine: &Engine) -> Result<(), ControlError> {
    log::info!("an operator has confirmed this node's clock");
    let clock = engine.shards.time();
    clock.trust();
    engine.restart_future_durations();

    // The cluster time stays unknown until the clocks of most other nodes are confirmed too, so
    // fall back to the local clock.
    let now = clock.now().current().unwrap_or_else(|_| wall_now());
    record_correction(engine, now).await
}

async fn record_correction(engine: &Engine, now: WallMs) -> Result<(), ControlError> {
    if engine.control.snapshot().layout.is_assigned() {
        engine.record_clock_correction(now).await?;
    }
    engine.shards.time().accept_moved_back(now);
    Ok(())
}
