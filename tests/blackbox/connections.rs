//! Tests that idle and stalled connections time out, and that the number of connections is limited.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use troupe_harness::admin::wait_for_pollers;
use troupe_harness::memory::anonymous_kib;
use troupe_harness::{Connection, Home, Node, Request, shared_node, unique};

/// The deadline for a request head, plus a margin for a busy machine.
const HEAD_TIMEOUT: Duration = Duration::from_secs(40);

fn connect(addr: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(HEAD_TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(HEAD_TIMEOUT)).unwrap();
    stream
}

/// Reads until the connection ends. Returns `false` on a timeout.
fn ends(stream: TcpStream) -> bool {
    let mut connection = Connection::of(stream);
    connection.is_closed_by_server() || {
        // The server sends the reason first.
        let mut rest = Vec::new();
        connection.read_to_end(&mut rest).is_ok() || connection.is_closed_by_server()
    }
}

#[test]
fn the_second_head_of_a_connection_has_a_deadline_too_on_either_port() {
    let node = shared_node();
    std::thread::scope(|scope| {
        for addr in [node.addr, node.admin_addr()] {
            scope.spawn(move || {
                let unsigned = Request::new("GET", "/v2/ListKeys", "").with("host", "x");
                let mut refused = Connection::of(connect(addr));
                refused.call(&unsigned).unwrap().expect(403);
                refused.send(b"G").unwrap();
                let first_byte = connect(addr);
                (&first_byte).write_all(b"G").unwrap();
                let silent = connect(addr);
                for stream in [refused.into_stream(), first_byte, silent] {
                    assert!(ends(stream), "{addr} still waits for a head");
                }
            });
        }
    });
}

/// Sends a body that the server refuses, until the server stops reading. Returns the bytes that
/// were sent.
fn send_unwanted(addr: SocketAddr, framing: &str, piece: &[u8], most: usize) -> usize {
    let mut stream = connect(addr);
    write!(
        stream,
        "PUT /b/pk?sort_key=sk HTTP/1.1\r\nhost: x\r\n{framing}\r\n\r\n"
    )
    .unwrap();
    let mut sent = 0;
    while sent < most && stream.write_all(piece).is_ok() {
        sent += piece.len();
    }
    sent
}

#[test]
fn a_body_that_nobody_reads_is_cut_off_whether_or_not_it_says_how_long_it_is() {
    const MOST: usize = 256 << 20;
    let node = shared_node();
    let chunk = [
        b"100000\r\n".to_vec(),
        vec![b'x'; 1 << 20],
        b"\r\n".to_vec(),
    ]
    .concat();
    for addr in [node.addr, node.admin_addr()] {
        for (framing, piece) in [
            ("transfer-encoding: chunked", &chunk[..]),
            ("content-length: 99999999999", &chunk[..]),
        ] {
            let sent = send_unwanted(addr, framing, piece, MOST);
            assert!(sent < 64 << 20, "{addr} took {sent} bytes with {framing}");
        }
    }
}

#[test]
fn a_body_that_nobody_reads_is_cut_off_however_slowly_it_comes() {
    let node = shared_node();
    for addr in [node.addr, node.admin_addr()] {
        let stream = connect(addr);
        let trickle = stream.try_clone().unwrap();
        (&stream)
            .write_all(
                b"PUT /b/pk?sort_key=sk HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n",
            )
            .unwrap();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                // A hundredth of the minimum rate for an accepted body.
                let pieces = HEAD_TIMEOUT.as_millis() / 10;
                for _ in (0..pieces).take_while(|_| (&trickle).write_all(b"5\r\nhello\r\n").is_ok())
                {
                    std::thread::sleep(Duration::from_millis(10));
                }
            });
            assert!(ends(stream), "{addr} still takes it");
        });
    }
}

#[test]
fn idle_connections_and_unfinished_heads_are_shed_before_waiting_requests() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_CONNECTIONS_MAX", "60")]);
    let client = node.client();
    let seen = client.write("pk", "sk", None, "seen");
    let mut polls: Vec<Connection> = (0..20)
        .map(|_| {
            let mut poll = Connection::open(node.addr).unwrap();
            let request =
                client
                    .credentials
                    .sign(client.poll_request("pk", "sk", &seen.token, "600"));
            poll.send(&request.to_bytes()).unwrap();
            poll
        })
        .collect();
    wait_for_pollers(&node, 20);

    let mut crowd = Vec::new();
    for i in 0..300 {
        let mut stream = connect(node.addr);
        match i % 3 {
            0 => {}
            1 => stream.write_all(b"GET / HTTP/1.1\r\nho").unwrap(),
            _ => {
                let mut connection = Connection::of(stream);
                let unsigned = Request::new("GET", "/b/pk", "sort_key=sk").with("host", "x");
                connection.call(&unsigned).unwrap().expect(403);
                stream = connection.into_stream();
            }
        }
        crowd.push(stream);
        if i % 50 == 0 {
            // A new connection is served at once, however many came before it.
            node.client()
                .once()
                .put("crowded", &i.to_string(), None, "x")
                .expect(204);
        }
    }
    client
        .put("pk", "sk", Some(&seen.token), "news")
        .expect(204);
    for poll in &mut polls {
        assert_eq!(poll.receive().unwrap().expect(200).text(), "[\"bmV3cw==\"]");
    }
}

#[test]
fn the_limit_of_open_files_is_raised_to_the_hard_limit() {
    let node = Node::dev_with_limit("-Sn 256");
    let client = node.client();
    let pk = unique("many");
    client.put(&pk, "sk", None, "x").expect(204);
    let get = client
        .credentials
        .sign(client.request("GET", Some(&pk), &[("sort_key", "sk")]));
    let open = |_| {
        let mut connection = Connection::open(node.addr).unwrap();
        connection.call(&get).unwrap().expect(200);
        connection
    };
    let mut connections: Vec<_> = (0..300).map(open).collect();
    // No connection was shed for another.
    for connection in &mut connections {
        connection.call(&get).unwrap().expect(200);
    }
}

/// Regression: the node kept reading from a client that pipelined requests and read no response, so
/// responses piled up.
#[test]
fn a_client_that_reads_no_responses_is_paused_and_resumes_where_it_stopped() {
    let node = shared_node();
    let request = Request::new("GET", &format!("/{}", "b".repeat(4_000)), "")
        .with("host", "x")
        .to_bytes();
    let mut connection = Connection::open_narrow(node.addr).unwrap();
    connection.set_timeout(Duration::from_secs(2)).unwrap();
    // More than the kernel buffers in both directions.
    const REQUESTS_MAX: usize = 20_000;
    let taken = (0..REQUESTS_MAX)
        .take_while(|_| connection.send(&request).is_ok())
        .count();
    assert!(
        taken < REQUESTS_MAX,
        "{taken} requests were read, and no answer was taken"
    );
    connection.set_timeout(HEAD_TIMEOUT).unwrap();
    for _ in 0..taken {
        // An unsigned request: the answer names the long path.
        connection.receive().unwrap().expect(403);
    }
}

/// Regression: each of these connections cost up to 2.5 MB, because every buffered request was
/// parsed and queued.
#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn requests_behind_one_that_waits_are_kept_as_they_came() {
    const CONNECTIONS: u32 = 200;
    let node = Node::dev();
    let client = node.client();
    let seen = client.write("pk", "sk", None, "seen");
    let poll = client
        .credentials
        .sign(client.poll_request("pk", "sk", &seen.token, "600"))
        .to_bytes();
    // The shortest requests, more than are read ahead.
    let pipelined = [poll, b"GET / HTTP/1.1\r\nhost:x\r\n\r\n".repeat(3_000)].concat();
    let open = || {
        let stream = connect(node.addr);
        stream.set_nonblocking(true).unwrap();
        // Bytes that the kernel does not accept at once are not sent.
        let _ = (&stream).write(&pipelined).unwrap();
        stream
    };
    let mut connections: Vec<TcpStream> = (0..20).map(|_| open()).collect();
    wait_for_pollers(&node, 20);
    let before = anonymous_kib(node.pid());
    connections.extend((0..CONNECTIONS).map(|_| open()));
    wait_for_pollers(&node, 20 + CONNECTIONS);
    let each = anonymous_kib(node.pid()).saturating_sub(before) / u64::from(CONNECTIONS);
    println!("{each} KiB for each connection");
    assert!(each < 200, "{each} KiB for each connection");

    // The queued requests are served in the end. Checking one connection is enough.
    let stream = connections.pop().unwrap();
    drop(connections);
    client
        .put("pk", "sk", Some(&seen.token), "news")
        .expect(204);
    stream.set_nonblocking(false).unwrap();
    let mut connection = Connection::of(stream);
    connection.receive().unwrap().expect(200);
    for _ in 0..1_000 {
        connection.receive().unwrap().expect(403);
    }
}

#[test]
fn a_head_may_have_32_kib_and_not_a_byte_more_on_either_port() {
    let node = shared_node();
    let head = |bytes: usize| {
        let start = "GET /v2/ListKeys HTTP/1.1\r\nhost: x\r\nx-pad: ";
        format!("{start}{}\r\n\r\n", "p".repeat(bytes - start.len() - 4))
    };
    for addr in [node.addr, node.admin_addr()] {
        for too_long in [(32 << 10) + 1, 1 << 20] {
            let mut connection = Connection::of(connect(addr));
            for (bytes, status) in [(32 << 10, 403), (32 << 10, 403), (too_long, 431)] {
                // The node discards the rest of a refused head only for a second, and then closes.
                let sent = connection.send(head(bytes).as_bytes());
                assert!(sent.is_ok() || status == 431, "{sent:?}");
                assert_eq!(
                    connection.receive().unwrap().status,
                    status,
                    "{bytes} bytes"
                );
            }
            assert!(ends(connection.into_stream()));
        }
    }
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn polls_after_long_heads_and_bodies_hold_no_more_than_documented() {
    const POLLS: u64 = 200;
    let node = Node::dev();
    let client = node.client();
    let marker = client
        .poll_range("pk", &serde_json::json!({}))
        .expect(200)
        .json()["seenMarker"]
        .take();
    let body = serde_json::json!({ "seenMarker": marker }).to_string() + &" ".repeat(300_000);
    let request = client
        .request("POST", Some("pk"), &[("poll_range", "")])
        .with_body(body);
    let poll = |count| {
        let connection = client.begin(request.clone().with("x-pad", &"p".repeat(30_000)));
        wait_for_pollers(&node, count);
        connection
    };
    let _warm: Vec<_> = (1..=20).map(poll).collect();
    let before = anonymous_kib(node.pid());
    let _polls: Vec<_> = (21..=20 + POLLS as u32).map(poll).collect();
    let each = anonymous_kib(node.pid()).saturating_sub(before) / POLLS;
    assert!(each <= 100 + 12, "{each} KiB for the buffers and the poll");
}
