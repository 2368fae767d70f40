use std::time::{Duration, UNIX_EPOCH};

use k2v_client::Error;

use crate::Racer;

const REQUESTS_PER_MINUTE: u64 = 5;
/// A count outlives its minute, so that a late writer does not start it again.
const KEPT: Duration = Duration::from_secs(600);

pub(crate) async fn round(me: &Racer<'_>) -> Result<(), Error> {
    // A partition for each user, so that users do not wait for each other.
    let counts = me.bucket.partition("requests/ann");
    let minute = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / 60;
    let count = counts.update_json(minute.to_string(), |count| count.unwrap_or(0) + 1);
    // Any error refuses the request too.
    let count: u64 = count.expires_in(KEPT).await?;
    let verdict = if count <= REQUESTS_PER_MINUTE { "allowed" } else { "refused" };
    me.report(format!("{verdict} {minute}"));
    Ok(())
}
