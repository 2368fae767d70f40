//! `GetTraffic` and `ListRecentRequests`: the gateway's recent past, with the names that operators know.

use super::Admin;
use super::dates::rfc3339;
use super::model::{RecentRequest, RecentRequestsResp, TrafficMinute, TrafficResp};
use troupe_base::clock::wall_now;
use troupe_control::Bucket;
use troupe_gateway::metrics::{BOUNDS_US, MinuteCounts, NotedRequest};

pub(super) fn traffic(admin: &Admin) -> TrafficResp {
    let minute = |MinuteCounts { minute, latencies, polls, refused }| TrafficMinute {
        start: minute * 60,
        requests: polls + latencies.iter().sum::<u64>(),
        refused,
        latencies: latencies.to_vec(),
    };
    let minutes = admin.view.activity().last_hour(wall_now()).into_iter().map(minute).collect();
    TrafficResp { latency_bounds_us: BOUNDS_US.to_vec(), minutes }
}

pub(super) fn recent_requests(admin: &Admin) -> RecentRequestsResp {
    let (control, activity) = (admin.control.snapshot(), admin.view.activity());
    let named = |noted: NotedRequest| RecentRequest {
        time: rfc3339(noted.at.0),
        count: noted.count,
        call: noted.call.to_owned(),
        status: noted.status,
        reason: noted.reason.to_owned(),
        detail: noted.detail,
        bucket: noted.bucket.and_then(|id| control.bucket(id)).map(Bucket::name),
        access_key_id: noted.key.map(|id| id.to_string()),
        key_name: noted.key.and_then(|id| control.key_by_id(id)).map(|key| key.name.to_string()),
        prefix: noted.prefix,
        request_id: noted.id.map(|id| id.to_string()),
        milliseconds: noted.took.map(|took| u64::try_from(took.as_millis()).unwrap_or(u64::MAX)),
    };
    RecentRequestsResp {
        refused: activity.refusals().into_iter().map(named).collect(),
        slow: activity.slow().into_iter().map(named).collect(),
    }
}
