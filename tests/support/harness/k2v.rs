//! A test client with one method for each K2V call.

use crate::percent::{encoded, query_of};
use crate::response::Repeat;
use crate::sign::Signing;
use crate::topology::one_of;
use crate::{Connection, Credentials, Item, Request, Response, page_items};
use base64::Engine;
use hmac::{Hmac, KeyInit, Mac};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// A client with one bucket, one key, and one connection to each node that it uses.
///
/// A request that a busy node refuses unapplied is repeated as soon as the test
/// [expects](Response::expect) another status. A test whose claim is that no request fails uses
/// [`Client::once`].
#[derive(Debug)]
pub struct Client {
    pub addr: SocketAddr,
    pub credentials: Credentials,
    pub bucket: String,
    /// Sent with temporary credentials.
    pub session_token: Option<String>,
    repeats: bool,
    connections: RefCell<BTreeMap<SocketAddr, Connection>>,
}

/// A clone has a connection of its own.
impl Clone for Client {
    fn clone(&self) -> Client {
        self.in_bucket(&self.bucket)
    }
}

/// Standard base64 with padding, as values travel in JSON.
pub fn base64(value: impl AsRef<[u8]>) -> String {
    base64::engine::general_purpose::STANDARD.encode(value)
}

impl Client {
    pub fn new(addr: SocketAddr, credentials: Credentials, bucket: &str) -> Client {
        Client {
            addr,
            credentials,
            bucket: bucket.to_owned(),
            session_token: None,
            repeats: true,
            connections: RefCell::default(),
        }
    }

    /// A client that sends each request only once, as do the clients that are derived from it.
    pub fn once(self) -> Client {
        Client {
            repeats: false,
            ..self
        }
    }

    /// The same key and node, another bucket.
    pub fn in_bucket(&self, bucket: &str) -> Client {
        Client {
            session_token: self.session_token.clone(),
            repeats: self.repeats,
            ..Client::new(self.addr, self.credentials.clone(), bucket)
        }
    }

    /// The same node and bucket, another key.
    pub fn with_key(&self, credentials: &Credentials) -> Client {
        Client {
            repeats: self.repeats,
            ..Client::new(self.addr, credentials.clone(), &self.bucket)
        }
    }

    /// The same node and bucket, with temporary credentials that are derived from this client's
    /// secret.
    pub fn delegated(&self, policy: &Value) -> Client {
        let token = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(policy.to_string());
        let mac = Hmac::<sha2::Sha256>::new_from_slice(self.credentials.secret.as_bytes())
            .expect("any length");
        let secret = hex::encode(
            mac.chain_update(format!("troupe-delegation-v1\n{token}"))
                .finalize()
                .into_bytes(),
        );
        Client {
            session_token: Some(token),
            ..self.with_key(&Credentials {
                secret,
                ..self.credentials.clone()
            })
        }
    }

    pub fn revoke(&self, body: &Value) -> Response {
        self.call(
            self.request("POST", None, &[("revoke", "")])
                .with_body(body.to_string()),
        )
    }

    /// The usual way to sign, with the session token if there is one.
    pub fn signing(&self) -> Signing {
        Signing {
            session_token: self.session_token.clone(),
            ..Signing::default()
        }
    }

    pub fn sign(&self, request: Request) -> Request {
        self.credentials.sign_as(request, &self.signing())
    }

    /// An unsigned request on the bucket, or on one of its partitions.
    pub fn request(&self, method: &str, pk: Option<&str>, query: &[(&str, &str)]) -> Request {
        let bucket = encoded(&self.bucket);
        let path = pk.map_or(format!("/{bucket}"), |pk| {
            format!("/{bucket}/{}", encoded(pk))
        });
        Request::new(method, &path, &query_of(query)).with("host", &self.addr.to_string())
    }

    /// A request with a literal path and query, for input that no well-behaved client sends.
    pub fn raw(&self, method: &str, path: &str, query: &str) -> Request {
        Request::new(method, path, query).with("host", &self.addr.to_string())
    }

    /// Signs and sends.
    pub fn call(&self, request: Request) -> Response {
        self.exchange(&self.sign(request))
    }

    /// Signs a request and sends it on a new connection, without waiting for the response.
    pub fn begin(&self, request: Request) -> Connection {
        let request = self.sign(request);
        let mut connection = Connection::sending(self.addr, &request);
        connection.repeat = self.repetition(request);
        connection
    }

    /// Sends the request unchanged.
    pub fn exchange(&self, request: &Request) -> Response {
        let mut response = self.send(request);
        if response.is_unapplied() {
            response.repeat = self.repetition(request.clone());
        }
        response
    }

    fn repetition(&self, request: Request) -> Option<Repeat> {
        let addr = self.addr;
        let credentials = self.credentials.clone();
        let repeat = move || Client::new(addr, credentials.clone(), "").exchange(&request);
        self.repeats.then(|| Repeat(Arc::new(repeat)))
    }

    /// Reconnects once if the server closed the idle connection.
    fn send(&self, request: &Request) -> Response {
        let addr = one_of(self.addr);
        let mut connections = self.connections.borrow_mut();
        if let Some(mut connection) = connections.remove(&addr).filter(Connection::is_reusable)
            && let Ok(response) = connection.call(request)
        {
            if !response.is_closing() {
                connections.insert(addr, connection);
            }
            return response;
        }
        let mut connection = Connection::open_at(addr).expect("the node accepts connections");
        let response = connection
            .call(request)
            .unwrap_or_else(|error| panic!("{error} instead of an answer to {request:?}"));
        if !response.is_closing() {
            connections.insert(addr, connection);
        }
        response
    }

    pub fn get(&self, pk: &str, sk: &str) -> Response {
        self.call(self.request("GET", Some(pk), &[("sort_key", sk)]))
    }

    pub fn get_accepting(&self, pk: &str, sk: &str, accept: &str) -> Response {
        self.call(
            self.request("GET", Some(pk), &[("sort_key", sk)])
                .with("accept", accept),
        )
    }

    /// What the item holds now.
    pub fn read(&self, pk: &str, sk: &str) -> Item {
        Item::of_answer(&self.get(pk, sk).expect(200))
    }

    pub fn put(
        &self,
        pk: &str,
        sk: &str,
        token: Option<&str>,
        value: impl AsRef<[u8]>,
    ) -> Response {
        self.call(self.put_request(pk, sk, token, value))
    }

    pub fn put_request(
        &self,
        pk: &str,
        sk: &str,
        token: Option<&str>,
        value: impl AsRef<[u8]>,
    ) -> Request {
        let request = self
            .request("PUT", Some(pk), &[("sort_key", sk)])
            .with_body(value.as_ref());
        with_token(request, token)
    }

    /// Writes, then reads the item back.
    #[track_caller]
    pub fn write(&self, pk: &str, sk: &str, token: Option<&str>, value: impl AsRef<[u8]>) -> Item {
        self.put(pk, sk, token, value).expect(204);
        self.read(pk, sk)
    }

    pub fn delete(&self, pk: &str, sk: &str, token: Option<&str>) -> Response {
        self.call(with_token(
            self.request("DELETE", Some(pk), &[("sort_key", sk)]),
            token,
        ))
    }

    pub fn poll_request(&self, pk: &str, sk: &str, token: &str, timeout: &str) -> Request {
        let query = [
            ("sort_key", sk),
            ("causality_token", token),
            ("timeout", timeout),
        ];
        self.request("GET", Some(pk), &query)
    }

    pub fn poll(&self, pk: &str, sk: &str, token: &str, timeout: &str) -> Response {
        self.call(self.poll_request(pk, sk, token, timeout))
    }

    pub fn poll_range(&self, pk: &str, body: &Value) -> Response {
        self.call(self.poll_range_request(pk, body))
    }

    pub fn poll_range_request(&self, pk: &str, body: &Value) -> Request {
        self.request("SEARCH", Some(pk), &[("poll_range", "")])
            .with_body(body.to_string())
    }

    pub fn index(&self, query: &[(&str, &str)]) -> Response {
        self.call(self.request("GET", None, query))
    }

    pub fn insert_batch(&self, items: &Value) -> Response {
        self.call(self.request("POST", None, &[]).with_body(items.to_string()))
    }

    pub fn search(&self, queries: &Value) -> Response {
        self.call(
            self.request("SEARCH", None, &[])
                .with_body(queries.to_string()),
        )
    }

    pub fn delete_batch(&self, queries: &Value) -> Response {
        self.call(
            self.request("POST", None, &[("delete", "")])
                .with_body(queries.to_string()),
        )
    }

    /// The items that one ReadBatch query finds.
    #[track_caller]
    pub fn list(&self, query: &Value) -> Vec<(String, Item)> {
        page_items(&self.search(&json!([query])).expect(200).json()[0])
    }

    /// Writes one value under each sort key, all in one batch.
    #[track_caller]
    pub fn fill(&self, pk: &str, sort_keys: &[&str]) {
        let items: Vec<_> = sort_keys
            .iter()
            .map(|sk| json!({ "pk": pk, "sk": sk, "v": base64(sk.as_bytes()) }))
            .collect();
        self.insert_batch(&Value::Array(items)).expect(204);
    }
}

fn with_token(request: Request, token: Option<&str>) -> Request {
    match token {
        Some(token) => request.with("x-garage-causality-token", token),
        None => request,
    }
}
