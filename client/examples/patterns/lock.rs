use std::time::{Duration, SystemTime};

use k2v_client::{BatchInsert, Bucket, ETag, Error, to_json};

use crate::{Racer, micros};

const LEASE: Duration = Duration::from_secs(5);

struct Lease {
    fence: u64,
    etag: ETag,
    /// By the cluster's clock.
    until: SystemTime,
}

/// Waits for the lock. `claim` names this attempt, and is never used again.
async fn acquire(bucket: &Bucket, name: &str, claim: &str) -> Result<Lease, Error> {
    let lock = bucket.partition(name);
    loop {
        let lease = lock.get("lease").await?;
        match (lease.json::<(String, u64)>()?, lease.expires_at()) {
            (Some((holder, fence)), Some(until)) if holder == claim => {
                return Ok(Lease { fence, etag: lease.etag()?.clone(), until });
            }
            // A release wakes the poll, and so does the end of the lease.
            (Some(_), _) => _ = lock.poll("lease", &lease.token, LEASE).await?,
            (None, _) => {
                let last = lock.get("fence").await?;
                let fence = last.json()?.unwrap_or(0_u64) + 1;
                let both = [
                    BatchInsert::new(name, "lease", to_json(&(claim, fence))?).if_absent().expires_in(LEASE),
                    BatchInsert::new(name, "fence", to_json(&fence)?).if_match(last.etag()?),
                ];
                match bucket.write_batch(&both).await {
                    // In each of these cases, the next read tells who holds the lock.
                    Ok(_) | Err(Error::PreconditionFailed(_) | Error::OutcomeUnknown(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
    }
}

pub(crate) async fn round(me: &Racer<'_>) -> Result<(), Error> {
    let lease = acquire(me.bucket, "lock", &me.id()).await?;
    me.report(format!("holds {} {}", micros(lease.until), lease.fence));
    // The work goes here. It passes `lease.fence` to everything that it changes.
    me.report("releases");
    match me.bucket.partition("lock").delete("lease").if_match(&lease.etag).await {
        // The condition fails if the lease has ended, which keeps the next holder's lease intact.
        Ok(_) | Err(Error::PreconditionFailed(_)) => Ok(()),
        Err(error) => Err(error),
    }
}
