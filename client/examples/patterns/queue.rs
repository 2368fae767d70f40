use k2v_client::{Error, KeyRange};

use crate::Racer;

pub(crate) async fn round(me: &Racer<'_>) -> Result<(), Error> {
    let queue = me.bucket.partition("queue");
    // Jobs are taken in the order of their keys. Each job has a key of its own.
    // A proxy may repeat an `insert`, and so queue the job again after it was taken. It does not repeat a `create`.
    queue.create(me.id(), "send a reminder").await?;
    me.report(format!("queued {}", me.id()));

    for job in queue.take(&KeyRange::all().limit(1)).await? {
        me.report(format!("ran {}", job.sort_key));
    }
    Ok(())
}
