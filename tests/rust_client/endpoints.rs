//! Tests that a client with several endpoints uses an endpoint that is up.

use crate::binary::Binary;
use crate::faulty_proxy::fault_cases;
use k2v_client::{Bucket, ConnectionUrl, Error, K2vClient, RetryPolicy};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{
    BUCKET, Config, Credentials, Home, KEY, Node, PROVISIONED, free_address, shared_node, unique,
};

/// A single node. All have the same key, and each keeps only its own writes.
fn start(home: Home, addr: SocketAddr) -> Node {
    Node::server(home, &Config::at(addr, free_address(), 1), PROVISIONED)
}

fn library(addrs: &[SocketAddr], policy: RetryPolicy) -> Bucket {
    let Credentials {
        key_id,
        secret,
        region,
    } = Credentials::of(KEY);
    let builder = K2vClient::builder(region, format!("http://{}", addrs[0]), key_id, secret);
    let builder = addrs[1..].iter().fold(builder, |builder, addr| {
        builder.add_endpoint(&format!("http://{addr}"))
    });
    builder.retry(policy).build().unwrap().bucket(BUCKET)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_healthy_endpoint_is_asked_and_one_that_failed_again_later() {
    let addrs = [free_address(), free_address()];
    let first = start(Home::new(), addrs[0]);
    let second = start(Home::new(), addrs[1]);
    for (node, name) in [(&first, "first"), (&second, "second")] {
        library(&[node.addr], RetryPolicy::default())
            .insert_item("pk", "who", name, None)
            .await
            .unwrap();
    }
    let both = library(&addrs, RetryPolicy::default());
    let who = || async {
        String::from_utf8(
            both.read_item("pk", "who")
                .await
                .unwrap()
                .value()
                .unwrap()
                .unwrap()
                .to_vec(),
        )
        .unwrap()
    };
    assert_eq!(who().await, "first");
    let home = first.kill();
    assert_eq!(
        who().await,
        "second",
        "the call that finds the first away goes on at the second"
    );
    let _first = start(home, addrs[0]);
    let begun = Instant::now();
    while who().await != "first" {
        assert!(
            begun.elapsed() < TIMEOUT,
            "an endpoint that is back is not asked again"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn through_one_endpoint_a_restart_shows_nothing_but_honest_errors() {
    let addr = free_address();
    let mut node = start(Home::new(), addr);
    let is_over = Arc::new(AtomicBool::new(false));
    let bucket = library(&[addr], RetryPolicy::none());
    let (acknowledged, mut acknowledgements) = tokio::sync::watch::channel(());
    let writer = tokio::spawn({
        let is_over = Arc::clone(&is_over);
        async move {
            let mut kept = Vec::new();
            let mut failed = 0;
            for number in 0.. {
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                let sk = format!("{number:06}");
                match bucket.insert_item("pk", &sk, "x", None).await {
                    Ok(()) => {
                        kept.push(sk);
                        acknowledged.send_replace(());
                    }
                    Err(
                        Error::Unavailable(_) | Error::Connect { .. } | Error::OutcomeUnknown(_),
                    ) => {
                        failed += 1;
                    }
                    Err(other) => panic!("{other}"),
                }
            }
            (kept, failed)
        }
    });
    for is_killed in [false, true] {
        acknowledgements.mark_unchanged();
        tokio::time::timeout(TIMEOUT, acknowledgements.changed())
            .await
            .unwrap()
            .unwrap();
        let restart = move || start(if is_killed { node.kill() } else { node.stop() }, addr);
        node = tokio::task::spawn_blocking(restart).await.unwrap();
    }
    is_over.store(true, Ordering::Relaxed);
    let (kept, failed) = writer.await.unwrap();
    assert!(
        !kept.is_empty() && failed > 0,
        "{} kept, {failed} failed",
        kept.len()
    );
    let bucket = library(&[addr], RetryPolicy::default());
    for sk in kept {
        assert!(
            bucket.read_item("pk", &sk).await.is_ok(),
            "{sk} was acknowledged"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_node_costs_each_writer_one_call_at_most_and_readers_none() {
    const WRITERS: usize = 8;
    let addrs = [free_address(), free_address(), free_address()];
    let nodes = addrs.map(|addr| start(Home::new(), addr));
    let Credentials {
        key_id,
        secret,
        region,
    } = Credentials::of(KEY);
    let builder = K2vClient::builder(region, format!("http://{}", addrs[0]), key_id, secret);
    let builder = builder
        .add_endpoint(&format!("http://{}", addrs[1]))
        .add_endpoint(&format!("http://{}", addrs[2]));
    let bucket = builder
        .request_timeout(Duration::from_secs(5))
        .build()
        .unwrap()
        .bucket(BUCKET);
    let written = Arc::new(AtomicUsize::new(0));
    let is_over = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let bucket = bucket.clone();
            let written = Arc::clone(&written);
            let is_over = Arc::clone(&is_over);
            tokio::spawn(async move {
                let mut failed = 0;
                let mut number = 0;
                while !is_over.load(Ordering::Relaxed) {
                    number += 1;
                    match bucket
                        .insert_item("pk", &format!("{writer} {number}"), "x", None)
                        .await
                    {
                        Ok(()) => _ = written.fetch_add(1, Ordering::Relaxed),
                        Err(Error::OutcomeUnknown(cause))
                            if matches!(*cause, Error::Timeout { .. }) =>
                        {
                            failed += 1;
                        }
                        Err(other) => panic!("{other}"),
                    }
                }
                failed
            })
        })
        .collect();
    let until_written = async |more: usize| {
        let wanted = written.load(Ordering::Relaxed) + more;
        while written.load(Ordering::Relaxed) < wanted {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    until_written(100).await;
    nodes[0].signal("STOP");
    for _ in 0..100 {
        assert!(matches!(
            bucket.read_item("pk", "none").await,
            Err(Error::NoSuchKey(_))
        ));
    }
    until_written(100).await;
    is_over.store(true, Ordering::Relaxed);
    for writer in writers {
        let failed = writer.await.unwrap();
        assert!(
            failed <= 1,
            "{failed} calls of one writer waited for a node that does not answer"
        );
    }
    nodes[0].signal("CONT");
}

#[test]
fn each_command_finds_the_node_that_answers() {
    let addrs = [free_address(), free_address()];
    let nodes = addrs.map(|addr| start(Home::new(), addr));
    let Credentials {
        key_id,
        secret,
        region,
    } = Credentials::of(KEY);
    // A client that waited for the first node would wait for an hour.
    let binary = Binary::nowhere()
        .with(
            "K2V_ENDPOINT",
            &format!("http://{},http://{}", addrs[0], addrs[1]),
        )
        .with("AWS_REGION", &region)
        .with("AWS_ACCESS_KEY_ID", &key_id)
        .with("AWS_SECRET_ACCESS_KEY", &secret)
        .with("K2V_BUCKET", BUCKET);
    nodes[0].signal("STOP");
    let ok = |arguments: &str| binary.ok(&format!("--request-timeout 3600 {arguments}"));
    ok("put pk sk one");
    ok("put --blind pk sk two");
    ok("insert pk other -t three");
    assert_eq!(ok("ls pk -o raw").text(), "other\nsk\n");
    ok("resolve pk sk --keep 2");
    assert_eq!(ok("get pk sk").text(), "two");
    assert_eq!(ok("export").text().lines().count(), 2);
    ok("rm pk sk other");
    // On a busy machine, the other node may miss a short timeout too.
    let other_node_works = |seconds| {
        let found = binary.run(&format!("--request-timeout {seconds} doctor"));
        assert!(
            found.code == 7 && found.text().contains("did not respond"),
            "{found:?}"
        );
        found.text().contains("round trip")
    };
    assert!([1, 4, 16].into_iter().any(other_node_works));
}

#[test]
fn a_list_of_endpoints_is_as_good_as_its_best() {
    let node = shared_node();
    let binary = Binary::at(&node, &unique("endpoints"));
    let list = format!("http://{}, http://{}", free_address(), node.addr);
    binary.with("K2V_ENDPOINT", &list).ok("put pk sk value");
    assert_eq!(
        binary
            .with("K2V_ENDPOINT", "")
            .ok_args(&["-e", &list, "get", "pk", "sk"])
            .text(),
        "value"
    );

    let home = Home::new();
    std::fs::create_dir(home.path().join("k2v")).unwrap();
    home.write(
        "k2v/config.toml",
        &format!("[profile.cluster]\nendpoint = \"{list}\"\n"),
    );
    let profiled = binary.with("XDG_CONFIG_HOME", home.path().to_str().unwrap());
    assert_eq!(profiled.ok("--profile cluster get pk sk").text(), "value");
}

#[test]
fn the_doctor_looks_at_each_of_them() {
    let node = shared_node();
    let binary = Binary::at(&node, &unique("endpoints-doctor"));
    let here = format!("http://{}", node.addr);
    let twice = binary
        .with("K2V_ENDPOINT", &format!("{here},{here}"))
        .ok("doctor -o json")
        .json();
    let checks: Vec<_> = twice
        .as_array()
        .unwrap()
        .iter()
        .map(|finding| &finding["check"])
        .collect();
    assert_eq!(
        checks,
        [
            "settings",
            "endpoint",
            "clock",
            "endpoint",
            "clock",
            "reading",
            "round trip"
        ]
    );
    let dead = binary.with("K2V_ENDPOINT", &format!("{here},http://{}", free_address()));
    let found = dead.run("doctor");
    assert_eq!(found.code, 6, "{found:?}");
}

#[test]
#[ignore = "needs python3"]
fn the_command_line_has_the_listed_outcome_of_each_fault() {
    let node = shared_node();
    let binary = &Binary::at(&node, &unique("faults"));
    binary.ok("set p s v");
    std::thread::scope(|scope| {
        for case in fault_cases(node.addr) {
            scope.spawn(move || {
                let command = match case.call {
                    "get" => "get p s".to_owned(),
                    "incr" => format!("incr p {}", case.name),
                    _ => format!("put --blind p {} 1", case.name),
                };
                let ran = binary
                    .with("K2V_ENDPOINT", &case.endpoints)
                    .run(&format!("--request-timeout 3600 {command}"));
                match (case.result.as_str(), case.call, ran.code) {
                    ("ok", "get", 0) => assert_eq!(ran.text(), "v"),
                    ("ok", _, 0) => {
                        assert_eq!(binary.ok(&format!("get p {}", case.name)).text(), "1")
                    }
                    ("unknown", _, 6) => {
                        assert!(
                            ran.err.contains("outcome of the write is unknown"),
                            "{ran:?}"
                        );
                    }
                    _ => panic!("{case:?}: {ran:?}"),
                }
            });
        }
    });
}

#[test]
fn connection_urls_are_those_of_the_vectors() {
    let parts = |text: &str, url: &ConnectionUrl| {
        json!({
            "url": text, "endpoint": url.endpoint, "keyId": url.key_id, "secret": url.secret, "bucket": url.bucket,
            "region": url.region, "sessionToken": url.session_token,
        })
    };
    for vector in serde_json::from_str::<Vec<Value>>(include_str!("../vectors/urls.json")).unwrap()
    {
        let text = vector["url"].as_str().unwrap();
        let parsed = text.parse::<ConnectionUrl>();
        assert!(!format!("{parsed:?}").contains("hush"), "{parsed:?}");
        match parsed {
            Ok(url) => {
                assert_eq!(parts(text, &url), vector);
                assert_eq!(parts(text, &url.reveal().parse().unwrap()), vector);
            }
            Err(_) => assert_eq!(json!({ "url": text }), vector),
        }
    }
}

#[test]
fn a_url_in_the_wrong_place_is_refused_without_its_secret() {
    const URL: &str = "k2v://GK1:hush@localhost:1/bucket";
    let binary = Binary::nowhere()
        .with("K2V_ENDPOINT", "http://localhost:1")
        .with("K2V_BUCKET", "b");
    let binary = binary
        .with("AWS_ACCESS_KEY_ID", "GK1")
        .with("AWS_SECRET_ACCESS_KEY", "unrelated-secret");
    let lines = ["", "doctor ", "ls ", "ls --endpoint=", "copy --to-profile "]
        .map(|line| format!("{line}{URL}"));
    let mut runs: Vec<_> = lines.iter().map(|line| binary.run(line)).collect();
    runs.push(binary.run("--debug --endpoint http://GK1:hush@localhost:1 doctor"));
    for name in [
        "K2V_ENDPOINT",
        "K2V_BUCKET",
        "K2V_PROFILE",
        "AWS_ACCESS_KEY_ID",
    ] {
        runs.push(binary.with(name, URL).run("--debug doctor"));
    }
    for ran in runs {
        assert!(ran.code == 2 && !ran.printed().contains("hush"), "{ran:?}");
    }
}

#[test]
fn the_url_that_troupe_prints_replaces_the_other_variables() {
    let node = Node::dev();
    let url = &node.exports["K2V_URL"];
    let foreign = Binary::nowhere()
        .with("AWS_REGION", "eu-west-1")
        .with("AWS_SESSION_TOKEN", "foreign");
    let binary = foreign
        .with("AWS_ACCESS_KEY_ID", "AKIA")
        .with("K2V_ENDPOINT", &node.exports["K2V_ENDPOINT"])
        .with("K2V_URL", url);
    binary.ok("set p s v");
    assert!(
        !binary
            .ok("--debug doctor")
            .printed()
            .contains(&node.credentials.secret)
    );
    let ambiguous = binary
        .with("K2V_BUCKET", "other")
        .run("rm --all-partitions --yes");
    assert!(
        ambiguous.code == 2 && ambiguous.err.contains("different buckets"),
        "{ambiguous:?}"
    );
    let ambiguous = binary
        .with("K2V_ENDPOINT", "http://elsewhere")
        .run("set p s w");
    assert!(
        ambiguous.code == 2 && ambiguous.err.contains("different servers"),
        "{ambiguous:?}"
    );

    let target = Binary::at(&node, "target");
    let created = node.cli.run(&["key", "create", "app"]);
    node.cli.run(&[
        "bucket", "allow", "target", "--read", "--write", "--key", "app",
    ]);
    let new_url = created
        .split_once("export K2V_URL='")
        .unwrap()
        .1
        .trim()
        .trim_end_matches('\'');
    let new_url = new_url.replace("HOST:PORT/BUCKET", &format!("{}/target", node.addr));
    binary.with("K2V_TO_URL", &new_url).ok("copy");
    assert_eq!(
        target.with("AWS_REGION", "eu-west-1").ok("get p s").text(),
        "v"
    );
}
