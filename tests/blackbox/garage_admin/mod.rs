//! Tests compatibility with Garage's admin API, by sending every call in Garage's description,
//! `garage-admin-v2.json`. Requests and responses are validated against that description, and
//! against the description that the node serves.

mod validator;

use serde_json::{Value, json};
use std::collections::BTreeSet;
use troupe_harness::{Admin, Node};
use validator::Validator;

/// The description, and the calls that were sent.
struct Described {
    admin: Admin,
    description: Value,
    /// The node's own description.
    own: Value,
    validator: Validator,
    sent: BTreeSet<String>,
}

impl Described {
    fn new(node: &Node) -> Described {
        let description: Value =
            serde_json::from_str(include_str!("garage-admin-v2.json")).unwrap();
        let admin = node.admin();
        let own = admin.get("/openapi.json", &[]).expect(200).json();
        let definitions =
            json!({ "schemas": description["schemas"], "components": own["components"] });
        let validator = Validator::start(&definitions);
        Described {
            admin,
            description,
            own,
            validator,
            sent: BTreeSet::new(),
        }
    }

    /// Makes a call that is served. Both its body and its answer must be as described.
    #[track_caller]
    fn call(&mut self, name: &str, query: &[(&str, &str)], body: &Value) -> Value {
        let call = self.description["calls"][name].clone();
        let parameters = call["parameters"].as_array().cloned().unwrap_or_default();
        for (parameter, _) in query {
            assert!(
                parameters.contains(&json!(parameter)),
                "{name} has no parameter {parameter}"
            );
        }
        self.check(name, &call["request"], body);
        let path = format!("/v2/{name}");
        self.check_unsupported_parameters_are_refused(&call, &path, query, body);
        let answer = match call["method"].as_str() {
            Some("GET") => self.admin.get(&path, query),
            _ => self.admin.post(&path, query, body),
        };
        let answer = answer.expect(200).json();
        self.check(name, &call["response"], &answer);
        self.check_own(name, body, &answer);
        self.sent.insert(name.to_owned());
        answer
    }

    fn check_unsupported_parameters_are_refused(
        &self,
        call: &Value,
        path: &str,
        query: &[(&str, &str)],
        body: &Value,
    ) {
        let longer = [query, &[("misspelt", "true")]].concat();
        let mut answers = Vec::new();
        if call["method"] == "GET" {
            answers.push(self.admin.get(path, &longer));
        } else {
            answers.push(self.admin.post(path, &longer, body));
            let body = if body.is_null() { &json!({}) } else { body };
            answers.extend(
                with_misspelt_field(body)
                    .iter()
                    .map(|body| self.admin.post(path, query, body)),
            );
        }
        for answer in answers {
            assert!(
                answer.status == 400 && answer.text().contains("misspelt`"),
                "{path}: {}",
                answer.text()
            );
        }
    }

    fn get(&mut self, name: &str, query: &[(&str, &str)]) -> Value {
        self.call(name, query, &Value::Null)
    }

    #[track_caller]
    fn check(&mut self, call: &str, shape: &Value, body: &Value) {
        let Some(shape) = shape.as_str() else { return };
        self.check_schema(call, &json!({ "$ref": format!("#/schemas/{shape}") }), body);
    }

    fn check_own(&mut self, call: &str, body: &Value, answer: &Value) {
        let operations = self.own["paths"][format!("/v2/{call}")]
            .as_object()
            .expect("the call is described");
        let operation = operations.values().next().unwrap().clone();
        let schema = |described: &Value| json!({ "allOf": [described["content"]["application/json"]["schema"]] });
        self.check_schema(call, &schema(&operation["responses"]["200"]), answer);
        if !body.is_null() {
            self.check_schema(call, &schema(&operation["requestBody"]), body);
        }
    }

    #[track_caller]
    fn check_schema(&mut self, call: &str, schema: &Value, body: &Value) {
        let errors = self.validator.errors(schema, body);
        assert!(errors.is_empty(), "{call}: {body}: {errors:?}");
    }
}

/// A copy of `body` for each object in it, which has one more field there.
fn with_misspelt_field(body: &Value) -> Vec<Value> {
    let mut copies = Vec::new();
    let mut pointers = vec![String::new()];
    while let Some(pointer) = pointers.pop() {
        let mut copy = body.clone();
        match copy.pointer_mut(&pointer).unwrap() {
            Value::Array(elements) => {
                pointers.extend((0..elements.len()).map(|at| format!("{pointer}/{at}")));
            }
            Value::Object(fields) => {
                pointers.extend(fields.keys().map(|name| format!("{pointer}/{name}")));
                fields.insert("misspelt".to_owned(), json!(false));
                copies.push(copy);
            }
            _ => {}
        }
    }
    copies
}

fn text(value: &Value) -> String {
    value
        .as_str()
        .unwrap_or_else(|| panic!("{value} is no text"))
        .to_owned()
}

#[test]
#[ignore = "needs jsonschema"]
fn every_call_of_garages_admin_api_is_served_as_described_or_says_why_not() {
    let node = Node::dev();
    let mut api = Described::new(&node);
    cluster_and_layout(&mut api);
    buckets_and_keys(&mut api);
    admin_tokens(&mut api);
    nodes_and_workers(&mut api);

    let calls = api.description["calls"].as_object().unwrap().clone();
    let sent = api.sent.clone();
    for (name, call) in calls.iter().filter(|(name, _)| !sent.contains(*name)) {
        let path = format!("/v2/{name}");
        let answer = match call["method"].as_str() {
            Some("GET") => api.admin.get(&path, &[]),
            _ if call["request"].is_null() => {
                api.admin.post(&path, &[("node", "self")], &Value::Null)
            }
            _ => api.admin.post(
                &path,
                &[("node", "self")],
                &json!({ "repairType": "tables" }),
            ),
        };
        if name == "ListBlockErrors" {
            let id = text(&api.admin.get("/v2/GetClusterStatus", &[]).json()["nodes"][0]["id"]);
            assert_eq!(
                answer.expect(200).json(),
                json!({ "success": { id: [] }, "error": {} })
            );
            continue;
        }
        if answer.status == 200 && call["concerns"] != "S3" {
            api.check(name, &call["response"], &answer.json());
            continue;
        }
        let refusal = answer.expect(501).json();
        let message = text(&refusal["message"]);
        assert!(
            message.contains(name.as_str()) && message.contains("Troupe"),
            "{message}"
        );
    }
}

#[test]
fn a_change_of_a_bucket_that_is_not_honoured_in_full_changes_nothing() {
    let node = Node::dev();
    let admin = node.admin();
    let id = admin.bucket_id(&node.bucket);
    for (field, value, status) in [
        ("lifecycleRules", json!([{ "Status": "Enabled" }]), 501),
        (
            "websiteAccess",
            json!({ "enabled": false, "routingRules": [{ "Redirect": {} }] }),
            501,
        ),
        (
            "corsRules",
            json!([{ "AllowedOrigin": [], "AllowedMethod": [] }]),
            400,
        ),
        ("corsRule", json!([]), 400),
    ] {
        let body = json!({ field: value, "quotas": { "maxSize": 1 } });
        admin
            .post("/v2/UpdateBucket", &[("id", &id)], &body)
            .expect(status);
    }
    admin
        .post(
            "/v2/DeleteBucket",
            &[("id", "other"), ("id", &id)],
            &Value::Null,
        )
        .expect(400);
    assert!(
        admin
            .get("/v2/GetBucketInfo", &[("id", &id)])
            .expect(200)
            .json()["quotas"]["maxSize"]
            .is_null()
    );
}

#[test]
fn words_that_ask_for_nothing_are_accepted() {
    let node = Node::dev();
    let admin = node.admin();
    let post = |call: &str, body: Value| admin.post(&format!("/v2/{call}"), &[], &body);
    post(
        "CreateKey",
        json!({ "name": null, "neverExpires": false, "ofANewerGarage": null }),
    )
    .expect(200);
    admin.get("/v2/ListKeys", &[("list", "")]).expect(200);
    admin.get("/livez", &[("monitor", "1")]).expect(200);
    let role = admin.get("/v2/GetClusterLayout", &[]).json()["roles"][0].clone();
    post(
        "UpdateClusterLayout",
        json!({ "roles": [role], "parameters": null }),
    )
    .expect(200);
    for (zone, status) in [("", 200), ("elsewhere", 400)] {
        let removal =
            json!({ "id": role["id"], "remove": true, "zone": zone, "capacity": 0, "tags": [] });
        post("UpdateClusterLayout", json!({ "roles": [removal] })).expect(status);
    }
    post("RevertClusterLayout", json!({ "version": 1 })).expect(400);
    post("RevertClusterLayout", json!({ "version": 2 })).expect(200);
}

#[test]
fn the_bodies_of_garages_web_console_provider_and_operator_are_accepted() {
    let node = Node::dev();
    let admin = node.admin();
    let post = |call: &str, body: Value| admin.post(&format!("/v2/{call}"), &[], &body);
    let form = |is_import, id, secret| json!({ "name": "app", "isImport": is_import, "accessKeyId": id, "secretAccessKey": secret });
    post("CreateKey", form(false, "", "")).expect(200);
    post("CreateKey", form(true, "an-old-key", "its-long-old-secret")).expect(400);
    post("ImportKey", form(true, "an-old-key", "its-long-old-secret")).expect(200);
    let unnamed = json!({ "name": "" });
    let renamed = admin.post("/v2/UpdateKey", &[("id", "an-old-key")], &unnamed);
    for answer in [renamed, post("CreateKey", unnamed)] {
        assert_eq!(answer.expect(200).json()["name"], "Unnamed key");
    }
    let id = admin.get("/v2/GetClusterLayout", &[]).json()["roles"][0]["id"].clone();
    post(
        "UpdateClusterLayout",
        json!({ "parameters": { "zoneRedundancy": { "atLeast": 1 } } }),
    )
    .expect(200);
    post(
        "UpdateClusterLayout",
        json!({ "roles": [{ "id": id, "tags": null, "remove": true }] }),
    )
    .expect(200);
    admin
        .get("/v2/ListBlockErrors", &[("node", "*")])
        .expect(200);
}

#[test]
fn lists_have_pages_and_their_long_forms_are_the_details_of_each_entry() {
    let node = Node::dev();
    let admin = node.admin();
    node.client().put("pk", "sk", None, "value").expect(204);
    for name in ["one", "two"] {
        admin.allow(
            &admin.create_bucket(name),
            &admin.create_key(name, "garage"),
            &["read"],
        );
    }
    let get = |call: &str, query: &[(&str, &str)]| {
        admin.get(&format!("/v2/{call}"), query).expect(200).json()
    };
    for (list, one) in [("ListKeys", "GetKeyInfo"), ("ListBuckets", "GetBucketInfo")] {
        let short = get(list, &[]).as_array().unwrap().clone();
        let ids: Vec<_> = short.iter().map(|entry| text(&entry["id"])).collect();
        assert!(ids.len() == 3 && ids.is_sorted());
        let long = ids.iter().map(|id| get(one, &[("id", id)])).collect();
        for (call, all) in [(list.to_owned(), short), (format!("{list}Info"), long)] {
            assert_eq!(get(&call, &[]), json!(all));
            assert_eq!(get(&call, &[("limit", "2")]), json!(all[..2]));
            assert_eq!(
                get(&call, &[("offset", &ids[1]), ("limit", "1")]),
                json!(all[1..2])
            );
            assert_eq!(
                get(&call, &[("offset", &format!("{}0", ids[1]))]),
                json!(all[2..])
            );
            admin
                .get(&format!("/v2/{call}"), &[("limit", "-1")])
                .expect(400);
        }
    }
}

#[test]
#[ignore = "needs jsonschema"]
fn statistics_come_as_numbers() {
    let node = Node::dev();
    let mut api = Described::new(&node);
    api.admin.create_bucket("empty");
    node.client().put("pk", "sk", None, "value").expect(204);
    let cluster = api.get("GetClusterStatistics", &[]);
    assert_eq!(
        ["bucketCount", "totalObjectCount", "totalObjectBytes"].map(|name| cluster[name].clone()),
        [2, 1, 5]
    );
    assert!(cluster["dataAvail"].as_u64() > Some(0) && cluster["incompleteAvailInfo"] == false);

    let status = api.get("GetClusterStatus", &[])["nodes"][0].clone();
    let id = text(&status["id"]);
    assert_eq!(
        api.get("GetNodeInfo", &[("node", "self")])["success"][&id]["hostname"],
        text(&status["hostname"])
    );

    let role = |id: &str, zone, capacity| json!({ "id": id, "zone": zone, "capacity": capacity, "tags": [] });
    let roles = [role(&id, "a", 1 << 20), role(&"7".repeat(64), "b", 3 << 20)];
    let change = json!({ "roles": roles, "parameters": { "replicationFactor": 2 } });
    let layout = api.call("PreviewClusterLayoutChanges", &[], &change)["statistics"].clone();
    let names = [
        "effectiveZoneRedundancy",
        "totalMovedPartitions",
        "effectiveCapacity",
        "usableCapacity",
        "totalCapacity",
    ];
    assert_eq!(
        names.map(|name| layout[name].clone()),
        [2, 1024, 1 << 20, 2 << 20, 4 << 20]
    );
    assert_eq!(
        [0, 1].map(|zone| layout["zones"][zone]["nodes"][0]["newPartitions"].clone()),
        [0, 1024]
    );
    assert_eq!(layout["lowUsableCapacity"], true);
}

fn cluster_and_layout(api: &mut Described) {
    let status = api.get("GetClusterStatus", &[]);
    assert_eq!(status["nodes"][0]["isUp"], true);
    assert_eq!(api.get("GetClusterHealth", &[])["status"], "healthy");
    api.get("GetClusterStatistics", &[]);
    let layout = api.get("GetClusterLayout", &[]);
    let id = text(&layout["roles"][0]["id"]);
    let next = layout["version"].as_u64().unwrap() + 1;
    let role =
        json!({ "id": id, "zone": "elsewhere", "capacity": 2_000_000_000_u64, "tags": ["a"] });
    let staged = json!({ "roles": [role], "parameters": { "zoneRedundancy": "maximum" } });
    api.call("UpdateClusterLayout", &[], &staged);
    api.get("PreviewClusterLayoutChanges", &[]);
    let reverted = api.get("RevertClusterLayout", &[]);
    assert_eq!(reverted["stagedRoleChanges"], json!([]));
    api.call("UpdateClusterLayout", &[], &staged);
    let applied = api.call("ApplyClusterLayout", &[], &json!({ "version": next }));
    assert_eq!(applied["layout"]["roles"][0]["zone"], "elsewhere");
    assert_eq!(applied["statistics"]["zones"][0]["uniquePartitions"], 1024);
    api.get("GetClusterLayoutHistory", &[]);
    let skipped = api.call(
        "ClusterLayoutSkipDeadNodes",
        &[],
        &json!({ "version": next, "allowMissingData": false }),
    );
    assert_eq!(skipped, json!({ "ackUpdated": [], "syncUpdated": [] }));
    let result = api.call("ConnectClusterNodes", &[], &json!(["no address"]));
    assert_eq!(result[0]["success"], false);
}

fn buckets_and_keys(api: &mut Described) {
    let key = api.call(
        "CreateKey",
        &[],
        &json!({ "name": "app", "expiration": "2099-01-01T00:00:00Z" }),
    );
    let key_id = text(&key["accessKeyId"]);
    api.get("ListKeys", &[]);
    let shown = api.get("GetKeyInfo", &[("id", &key_id), ("showSecretKey", "true")]);
    assert_eq!(shown["secretAccessKey"], key["secretAccessKey"]);
    api.call(
        "UpdateKey",
        &[("id", &key_id)],
        &json!({ "neverExpires": true, "deny": { "createBucket": true } }),
    );
    let imported = format!("GK{}", "7".repeat(24));
    let secret = "8".repeat(64);
    api.call(
        "ImportKey",
        &[],
        &json!({ "accessKeyId": imported, "secretAccessKey": secret, "name": null }),
    );

    let allow = json!({ "read": true });
    let local = json!({ "accessKeyId": key_id, "alias": "mine", "allow": allow });
    let bucket = api.call(
        "CreateBucket",
        &[],
        &json!({ "globalAlias": "pictures", "localAlias": local }),
    );
    let id = text(&bucket["id"]);
    api.get("ListBuckets", &[]);
    let alias = json!({ "bucketId": id, "globalAlias": "photos" });
    api.call("AddBucketAlias", &[], &alias);
    assert_eq!(
        api.get("GetBucketInfo", &[("globalAlias", "photos")])["id"],
        json!(id)
    );
    api.call("RemoveBucketAlias", &[], &alias);
    let change = json!({ "bucketId": id, "accessKeyId": key_id, "permissions": { "write": true } });
    let allowed = api.call("AllowBucketKey", &[], &change);
    assert_eq!(
        allowed["keys"][0]["permissions"],
        json!({ "read": true, "write": true, "owner": false })
    );
    api.call("DenyBucketKey", &[], &change);
    let rules = json!([{
        "ID": "app", "AllowedOrigin": ["*"], "AllowedMethod": ["GET"], "AllowedHeader": [], "ExposeHeader": ["a"],
        "MaxAgeSeconds": 60,
    }]);
    api.call(
        "UpdateBucket",
        &[("id", &id)],
        &json!({ "corsRules": rules }),
    );
    let website =
        json!({ "enabled": false, "indexDocument": "", "errorDocument": null, "routingRules": [] });
    let nothing = json!({ "websiteAccess": website, "corsRules": null, "lifecycleRules": [], "quotas": null });
    assert_eq!(
        api.call("UpdateBucket", &[("id", &id)], &nothing)["corsRules"],
        rules
    );
    api.call("DeleteBucket", &[("id", &id)], &Value::Null);
    api.call("DeleteKey", &[("id", &key_id)], &Value::Null);
}

fn admin_tokens(api: &mut Described) {
    let made = api.call(
        "CreateAdminToken",
        &[],
        &json!({ "name": "ci", "scope": ["ListBuckets"] }),
    );
    let id = text(&made["id"]);
    api.get("ListAdminTokens", &[]);
    api.get("GetAdminTokenInfo", &[("search", "ci")]);
    let changed = api.call(
        "UpdateAdminToken",
        &[("id", &id)],
        &json!({ "expiration": "2099-01-01T00:00:00Z" }),
    );
    assert_eq!(
        (&changed["scope"], &changed["expired"]),
        (&json!(["ListBuckets"]), &json!(false))
    );
    api.call("DeleteAdminToken", &[("id", &id)], &Value::Null);
}

fn nodes_and_workers(api: &mut Described) {
    let node = [("node", "*")];
    api.get("GetNodeInfo", &node);
    api.get("GetNodeStatistics", &node);
    let workers = api.call("ListWorkers", &node, &json!({}));
    let (id, workers) = workers["success"]
        .as_object()
        .unwrap()
        .iter()
        .next()
        .unwrap();
    let worker = json!({ "id": workers[0]["id"] });
    let shown = api.call("GetWorkerInfo", &[("node", id)], &worker);
    assert_eq!(shown["success"][id]["name"], workers[0]["name"]);
    let variables = api.call("GetWorkerVariable", &node, &json!({}));
    let (variable, value) = variables["success"][id]
        .as_object()
        .unwrap()
        .iter()
        .next()
        .unwrap();
    api.call(
        "SetWorkerVariable",
        &node,
        &json!({ "variable": variable, "value": value }),
    );
}
