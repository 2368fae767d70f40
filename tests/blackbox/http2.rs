//! HTTP/2 over TLS: the same responses as HTTP/1.1, and the same limits on concurrent requests.

use crate::tls::Secure;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use h2::RecvStream;
use h2::client::{Builder, ResponseFuture, SendRequest};
use rustls::pki_types::ServerName;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use troupe_harness::memory::{Watch, anonymous_kib};
use troupe_harness::tls::{Signed, client_config};
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{Client, Request};

const MIB: usize = 1 << 20;

/// One connection.
struct Caller {
    requests: SendRequest<Bytes>,
    client: Client,
    driver: JoinHandle<()>,
}

impl Caller {
    /// Each response has a window of this many bytes.
    async fn open(secure: &Secure, signed: &Signed, window: u32) -> Caller {
        let tls = TlsConnector::from(Arc::new(client_config(signed, &[b"h2"])));
        let stream = TcpStream::connect(secure.k2v).await.unwrap();
        let stream = tls
            .connect(ServerName::from(secure.k2v.ip()), stream)
            .await
            .unwrap();
        let mut settings = Builder::new();
        settings
            .initial_window_size(window)
            .initial_connection_window_size(1 << 30);
        let (requests, connection) = settings.handshake(stream).await.unwrap();
        let driver = tokio::spawn(async move { _ = connection.await });
        Caller {
            requests,
            client: secure.client(),
            driver,
        }
    }

    async fn send(&mut self, request: &Request) -> ResponseFuture {
        let host = request.header("host").unwrap();
        let mut head = http::Request::builder()
            .method(request.method.as_str())
            .uri(format!("https://{host}{}", request.target()));
        for (name, value) in request.headers.iter().filter(|(name, _)| name != "host") {
            head = head.header(name, value);
        }
        let has_body = !request.body.is_empty();
        self.requests = self.requests.clone().ready().await.unwrap();
        let (answer, mut stream) = self
            .requests
            .send_request(head.body(()).unwrap(), !has_body)
            .unwrap();
        if has_body {
            stream
                .send_data(Bytes::from(request.body.clone()), true)
                .unwrap();
        }
        answer
    }

    async fn call(&mut self, request: Request) -> http::Response<RecvStream> {
        let signed = self.client.credentials.sign(request);
        self.send(&signed).await.await.unwrap()
    }

    fn get(&self, sk: &str) -> Request {
        let get = self.client.request("GET", Some("pk"), &[("sort_key", sk)]);
        get.with("accept", "application/octet-stream")
    }

    /// Starts polls for the next version of an item. The node may not admit all of them.
    async fn poll(&mut self, sk: &str, count: usize) -> Vec<ResponseFuture> {
        let seen = self.call(self.get(sk)).await;
        let token = seen.headers()["x-garage-causality-token"]
            .to_str()
            .unwrap()
            .to_owned();
        let poll = self
            .client
            .credentials
            .sign(self.client.poll_request("pk", sk, &token, "600"));
        let mut polls = Vec::new();
        for _ in 0..count {
            polls.push(self.send(&poll).await);
        }
        polls
    }
}

async fn read(mut body: RecvStream) -> Vec<u8> {
    let mut read = Vec::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk.unwrap();
        body.flow_control().release_capacity(chunk.len()).unwrap();
        read.extend_from_slice(&chunk);
    }
    read
}

async fn wait_for_pollers(secure: &Secure, signed: &Signed, wanted: u64) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let waiting = secure.gauge(signed, "troupe_pollers");
        if waiting == wanted {
            return;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "{waiting} polls wait, not {wanted}"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn requests_of_one_connection_are_served_side_by_side() {
    let signed = Signed::new();
    let secure = Secure::start(&signed, "");
    let mut caller = Caller::open(&secure, &signed, 1 << 20).await;
    let value = vec![b'v'; MIB];
    let put = |caller: &Caller, value| caller.client.put_request("pk", "sk", None, value);
    assert_eq!(caller.call(put(&caller, value.clone())).await.status(), 204);
    let mut polls = caller.poll("sk", 2).await;
    wait_for_pollers(&secure, &signed, 2).await;
    assert_eq!(
        read(caller.call(caller.get("sk")).await.into_body()).await,
        value
    );
    let missing = caller.call(caller.get("missing")).await;
    assert_eq!(
        (
            missing.status().as_u16(),
            missing.headers()["content-type"].as_bytes()
        ),
        (404, &b"application/json"[..])
    );
    let unsigned = caller.send(&caller.get("sk")).await.await.unwrap();
    assert!(
        String::from_utf8(read(unsigned.into_body()).await)
            .unwrap()
            .contains("AccessDenied")
    );
    // One poll is cancelled, which ends its stream. The other one receives the change.
    drop(polls.pop());
    wait_for_pollers(&secure, &signed, 1).await;
    assert_eq!(
        caller.call(put(&caller, b"news".to_vec())).await.status(),
        204
    );
    assert_eq!(polls.pop().unwrap().await.unwrap().status(), 200);
}

#[tokio::test]
async fn each_request_beside_another_takes_the_place_of_a_connection() {
    let signed = Signed::new();
    let secure = Secure::start(&signed, "[troupe]\nconnections_max = 20\n");
    let mut caller = Caller::open(&secure, &signed, 1 << 20).await;
    assert_eq!(
        caller
            .call(caller.client.put_request("pk", "sk", None, "x"))
            .await
            .status(),
        204
    );
    let mut polls: FuturesUnordered<_> = caller.poll("sk", 60).await.into_iter().collect();
    // The key's share is 13 polls.
    for _ in 13..60 {
        assert_eq!(polls.next().await.unwrap().unwrap().status(), 503);
    }
    wait_for_pollers(&secure, &signed, 13).await;
    assert_eq!(caller.call(caller.get("sk")).await.status(), 200);
    // Closing the connection ends all its polls.
    caller.driver.abort();
    drop(caller);
    wait_for_pollers(&secure, &signed, 0).await;
    let mut next = Caller::open(&secure, &signed, 1 << 20).await;
    assert_eq!(next.call(next.get("sk")).await.status(), 200);
}

#[tokio::test]
async fn a_node_that_stops_answers_what_waits_and_lets_its_clients_go() {
    let signed = Signed::new();
    let mut secure = Secure::start(&signed, "");
    let mut caller = Caller::open(&secure, &signed, 1 << 20).await;
    assert_eq!(
        caller
            .call(caller.client.put_request("pk", "sk", None, "x"))
            .await
            .status(),
        204
    );
    let polls = caller.poll("sk", 3).await;
    wait_for_pollers(&secure, &signed, 3).await;
    secure.node.process().terminate();
    for poll in polls {
        assert_eq!(poll.await.unwrap().status(), 304);
    }
    caller.driver.await.unwrap();
    assert!(
        secure.node.process().wait().success(),
        "{}",
        secure.node.log()
    );
}

#[tokio::test]
#[ignore = "slow: run `.ci/run slow_tests`"]
async fn unread_responses_hold_no_more_than_their_budget() {
    let signed = Signed::new();
    let secure = Secure::start(&signed, "");
    let mut caller = Caller::open(&secure, &signed, 1 << 20).await;
    let put = caller
        .client
        .put_request("pk", "large", None, vec![b'v'; MIB]);
    assert_eq!(caller.call(put).await.status(), 204);
    let get = caller.client.credentials.sign(caller.get("large"));
    let before = anonymous_kib(secure.pid());
    let watch = Watch::begin(secure.pid());
    let mut unread = Vec::new();
    let mut callers = Vec::new();
    for at in 0..6 {
        // Some streams have no window at all, others have one that never advances.
        let mut caller =
            Caller::open(&secure, &signed, if at % 2 == 0 { 0 } else { 64 << 10 }).await;
        for _ in 0..90 {
            unread.push(caller.send(&get).await);
        }
        callers.push(caller);
    }
    // Other clients are served meanwhile.
    assert_eq!(
        caller
            .call(caller.client.put_request("pk", "small", None, "x"))
            .await
            .status(),
        204
    );
    assert_eq!(
        read(caller.call(caller.get("small")).await.into_body()).await,
        b"x"
    );
    let growth_mib = watch.peak_kib().saturating_sub(before) >> 10;
    assert!(
        growth_mib < 300,
        "{growth_mib} MiB more for {} answers of a MiB",
        unread.len()
    );
}
