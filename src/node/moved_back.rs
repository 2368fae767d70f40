//! Undoes what was dated in the future, once the cluster's time has gone back.

use troupe_base::clock::{WallMs, wall_now};
use troupe_base::job;
use troupe_control::ControlError;
use troupe_engine::Engine;

/// Records a correction whenever the time has gone far back, also during a stop, and when the
/// clocks are set after a restore or a loss. Never returns.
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

/// Takes this node's clock as right, on an operator's command.
///
/// # Errors
/// The clock is trusted, but the cluster has not recorded the correction.
pub(super) async fn trust_clock(engine: &Engine) -> Result<(), ControlError> {
    log::info!("an operator has confirmed this node's clock");
    let clock = engine.shards.time();
    clock.trust();
    engine.restart_future_durations();

    // The time stays unknown until most of the other nodes are confirmed too.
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
