use std::time::Duration;

use futures_util::TryStreamExt;
use k2v_client::{Error, Partition};

use crate::Racer;

const IDLE: Duration = Duration::from_secs(5);

/// Whether the session is open. If it is, its idle time starts again.
async fn touch(sessions: &Partition, id: &str) -> Result<bool, Error> {
    let session = sessions.get(id).await?;
    let Some(user) = session.value()? else { return Ok(false) };
    // A plain write could bring back a session that was closed since the read.
    match sessions.replace(id, user, session.etag()?).expires_in(IDLE).await {
        Ok(_) | Err(Error::PreconditionFailed(_) | Error::OutcomeUnknown(_)) => Ok(true),
        Err(error) => Err(error),
    }
}

async fn close(sessions: &Partition, id: &str) -> Result<(), Error> {
    loop {
        // A plain deletion would leave the value of a concurrent `touch` alive.
        match sessions.delete(id).if_exists().await {
            Ok(_) | Err(Error::PreconditionFailed(_)) => return Ok(()),
            Err(Error::OutcomeUnknown(_)) => {}
            Err(error) => return Err(error),
        }
    }
}

pub(crate) async fn round(me: &Racer<'_>) -> Result<(), Error> {
    // The id of a real session is random and secret.
    let (sessions, id) = (me.bucket.partition("sessions"), me.id());
    me.report("opens");
    // A proxy may repeat an `insert`, whose first copy could then arrive after the session was closed.
    sessions.create(&id, me.name).expires_in(IDLE).await?;
    // A request in another process's session, which may be closing just now.
    if let Some(other) = sessions.items().reverse().limit(1).try_next().await? {
        touch(&sessions, &other.sort_key).await?;
    }
    if me.round % 2 == 1 {
        close(&sessions, &id).await?;
        me.report("closed");
    }
    me.report(if touch(&sessions, &id).await? { "found" } else { "missed" });
    Ok(())
}
