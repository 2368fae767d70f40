//! Tests every admin call with every kind of token. These tests fail for a new call until it has a
//! row in `rows`.

use super::access::{made, tokens};
use super::*;
use crate::endpoint::Endpoint;
use crate::handlers::ENDPOINTS;
use serde_json::json;

/// Who may make a call on the port, besides the operator and the tokens with it in their scope.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AlsoFor {
    Everybody,
    EveryValidToken,
    MetricsToken,
    Nobody,
}

/// The names of the calls, separated by spaces.
const ROWS: [(AlsoFor, &str); 4] = [
    (
        AlsoFor::Everybody,
        "CheckDomain Health K2vOpenApi Live OpenApi Ready",
    ),
    (AlsoFor::EveryValidToken, "GetCurrentAdminTokenInfo"),
    (AlsoFor::MetricsToken, "Metrics"),
    (
        AlsoFor::Nobody,
        "AcceptDataLoss AddBucketAlias AllowBucketKey ApplyClusterLayout CleanupIncompleteUploads
         ClusterLayoutSkipDeadNodes ConnectClusterNodes CreateAdminToken CreateBackup CreateBucket
         CreateConsoleLink CreateKey CreateMetadataSnapshot DeleteAdminToken DeleteBucket DeleteKey
         DenyBucketKey FinalizeUpgrade GetAdminTokenInfo GetBlockInfo GetBucketInfo GetBucketTotals
         GetClusterHealth GetClusterLayout GetClusterLayoutHistory GetClusterStatistics
         GetClusterStatus GetKeyInfo GetNodeInfo GetNodeStatistics GetPollers GetShardMap GetTop
         GetTraffic GetUpgradeStatus GetWorkerInfo GetWorkerVariable ImportKey InspectObject
         LaunchRepairOperation ListAdminTokens ListBlockErrors ListBuckets ListBucketsInfo
         ListConflicts ListDeletedBuckets ListAlarms ListKeys ListKeysInfo ListLargestPartitions
         ListRecentRequests ListWorkers PreviewClusterLayoutChanges PurgeBlocks RemoveBucketAlias
         RestoreBackup RetireBackup RetryBlockResync RevertClusterLayout RevokeCredentials
         SetWorkerVariable SyncWithGarage UndeleteBucket UpdateAdminToken UpdateBucket
         UpdateClusterLayout UpdateKey CancelClusterLayout",
    ),
];

fn rows() -> impl Iterator<Item = (&'static str, AlsoFor)> {
    ROWS.into_iter()
        .flat_map(|(also, names)| names.split_whitespace().map(move |name| (name, also)))
}

/// Whether the call passes the check of its token. Its unknown parameter then keeps it from changing
/// anything.
async fn is_admitted(api: &Api, endpoint: &Endpoint, token: Option<&str>) -> bool {
    let path = format!("{}?unknown=1", endpoint.path);
    let (status, body) = api.raw(endpoint.method.as_str(), &path, token, "").await;
    assert!(
        matches!(status.as_u16(), 200 | 400 | 403 | 501),
        "{path}: {status} {body}"
    );
    status != StatusCode::FORBIDDEN
}

#[actix_rt::test]
async fn every_call_has_one_row() {
    let mut listed: Vec<_> = rows().map(|(name, _)| name).collect();
    let mut offered: Vec<_> = ENDPOINTS.iter().map(|endpoint| endpoint.name).collect();
    listed.sort_unstable();
    offered.sort_unstable();
    assert_eq!(listed, offered);
}

#[actix_rt::test]
async fn each_call_admits_the_tokens_of_its_row_and_no_others() {
    // Wrong tokens wait in the queue of guesses.
    tokio::time::pause();
    let api = Api::new(ListenerAuth::Port, tokens()).await;
    let socket = Api::on_socket().await;
    let change = async |path: String, body: Value| {
        let (status, text) = api
            .raw("POST", &path, Some("root"), &body.to_string())
            .await;
        assert_eq!(status, StatusCode::OK, "{text}");
    };

    let all = json!({ "scope": ["*"] });
    let (full_id, full) = made(&api, all.clone()).await;
    let (only_id, only) = made(&api, all.clone()).await;
    let (others_id, others) = made(&api, all.clone()).await;
    let (expired_id, expired) = made(&api, all.clone()).await;
    let (deleted_id, deleted) = made(&api, all).await;
    let update = |id: &str| format!("/v2/UpdateAdminToken?id={id}");
    change(
        update(&expired_id),
        json!({ "expiration": "2020-01-01T00:00:00Z" }),
    )
    .await;
    change(format!("/v2/DeleteAdminToken?id={deleted_id}"), Value::Null).await;
    let [without_secret, too_long] = [format!("{full_id}."), format!("{full}x")];

    for (name, also) in rows() {
        let endpoint = crate::handlers::by_name(name).unwrap();
        let other_names: Vec<_> = rows()
            .map(|(other, _)| other)
            .filter(|other| *other != name)
            .collect();
        change(update(&only_id), json!({ "scope": [name] })).await;
        change(update(&others_id), json!({ "scope": other_names })).await;

        let is_open = also == AlsoFor::Everybody;
        for (kind, token, expected) in [
            ("the operator's", Some("root"), true),
            ("all calls", Some(&*full), true),
            ("only this call", Some(&*only), true),
            (
                "all other calls",
                Some(&*others),
                is_open || also == AlsoFor::EveryValidToken,
            ),
            ("metrics", Some("numbers"), also != AlsoFor::Nobody),
            ("expired", Some(&*expired), is_open),
            ("deleted", Some(&*deleted), is_open),
            ("an id without its secret", Some(&*without_secret), is_open),
            ("a longer secret", Some(&*too_long), is_open),
            ("unknown", Some("wrong"), is_open),
            ("empty", Some(""), is_open),
            ("none", None, is_open),
        ] {
            assert_eq!(
                is_admitted(&api, endpoint, token).await,
                expected,
                "{name}, token: {kind}"
            );
        }
        assert!(
            is_admitted(&socket, endpoint, None).await,
            "{name} on the socket"
        );
    }
}
