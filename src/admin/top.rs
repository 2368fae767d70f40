//! `GetTop`: a sample of the gateway's operations, with the names that operators know.

use super::Admin;
use super::call::AdminCall;
use super::error::AdminError;
use super::model::{DiskReadsResp, TopResp, TopRow, TopUser};
use std::time::Duration;
use troupe_control::Bucket;
use troupe_gateway::metrics::limits::{TOP_SECONDS_DEFAULT, TOP_SECONDS_MAX};
use troupe_gateway::metrics::top::{Operations, Sample, TooManySamples, partition_digest};

/// The requested length of the sample.
pub(super) fn seconds(call: &AdminCall) -> Result<u8, AdminError> {
    let Some(text) = call.parameter("seconds") else { return Ok(TOP_SECONDS_DEFAULT) };
    let seconds = text.parse().ok().filter(|seconds| (1..=TOP_SECONDS_MAX).contains(seconds));
    seconds.ok_or(AdminError::Field { field: "seconds", expected: "a number from 1 to 30" })
}

pub(super) async fn sample(admin: &Admin, seconds: u8) -> Result<TopResp, TooManySamples> {
    let (sampling, before) = (admin.view.top().begin()?, admin.view.disk_reads());
    tokio::time::sleep(Duration::from_secs(seconds.min(TOP_SECONDS_MAX).into())).await;
    let Sample { partitions, buckets, keys, users } = sampling.finish();
    let after = admin.view.disk_reads();
    let rise = |of: fn(DiskReadsResp) -> Option<u64>| of(after)?.checked_sub(of(before)?);

    let control = admin.control.snapshot();
    let bucket_name = |id| control.bucket(id).map(Bucket::name).unwrap_or_default();
    let key_name = |id| control.key_by_id(id).map(|key| key.name.to_string()).unwrap_or_default();
    let row = |id, name, Operations { reads, writes, .. }| TopRow { id, name, reads, writes };
    let partitions = partitions.busiest().map(|(partition, counted)| {
        let name = format!("{}/{}", bucket_name(partition.bucket), partition.key.as_str());
        row(partition_digest(&partition), name, counted)
    });
    let users =
        users.busiest().map(|((key, bucket, prefix), Operations { reads, writes, refused, .. })| TopUser {
            access_key_id: key.to_string(),
            bucket: bucket_name(bucket),
            prefix,
            reads,
            writes,
            refused,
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
        keys: keys.busiest().map(|(id, counted)| row(id.to_string(), key_name(id), counted)).collect(),
    })
}
