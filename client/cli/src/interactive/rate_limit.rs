//! `rate-limit`: counts an event against a rate limit, and fails if the limit is exceeded.

use super::parse_positive;
use crate::failure::Failure;
use crate::output::Format;
use crate::session::Session;
use clap::Args;
use k2v_client::Seconds;
use serde_json::json;
use std::time::Duration;

/// Count a hit against a rate limit, and fail if it is exceeded
///
/// A window begins with its first hit. A hit beyond the limit is not counted, and the exit code
/// is 8. `-o json` prints `allowed`, `remaining`, and `retry_after` in seconds.
#[derive(Debug, Args)]
pub(crate) struct RateLimit {
    /// The partition key
    pk: String,
    /// The key to limit, such as a user name; each combination of limit and window has its own
    /// counter
    key: String,
    /// How many hits a window allows
    limit: u32,
    /// The length of a window: seconds, or a number with s, m, h or d
    #[arg(value_parser = parse_positive)]
    window: Duration,
    /// Count this many hits, all or none
    #[arg(long, value_name = "N", default_value_t = 1)]
    cost: u32,
    /// Reset the key's counter instead of counting a hit
    #[arg(long, conflicts_with = "cost")]
    reset: bool,
}

impl RateLimit {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let limit = k2v_client::RateLimit::new(
            &session.bucket()?.partition(self.pk),
            self.limit,
            self.window,
        );
        if self.reset {
            return limit.reset(self.key).await.map_err(Failure::write);
        }

        let hit = limit
            .hit(self.key, self.cost)
            .await
            .map_err(Failure::write)?;
        let retry_after = Seconds::from(hit.retry_after);
        if session.out.format().is_some_and(Format::is_json) {
            let result = json!({"allowed": hit.allowed, "remaining": hit.remaining, "retry_after": retry_after});
            session.out.json_line(&result)?;
        }

        if hit.allowed {
            return Ok(());
        }
        Err(Failure::Refused(format!(
            "the limit is reached: try again in {retry_after} s"
        )))
    }
}
