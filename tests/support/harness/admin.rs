//! A client of the admin API that uses the node's Unix socket, as the `troupe` commands do.

use crate::percent::query_of;
use crate::response::Repeat;
use crate::wait::{TIMEOUT, poll};
use crate::{Credentials, Node, Request, Response, wait_until};
use serde_json::{Value, json};
use std::io::{self, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A client of the admin API.
#[derive(Clone, Debug)]
pub struct Admin {
    socket: PathBuf,
    /// The sockets of the nodes that a change must reach before a call returns.
    others: Vec<PathBuf>,
}

/// What a key may do with a bucket.
pub const READ: &str = "read";
pub const WRITE: &str = "write";
pub const OWNER: &str = "owner";

impl Admin {
    pub fn at(socket: PathBuf) -> Admin {
        Admin {
            socket,
            others: Vec::new(),
        }
    }

    /// Makes calls wait until a change has reached the nodes at these sockets too.
    pub(crate) fn with_others(self, others: Vec<PathBuf>) -> Admin {
        Admin { others, ..self }
    }

    pub fn get(&self, path: &str, query: &[(&str, &str)]) -> Response {
        self.read(Request::new("GET", path, &query_of(query)))
    }

    /// A read may need a quorum, and can be repeated. But the 503 of a probe, such as `/readyz`, is
    /// its answer.
    fn read(&self, request: Request) -> Response {
        let mut response = self.call(request.clone());
        let is_probe = request.path.matches('/').count() == 1;
        if response.status == 503 && !is_probe {
            let admin = Admin::at(self.socket.clone());
            response.repeat = Some(Repeat(Arc::new(move || admin.read(request.clone()))));
        }
        response
    }

    pub fn post(&self, path: &str, query: &[(&str, &str)], body: &Value) -> Response {
        let request =
            Request::new("POST", path, &query_of(query)).with("content-type", "application/json");
        self.change(request.with_body(body.to_string()))
    }

    /// On a slow disk, a change may time out behind those of other tests. It can then be repeated.
    fn change(&self, request: Request) -> Response {
        let mut answer = self.call(request.clone());
        if answer.status == 200 {
            self.wait_until_all_know(&answer);
        } else if answer.status == 503 && answer.text().contains("did not get its turn") {
            let admin = self.clone();
            answer.repeat = Some(Repeat(Arc::new(move || admin.change(request.clone()))));
        }
        answer
    }

    /// Waits until every node has a change. The API acknowledges it as soon as a majority has it.
    fn wait_until_all_know(&self, answer: &Response) {
        let changed: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        for other in self.others.iter().cloned().map(Admin::at) {
            let knows = || (other.knowledge(&changed) == self.knowledge(&changed)).then_some(());
            assert!(
                poll(TIMEOUT, Duration::from_millis(5), knows).is_some(),
                "a node has not received {answer}"
            );
        }
    }

    /// The node's view of the keys, the buckets, and the object that was changed.
    fn knowledge(&self, changed: &Value) -> Vec<Value> {
        let mut known = vec![
            self.get("/v2/ListKeys", &[]).json(),
            self.get("/v2/ListBuckets", &[]).json(),
        ];
        if let Some(id) = changed["id"].as_str() {
            let bucket = self
                .get("/v2/GetBucketInfo", &[("id", id)])
                .settled()
                .json();
            known.extend(["globalAliases", "keys", "corsRules"].map(|field| bucket[field].clone()));
        }
        if let Some(id) = changed["accessKeyId"].as_str() {
            known.push(self.get("/v2/GetKeyInfo", &[("id", id)]).json());
        }
        known
    }

    fn call(&self, request: Request) -> Response {
        self.try_call(request)
            .expect("the node listens on its admin socket, and answers")
    }

    /// Calls a node that may be down or hang.
    pub fn try_call(&self, request: Request) -> io::Result<Response> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let request = request
            .with("host", "localhost")
            .with("connection", "close");
        stream.write_all(&request.to_bytes())?;
        Response::read(&mut BufReader::new(stream), false)
    }

    /// The text of `/metrics`.
    pub fn metrics(&self) -> String {
        self.get("/metrics", &[]).expect(200).text().to_owned()
    }

    /// The value of the integer metric `troupe_<name>`.
    pub fn gauge(&self, name: &str) -> u64 {
        self.get("/metrics", &[])
            .expect(200)
            .metric(&format!("troupe_{name}"))
    }

    /// Creates a bucket with this alias and returns its id.
    pub fn create_bucket(&self, alias: &str) -> String {
        let answer = self
            .post("/v2/CreateBucket", &[], &json!({ "globalAlias": alias }))
            .expect(200)
            .json();
        answer["id"].as_str().expect("a bucket id").to_owned()
    }

    /// Creates a key without permissions.
    pub fn create_key(&self, name: &str, region: &str) -> Credentials {
        let answer = self
            .post("/v2/CreateKey", &[], &json!({ "name": name }))
            .expect(200)
            .json();
        let text = |field: &str| answer[field].as_str().expect("it is shown once").to_owned();
        Credentials {
            key_id: text("accessKeyId"),
            secret: text("secretAccessKey"),
            region: region.to_owned(),
        }
    }

    /// Allows the key to create buckets, which also lets it see that a bucket does not exist.
    pub fn allow_creating_buckets(&self, key: &Credentials) {
        self.post(
            "/v2/UpdateKey",
            &[("id", &key.key_id)],
            &json!({ "allow": { "createBucket": true } }),
        )
        .expect(200);
    }

    pub fn allow(&self, bucket_id: &str, key: &Credentials, permissions: &[&str]) {
        self.change_permissions("/v2/AllowBucketKey", bucket_id, key, permissions, None);
    }

    pub fn allow_prefix(
        &self,
        bucket_id: &str,
        key: &Credentials,
        permissions: &[&str],
        prefix: &str,
    ) {
        self.change_permissions(
            "/v2/AllowBucketKey",
            bucket_id,
            key,
            permissions,
            Some(prefix),
        );
    }

    pub fn deny(&self, bucket_id: &str, key: &Credentials, permissions: &[&str]) {
        self.change_permissions("/v2/DenyBucketKey", bucket_id, key, permissions, None);
    }

    fn change_permissions(
        &self,
        path: &str,
        bucket_id: &str,
        key: &Credentials,
        permissions: &[&str],
        prefix: Option<&str>,
    ) {
        let flags: serde_json::Map<String, Value> = permissions
            .iter()
            .map(|name| ((*name).to_owned(), Value::Bool(true)))
            .collect();
        let mut body =
            json!({ "bucketId": bucket_id, "accessKeyId": key.key_id, "permissions": flags });
        if let Some(prefix) = prefix {
            body["prefix"] = prefix.into();
        }
        // The answer counts what the bucket holds: nodes that have just met may not reach a quorum
        // for that yet.
        let answer = wait_until("a quorum answers", || match self.post(path, &[], &body) {
            answer if answer.status == 503 => Err(answer.to_string()),
            answer => Ok(answer),
        });
        answer.expect(200);
    }

    pub fn add_local_alias(&self, bucket_id: &str, key: &Credentials, alias: &str) {
        let body = json!({ "bucketId": bucket_id, "accessKeyId": key.key_id, "localAlias": alias });
        self.post("/v2/AddBucketAlias", &[], &body).expect(200);
    }

    pub fn bucket_id(&self, alias: &str) -> String {
        let answer = self
            .get("/v2/GetBucketInfo", &[("globalAlias", alias)])
            .expect(200)
            .json();
        answer["id"].as_str().expect("a bucket id").to_owned()
    }

    pub fn set_cors(&self, bucket_id: &str, rules: &Value) {
        self.post(
            "/v2/UpdateBucket",
            &[("id", bucket_id)],
            &json!({ "corsRules": rules }),
        )
        .expect(200);
    }
}

/// Waits until exactly `count` polls wait at the node. Returns how long that took.
pub fn wait_for_pollers(node: &Node, count: u32) -> Duration {
    wait_until_pollers(node, |waiting| waiting == count)
}

/// Waits until `is_wanted` accepts the number of waiting polls. Returns how long that took.
pub fn wait_until_pollers(node: &Node, is_wanted: impl Fn(u32) -> bool) -> Duration {
    let admin = node.admin();
    let begun = Instant::now();
    wait_until("the expected number of polls wait", || {
        match admin.gauge("pollers") as u32 {
            waiting if is_wanted(waiting) => Ok(begun.elapsed()),
            waiting => Err(waiting.to_string()),
        }
    })
}
