//! Backups to a real S3 server.

use super::continuous::the_shipper;
use super::repository::{AUTH_KEY, IDENTITY, RECIPIENT, Repository, fill, items};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;
use troupe_harness::{Cluster, Credentials, Garage, Home, KEY, wait_for_text};

fn s3_server() -> (Garage, Repository) {
    let server = Garage::start();
    let key = Credentials::of(KEY);
    server.run("bucket create backups");
    server.run(&format!("key import --yes {} {}", key.key_id, key.secret));
    server.run(&format!(
        "bucket allow backups --read --write --key {}",
        key.key_id
    ));
    let environment = [
        ("AWS_ENDPOINT_URL", format!("http://{}", server.s3_addr)),
        ("AWS_REGION", key.region),
        ("AWS_ACCESS_KEY_ID", key.key_id),
        ("AWS_SECRET_ACCESS_KEY", key.secret),
        ("NO_PROXY", "*,127.0.0.0/8".to_owned()),
    ];
    (
        server,
        Repository {
            home: Home::new(),
            location: "s3://backups/a/prefix".to_owned(),
            environment: environment.into(),
        },
    )
}

/// A proxy that delays every piece, and drops every fourth of its at most 1,000 connections.
fn slow_link(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let copy = |mut from: TcpStream, mut to: TcpStream| {
        thread::spawn(move || {
            let mut piece = [0; 16 << 10];
            while let Ok(bytes @ 1..) = from.read(&mut piece) {
                thread::sleep(Duration::from_millis(30));
                let _ = to.write_all(&piece[..bytes]);
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    thread::spawn(move || {
        for (number, client) in listener.incoming().take(1000).flatten().enumerate() {
            if let Some(server) = TcpStream::connect(server).ok().filter(|_| number % 4 != 0) {
                copy(client.try_clone().unwrap(), server.try_clone().unwrap());
                copy(server, client);
            }
        }
    });
    addr
}

#[test]
#[ignore = "needs garage"]
fn a_store_that_is_wrongly_credentialed_full_or_unreachable_fails_a_backup_and_harms_no_earlier_one()
 {
    let (mut server, mut repository) = s3_server();
    let cluster = Cluster::start(1);
    let client = cluster.client(0);
    let cli = &cluster.members[0].cli;
    for _ in 0..2 {
        fill(&client, "p", 10, 20, 2000);
        repository.run(cli, "create");
    }
    let stored = items(&client);
    fill(&client, "later", 10, 20, 2000);

    let endpoint = repository
        .environment
        .insert("AWS_ENDPOINT_URL", "http://u:p@localhost".to_owned())
        .unwrap();
    repository.refuses(cli, "list", "without a user or a password");
    repository.environment.insert("AWS_ENDPOINT_URL", endpoint);
    let secret = repository
        .environment
        .insert("AWS_SECRET_ACCESS_KEY", "wrong".to_owned())
        .unwrap();
    repository.refuses(cli, "create", "AWS_SECRET_ACCESS_KEY");
    repository
        .environment
        .insert("AWS_SECRET_ACCESS_KEY", secret);
    server.run("bucket set-quotas backups --max-size 1KiB");
    repository.refuses(cli, "create", "quota");
    assert_eq!(repository.run(cli, "prune --keep 1ms")["deletedBackups"], 1);
    repository.run(cli, "verify");
    assert!(repository.restored(&cluster, 0, "") == stored);
    server.process.kill();
    repository.refuses(cli, "create", "AWS_ENDPOINT_URL");
}

#[test]
#[ignore = "needs garage"]
fn a_node_ships_over_a_slow_link_beside_a_prune_and_serves_and_stops_while_the_store_hangs() {
    let (server, mut repository) = s3_server();
    let slow = format!("http://{}", slow_link(server.s3_addr));
    let direct = repository
        .environment
        .insert("AWS_ENDPOINT_URL", slow)
        .unwrap();
    let mut cluster = Cluster::start_under(1, "", &repository.settings());
    repository.environment.insert("AWS_ENDPOINT_URL", direct);
    let client = cluster.client(0);
    let cli = cluster.members[0].cli.clone();
    for _ in 0..2 {
        server.process.signal("STOP");
        fill(&client, "p", 10, 20, 2000);
        server.process.signal("CONT");
        repository.wait_until_shipped(&cli);
        repository.run(&cli, "prune --keep 1ms");
    }
    repository.run(&cli, "verify");
    assert!(repository.restored(&cluster, 0, "") == items(&client));
    server.process.signal("STOP");
    fill(&client, "p", 1, 2, 1);
    cluster.stop(0);
}

#[test]
#[ignore = "needs garage"]
fn nodes_that_were_not_given_the_new_key_ship_nothing_more_and_raise_an_alarm() {
    let (_server, repository) = s3_server();
    let cluster = Cluster::start_under(3, "", &repository.settings());
    let shipper = the_shipper(&cluster);
    let cli = &cluster.members[shipper].cli;
    let client = cluster.client(shipper);
    fill(&client, "before", 2, 2, 8);
    let stored = items(&client);

    let auth_key = repository.home.write("auth", AUTH_KEY);
    let key = format!("--recipient {RECIPIENT} --auth-key {}", auth_key.display());
    repository.run(cli, &format!("create {key}"));

    // The nodes that stand by notice it without a write.
    let series = r#"troupe_alarms{alarm="backup_failed",severity="warning"} 1"#;
    for at in (0..3).filter(|at| *at != shipper) {
        wait_for_text(series, || cluster.admin(at).metrics());
    }
    fill(&client, "after", 2, 2, 8);
    wait_for_text(series, || cluster.admin(shipper).metrics());
    let alarms = || cluster.try_command(shipper, &["alarms"]).text();
    wait_for_text("this one would not be", alarms);

    let identity = repository.home.write("identity", IDENTITY);
    let with_key = format!("--identity {}", identity.display());
    assert_eq!(repository.restored(&cluster, shipper, &with_key), stored);
}

/// A proxy that answers the deletion of several objects as Google's store does.
fn without_bulk_deletion(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    let serve = move |mut client: TcpStream| {
        let mut server = TcpStream::connect(server)?;
        let mut answers = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || std::io::copy(&mut answers.0, &mut answers.1));
        let mut piece = [0; 16 << 10];
        while let bytes @ 1.. = client.read(&mut piece)? {
            if piece.starts_with(b"POST ") {
                client.write_all(
                    b"HTTP/1.1 400 NotImplemented\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
                )?;
                break;
            }
            server.write_all(&piece[..bytes])?;
        }
        server.shutdown(Shutdown::Both)
    };
    thread::spawn(move || {
        listener
            .incoming()
            .take(1000)
            .flatten()
            .for_each(|client| _ = thread::spawn(move || serve(client)));
    });
    addr
}

#[test]
#[ignore = "needs garage"]
fn a_store_without_bulk_deletion_is_pruned() {
    let (server, mut repository) = s3_server();
    repository.environment.insert(
        "AWS_ENDPOINT_URL",
        format!("http://{}", without_bulk_deletion(server.s3_addr)),
    );
    let cluster = Cluster::start(1);
    let cli = &cluster.members[0].cli;
    for _ in 0..2 {
        fill(&cluster.client(0), "p", 2, 2, 8);
        repository.run(cli, "create");
    }
    assert_eq!(repository.run(cli, "prune --keep 1ms")["deletedBackups"], 1);
    assert_eq!(repository.run(cli, "verify")["backups"], 1);
}
