//! Builds the responses of `GetTraffic`, `ListRecentRequests` and `GetTop` from the gateway's
//! request statistics, and adds the names of buckets and keys.

use super::Admin;
use super::call::AdminCall;
use super::dates::rfc3339;
use super::error::AdminError;
use super::model::{
    DiskReadsResp, RecentRequest, RecentRequestsResp, TopResp, TopRow, TopUser, TrafficMinute,
    TrafficResp,
};
use std::time::Duration;
use troupe_base::clock::wall_now;
use troupe_control::{Bucket, User};
use troupe_gateway::metrics::top::{Operations, Sample, TooManySamples, partition_digest};
use troupe_gateway::metrics::{BOUNDS_US, MinuteCounts, RecordedRequest};
use troupe_gateway::metrics::{TOP_SECONDS_DEFAULT, TOP_SECONDS_MAX};

pub(super) fn traffic(admin: &Admin) -> TrafficResp {
    let minute = |MinuteCounts {
                      minute,
                      latencies,
                      polls,
                      errors,
                  }| TrafficMinute {
        start: minute * 60,
        requests: polls + latencies.iter().sum::<u64>(),
        errors,
        latencies: latencies.to_vec(),
    };
    let minutes = admin
        .activity
        .last_hour(wall_now())
        .into_iter()
        .map(minute)
        .collect();
    TrafficResp {
        latency_bounds_us: BOUNDS_US.to_vec(),
        minutes,
    }
}

pub(super) fn recent_requests(admin: &Admin) -> RecentRequestsResp {
    let control = admin.control.snapshot();
    let activity = &admin.activity;
    let named = |recorded: RecordedRequest| RecentRequest {
        time: rfc3339(recorded.at.0),
        count: recorded.count,
        call: recorded.call.to_owned(),
        status: recorded.status,
        reason: recorded.reason.to_owned(),
        detail: recorded.detail,
        bucket: recorded
            .bucket
            .and_then(|id| control.bucket(id))
            .map(Bucket::name),
        access_key_id: recorded.key.map(|id| id.to_string()),
        key_name: recorded
            .key
            .and_then(|id| control.key_by_id(id))
            .map(|key| key.name.to_string()),
        prefix: recorded
            .user
            .as_ref()
            .and_then(User::prefix)
            .map(String::from),
        subject: recorded
            .user
            .as_ref()
            .and_then(User::subject)
            .map(String::from),
        user_bucket_id: recorded.user_bucket.map(|id| id.to_string()),
        request_id: recorded.id.map(|id| id.to_string()),
        milliseconds: recorded
            .took
            .map(|took| u64::try_from(took.as_millis()).unwrap_or(u64::MAX)),
    };

    RecentRequestsResp {
        errors: activity.refusals().into_iter().map(named).collect(),
        slow: activity.slow().into_iter().map(named).collect(),
    }
}

/// Parses the query parameter `seconds`, the length of a `GetTop` sample. Returns the default if
/// the parameter is absent.
pub(super) fn seconds(call: &AdminCall) -> Result<u8, AdminError> {
    let Some(text) = call.parameter("seconds") else {
        return Ok(TOP_SECONDS_DEFAULT);
    };
    let seconds = text
        .parse()
        .ok()
        .filter(|seconds| (1..=TOP_SECONDS_MAX).contains(seconds));
    seconds.ok_or(AdminError::Field {
        field: "seconds",
        expected: "a number from 1 to 30",
    })
}

pub(super) async fn sample(admin: &Admin, seconds: u8) -> Result<TopResp, TooManySamples> {
    let sampling = admin.top.begin()?;
    let before = admin.node.disk_reads();
    tokio::time::sleep(Duration::from_secs(seconds.min(TOP_SECONDS_MAX).into())).await;
    let Sample {
        partitions,
        buckets,
        keys,
        users,
    } = sampling.finish();
    let after = admin.node.disk_reads();
    let rise = |of: fn(DiskReadsResp) -> Option<u64>| of(after)?.checked_sub(of(before)?);

    let control = admin.control.snapshot();
    let bucket_name = |id| control.bucket(id).map_or_default(Bucket::name);
    let key_name = |id| {
        control
            .key_by_id(id)
            .map_or_default(|key| key.name.to_string())
    };
    let row = |id, name, Operations { reads, writes, .. }| TopRow {
        id,
        name,
        reads,
        writes,
    };

    let partitions = partitions.busiest().map(|(partition, counted)| {
        let name = format!(
            "{}/{}",
            bucket_name(partition.bucket),
            partition.key.as_str()
        );
        row(partition_digest(&partition), name, counted)
    });
    let users = users
        .busiest()
        .map(|((key, bucket, user), counted)| TopUser {
            access_key_id: key.to_string(),
            bucket: bucket_name(bucket),
            prefix: user.prefix().map(String::from),
            subject: user.subject().map(String::from),
            reads: counted.reads,
            writes: counted.writes,
            errors: counted.errors,
        });

    Ok(TopResp {
        users: users.collect(),
        disk: DiskReadsResp {
            waits: rise(|reads| reads.waits),
            major_faults: rise(|reads| reads.major_faults),
            bytes: rise(|reads| reads.bytes),
        },
        partitions: partitions.collect(),
        buckets: buckets
            .busiest()
            .map(|(id, counted)| row(id.to_string(), bucket_name(id), counted))
            .collect(),
        keys: keys
            .busiest()
            .map(|(id, counted)| row(id.to_string(), key_name(id), counted))
            .collect(),
    })
}
