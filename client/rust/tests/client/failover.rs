//! Several nodes of one cluster: calls fail over when their node is down.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use k2v_client::raw::RawRequest;
use k2v_client::{Bucket, CausalityToken, ClientBuilder, Error, RetryPolicy, RetryWrites};

use crate::server::{BUCKET, Fault, Server, Store, hold_clock};

/// Servers that share one store, as a stand-in for a cluster.
async fn cluster(count: usize) -> (Arc<Store>, Vec<Server>) {
    let store = Arc::new(Store::default());
    let mut servers = Vec::new();
    for _ in 0..count {
        servers.push(Server::start_with(Arc::clone(&store)).await);
    }
    (store, servers)
}

/// A client of all servers, in this order, that retries without pauses.
fn builder(servers: &[Server]) -> ClientBuilder {
    let (first, others) = servers.split_first().unwrap();
    others.iter().fold(first.builder(), |builder, server| {
        builder.add_endpoint(&server.endpoint())
    })
}

fn bucket(servers: &[Server]) -> Bucket {
    builder(servers).build().unwrap().bucket(BUCKET)
}

fn arrived(servers: &[Server]) -> Vec<usize> {
    servers
        .iter()
        .map(|server| server.arrived().len())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn the_first_healthy_endpoint_is_used_and_a_failed_one_avoided() {
    let _clock = hold_clock();
    let (_, servers) = cluster(3).await;
    let bucket = bucket(&servers);
    bucket.insert_item("p", "s", "v", None).await.unwrap();
    assert_eq!(arrived(&servers), [1, 0, 0]);
    servers[0].inject(&[Fault::Refuse(503, "ServiceUnavailable")]);
    servers[1].inject(&[Fault::HangUp]);
    for _ in 0..3 {
        assert_eq!(
            bucket.read_item("p", "s").await.unwrap().values,
            ["v".into()]
        );
    }
    assert_eq!(arrived(&servers), [2, 1, 3]);
}

#[tokio::test]
async fn a_failed_one_is_tried_again_and_preferred_once_it_answers() {
    let (_, servers) = cluster(2).await;
    let bucket = bucket(&servers);
    bucket.insert_item("p", "s", "v", None).await.unwrap();
    servers[0].inject(&[Fault::Refuse(503, "ServiceUnavailable")]);
    bucket.read_item("p", "s").await.unwrap();
    let before = arrived(&servers)[0];
    while arrived(&servers)[0] == before {
        bucket.read_item("p", "s").await.unwrap();
    }
    let elsewhere = arrived(&servers)[1];
    bucket.read_item("p", "s").await.unwrap();
    assert_eq!(arrived(&servers)[1], elsewhere);
}

#[tokio::test(start_paused = true)]
async fn a_raw_read_fails_over_and_a_raw_write_is_sent_once() {
    let _clock = hold_clock();
    let request = |method, is_read| {
        let mut request = RawRequest::default();
        request.method = method;
        request.partition_key = Some("a/b".into());
        request.query = vec![("sort_key".into(), "s &".into())];
        request.is_read = is_read;
        request
    };
    let (_, servers) = cluster(2).await;
    let bucket = bucket(&servers);
    bucket.insert_item("a/b", "s &", "v", None).await.unwrap();

    servers[0].inject(&[Fault::HangUp]);
    let error = bucket
        .send_raw(request(Method::PUT, false))
        .await
        .unwrap_err();
    assert!(matches!(error, Error::OutcomeUnknown(_)), "{error:?}");
    assert_eq!(arrived(&servers), [2, 0]);

    // A client with its own connections has forgotten that the first endpoint has failed.
    let connections = servers[0].connections();
    let bucket = bucket.client().with_own_connections().bucket(BUCKET);
    servers[0].inject(&[Fault::HangUp]);
    let response = bucket.send_raw(request(Method::GET, true)).await.unwrap();
    assert!(response.status().is_success());
    assert_eq!(arrived(&servers), [3, 1]);
    assert!(servers[0].connections() > connections);
}

/// A timeout that no call may reach.
const NEVER: Duration = Duration::from_secs(3_600);

/// The time limit of a test.
const TIME_LIMIT: Duration = Duration::from_secs(60);

async fn soon<T>(scenario: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIME_LIMIT, scenario)
        .await
        .expect("a call waits for a server that does not answer")
}

#[tokio::test]
async fn a_new_client_uses_an_endpoint_that_responds() {
    let (_, servers) = cluster(3).await;
    servers[0].freeze(true);
    servers[1].freeze(true);
    let new = || {
        builder(&servers)
            .request_timeout(NEVER)
            .build()
            .unwrap()
            .bucket(BUCKET)
    };
    soon(new().insert_item("p", "s", "v", None)).await.unwrap();
    assert_eq!(
        soon(new().read_item("p", "s")).await.unwrap().values,
        ["v".into()]
    );
    let bucket = new();
    let writes = (0..20).map(|sk| bucket.insert_item("p", sk.to_string(), "v", None));
    soon(futures_util::future::try_join_all(writes))
        .await
        .unwrap();
    assert_eq!(arrived(&servers), [0, 0, 22]);
}

#[tokio::test]
async fn a_server_that_falls_silent_is_left_until_it_answers_again() {
    let (_, servers) = cluster(2).await;
    let bucket = builder(&servers)
        .request_timeout(NEVER)
        .build()
        .unwrap()
        .bucket(BUCKET);
    bucket.insert_item("p", "s", "v", None).await.unwrap();
    servers[0].freeze(true);
    let reads = (0..20).map(|_| bucket.read_item("p", "s"));
    soon(futures_util::future::try_join_all(reads))
        .await
        .unwrap();
    for _ in 0..20 {
        soon(bucket.insert_item("p", "t", "v", None)).await.unwrap();
    }
    assert_eq!(arrived(&servers)[1], 40);
    servers[0].freeze(false);
    let before = arrived(&servers)[0];
    soon(async {
        while arrived(&servers)[0] == before {
            bucket.insert_item("p", "t", "v", None).await.unwrap();
        }
    })
    .await;
}

#[tokio::test]
async fn a_poll_leaves_a_server_that_hangs_and_not_one_that_waits() {
    let (_, frozen) = cluster(2).await;
    let (_, healthy) = cluster(2).await;
    let poll = async |servers: &[Server]| {
        let bucket = builder(servers).build().unwrap().bucket(BUCKET);
        bucket.insert_item("p", "s", "one", None).await.unwrap();
        let token = bucket.read_item("p", "s").await.unwrap().token;
        // The test server treats each second as a millisecond.
        bucket
            .poll_item("p", "s", &token, Some(Duration::from_secs(100_000)))
            .await
    };
    let scenario = async {
        // The third call is the poll.
        while arrived(&frozen) != [3, 0] || arrived(&healthy) != [3, 0] {
            tokio::task::yield_now().await;
        }
        frozen[0].freeze(true);
        // Only the silence is skipped. The probes that follow it use real sockets, and need real
        // time.
        tokio::time::pause();
        tokio::time::advance(k2v_client::limits::POLL_SILENCE_MAX).await;
        tokio::time::resume();
        frozen[1].until_in_flight(1).await;
        let item = frozen[1].store().read("p", "s").unwrap();
        frozen[1]
            .store()
            .write("p", "s", item.last_write(), Some("two".into()));
    };
    tokio::select! {
        polled = poll(&healthy) => panic!("nothing has changed there: {polled:?}"),
        (polled, ()) = async { tokio::join!(poll(&frozen), scenario) } => {
            assert_eq!(polled.unwrap().unwrap().values, ["two".into()]);
        }
    }
    assert_eq!(arrived(&healthy), [3, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_silent_server_costs_one_call_its_timeout() {
    let _clock = hold_clock();
    let (_, servers) = cluster(2).await;
    // Less than the second after which the client sends a probe, which this server would answer.
    let brief = Duration::from_millis(500);
    let bucket = builder(&servers)
        .request_timeout(brief)
        .build()
        .unwrap()
        .bucket(BUCKET);
    bucket.insert_item("p", "s", "v", None).await.unwrap();
    // An answer at the instant of the next call would count as a sign of life.
    tokio::time::advance(Duration::from_millis(1)).await;

    servers[0].inject(&[Fault::Stall]);
    let (read, ()) = tokio::join!(bucket.read_item("p", "s"), async {
        servers[0].until_in_flight(1).await;
        tokio::time::advance(brief).await;
    });
    read.unwrap();

    bucket.read_item("p", "s").await.unwrap();
    assert_eq!(arrived(&servers), [2, 2]);
}

#[tokio::test]
async fn a_write_that_was_not_sent_goes_elsewhere_and_one_of_unknown_outcome_as_the_policy_says() {
    let token = CausalityToken::from("t0");
    for (retry_writes, blind, covered) in [
        (RetryWrites::Never, 1, 1),
        (RetryWrites::WithToken, 1, 2),
        (RetryWrites::Always, 2, 2),
    ] {
        for fault in [
            Fault::HangUpAfterwards,
            Fault::Refuse(503, "ServiceUnavailable"),
        ] {
            for (token, expected) in [(None, blind), (Some(&token), covered)] {
                let (_, servers) = cluster(2).await;
                let policy = RetryPolicy::default().retry_writes(retry_writes);
                let bucket = builder(&servers)
                    .retry(policy)
                    .build()
                    .unwrap()
                    .bucket(BUCKET);
                servers[0].inject(&[fault]);
                let inserted = bucket.insert_item("p", "s", "v", token).await;
                assert_eq!(
                    arrived(&servers).iter().sum::<usize>(),
                    expected,
                    "{retry_writes:?} {fault:?}"
                );
                match inserted {
                    Ok(()) => assert_eq!(expected, 2),
                    Err(error) => assert!(matches!(error, Error::OutcomeUnknown(_)), "{error:?}"),
                }
            }
        }
    }
    let (_, mut servers) = cluster(2).await;
    let bucket = bucket(&servers);
    servers[0].kill().await;
    bucket.insert_item("p", "s", "v", None).await.unwrap();
    assert_eq!(arrived(&servers), [0, 1]);
}

#[tokio::test]
async fn a_refused_call_does_not_fail_over() {
    let (_, servers) = cluster(2).await;
    let bucket = bucket(&servers);
    servers[0].inject(&[
        Fault::Refuse(403, "AccessDenied"),
        Fault::Refuse(507, "InsufficientStorage"),
    ]);
    assert!(matches!(
        bucket.read_item("p", "s").await,
        Err(Error::AccessDenied(_))
    ));
    let full = bucket.insert_item("p", "s", "v", None).await;
    assert!(
        matches!(full, Err(Error::InsufficientStorage(_))),
        "{full:?}"
    );
    assert_eq!(arrived(&servers), [2, 0]);
}

#[tokio::test]
async fn if_all_are_down_the_error_is_that_of_the_last_attempt() {
    let (_, mut servers) = cluster(2).await;
    let bucket = bucket(&servers);
    for server in &mut servers {
        server.kill().await;
    }
    let error = bucket.read_item("p", "s").await.unwrap_err();
    assert!(matches!(error, Error::Connect { .. }), "{error:?}");
}

#[tokio::test]
async fn a_rolling_restart_is_not_seen_by_readers_nor_by_writers_with_tokens() {
    let (_, mut servers) = cluster(3).await;
    let bucket = bucket(&servers);
    bucket.insert_item("p", "s", "0", None).await.unwrap();
    let counting = tokio::spawn({
        let bucket = bucket.clone();
        async move {
            // Ends when the restarts do, or on the first error.
            loop {
                let seen = bucket.read_item("p", "s").await?;
                if seen.values.contains(&"stop".into()) {
                    return Ok::<_, Error>(());
                }
                bucket.insert_item("p", "s", "1", Some(&seen.token)).await?;
            }
        }
    });
    for server in &mut servers {
        // This keeps a call in flight whenever a server is stopped.
        bucket.read_item("p", "s").await.unwrap();
        server.kill().await;
        bucket.read_item("p", "s").await.unwrap();
        server.listen().await;
    }
    // Without a token, this write would not be retried if it met a connection of a killed server.
    let token = bucket.read_item("p", "s").await.unwrap().token;
    let stop = bucket.insert_item("p", "s", "stop", Some(&token));
    stop.await.unwrap();
    counting.await.unwrap().unwrap();
}
