//! Simulated operators on all nodes. They compete for the same names, create and revoke keys, and
//! revoke a permission of the default key that every node tries to grant at startup.

use super::Book;
use crate::caller::Caller;
use crate::cluster::{PROVISIONED_BUCKET, PROVISIONED_KEY, TestCluster};
use rand::RngExt;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use troupe_harness::percent::query_of;
use troupe_harness::{Admin, Request, Response};

/// The number of contested names in one run.
const NAMES_MAX: u32 = 150;

/// Operators are slower than programs.
const REST: Duration = Duration::from_millis(250);

/// The changes that any node acknowledged to an operator. No bucket is removed, and no permission
/// is granted again.
#[derive(Debug, Default)]
pub(super) struct Acknowledged {
    buckets: BTreeMap<String, String>,
    revoked: BTreeSet<String>,
    is_denied: bool,
}

pub(super) struct Operator {
    sockets: BTreeMap<IpAddr, PathBuf>,
    acknowledged: Arc<Mutex<Acknowledged>>,
    turns: u32,
}

impl Operator {
    pub(super) fn new(cluster: &TestCluster, acknowledged: &Arc<Mutex<Acknowledged>>) -> Operator {
        let socket = |at: usize| {
            (
                cluster.members[at].addr,
                cluster.meta(at).join("admin.sock"),
            )
        };
        let sockets = (0..cluster.members.len()).map(socket).collect();
        Operator {
            sockets,
            acknowledged: Arc::clone(acknowledged),
            turns: 0,
        }
    }

    fn acknowledged(&self) -> MutexGuard<'_, Acknowledged> {
        troupe_base::lock(&self.acknowledged)
    }

    fn call(&self, node: IpAddr, request: Request) -> Option<Response> {
        Admin::at(self.sockets[&node].clone())
            .try_call(request)
            .ok()
    }

    fn get(&self, node: IpAddr, path: &str, query: &[(&str, &str)]) -> Option<Value> {
        let answer = self.call(node, Request::new("GET", path, &query_of(query)))?;
        (answer.status == 200).then(|| answer.json())
    }

    fn post(
        &self,
        node: IpAddr,
        path: &str,
        query: &[(&str, &str)],
        body: &Value,
    ) -> Option<Value> {
        let request =
            Request::new("POST", path, &query_of(query)).with("content-type", "application/json");
        let answer = self.call(node, request.with_body(body.to_string()))?;
        (answer.status == 200).then(|| answer.json())
    }

    fn make_bucket(&self, caller: &Caller, node: IpAddr, name: &str) {
        let Some(made) = self.post(
            node,
            "/v2/CreateBucket",
            &[],
            &json!({ "globalAlias": name }),
        ) else {
            return;
        };
        let id = made["id"].as_str().unwrap_or_default().to_owned();
        if let Some(other) = self
            .acknowledged()
            .buckets
            .insert(name.to_owned(), id.clone())
        {
            caller
                .violations
                .add(format!("the name {name} was given to {other} and to {id}"));
        }
    }

    fn revoke_a_key(&self, node: IpAddr, other: IpAddr) {
        let Some(made) = self.post(
            node,
            "/v2/CreateKey",
            &[],
            &json!({ "name": "short-lived" }),
        ) else {
            return;
        };
        let id = made["accessKeyId"].as_str().unwrap_or_default().to_owned();
        if self
            .post(other, "/v2/DeleteKey", &[("id", &id)], &Value::Null)
            .is_some()
        {
            self.acknowledged().revoked.insert(id);
        }
    }

    fn deny(&self, node: IpAddr) {
        let Some(bucket) = self.get(
            node,
            "/v2/GetBucketInfo",
            &[("globalAlias", PROVISIONED_BUCKET)],
        ) else {
            return;
        };
        let permissions = json!({ "write": true });
        let body = json!({ "bucketId": bucket["id"], "accessKeyId": PROVISIONED_KEY, "permissions": permissions });
        let is_denied = self.post(node, "/v2/DenyBucketKey", &[], &body).is_some();
        self.acknowledged().is_denied |= is_denied;
    }
}

impl Book for Operator {
    fn turn(&mut self, caller: &mut Caller) {
        std::thread::sleep(REST);
        if self.turns >= NAMES_MAX {
            return;
        }
        self.turns += 1;
        let node = caller.pick();
        let other = caller.pick();
        match caller.rng.random_range(0..8) {
            0 if !self.acknowledged().is_denied => self.deny(node),
            0..2 => self.revoke_a_key(node, other),
            // Another operator wants the same at the same moment.
            _ => self.make_bucket(caller, node, &format!("name-{}", self.turns)),
        }
    }

    fn check(&mut self, caller: &mut Caller, node: IpAddr, _: bool) -> Option<()> {
        let buckets = self.get(node, "/v2/ListBuckets", &[])?;
        let keys = self.get(node, "/v2/ListKeys", &[])?;
        let info = self.get(
            node,
            "/v2/GetBucketInfo",
            &[("globalAlias", PROVISIONED_BUCKET)],
        )?;
        let acknowledged = self.acknowledged();
        let names = buckets.as_array()?.iter().flat_map(|bucket| {
            let names = bucket["globalAliases"].as_array().into_iter().flatten();
            names.filter_map(|name| {
                Some((name.as_str()?.to_owned(), bucket["id"].as_str()?.to_owned()))
            })
        });
        let names: BTreeMap<String, String> = names.collect();
        for (name, id) in &acknowledged.buckets {
            if names.get(name) != Some(id) {
                let shown = names.get(name);
                caller.violations.add(format!(
                    "the bucket {id} was made as {name}, which is {shown:?} at {node}"
                ));
            }
        }
        for key in keys.as_array()?.iter().filter_map(|key| key["id"].as_str()) {
            if acknowledged.revoked.contains(key) {
                caller
                    .violations
                    .add(format!("the key {key} was deleted, and is there at {node}"));
            }
        }
        let writes = |key: &Value| {
            key["accessKeyId"] == PROVISIONED_KEY && key["permissions"]["write"] == true
        };
        if acknowledged.is_denied && info["keys"].as_array()?.iter().any(writes) {
            caller
                .violations
                .add(format!("the default key may write again at {node}"));
        }
        Some(())
    }
}
