use std::time::{Duration, SystemTime};

use k2v_client::{ETag, Error, Partition};

use crate::{Racer, micros};

const TERM: Duration = Duration::from_secs(5);
/// Covers the rounding of expiry to seconds, and clocks that differ a little.
const MARGIN: Duration = Duration::from_secs(2);

/// Becomes the leader or stays it, and returns until when. Call it several times in each term.
async fn campaign(election: &Partition, me: &str) -> Result<Option<(SystemTime, ETag)>, Error> {
    let seat = election.get("leader").await?;
    if seat.value()?.is_some_and(|leader| leader != me) {
        return Ok(None);
    }
    // The term counts from before the request, however long the answer takes.
    let until = SystemTime::now() + TERM - MARGIN;
    match election.replace("leader", me, seat.etag()?).expires_in(TERM).await {
        Ok(written) => Ok(Some((until, written.etag))),
        // If the seat was won unknowingly, the next call finds this name in it.
        Err(Error::PreconditionFailed(_) | Error::OutcomeUnknown(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) async fn round(me: &Racer<'_>) -> Result<(), Error> {
    let election = me.bucket.partition("election");
    let Some((until, etag)) = campaign(&election, me.name).await? else { return Ok(()) };
    me.report(format!("holds {}", micros(until)));
    // A leader that shuts down resigns, so that the others need not wait for the end of its term.
    if me.round % 2 == 1 {
        me.report("releases");
        match election.delete("leader").if_match(&etag).await {
            Ok(_) | Err(Error::PreconditionFailed(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
