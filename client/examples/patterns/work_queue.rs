use std::time::Duration;

use futures_util::TryStreamExt;
use k2v_client::{Entry, Error};

use crate::Racer;

const LEASE: Duration = Duration::from_secs(5);

pub(crate) async fn round(me: &Racer<'_>) -> Result<(), Error> {
    let (jobs, claims) = (me.bucket.partition("jobs"), me.bucket.partition("claims"));
    jobs.insert(me.id(), "resize a photo").await?;
    me.report(format!("queued {}", me.id()));

    let waiting: Vec<Entry> = jobs.items().limit(100).try_collect().await?;
    for Entry { sort_key: id, .. } in waiting {
        match claims.create(&id, me.name).expires_in(LEASE).await {
            Ok(_) => {}
            // A claim that was won unknowingly expires, like that of a worker that died.
            Err(Error::PreconditionFailed(_) | Error::OutcomeUnknown(_)) => continue,
            Err(error) => return Err(error),
        }
        // Another worker may have finished the job since it was listed.
        let job = jobs.get(&id).await?;
        if job.value()?.is_some() {
            me.report(format!("ran {id}"));
            // The job is deleted only after the work. Its claim is left to expire.
            jobs.delete(&id).token(&job.token).await?;
        }
    }
    Ok(())
}
