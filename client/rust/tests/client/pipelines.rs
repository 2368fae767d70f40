//! Tests of pipelined calls, against a fake node whose responses each test writes by hand. The
//! limits and rejections of pipelines are tested in `tests/clients/python_js/scripted`.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::task::Poll;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::FutureExt;
use futures_util::future::join_all;
use k2v_client::{Bucket, ClientBuilder, Error, K2vClient, RetryPolicy, compat, limits};
use serde_json::{Value as Json, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use crate::server::{KEY, REGION, SECRET, Server, hold_clock};

struct Node(TcpListener);

/// A request that has arrived, and its connection.
struct Exchange {
    head: String,
    body: Json,
    stream: BufReader<TcpStream>,
}

impl Node {
    async fn start() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    fn endpoint(&self) -> String {
        format!("http://{}", self.0.local_addr().unwrap())
    }

    /// A client that repeats nothing, so that each attempt's outcome shows.
    fn builder(&self) -> ClientBuilder {
        K2vClient::builder(REGION, self.endpoint(), KEY, SECRET).retry(RetryPolicy::none())
    }

    fn bucket(&self) -> Bucket {
        self.builder().build().unwrap().bucket("b")
    }

    /// The first request of the next connection.
    async fn accept(&self) -> Exchange {
        let (stream, _) = self.0.accept().await.unwrap();
        stream.set_nodelay(true).unwrap();
        Exchange::read(BufReader::new(stream)).await
    }
}

impl Exchange {
    async fn read(mut stream: BufReader<TcpStream>) -> Self {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).await.unwrap(), 0, "closed");
        }
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body).await.unwrap();
        let body = serde_json::from_slice(&body).unwrap_or_default();
        Self { head, body, stream }
    }

    fn target(&self) -> &str {
        self.head.split(' ').nth(1).unwrap()
    }

    /// One field of each entry.
    fn fields(&self, name: &str) -> Vec<&str> {
        let entries = self.body["entries"].as_array().unwrap().iter();
        entries.map(|entry| entry[name].as_str().unwrap()).collect()
    }

    async fn begin_answer(&mut self) {
        let head = "HTTP/1.1 200 OK\r\ncontent-type: application/x-ndjson\r\n\
                    x-amz-request-id: R1\r\ntransfer-encoding: chunked\r\n\r\n";
        self.stream.write_all(head.as_bytes()).await.unwrap();
    }

    /// An empty chunk ends the answer.
    async fn send(&mut self, chunk: &str) {
        let framed = format!("{:x}\r\n{chunk}\r\n", chunk.len());
        self.stream.write_all(framed.as_bytes()).await.unwrap();
    }

    /// Answers with these bytes, and closes the connection.
    async fn answer(mut self, text: &str) {
        let head = "HTTP/1.1 200 OK\r\ncontent-type: application/x-ndjson\r\n\
                    x-amz-request-id: R1\r\nconnection: close\r\n\r\n";
        let whole = [head, text].concat();
        self.stream.write_all(whole.as_bytes()).await.unwrap();
    }

    async fn until_closed(mut self) {
        assert!(self.stream.read_u8().await.is_err());
    }
}

/// The line of a read that has found this value.
fn line(index: usize, value: &str) -> String {
    let headers = json!({ "x-garage-causality-token": "t", "x-troupe-etag": "e" });
    let body = [STANDARD.encode(value)];
    let line = json!({ "index": index, "status": 200, "headers": headers, "body": body });
    format!("{line}\n")
}

fn get(bucket: &Bucket, sk: &'static str) -> JoinHandle<Result<String, Error>> {
    let items = bucket.partition("p");
    tokio::spawn(async move {
        let item = items.get(sk).await?;
        Ok(String::from_utf8(item.value()?.unwrap().to_vec()).unwrap())
    })
}

/// The values of `a`, `b` and `c` after this answer, with `-` for a lost one.
async fn values_after(node: &Node, bucket: &Bucket, answer: &str) -> String {
    let calls = ["a", "b", "c"].map(|sk| get(bucket, sk));
    node.accept().await.answer(answer).await;
    let value = |result| match result {
        Ok(value) => value,
        Err(Error::Disconnected(_, Some(id))) if id == "R1" => "-".to_owned(),
        Err(other) => panic!("{other:?}"),
    };
    let results = join_all(calls).await.into_iter().map(Result::unwrap);
    results.map(value).collect()
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_of_one_bucket_share_a_request_although_the_clock_stands() {
    let _held = hold_clock();
    let node = Node::start().await;
    let one = node.bucket();
    let other = one.client().bucket("other");

    let _calls = [get(&one, "a"), get(&other, "b"), get(&one, "c")];
    let mut requests = [node.accept().await, node.accept().await];
    requests.sort_by(|one, other| one.target().cmp(other.target()));
    assert_eq!(requests[0].target(), "/b?pipeline=");
    assert_eq!(requests[0].fields("sk"), ["a", "c"]);
    assert_eq!(requests[1].target(), "/other/p?sort_key=b");
}

#[tokio::test]
async fn a_lone_call_is_an_ordinary_request_unless_a_test_forces_a_pipeline() {
    let node = Node::start().await;
    let _call = get(&node.bucket(), "a");
    assert_eq!(node.accept().await.target(), "/b/p?sort_key=a");

    let forced = node.builder().pipeline_every_call().build().unwrap();
    let _call = get(&forced.bucket("b"), "a");
    assert_eq!(node.accept().await.fields("sk"), ["a"]);
}

#[tokio::test]
async fn the_compatible_client_sends_no_pipeline() {
    let node = Node::start().await;
    let client = compat::K2vClient::new(compat::K2vClientConfig {
        endpoint: node.endpoint(),
        region: REGION.into(),
        aws_access_key_id: KEY.into(),
        aws_secret_access_key: SECRET.into(),
        bucket: "b".into(),
        user_agent: None,
    })
    .unwrap();

    tokio::spawn(async move { join_all([0, 1].map(|_| client.read_item("p", "a"))).await });
    assert_eq!(node.accept().await.target(), "/b/p?sort_key=a");
}

#[tokio::test]
async fn each_entry_has_its_own_trace_context() {
    let node = Node::start().await;
    let count = AtomicU32::new(0);
    let next = move || Some(count.fetch_add(1, Ordering::Relaxed).to_string());
    let client = node.builder().traceparent(next).build().unwrap();

    let _calls = ["a", "b"].map(|sk| get(&client.bucket("b"), sk));
    let request = node.accept().await;
    assert_eq!(request.fields("traceparent"), ["0", "1"]);
    assert!(!request.head.contains("traceparent"));
}

#[tokio::test]
async fn a_bad_argument_and_a_call_that_is_dropped_in_time_shift_no_answer() {
    let node = Node::start().await;
    let bucket = node.bucket();
    let [a, bad] = ["a", ""].map(|sk| get(&bucket, sk));
    let items = bucket.partition("p");
    tokio::spawn(async move {
        let mut call = Box::pin(items.get("dropped"));
        assert!((&mut call).now_or_never().is_none());
        // Meanwhile its attempt joins the queue.
        tokio::spawn(async {}).await.unwrap();
    });
    let c = get(&bucket, "c");

    let request = node.accept().await;
    assert_eq!(request.fields("sk"), ["a", "c"]);
    request.answer(&(line(1, "C") + &line(0, "A"))).await;
    assert_eq!(a.await.unwrap().unwrap(), "A");
    assert_eq!(c.await.unwrap().unwrap(), "C");
    assert!(matches!(bad.await.unwrap(), Err(Error::InvalidArgument(_))));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_call_cancels_only_itself_and_the_last_one_closes_the_request() {
    let _held = hold_clock();
    let node = Node::start().await;
    let bucket = node.bucket();
    let [a, b, c] = ["a", "b", "c"].map(|sk| get(&bucket, sk));
    let mut request = node.accept().await;

    // The first call has opened the queue, and nothing depends on it.
    a.abort();
    a.await.unwrap_err();
    request.begin_answer().await;
    request.send(&(line(0, "A") + &line(2, "C"))).await;
    assert_eq!(c.await.unwrap().unwrap(), "C");
    assert!(!b.is_finished());

    b.abort();
    request.until_closed().await;
}

#[tokio::test(start_paused = true)]
async fn the_shorter_timeout_of_a_write_leaves_a_read_running() {
    let _held = hold_clock();
    let node = Node::start().await;
    let bucket = node.bucket();
    let write = tokio::spawn(bucket.partition("p").incr("n", 1));
    let read = get(&bucket, "a");
    let request = node.accept().await;

    tokio::time::advance(limits::REQUEST_TIMEOUT - Duration::from_secs(1)).await;
    let Err(Error::OutcomeUnknown(cause)) = write.await.unwrap() else {
        panic!("the write may have been applied");
    };
    assert!(matches!(*cause, Error::Timeout { .. }), "{cause:?}");

    request.answer(&(line(0, "late") + &line(1, "A"))).await;
    assert_eq!(read.await.unwrap().unwrap(), "A");
}

#[tokio::test]
async fn a_missing_repeated_or_foreign_index_gives_no_call_a_wrong_answer() {
    let node = Node::start().await;
    let bucket = node.bucket();
    let [a, b, c] = [line(0, "A"), line(1, "B"), line(2, "C")];
    // In base64, this value alone fills the longest line.
    let too_long = line(1, &"x".repeat(limits::PIPELINE_LINE_BYTES_MAX / 4 * 3));
    for (answer, expected) in [
        (format!("{c}{a}{b}"), "ABC"),
        (format!("{c}{a}"), "A-C"),
        (format!("{a}{}{b}{c}", line(0, "X")), "A--"),
        (format!("{b}{}{a}{c}", line(3, "X")), "-B-"),
        (format!("{c}{{\"index\":0}}\n{b}"), "--C"),
        (format!("{a}{too_long}"), "A--"),
    ] {
        assert_eq!(values_after(&node, &bucket, &answer).await, expected);
    }
}

#[tokio::test]
async fn after_an_end_at_any_byte_exactly_the_calls_with_a_whole_line_are_done() {
    let node = Node::start().await;
    let bucket = node.bucket();
    let whole = line(2, "C") + &line(0, "A") + &line(1, "B");
    for length in 0..=whole.len() {
        let answer = &whole[..length];
        let expected = ["---", "--C", "A-C", "ABC"][answer.matches('\n').count()];
        assert_eq!(values_after(&node, &bucket, answer).await, expected);
    }
}

#[tokio::test]
async fn each_call_learns_why_the_request_was_not_sent() {
    let mut server = Server::start().await;
    server.kill().await;
    let client = server.builder().retry(RetryPolicy::none()).build().unwrap();
    let bucket = client.bucket("b");
    for result in join_all(["a", "b"].map(|sk| get(&bucket, sk))).await {
        let error = result.unwrap().unwrap_err();
        assert!(matches!(error, Error::Connect { .. }), "{error:?}");

        let first: &dyn std::error::Error = &error;
        let causes = std::iter::successors(Some(first), |cause| cause.source());
        let last = causes.last().unwrap().downcast_ref::<std::io::Error>();
        assert_eq!(last.unwrap().kind(), std::io::ErrorKind::ConnectionRefused);
    }
}

#[test]
fn a_runtime_that_stands_still_or_ends_strands_no_call_on_another() {
    // It stops after so many tasks, so each number leaves the calls at another step.
    let runtime = |tasks| {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().event_interval(tasks).build().unwrap()
    };
    let lasting = runtime(61);
    let check = async |node: &Node, bucket: &Bucket| {
        let answer = line(0, "A") + &line(1, "B") + &line(2, "C");
        let values = tokio::time::timeout(limits::DEADLINE, values_after(node, bucket, &answer));
        assert_eq!(values.await.unwrap(), "ABC");
    };

    // Two calls and their two attempts come before the task that empties their queue.
    for tasks in 1..=5 {
        let node = lasting.block_on(Node::start());
        let bucket = node.bucket();
        let ending = runtime(tasks);
        let calls = ending.block_on(async {
            let calls = ["x", "y"].map(|sk| get(&bucket, sk));
            tokio::task::yield_now().await;
            calls
        });

        lasting.block_on(check(&node, &bucket));
        drop(ending);
        lasting.block_on(check(&node, &bucket));
        for call in calls {
            assert!(lasting.block_on(call).unwrap_err().is_cancelled());
        }
    }
}

#[test]
fn a_blocked_worker_thread_holds_up_no_call_that_is_being_gathered() {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).enable_all().build().unwrap();
    let node = runtime.block_on(Node::start());
    let bucket = node.bucket();

    // One worker is kept busy at first, so that the other one gathers the calls.
    let (is_busy, until_busy) = mpsc::channel();
    let (release, until_released) = mpsc::channel();
    runtime.spawn(async move {
        is_busy.send(()).unwrap();
        until_released.recv().unwrap();
    });
    until_busy.recv().unwrap();

    let (_end, until_end) = mpsc::channel::<()>();
    runtime.spawn(async move {
        let items = bucket.partition("p");
        let mut calls = join_all(["a", "b"].map(|sk| items.get(sk)));
        // This task goes to the back of the worker's queue, behind the attempts of its calls.
        let mut has_begun = false;
        poll_fn(|context| {
            if std::mem::replace(&mut has_begun, true) {
                return Poll::Ready(());
            }
            assert!(calls.poll_unpin(context).is_pending());
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;

        release.send(()).unwrap();
        until_end.recv().unwrap_err();
    });

    let arrival = async { tokio::time::timeout(limits::DEADLINE, node.accept()).await };
    let request = runtime.block_on(arrival).unwrap();
    assert_eq!(request.target(), "/b?pipeline=");
}
