//! The table of the admin API's calls: the name, the HTTP method and the body types of each call.
//!
//! The server's [endpoints](crate::endpoint::Endpoint), the console and the command line all refer
//! to these constants, so the compiler checks that they agree.

use crate::model::*;
use serde_json::Value;
use std::collections::BTreeMap;
use std::marker::PhantomData;

/// A call of the admin API. Use the aliases [`Get`] and [`Post`].
pub struct ApiCall<const IS_POST: bool, Request, Response> {
    /// The call's name, such as `ListBuckets`.
    pub name: &'static str,
    pub(super) summary: &'static str,
    bodies: PhantomData<fn(Request) -> Response>,
}

/// A `GET` call, which has no request body.
pub type Get<Response> = ApiCall<false, (), Response>;

/// A `POST` call. `Request` is `()` if the call has no request body.
pub type Post<Request, Response> = ApiCall<true, Request, Response>;

/// Stands for a body of plain text instead of JSON.
pub enum Text {}

/// Stands for a body in the internal protocol of backups or imports instead of JSON.
pub enum Binary {}

// Deriving these traits would require them of the body types too.
impl<const IS_POST: bool, Request, Response> Copy for ApiCall<IS_POST, Request, Response> {}

impl<const IS_POST: bool, Request, Response> Clone for ApiCall<IS_POST, Request, Response> {
    fn clone(&self) -> Self {
        *self
    }
}

/// Defines a constant for each call. The constant's name is the call's name, and its doc comment is
/// the call's summary in the OpenAPI description.
macro_rules! calls {
    ($($(#[doc = $line:literal])+ $name:ident: $call:ty;)*) => {
        $(
            $(#[doc = $line])+
            #[expect(non_upper_case_globals)]
            pub const $name: $call = ApiCall {
                name: stringify!($name),
                summary: concat!($($line),+).trim_ascii_start(),
                bodies: PhantomData,
            };
        )*

        #[cfg(test)]
        const NAMES: &[&str] = &[$($name.name),*];
    };
}

calls! {
    /// All buckets
    ListBuckets: Get<Vec<ListBucketsResponseItem>>;
    /// All buckets, their usage and their access keys
    ListBucketsInfo: Get<Vec<GetBucketInfoResponse>>;
    /// A bucket, its usage and its access keys
    GetBucketInfo: Get<GetBucketInfoResponse>;
    /// Create a bucket
    CreateBucket: Post<CreateBucketRequest, GetBucketInfoResponse>;
    /// Change a bucket
    UpdateBucket: Post<UpdateBucketRequestBody, GetBucketInfoResponse>;
    /// Delete an empty bucket
    DeleteBucket: Post<(), ()>;
    /// The buckets that were deleted within the last day
    ListDeletedBuckets: Get<Vec<DeletedBucketResp>>;
    /// Restore a deleted bucket, with its names and permissions
    UndeleteBucket: Post<(), GetBucketInfoResponse>;
    /// Add an alias to a bucket
    AddBucketAlias: Post<BucketAliasRequest, GetBucketInfoResponse>;
    /// Remove an alias from a bucket
    RemoveBucketAlias: Post<BucketAliasRequest, GetBucketInfoResponse>;

    /// All access keys
    ListKeys: Get<Vec<ListKeysResponseItem>>;
    /// All access keys and the buckets that they may use, without secrets
    ListKeysInfo: Get<Vec<GetKeyInfoResponse>>;
    /// An access key and the buckets that it may use
    GetKeyInfo: Get<GetKeyInfoResponse>;
    /// Create an access key
    CreateKey: Post<UpdateKeyRequestBody, GetKeyInfoResponse>;
    /// Import an access key from another server
    ImportKey: Post<ImportKeyRequest, GetKeyInfoResponse>;
    /// Change an access key
    UpdateKey: Post<UpdateKeyRequestBody, GetKeyInfoResponse>;
    /// Delete an access key
    DeleteKey: Post<(), ()>;
    /// Revoke the temporary credentials of one prefix or subject
    RevokeCredentials: Post<RevokeCredentialsRequest, ()>;
    /// Allow a key to use a bucket
    AllowBucketKey: Post<BucketKeyPermChangeRequest, GetBucketInfoResponse>;
    /// Revoke permissions of a key on a bucket
    DenyBucketKey: Post<BucketKeyPermChangeRequest, GetBucketInfoResponse>;

    /// All tokens of this API, without their secrets
    ListAdminTokens: Get<Vec<GetAdminTokenInfoResponse>>;
    /// A token, without its secret
    GetAdminTokenInfo: Get<GetAdminTokenInfoResponse>;
    /// The caller's own token, whatever its scope
    GetCurrentAdminTokenInfo: Get<GetAdminTokenInfoResponse>;
    /// Create a token within the scope of the caller's token
    CreateAdminToken: Post<UpdateAdminTokenRequestBody, CreateAdminTokenResponse>;
    /// Change a token
    UpdateAdminToken: Post<UpdateAdminTokenRequestBody, GetAdminTokenInfoResponse>;
    /// Delete a token
    DeleteAdminToken: Post<(), ()>;
    /// Create a link that signs one browser in to this node's console, with the caller's
    /// permissions
    CreateConsoleLink: Post<(), CreateConsoleLinkResponse>;

    /// The nodes, their roles and their disks
    GetClusterStatus: Get<GetClusterStatusResponse>;
    /// How many nodes are up and how many shards are available
    GetClusterHealth: Get<GetClusterHealthResponse>;
    /// Statistics of the whole cluster
    GetClusterStatistics: Get<GetClusterStatisticsResponse>;
    /// Connect to other nodes: `<node id>@<host>:<port>`
    ConnectClusterNodes: Post<Vec<String>, Vec<ConnectNodeResponse>>;
    /// The format version of the cluster, and the versions that its nodes support
    GetUpgradeStatus: Get<GetUpgradeStatusResponse>;
    /// Raise the format version; nodes cannot be downgraded afterwards
    FinalizeUpgrade: Post<FinalizeUpgradeRequest, GetUpgradeStatusResponse>;

    /// The current roles and the staged changes
    GetClusterLayout: Get<GetClusterLayoutResponse>;
    /// The layout versions, and the progress of each node in a change
    GetClusterLayoutHistory: Get<GetClusterLayoutHistoryResponse>;
    /// Stage changes of the layout
    UpdateClusterLayout: Post<UpdateClusterLayoutRequest, GetClusterLayoutResponse>;
    /// Preview the staged changes together with those in the body, without staging the latter
    PreviewClusterLayoutChanges:
        Post<UpdateClusterLayoutRequest, PreviewClusterLayoutChangesResponse>;
    /// Apply the staged changes
    ApplyClusterLayout: Post<ApplyClusterLayoutRequest, ApplyClusterLayoutResponse>;
    /// Discard the staged changes
    RevertClusterLayout: Post<RevertClusterLayoutRequest, GetClusterLayoutResponse>;
    /// Stop a layout change from waiting for nodes that are down
    ClusterLayoutSkipDeadNodes:
        Post<ClusterLayoutSkipDeadNodesRequest, ClusterLayoutSkipDeadNodesResponse>;
    /// Cancel a layout version that reads do not use yet
    CancelClusterLayout: Post<CancelClusterLayoutRequest, ApplyClusterLayoutResponse>;

    /// The usage of a bucket: partitions, items, conflicts, values, bytes
    GetBucketTotals: Get<BucketUsage>;
    /// The partitions of a bucket with concurrent values
    ListConflicts: Get<ListConflictsResponse>;
    /// The largest partitions of a bucket
    ListLargestPartitions: Get<ListLargestPartitionsResponse>;
    /// Which nodes store which shards
    GetShardMap: Get<GetShardMapResponse>;

    /// The versions and features of nodes
    GetNodeInfo: Get<MultiResponse<LocalGetNodeInfoResponse>>;
    /// Statistics of nodes
    GetNodeStatistics: Get<MultiResponse<LocalGetNodeStatisticsResponse>>;
    /// The background workers
    ListWorkers: Post<LocalListWorkersRequest, MultiResponse<Vec<WorkerInfoResp>>>;
    /// The details of one background worker
    GetWorkerInfo: Post<LocalGetWorkerInfoRequest, MultiResponse<WorkerInfoResp>>;
    /// The worker variables and their values
    GetWorkerVariable: Post<LocalGetWorkerVariableRequest, MultiResponse<BTreeMap<String, String>>>;
    /// Set a worker variable persistently
    SetWorkerVariable: Post<WorkerVariable, MultiResponse<WorkerVariable>>;
    /// Take snapshots of running nodes; returns their paths
    CreateMetadataSnapshot: Post<(), MultiResponse<String>>;
    /// Start, pause or cancel a repair
    LaunchRepairOperation: Post<LocalLaunchRepairOperationRequest, MultiResponse<()>>;
    /// The number of waiting polls, by node
    GetPollers: Get<MultiResponse<PollersResp>>;
    /// Sample operations for a few seconds, and return the busiest partitions, buckets, access keys
    /// and users
    GetTop: Get<MultiResponse<TopResp>>;
    /// Conditions that need an operator's attention, by node
    ListAlarms: Get<MultiResponse<Vec<AlarmResp>>>;
    /// The K2V requests, errors and latencies of the last hour, by node and minute
    GetTraffic: Get<MultiResponse<TrafficResp>>;
    /// The most recent failed and slow K2V requests with their reasons, by node
    ListRecentRequests: Get<MultiResponse<RecentRequestsResp>>;
    /// Always empty, because Troupe stores no blocks
    ListBlockErrors: Get<MultiResponse<Vec<Value>>>;

    /// Whether every shard can be read and written; 503 if not
    Health: Get<Text>;
    /// Whether the process responds
    Live: Get<Text>;
    /// Whether this node can serve reads and writes; 503 if not
    Ready: Get<Text>;
    /// The node's metrics, in Prometheus format
    Metrics: Get<Text>;
    /// This description
    OpenApi: Get<Value>;
    /// The description of the K2V API
    K2vOpenApi: Get<Value>;
    /// Let this node serve reads again after a data loss, although it has not synced with all other
    /// replicas
    AcceptDataLoss: Post<(), AcceptDataLossResponse>;

    /// Confirm that the cluster is meant to run without its continuous backup
    RetireBackup: Post<(), ()>;
    /// For `troupe backup create`: reads all items and all secret keys
    CreateBackup: Post<Binary, Binary>;
    /// For `troupe backup restore`: also writes items, and creates buckets, keys and permissions
    RestoreBackup: Post<Binary, Binary>;
    /// For `troupe garage`: creates keys and buckets, and can grant any permission
    SyncWithGarage: Post<Binary, Binary>;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::by_name;

    #[test]
    fn every_call_has_an_endpoint() {
        for name in NAMES {
            assert!(by_name(name).is_some(), "{name} has no endpoint");
        }
    }

    #[test]
    fn imports_check_scopes_under_the_name_of_their_call() {
        assert_eq!(SyncWithGarage.name, troupe_garage::SYNC_CALL);
    }
}
