//! What happens when the server, a proxy or the network fails.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt, TryStreamExt};
use k2v_client::{
    BatchDelete, Bucket, CausalityToken, Error, K2vClient, KeyRange, Lock, PollRange, Queue,
    RetryPolicy, RetryWrites, limits,
};

use crate::server::{BUCKET, Fault, KEY, REGION, SECRET, Server, hold_clock};

/// The number of attempts per call.
const ALL: usize = limits::ATTEMPTS_MAX as usize;

/// The bucket of a client with this policy for writes.
fn bucket(server: &Server, retry_writes: RetryWrites) -> Bucket {
    let policy = RetryPolicy::default()
        .retry_writes(retry_writes)
        .backoff_base(Duration::ZERO);
    server
        .builder()
        .retry(policy)
        .build()
        .unwrap()
        .bucket(BUCKET)
}

/// Checks how often a call is tried if it always fails.
async fn check_attempts<T>(
    server: &Server,
    fault: Fault,
    call: impl Future<Output = Result<T, Error>>,
    expected: usize,
) -> Error {
    let before = server.arrived().len();
    server.inject(&vec![fault; expected]);
    let error = call.await.err().expect("every attempt failed");
    assert_eq!(
        server.arrived().len() - before,
        expected,
        "{fault:?}: {error:?}"
    );
    error
}

#[tokio::test]
async fn reads_are_retried_until_the_server_is_back() {
    let server = Server::start().await;
    let bucket = server.bucket();
    bucket.insert_item("p", "s", "v", None).await.unwrap();
    server.inject(&[
        Fault::Refuse(503, "ServiceUnavailable"),
        Fault::HangUp,
        Fault::Proxy(502),
    ]);
    assert_eq!(
        bucket.read_item("p", "s").await.unwrap().values,
        ["v".into()]
    );
    server.inject(&[
        Fault::HangUpAfterwards,
        Fault::Refuse(503, "ServiceUnavailable"),
    ]);
    assert_eq!(
        bucket
            .read_index(&KeyRange::all())
            .await
            .unwrap()
            .items
            .len(),
        1
    );
}

#[tokio::test]
async fn a_frozen_server_ends_a_finite_wait_after_the_grace() {
    let server = Server::start().await;
    server.freeze(true);
    let partition = server.bucket().partition("p");
    let lock = Lock::new(&partition, "l");
    let queue = Queue::new(&partition);
    let wait = Duration::from_millis(100);
    // Nothing more arrives over the sockets, so the rest of the wait needs no real time.
    let pause = async {
        server.until_in_flight(2).await;
        tokio::time::pause();
    };
    let (held, jobs, ()) = tokio::join!(lock.try_acquire(wait), queue.take(wait, 1), pause);
    for error in [held.unwrap_err(), jobs.unwrap_err()] {
        let Error::OutcomeUnknown(cause) = error else {
            panic!("{error:?}")
        };
        assert!(
            matches!(*cause, Error::Timeout { after } if after == wait + limits::WAIT_GRACE),
            "{cause:?}"
        );
    }
}

#[tokio::test]
async fn a_watch_goes_on_if_its_first_events_are_errors() {
    let server = Server::start().await;
    let bucket = bucket(&server, RetryWrites::Never);
    bucket.insert_item("p", "s", "v", None).await.unwrap();
    server.inject(&[Fault::ErrorEvent; 3 * ALL]);
    // After the faults, it learns that this server has no events.
    let end = bucket.watch_partitions(["p"]).try_next().await.unwrap_err();
    assert!(!matches!(end, Error::Disconnected(..)), "{end:?}");
    assert!(server.arrived().len() > 3 * ALL);
}

#[tokio::test]
async fn reads_are_given_up_in_the_end() {
    let server = Server::start().await;
    let bucket = server.bucket();
    let refused = Fault::Refuse(503, "ServiceUnavailable");
    let error = check_attempts(&server, refused, bucket.read_item("p", "s"), ALL).await;
    assert!(matches!(error, Error::Unavailable(_)));
    let error = check_attempts(&server, Fault::HangUp, bucket.read_item("p", "s"), ALL).await;
    assert!(matches!(error, Error::Disconnected(..)));
}

#[tokio::test]
async fn permanent_failures_are_not_retried() {
    let server = Server::start().await;
    let bucket = server.bucket();
    for fault in [
        Fault::Refuse(403, "AccessDenied"),
        Fault::Refuse(400, "InvalidRequest"),
        Fault::Refuse(500, "InternalError"),
        Fault::Refuse(507, "InsufficientStorage"),
        Fault::Proxy(413),
    ] {
        check_attempts(&server, fault, bucket.read_item("p", "s"), 1).await;
    }
}

#[tokio::test]
async fn writes_of_unknown_outcome_are_retried_as_the_policy_says() {
    let server = Server::start().await;
    let token = CausalityToken::from("t0");
    let range = [BatchDelete::all("p")];
    for (policy, covered, blind) in [
        (RetryWrites::Never, 1, 1),
        (RetryWrites::WithToken, ALL, 1),
        (RetryWrites::Always, ALL, ALL),
    ] {
        let bucket = bucket(&server, policy);
        for fault in [Fault::Refuse(503, "ServiceUnavailable"), Fault::HangUp] {
            let error = check_attempts(
                &server,
                fault,
                bucket.insert_item("p", "s", "v", None),
                blind,
            )
            .await;
            assert!(matches!(error, Error::OutcomeUnknown(_)), "{error:?}");
            check_attempts(&server, fault, bucket.delete_batch(&range), blind).await;
            let insert = bucket.insert_item("p", "s", "v", Some(&token));
            check_attempts(&server, fault, insert, covered).await;
            check_attempts(
                &server,
                fault,
                bucket.delete_item("p", "s", &token),
                covered,
            )
            .await;
        }
    }
}

#[tokio::test]
async fn a_refused_retry_does_not_hide_that_the_first_attempt_may_have_been_applied() {
    let server = Server::start().await;
    server.inject(&[Fault::HangUpAfterwards, Fault::Refuse(403, "AccessDenied")]);
    let error = server
        .bucket()
        .insert_item("p", "s", "v", Some(&"t0".into()))
        .await
        .unwrap_err();
    assert!(matches!(error, Error::OutcomeUnknown(_)), "{error:?}");
}

#[tokio::test]
async fn a_retried_insert_is_shown_once_and_cleared_by_the_next_write() {
    let server = Server::start().await;
    let bucket = bucket(&server, RetryWrites::WithToken);
    bucket.insert_item("p", "s", "old", None).await.unwrap();
    let old = bucket.read_item("p", "s").await.unwrap();
    server.inject(&[Fault::HangUpAfterwards]);
    bucket
        .insert_item("p", "s", "new", Some(&old.token))
        .await
        .unwrap();
    assert_eq!(
        server.store().read("p", "s").unwrap().writes_kept(),
        2,
        "the repeat left a duplicate"
    );

    let new = bucket.read_item("p", "s").await.unwrap();
    assert_eq!(new.values, ["new".into()]);
    bucket
        .insert_item("p", "s", "newest", Some(&new.token))
        .await
        .unwrap();
    assert_eq!(server.store().read("p", "s").unwrap().writes_kept(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_stays_silent_is_a_timeout() {
    let _clock = hold_clock();
    let server = Server::start().await;
    let brief = Duration::from_millis(500);
    let bucket = server
        .builder()
        .request_timeout(brief)
        .build()
        .unwrap()
        .bucket(BUCKET);
    let call = check_attempts(&server, Fault::Stall, bucket.read_item("p", "s"), 1);
    let (error, ()) = tokio::join!(call, async {
        server.until_in_flight(1).await;
        tokio::time::advance(brief).await;
    });
    assert!(
        matches!(error, Error::Timeout { after } if after == brief),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_closed_port_is_a_connect_error_and_nothing_was_applied() {
    let mut server = Server::start().await;
    server.kill().await;
    let bucket = server.bucket();
    let endpoint = server.endpoint();
    let error = bucket.insert_item("p", "s", "v", None).await.unwrap_err();
    assert!(
        matches!(&error, Error::Connect { endpoint: named, .. } if *named == endpoint),
        "{error:?}"
    );
}

#[tokio::test]
async fn an_answer_that_comes_from_no_node_counts_as_an_outage() {
    let server = Server::start().await;
    let bucket = bucket(&server, RetryWrites::WithToken);
    for fault in [
        Fault::Nonsense,
        Fault::Proxy(302),
        Fault::Proxy(403),
        Fault::Proxy(404),
        Fault::Proxy(520),
    ] {
        let error = check_attempts(&server, fault, bucket.read_item("p", "s"), ALL).await;
        assert!(
            matches!(&error, Error::Unavailable(remote) if remote.is_from_proxy()),
            "{error:?}"
        );
    }
    let error = check_attempts(
        &server,
        Fault::Nonsense,
        bucket.insert_item("p", "s", "v", None),
        1,
    )
    .await;
    assert!(matches!(error, Error::OutcomeUnknown(_)), "{error:?}");
}

#[tokio::test]
async fn an_answer_over_the_limit_is_not_kept_in_memory() {
    let server = Server::start().await;
    let bucket = server
        .builder()
        .response_bytes_max(100)
        .build()
        .unwrap()
        .bucket(BUCKET);
    bucket
        .insert_item("p", "fits", [0; 100], None)
        .await
        .unwrap();
    bucket
        .insert_item("p", "does not", [0; 101], None)
        .await
        .unwrap();
    assert!(bucket.read_item("p", "fits").await.is_ok());
    let error = bucket.read_item("p", "does not").await.unwrap_err();
    assert!(
        matches!(error, Error::ResponseTooLarge { bytes_max: 100 }),
        "{error:?}"
    );
}

#[tokio::test]
async fn a_poll_that_is_dropped_leaves_nothing_at_the_server() {
    let server = Server::start().await;
    let bucket = server.bucket();
    server.inject(&[Fault::Stall]);
    {
        let range = PollRange::all();
        let poll = bucket.poll_range("p", &range, None, None);
        tokio::select! {
            answered = poll => panic!("the server stays silent: {answered:?}"),
            () = server.until_in_flight(1) => {}
        }
    }
    server.until_in_flight(0).await;
}

#[tokio::test]
async fn more_polls_than_an_http_2_connection_carries_block_no_call_and_free_their_connections() {
    let server = Server::start().await;
    let bucket = server
        .builder()
        .http2_only()
        .build()
        .unwrap()
        .bucket(BUCKET);
    let range = PollRange::all();
    let mut connections = Vec::new();
    for _ in 0..2 {
        server.inject(&[Fault::Stall; 250]);
        let polls = join_all((0..250).map(|_| bucket.poll_range("p", &range, None, None)));
        let others = async {
            server.until_in_flight(250).await;
            bucket.insert_item("p", "s", "v", None).await.unwrap();
            bucket.poll_range("p", &range, None, None).await.unwrap();
        };
        tokio::select! {
            _ = polls => panic!("the server stays silent"),
            done = tokio::time::timeout(limits::REQUEST_TIMEOUT * 4, others) => done.unwrap(),
        }
        server.until_in_flight(0).await;
        connections.push(server.connections());
    }
    assert_eq!(
        connections,
        [5, 5],
        "four for the polls, and one for the rest"
    );
}

#[tokio::test]
async fn polls_that_are_not_read_stop_no_other_on_their_http_2_connection() {
    let server = Server::start().await;
    let bucket = server
        .builder()
        .http2_only()
        .build()
        .unwrap()
        .bucket(BUCKET);
    server.store().write("p", "s", 0, Some(vec![7; 3_000_000]));
    let token = CausalityToken::from("t0");
    let time_limit = Some(limits::WATCH_POLL_TIMEOUT);
    server.freeze(true);
    let mut unread = join_all((0..4).map(|_| bucket.poll_item("p", "s", &token, time_limit)));
    tokio::select! {
        _ = &mut unread => panic!("the server is frozen"),
        () = server.until_in_flight(4) => {}
    }
    server.freeze(false);
    server.until_in_flight(0).await;
    assert!(
        bucket
            .poll_item("p", "s", &token, time_limit)
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test]
async fn calls_that_are_no_longer_polled_do_not_block_the_line() {
    let server = Server::start().await;
    let bucket = server.bucket();
    bucket.insert_item("p", "s", "v", None).await.unwrap();

    let mut reads: Vec<_> = (0..=limits::CALLS_MAX)
        .map(|_| Box::pin(bucket.read_item("p", "s")))
        .collect();
    for read in &mut reads {
        assert!(read.now_or_never().is_none());
    }
    let next = tokio::time::timeout(Duration::from_secs(180), bucket.read_item("p", "s"));
    next.await.unwrap().unwrap();
}

/// The server has a thread of its own, and the client's runtime is blocked while it closes.
#[tokio::test]
async fn a_plain_write_avoids_a_connection_that_was_closed_while_the_program_was_busy() {
    use std::io::{BufRead, BufReader, Write};

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (sender, answered) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for connection in listener.incoming().take(2) {
            let mut connection = connection.unwrap();
            let mut lines = BufReader::new(&connection).lines();
            lines.find(|line| line.as_ref().unwrap().is_empty());
            connection.write_all(b"HTTP/1.1 204 -\r\n\r\n").unwrap();
            sender.send(connection).unwrap();
        }
    });

    let bucket = K2vClient::new(REGION, endpoint, KEY, SECRET).unwrap();
    let bucket = bucket.bucket(BUCKET);
    for _ in 0..2 {
        bucket.insert_item("p", "s", "", None).await.unwrap();
        drop(answered.recv().unwrap());
    }
}
