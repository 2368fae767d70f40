//! Records a gateway's recent activity: its traffic per minute, and its latest slow and failed
//! requests.
//!
//! A request that succeeds and is not slow costs one atomic addition. An idle node wakes up once
//! per minute.

use super::exposition::{BOUNDS_US, bucket_of};
use super::{RECENT_REQUESTS_MAX, TRAFFIC_MINUTES};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use troupe_base::clock::{WallMs, wall_now};
use troupe_base::ids::BucketId;
use troupe_base::lock;
use troupe_base::request_context::CorrelationId;
use troupe_base::tenant::Tenant;
use troupe_control::{KeyId, User};

const MINUTE_MS: u64 = 60_000;

/// A gateway's traffic counts for the last hour, and its latest slow and failed requests. Shared by
/// all HTTP workers.
#[derive(Debug, Default)]
pub struct Activity {
    /// The latency histogram of the current minute. `polls` and `errors` also count the current
    /// minute.
    latencies: [AtomicU64; BOUNDS_US.len() + 1],
    polls: AtomicU64,
    errors: AtomicU64,
    /// The counts of earlier minutes, oldest first. Minutes without requests are omitted.
    minutes: Mutex<VecDeque<MinuteCounts>>,
    refusals: Mutex<VecDeque<RecordedRequest>>,
    slow: Mutex<VecDeque<RecordedRequest>>,
}

/// The counts of the requests that were answered during one minute.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MinuteCounts {
    /// The minute that was counted, in minutes since the Unix epoch.
    pub minute: u64,
    /// The latency histogram of all requests except polls. The buckets are bounded by `BOUNDS_US`,
    /// and the last bucket has no upper bound.
    pub latencies: [u64; BOUNDS_US.len() + 1],
    /// The number of polls. They are counted separately, because their duration does not reflect
    /// the node's performance.
    pub polls: u64,
    /// The number of requests that were answered with an error.
    pub errors: u64,
}

/// A record of a slow or failed request. It contains no sort key and no value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordedRequest {
    /// The time at which the request was answered.
    pub at: WallMs,
    /// The request id that appears in the logs.
    pub id: Option<CorrelationId>,
    /// The name of the K2V call.
    pub call: &'static str,
    pub status: u16,
    /// The short code of the error's cause, as used in the log and the metrics. For a slow request,
    /// the name of what the request waited for longest.
    pub reason: &'static str,
    /// A human-readable explanation of `reason`.
    pub detail: String,
    /// The request's bucket, or `None` if the request failed before the bucket was looked up.
    pub bucket: Option<BucketId>,
    pub key: Option<KeyId>,
    /// The access key or user that signed the request, if the signature was verified.
    pub tenant: Option<Tenant>,
    /// The user, if the request was signed with temporary credentials.
    pub user: Option<User>,
    /// The bucket for which the request's temporary credentials were issued. A rejected request may
    /// have named a different bucket.
    pub user_bucket: Option<BucketId>,
    /// The duration of a slow request.
    pub took: Option<Duration>,
    /// The number of requests that this record represents. Repeated errors of the same kind are
    /// merged into one record.
    pub count: u64,
}

impl Activity {
    /// Counts an answered request in the current minute. `took` is the request's duration, or
    /// `None` for a poll, which is slow by design.
    pub(crate) fn count(&self, took: Option<Duration>) {
        took.map_or(&self.polls, |took| &self.latencies[bucket_of(took)])
            .fetch_add(1, Ordering::Relaxed);
    }

    /// Counts and records a failed request. The record is merged with an earlier record that has
    /// the same caller, status, call, reason and bucket, so that a flood of one error does not
    /// displace all other records.
    pub(crate) fn record_error(&self, mut new: RecordedRequest) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        let kind = |recorded: &RecordedRequest| {
            (
                recorded.tenant,
                recorded.status,
                recorded.call,
                recorded.reason,
                recorded.bucket,
            )
        };
        let mut refusals = lock(&self.refusals);
        if let Some(at) = refusals
            .iter()
            .position(|old| kind(old) == kind(&new) && old.key == new.key)
        {
            new.count += refusals.remove(at).map_or(0, |old| old.count);
        }
        keep(&mut refusals, new);
    }

    pub(crate) fn record_slow(&self, new: RecordedRequest) {
        keep(&mut lock(&self.slow), new);
    }

    /// Returns the most recent failed requests, newest first.
    pub fn refusals(&self) -> Vec<RecordedRequest> {
        lock(&self.refusals).iter().cloned().collect()
    }

    /// Returns the most recent slow requests, newest first.
    pub fn slow(&self) -> Vec<RecordedRequest> {
        lock(&self.slow).iter().cloned().collect()
    }

    /// Returns the counts for each minute of the last hour that had requests, oldest first,
    /// including the current minute.
    pub fn last_hour(&self, now: WallMs) -> Vec<MinuteCounts> {
        let minutes = lock(&self.minutes);
        let minute = now.0 / MINUTE_MS;
        let current = self.counts(minute, |counter| counter.load(Ordering::Relaxed));
        let is_recent = |counts: &MinuteCounts| {
            minute
                .checked_sub(counts.minute)
                .is_some_and(|age| age < TRAFFIC_MINUTES)
        };
        minutes
            .iter()
            .cloned()
            .chain(current)
            .filter(is_recent)
            .collect()
    }

    /// At the end of each wall-clock minute, moves the current counters into the per-minute history
    /// and resets them. Never returns.
    pub async fn keep_closing_minutes(self: Arc<Activity>) {
        loop {
            let now = wall_now().0;
            tokio::time::sleep(Duration::from_millis(MINUTE_MS - now % MINUTE_MS)).await;
            self.close(now / MINUTE_MS);
        }
    }

    fn close(&self, minute: u64) {
        let mut minutes = lock(&self.minutes);
        minutes.extend(self.counts(minute, |counter| counter.swap(0, Ordering::Relaxed)));
        if minutes.len() as u64 > TRAFFIC_MINUTES {
            minutes.pop_front();
        }
    }

    /// Reads the current counters with `read`, and returns them as the counts of `minute`. Returns
    /// `None` if all counters are zero.
    fn counts(&self, minute: u64, read: impl Fn(&AtomicU64) -> u64) -> Option<MinuteCounts> {
        let latencies = self.latencies.each_ref().map(&read);
        let polls = read(&self.polls);
        let errors = read(&self.errors);
        let is_used = polls + errors + latencies.iter().sum::<u64>() > 0;
        is_used.then_some(MinuteCounts {
            minute,
            latencies,
            polls,
            errors,
        })
    }
}

/// Adds a request to the front of `list`. If the list is then too long, finds the access key with
/// the most entries and, within that key, the tenant with the most entries, and drops that tenant's
/// oldest entry. All unauthenticated requests count as one access key.
fn keep(list: &mut VecDeque<RecordedRequest>, new: RecordedRequest) {
    list.push_front(new);
    if list.len() <= RECENT_REQUESTS_MAX {
        return;
    }
    let mut of_keys = BTreeMap::<_, usize>::new();
    let mut of_tenants = BTreeMap::<_, usize>::new();
    for RecordedRequest { tenant, .. } in &*list {
        *of_keys.entry(tenant.map(Tenant::key)).or_default() += 1;
        *of_tenants.entry(*tenant).or_default() += 1;
    }
    let held = |tenant: Option<Tenant>| (of_keys[&tenant.map(Tenant::key)], of_tenants[&tenant]);
    let dropped = (0..list.len()).max_by_key(|at| (held(list[*at].tenant), *at));
    list.remove(dropped.unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(status: u16) -> RecordedRequest {
        let detail = String::new();
        let at = WallMs(0);
        RecordedRequest {
            at,
            call: "",
            status,
            reason: "",
            detail,
            bucket: None,
            key: None,
            id: None,
            tenant: None,
            user: None,
            user_bucket: None,
            took: None,
            count: 1,
        }
    }

    #[test]
    fn the_traffic_of_an_hour_is_kept_and_older_traffic_is_dropped() {
        let activity = Activity::default();
        for minute in 0..200 {
            (0..minute).for_each(|_| activity.count(None));
            activity.close(minute);
        }
        activity.count(Some(Duration::ZERO));
        let hour = activity.last_hour(WallMs(200 * MINUTE_MS));
        assert_eq!(hour.len(), 60);
        assert_eq!((hour[0].minute, hour[0].polls), (141, 141));
        assert_eq!(
            (hour[59].minute, hour[59].polls, hour[59].latencies[0]),
            (200, 0, 1)
        );
        assert_eq!(lock(&activity.minutes).len(), 60);
        activity.close(200);
        assert_eq!(activity.last_hour(WallMs(260 * MINUTE_MS)), []);
    }

    #[test]
    fn one_user_displaces_no_other_and_the_users_of_one_key_displace_no_other_key() {
        let activity = Activity::default();
        let key = Tenant::of_key([1; 12]);
        let other_key = Tenant::of_key([2; 12]);
        let note = |tenant, status| {
            activity.record_error(RecordedRequest {
                tenant: Some(tenant),
                ..refusal(status)
            });
            activity.record_slow(RecordedRequest {
                tenant: Some(tenant),
                ..refusal(status)
            });
        };
        let is_kept = |tenant| {
            [activity.refusals(), activity.slow()]
                .iter()
                .all(|list| list.iter().any(|recorded| recorded.tenant == Some(tenant)))
        };
        note(other_key, 429);
        note(key.user("app", "ann"), 429);
        (300..600).for_each(|status| note(key.user("app", "eve"), status));
        assert!(is_kept(key.user("app", "ann")));
        (0..300).for_each(|user| note(key.user("app", &user.to_string()), 429));
        assert!(is_kept(other_key) && is_kept(key.user("app", "299")));
        assert_eq!(activity.slow().len(), RECENT_REQUESTS_MAX);
    }

    #[test]
    fn a_flood_of_one_refusal_displaces_no_other_and_the_list_is_bounded() {
        let activity = Activity::default();
        activity.record_error(refusal(400));
        (0..1000).for_each(|_| activity.record_error(refusal(403)));
        let kept: Vec<_> = activity
            .refusals()
            .iter()
            .map(|recorded| (recorded.status, recorded.count))
            .collect();
        assert_eq!(kept, [(403, 1000), (400, 1)]);
        (0..1000).for_each(|status| activity.record_error(refusal(status)));
        assert_eq!(activity.refusals().len(), RECENT_REQUESTS_MAX);
    }
}
