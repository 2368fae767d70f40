use std::num::ParseIntError;
use std::time::Duration;

use futures_util::TryStreamExt;
use k2v_client::{Error, Value};
use rand::seq::SliceRandom;

use crate::Racer;

const LEASE: Duration = Duration::from_secs(5);

/// The work, which may fail. A job is the width of a photo.
fn resize(job: &[u8]) -> Result<u32, ParseIntError> {
    String::from_utf8_lossy(job).parse()
}

pub(crate) async fn round(me: &Racer<'_>) -> Result<(), Error> {
    let (jobs, claims) = (me.bucket.partition("jobs"), me.bucket.partition("claims"));
    jobs.insert(me.id(), "640").await?;
    me.report(format!("queued {}", me.id()));

    // All jobs, in random order: one that fails, or kills its worker, must not keep the others waiting.
    let mut waiting: Vec<String> = jobs.items().map_ok(|entry| entry.sort_key).try_collect().await?;
    waiting.shuffle(&mut rand::rng());
    for id in waiting {
        match claims.create(&id, me.name).expires_in(LEASE).await {
            Ok(_) => {}
            // A claim that was won unknowingly expires, like that of a worker that died.
            Err(Error::PreconditionFailed(_) | Error::OutcomeUnknown(_)) => continue,
            Err(error) => return Err(error),
        }
        // Another worker may have finished the job since it was listed.
        let job = jobs.get(&id).await?;
        if job.is_tombstone() {
            continue;
        }
        // Producers that chose the same key have left several values, and each is run.
        let failures = job.values.iter().filter_map(Value::data).filter(|job| resize(job).is_err()).count();
        if failures > 0 {
            // The claim delays the next try.
            me.report(format!("postponed {id}"));
            continue;
        }
        me.report(format!("ran {id}"));
        // The job is deleted only after the work. Its claim is left to expire.
        jobs.delete(&id).token(&job.token).await?;
    }
    Ok(())
}
