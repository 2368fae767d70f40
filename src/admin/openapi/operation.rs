//! What each call is for, takes and answers. A call that is not described here does not compile.

use crate::admin::BucketUsage;
use crate::admin::endpoint::Endpoint;
use crate::admin::model::*;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::Value;
use std::collections::BTreeMap;

type ShapeOf = fn(&mut SchemaGenerator) -> Schema;

/// A call, described.
pub(super) struct Operation {
    pub(super) summary: &'static str,
    /// Of the query string.
    pub(super) parameters: &'static [Parameter],
    pub(super) takes: Option<Body>,
    pub(super) answers: Answer,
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

/// What a call takes.
#[derive(Clone, Copy)]
pub(super) struct Body {
    pub(super) schema: ShapeOf,
    pub(super) is_required: bool,
}

/// What it answers if all is well.
#[derive(Clone, Copy)]
pub(super) enum Answer {
    Json(ShapeOf),
    Text,
    Tar,
    /// Nothing ever is.
    NotOffered(&'static str),
}

const fn needed(name: &'static str, meaning: &'static str) -> Parameter {
    Parameter { name, meaning, is_required: true }
}

const fn one_of(name: &'static str, meaning: &'static str) -> Parameter {
    Parameter { name, meaning, is_required: false }
}

const ID: &[Parameter] = &[needed("id", "The whole id")];
const CONFLICTS: &[Parameter] = &[ID[0], one_of("after", "A partition key: the list begins behind it")];
const READY: &[Parameter] = &[one_of("readOnly", "`true` to ask about reads alone")];
const NODE: &[Parameter] =
    &[one_of("node", "The nodes that answer: an id, `*` for all, or `self`, which is also meant without it")];
const FIND: &[Parameter] = &[
    one_of("id", "The whole id; or give `search`"),
    one_of("search", "A name, or the beginning of an id; or give `id`"),
];
const FIND_KEY: &[Parameter] =
    &[FIND[0], FIND[1], one_of("showSecretKey", "`true` for an answer with the secret key")];
const FIND_BUCKET: &[Parameter] = &[
    FIND[0],
    one_of("globalAlias", "Exactly this name for everybody; or give `id` or `search`"),
    one_of("search", "A name, or the beginning of an id; or give `id` or `globalAlias`"),
];
const TOTALS: &[Parameter] = &[one_of("totals", "`true` for an answer with what each bucket holds")];
const TOP: &[Parameter] = &[NODE[0], one_of("seconds", "How long to count: 1 to 30; 3 without it")];
const DOMAIN: &[Parameter] = &[needed("domain", "A domain name")];

impl Operation {
    fn text(summary: &'static str) -> Operation {
        Operation { summary, parameters: &[], takes: None, answers: Answer::Text, is_open: true }
    }

    fn json<T: JsonSchema>(summary: &'static str) -> Operation {
        let answers = Answer::Json(SchemaGenerator::subschema_for::<T>);
        Operation { answers, is_open: false, ..Operation::text(summary) }
    }

    fn with(self, parameters: &'static [Parameter]) -> Operation {
        Operation { parameters, ..self }
    }

    fn takes<T: JsonSchema>(self) -> Operation {
        let schema = SchemaGenerator::subschema_for::<T>;
        Operation { takes: Some(Body { schema, is_required: true }), ..self }
    }

    /// It can do without a body.
    fn may_take<T: JsonSchema>(self) -> Operation {
        let schema = SchemaGenerator::subschema_for::<T>;
        Operation { takes: Some(Body { schema, is_required: false }), ..self }
    }
}

/// Describes a call.
pub(super) fn operation(endpoint: Endpoint) -> Operation {
    type Tokens = Vec<GetAdminTokenInfoResponse>;
    type Variables = BTreeMap<String, String>;
    match endpoint {
        Endpoint::Health => Operation::text("Whether every shard can be read and written; 503 if not"),
        Endpoint::Live => Operation::text("Whether the process answers"),
        Endpoint::Ready => Operation::text("Whether this node can serve reads and writes; 503 if not").with(READY),
        Endpoint::Metrics => {
            Operation { is_open: false, ..Operation::text("The node's numbers, for Prometheus") }
        }
        Endpoint::OpenApi => Operation { is_open: true, ..Operation::json::<Value>("This description") },
        Endpoint::CheckDomain => Operation {
            answers: Answer::NotOffered("Troupe serves no websites"),
            ..Operation::text("Whether a website is served under a domain").with(DOMAIN)
        },
        Endpoint::GetClusterStatus => {
            Operation::json::<GetClusterStatusResponse>("The nodes, their roles and their disks")
        }
        Endpoint::GetClusterHealth => Operation::json::<GetClusterHealthResponse>(
            "How many nodes are up and how many shards are served",
        ),
        Endpoint::GetClusterStatistics => {
            Operation::json::<LocalGetNodeStatisticsResponse>("Numbers of the cluster as a whole")
        }
        Endpoint::GetClusterLayout => {
            Operation::json::<GetClusterLayoutResponse>("The roles in force and the staged changes")
        }
        Endpoint::GetClusterLayoutHistory => Operation::json::<GetClusterLayoutHistoryResponse>(
            "The versions of the layout, and how far nodes are with a change",
        ),
        Endpoint::UpdateClusterLayout => {
            Operation::json::<GetClusterLayoutResponse>("Stage changes of the layout")
                .takes::<UpdateClusterLayoutRequest>()
        }
        Endpoint::PreviewClusterLayoutChanges => Operation::json::<PreviewClusterLayoutChangesResponse>(
            "What applying the staged changes would do, with those in the body on top, which are not staged by it",
        )
        .may_take::<UpdateClusterLayoutRequest>(),
        Endpoint::ApplyClusterLayout => {
            Operation::json::<ApplyClusterLayoutResponse>("Make the staged changes the layout")
                .takes::<ApplyClusterLayoutRequest>()
        }
        Endpoint::RevertClusterLayout => {
            Operation::json::<GetClusterLayoutResponse>("Forget the staged changes")
        }
        Endpoint::ClusterLayoutSkipDeadNodes => Operation::json::<ClusterLayoutSkipDeadNodesResponse>(
            "Have a change of the layout wait no longer for nodes that are down",
        )
        .takes::<ClusterLayoutSkipDeadNodesRequest>(),
        Endpoint::ListBuckets => Operation::json::<Vec<ListBucketsResponseItem>>("All buckets").with(TOTALS),
        Endpoint::GetBucketInfo => {
            Operation::json::<GetBucketInfoResponse>("A bucket, what it holds, and who may use it")
                .with(FIND_BUCKET)
        }
        Endpoint::CreateBucket => {
            Operation::json::<GetBucketInfoResponse>("Make a bucket").may_take::<CreateBucketRequest>()
        }
        Endpoint::UpdateBucket => Operation::json::<GetBucketInfoResponse>("Change a bucket")
            .with(ID)
            .takes::<UpdateBucketRequestBody>(),
        Endpoint::DeleteBucket => Operation::json::<()>("Delete an empty bucket").with(ID),
        Endpoint::AddBucketAlias => Operation::json::<GetBucketInfoResponse>("Give a bucket one more name")
            .takes::<BucketAliasRequest>(),
        Endpoint::RemoveBucketAlias => {
            Operation::json::<GetBucketInfoResponse>("Take a name away from its bucket")
                .takes::<BucketAliasRequest>()
        }
        Endpoint::AllowBucketKey => Operation::json::<GetBucketInfoResponse>("Allow a key to use a bucket")
            .takes::<BucketKeyPermChangeRequest>(),
        Endpoint::DenyBucketKey => Operation::json::<GetBucketInfoResponse>("Deny a key to use a bucket")
            .takes::<BucketKeyPermChangeRequest>(),
        Endpoint::ListKeys => Operation::json::<Vec<ListKeysResponseItem>>("All access keys"),
        Endpoint::GetKeyInfo => {
            Operation::json::<GetKeyInfoResponse>("An access key and the buckets that it may use")
                .with(FIND_KEY)
        }
        Endpoint::CreateKey => {
            Operation::json::<GetKeyInfoResponse>("Make an access key").may_take::<UpdateKeyRequestBody>()
        }
        Endpoint::ImportKey => {
            Operation::json::<GetKeyInfoResponse>("Bring an access key along from another server")
                .takes::<ImportKeyRequest>()
        }
        Endpoint::UpdateKey => Operation::json::<GetKeyInfoResponse>("Change an access key")
            .with(ID)
            .takes::<UpdateKeyRequestBody>(),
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
        Endpoint::CreateAdminToken => {
            Operation::json::<CreateAdminTokenResponse>("Make a token within the scope of the one that asks")
                .may_take::<UpdateAdminTokenRequestBody>()
        }
        Endpoint::UpdateAdminToken => Operation::json::<GetAdminTokenInfoResponse>("Change a token")
            .with(ID)
            .takes::<UpdateAdminTokenRequestBody>(),
        Endpoint::DeleteAdminToken => Operation::json::<()>("Delete a token").with(ID),
        Endpoint::GetNodeInfo => {
            Operation::json::<MultiResponse<LocalGetNodeInfoResponse>>("What nodes run").with(NODE)
        }
        Endpoint::GetNodeStatistics => {
            Operation::json::<MultiResponse<LocalGetNodeStatisticsResponse>>("Numbers of nodes").with(NODE)
        }
        Endpoint::ConnectClusterNodes => {
            Operation::json::<Vec<ConnectNodeResponse>>("Connect to other nodes: `<node id>@<host>:<port>`")
                .takes::<Vec<String>>()
        }
        Endpoint::ListWorkers => {
            Operation::json::<MultiResponse<Vec<WorkerInfoResp>>>("What runs in the background")
                .with(NODE)
                .may_take::<LocalListWorkersRequest>()
        }
        Endpoint::GetWorkerInfo => Operation::json::<MultiResponse<WorkerInfoResp>>("One of the workers")
            .with(NODE)
            .takes::<LocalGetWorkerInfoRequest>(),
        Endpoint::GetWorkerVariable => {
            Operation::json::<MultiResponse<Variables>>("What can be changed of the workers, and its values")
                .with(NODE)
                .may_take::<LocalGetWorkerVariableRequest>()
        }
        Endpoint::SetWorkerVariable => {
            Operation::json::<MultiResponse<WorkerVariable>>("Change a variable, now and for later starts")
                .with(NODE)
                .takes::<WorkerVariable>()
        }
        Endpoint::CreateMetadataSnapshot => Operation::json::<MultiResponse<String>>(
            "Copy what nodes store while they run; answers with the paths of the copies",
        )
        .with(NODE),
        Endpoint::LaunchRepairOperation => {
            Operation::json::<MultiResponse<()>>("Begin, pause or end a check of what nodes store")
                .with(NODE)
                .takes::<LocalLaunchRepairOperationRequest>()
        }
        Endpoint::SetBucketCors => {
            Operation::json::<GetBucketInfoResponse>("What browsers that show pages of other origins may do")
                .with(ID)
                .takes::<SetBucketCorsRequest>()
        }
        Endpoint::GetBucketTotals => {
            Operation::json::<BucketUsage>("What a bucket holds: partitions, items, conflicts, values, bytes")
                .with(ID)
        }
        Endpoint::ListConflicts => {
            Operation::json::<ListConflictsResponse>("The partitions of a bucket with concurrent values")
                .with(CONFLICTS)
        }
        Endpoint::GetShardMap => Operation::json::<GetShardMapResponse>("Which nodes hold which shards"),
        Endpoint::WithdrawClusterLayout => {
            Operation::json::<ApplyClusterLayoutResponse>("Takes back a layout version that is not read yet")
                .takes::<WithdrawClusterLayoutRequest>()
        }
        Endpoint::GetPollers => {
            Operation::json::<MultiResponse<PollersResp>>("How many polls wait at nodes").with(NODE)
        }
Endpoint::GetTop => Operation::json::<MultiResponse<TopResp>>("Count operations for some seconds: the busiest partitions, buckets and access keys").with(TOP),
Endpoint::ListFindings => Operation::json::<MultiResponse<Vec<FindingResp>>>("What an operator should know, by node").with(NODE),
Endpoint::DownloadSnapshot => Operation { answers: Answer::Tar, is_open: false, ..Operation::text("A snapshot of this node, with all of its items and all secret keys") },
        Endpoint::AcceptDataLoss => Operation::json::<AcceptDataLossResponse>(
            "Have this node vote in reads again, although what it lost was not compared with all replicas",
        ),
        Endpoint::NotOffered(reason) => {
            let summary = "A call of Garage that a K2V store has no use for";
            Operation { answers: Answer::NotOffered(reason), is_open: false, ..Operation::text(summary) }
        }
    }
}
