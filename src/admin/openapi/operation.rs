//! The purpose, input and output of each call. A call that is not described here does not compile.

use crate::admin::BucketUsage;
use crate::admin::endpoint::Endpoint;
use crate::admin::model::*;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::Value;
use std::collections::BTreeMap;

type ShapeOf = fn(&mut SchemaGenerator) -> Schema;

/// The description of a call.
pub(super) struct Operation {
    pub(super) summary: &'static str,
    /// The query parameters.
    pub(super) parameters: &'static [Parameter],
    pub(super) request_body: Option<RequestBody>,
    pub(super) response: SuccessResponse,
    /// Whether it needs no token.
    pub(super) is_open: bool,
}

/// A parameter of the query string.
#[derive(Clone, Copy, Debug)]
pub(super) struct Parameter {
    pub(super) name: &'static str,
    pub(super) meaning: &'static str,
    pub(super) is_required: bool,
}

/// The request body of a call.
#[derive(Clone, Copy)]
pub(super) struct RequestBody {
    pub(super) schema: ShapeOf,
    pub(super) is_required: bool,
}

/// The response of a successful call.
#[derive(Clone, Copy)]
pub(super) enum SuccessResponse {
    Json(ShapeOf),
    Text,
    Tar,
    /// The call always fails, for this reason.
    NotOffered(&'static str),
}

const fn needed(name: &'static str, meaning: &'static str) -> Parameter {
    Parameter { name, meaning, is_required: true }
}

const fn one_of(name: &'static str, meaning: &'static str) -> Parameter {
    Parameter { name, meaning, is_required: false }
}

const ID: &[Parameter] = &[needed("id", "The full id")];
const CONFLICTS: &[Parameter] = &[ID[0], one_of("after", "A partition key: the list starts after it")];
const READY: &[Parameter] = &[one_of("readOnly", "`true` to ask about reads alone")];
const NODE: &[Parameter] =
    &[one_of("node", "The nodes to address: an id, `*` for all, or `self` (the default)")];
const FIND: &[Parameter] = &[
    one_of("id", "The full id; or give `search`"),
    one_of("search", "A name, or the beginning of an id; or give `id`"),
];
const FIND_KEY: &[Parameter] =
    &[FIND[0], FIND[1], one_of("showSecretKey", "`true` to include the secret key")];
const FIND_BUCKET: &[Parameter] = &[
    FIND[0],
    one_of("globalAlias", "An exact global alias; or give `id` or `search`"),
    one_of("search", "A name, or the beginning of an id; or give `id` or `globalAlias`"),
];
const TOTALS: &[Parameter] = &[one_of("totals", "`true` to include the usage of each bucket")];
const TOP: &[Parameter] =
    &[NODE[0], one_of("seconds", "The length of the sample in seconds: 1 to 30; default 3")];
const LARGEST: &[Parameter] =
    &[ID[0], one_of("scan", "How many partitions to scan at most: 1 to 1,000,000, the default")];
const DOMAIN: &[Parameter] = &[needed("domain", "A domain name")];

impl Operation {
    fn text(summary: &'static str) -> Operation {
        Operation {
            summary,
            parameters: &[],
            request_body: None,
            response: SuccessResponse::Text,
            is_open: true,
        }
    }

    fn json<T: JsonSchema>(summary: &'static str) -> Operation {
        let response = SuccessResponse::Json(SchemaGenerator::subschema_for::<T>);
        Operation { response, is_open: false, ..Operation::text(summary) }
    }

    fn with(self, parameters: &'static [Parameter]) -> Operation {
        Operation { parameters, ..self }
    }

    fn request_body<T: JsonSchema>(self) -> Operation {
        let schema = SchemaGenerator::subschema_for::<T>;
        Operation { request_body: Some(RequestBody { schema, is_required: true }), ..self }
    }

    /// Declares an optional request body.
    fn may_take<T: JsonSchema>(self) -> Operation {
        let schema = SchemaGenerator::subschema_for::<T>;
        Operation { request_body: Some(RequestBody { schema, is_required: false }), ..self }
    }
}

/// Describes a call.
pub(super) fn operation(endpoint: Endpoint) -> Operation {
    type Tokens = Vec<GetAdminTokenInfoResponse>;
    type Variables = BTreeMap<String, String>;
    match endpoint {
        Endpoint::Health => Operation::text("Whether every shard can be read and written; 503 if not"),
        Endpoint::Live => Operation::text("Whether the process answers"),
        Endpoint::Ready => {
            Operation::text("Whether this node can serve reads and writes; 503 if not").with(READY)
        }
        Endpoint::Metrics => {
            Operation { is_open: false, ..Operation::text("The node's numbers, for Prometheus") }
        }
        Endpoint::OpenApi => Operation { is_open: true, ..Operation::json::<Value>("This description") },
        Endpoint::K2vOpenApi => {
            Operation { is_open: true, ..Operation::json::<Value>("The description of the K2V API") }
        }
        Endpoint::CheckDomain => Operation {
            response: SuccessResponse::NotOffered("Troupe serves no websites"),
            ..Operation::text("Whether a website is served under a domain").with(DOMAIN)
        },
        Endpoint::GetClusterStatus => {
            Operation::json::<GetClusterStatusResponse>("The nodes, their roles and their disks")
        }
        Endpoint::GetClusterHealth => Operation::json::<GetClusterHealthResponse>(
            "How many nodes are up and how many shards are served",
        ),
        Endpoint::GetClusterStatistics => {
            Operation::json::<LocalGetNodeStatisticsResponse>("Statistics of the whole cluster")
        }
        Endpoint::GetClusterLayout => {
            Operation::json::<GetClusterLayoutResponse>("The current roles and the staged changes")
        }
        Endpoint::GetClusterLayoutHistory => Operation::json::<GetClusterLayoutHistoryResponse>(
            "The layout versions, and the progress of each node in a change",
        ),
        Endpoint::UpdateClusterLayout => {
            Operation::json::<GetClusterLayoutResponse>("Stage changes of the layout")
                .request_body::<UpdateClusterLayoutRequest>()
        }
        Endpoint::PreviewClusterLayoutChanges => Operation::json::<PreviewClusterLayoutChangesResponse>(
            "Preview the staged changes together with those in the body, without staging the latter",
        )
        .may_take::<UpdateClusterLayoutRequest>(),
        Endpoint::ApplyClusterLayout => {
            Operation::json::<ApplyClusterLayoutResponse>("Apply the staged changes")
                .request_body::<ApplyClusterLayoutRequest>()
        }
        Endpoint::RevertClusterLayout => {
            Operation::json::<GetClusterLayoutResponse>("Discard the staged changes")
        }
        Endpoint::ClusterLayoutSkipDeadNodes => Operation::json::<ClusterLayoutSkipDeadNodesResponse>(
            "Stop a layout change from waiting for nodes that are down",
        )
        .request_body::<ClusterLayoutSkipDeadNodesRequest>(),
        Endpoint::ListBuckets => Operation::json::<Vec<ListBucketsResponseItem>>("All buckets").with(TOTALS),
        Endpoint::GetBucketInfo => {
            Operation::json::<GetBucketInfoResponse>("A bucket, its usage and its access keys")
                .with(FIND_BUCKET)
        }
        Endpoint::CreateBucket => {
            Operation::json::<GetBucketInfoResponse>("Create a bucket").may_take::<CreateBucketRequest>()
        }
        Endpoint::UpdateBucket => Operation::json::<GetBucketInfoResponse>("Change a bucket")
            .with(ID)
            .request_body::<UpdateBucketRequestBody>(),
        Endpoint::DeleteBucket => Operation::json::<()>("Delete an empty bucket").with(ID),
        Endpoint::AddBucketAlias => Operation::json::<GetBucketInfoResponse>("Add an alias to a bucket")
            .request_body::<BucketAliasRequest>(),
        Endpoint::RemoveBucketAlias => {
            Operation::json::<GetBucketInfoResponse>("Remove an alias from a bucket")
                .request_body::<BucketAliasRequest>()
        }
        Endpoint::AllowBucketKey => Operation::json::<GetBucketInfoResponse>("Allow a key to use a bucket")
            .request_body::<BucketKeyPermChangeRequest>(),
        Endpoint::DenyBucketKey => {
            Operation::json::<GetBucketInfoResponse>("Revoke permissions of a key on a bucket")
                .request_body::<BucketKeyPermChangeRequest>()
        }
        Endpoint::ListKeys => Operation::json::<Vec<ListKeysResponseItem>>("All access keys"),
        Endpoint::GetKeyInfo => {
            Operation::json::<GetKeyInfoResponse>("An access key and the buckets that it may use")
                .with(FIND_KEY)
        }
        Endpoint::CreateKey => {
            Operation::json::<GetKeyInfoResponse>("Create an access key").may_take::<UpdateKeyRequestBody>()
        }
        Endpoint::ImportKey => {
            Operation::json::<GetKeyInfoResponse>("Import an access key from another server")
                .request_body::<ImportKeyRequest>()
        }
        Endpoint::UpdateKey => Operation::json::<GetKeyInfoResponse>("Change an access key")
            .with(ID)
            .request_body::<UpdateKeyRequestBody>(),
        Endpoint::DeleteKey => Operation::json::<()>("Delete an access key").with(ID),
        Endpoint::ListAdminTokens => {
            Operation::json::<Tokens>("All tokens of this API, without their secrets")
        }
        Endpoint::GetAdminTokenInfo => {
            Operation::json::<GetAdminTokenInfoResponse>("A token, without its secret").with(FIND)
        }
        Endpoint::GetCurrentAdminTokenInfo => {
            Operation::json::<GetAdminTokenInfoResponse>("The caller's own token, whatever its scope")
        }
        Endpoint::CreateAdminToken => Operation::json::<CreateAdminTokenResponse>(
            "Create a token within the scope of the caller's token",
        )
        .may_take::<UpdateAdminTokenRequestBody>(),
        Endpoint::UpdateAdminToken => Operation::json::<GetAdminTokenInfoResponse>("Change a token")
            .with(ID)
            .request_body::<UpdateAdminTokenRequestBody>(),
        Endpoint::DeleteAdminToken => Operation::json::<()>("Delete a token").with(ID),
        Endpoint::GetNodeInfo => {
            Operation::json::<MultiResponse<LocalGetNodeInfoResponse>>("The versions and features of nodes")
                .with(NODE)
        }
        Endpoint::GetNodeStatistics => {
            Operation::json::<MultiResponse<LocalGetNodeStatisticsResponse>>("Statistics of nodes").with(NODE)
        }
        Endpoint::ConnectClusterNodes => {
            Operation::json::<Vec<ConnectNodeResponse>>("Connect to other nodes: `<node id>@<host>:<port>`")
                .request_body::<Vec<String>>()
        }
        Endpoint::ListWorkers => {
            Operation::json::<MultiResponse<Vec<WorkerInfoResp>>>("The background workers")
                .with(NODE)
                .may_take::<LocalListWorkersRequest>()
        }
        Endpoint::GetWorkerInfo => Operation::json::<MultiResponse<WorkerInfoResp>>("One of the workers")
            .with(NODE)
            .request_body::<LocalGetWorkerInfoRequest>(),
        Endpoint::GetWorkerVariable => {
            Operation::json::<MultiResponse<Variables>>("The worker variables and their values")
                .with(NODE)
                .may_take::<LocalGetWorkerVariableRequest>()
        }
        Endpoint::SetWorkerVariable => {
            Operation::json::<MultiResponse<WorkerVariable>>("Set a worker variable persistently")
                .with(NODE)
                .request_body::<WorkerVariable>()
        }
        Endpoint::CreateMetadataSnapshot => {
            Operation::json::<MultiResponse<String>>("Take snapshots of running nodes; returns their paths")
                .with(NODE)
        }
        Endpoint::LaunchRepairOperation => {
            Operation::json::<MultiResponse<()>>("Start, pause or cancel a repair")
                .with(NODE)
                .request_body::<LocalLaunchRepairOperationRequest>()
        }
        Endpoint::SetBucketCors => {
            Operation::json::<GetBucketInfoResponse>("Replace the CORS rules of a bucket")
                .with(ID)
                .request_body::<SetBucketCorsRequest>()
        }
        Endpoint::GetBucketTotals => Operation::json::<BucketUsage>(
            "The usage of a bucket: partitions, items, conflicts, values, bytes",
        )
        .with(ID),
        Endpoint::ListConflicts => {
            Operation::json::<ListConflictsResponse>("The partitions of a bucket with concurrent values")
                .with(CONFLICTS)
        }
        Endpoint::GetShardMap => Operation::json::<GetShardMapResponse>("Which nodes hold which shards"),
        Endpoint::WithdrawClusterLayout => Operation::json::<ApplyClusterLayoutResponse>(
            "Withdraw a layout version that reads do not use yet",
        )
        .request_body::<WithdrawClusterLayoutRequest>(),
        Endpoint::GetPollers => {
            Operation::json::<MultiResponse<PollersResp>>("How many polls wait at nodes").with(NODE)
        }
        Endpoint::GetTop => Operation::json::<MultiResponse<TopResp>>(
            "Count operations for some seconds: the busiest partitions, buckets and access keys",
        )
        .with(TOP),
        Endpoint::ListFindings => Operation::json::<MultiResponse<Vec<FindingResp>>>(
            "Conditions that need an operator's attention, by node",
        )
        .with(NODE),
        Endpoint::GetTraffic => Operation::json::<MultiResponse<TrafficResp>>(
            "The K2V requests, refusals and latencies of the last hour, by node and minute",
        )
        .with(NODE),
        Endpoint::ListRecentRequests => Operation::json::<MultiResponse<RecentRequestsResp>>(
            "The last refused and slow K2V requests with their reasons, by node",
        )
        .with(NODE),
        Endpoint::ListLargestPartitions => {
            Operation::json::<ListLargestPartitionsResponse>("The largest partitions of a bucket")
                .with(LARGEST)
        }
        Endpoint::CreateConsoleLink => Operation::json::<CreateConsoleLinkResponse>(
            "A link that signs one browser in to this node's console, with the caller's rights",
        ),
        Endpoint::DownloadSnapshot => Operation {
            response: SuccessResponse::Tar,
            is_open: false,
            ..Operation::text("A snapshot of this node, with all of its items and all secret keys")
        },
        Endpoint::AcceptDataLoss => Operation::json::<AcceptDataLossResponse>(
            "Let this node take part in reads again after a data loss, although it was not compared with all replicas",
        ),
        Endpoint::NotOffered(reason) => {
            let summary = "A call of Garage that does not apply to a K2V store";
            Operation {
                response: SuccessResponse::NotOffered(reason),
                is_open: false,
                ..Operation::text(summary)
            }
        }
    }
}
