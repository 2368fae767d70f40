//! Backups to a real S3 server. The tests are skipped unless the program `garage` is on the path.

use super::repository::{Repository, fill, items};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;
use troupe_harness::{
    Cluster, Credentials, Home, KEY, Process, RPC_SECRET, free_address, run, unconfigured, wait_until,
};

struct S3Server {
    process: Process,
    addr: SocketAddr,
    home: Home,
}

impl S3Server {
    fn start() -> Option<(S3Server, Repository)> {
        if Command::new("garage").arg("--version").output().is_err() {
            println!("skipped: the program `garage` is not installed");
            return None;
        }
        let (home, addr, rpc, key) = (Home::new(), free_address(), free_address(), Credentials::of(KEY));
        let config = format!(
            "metadata_dir = '{0}/meta'\ndata_dir = '{0}/data'\nreplication_factor = 1\nrpc_bind_addr = '{rpc}'\n\
             rpc_public_addr = '{rpc}'\nrpc_secret = '{RPC_SECRET}'\n[s3_api]\ns3_region = 'garage'\napi_bind_addr = '{addr}'\n",
            home.path().display()
        );
        home.write("garage.toml", &config);
        let server = S3Server { process: home.start(garage(&home, "server")), addr, home };
        server.run("status");
        server.run(&format!("layout assign -z a -c 1G {}", &server.run("node id -q")[..16]));
        server.run("layout apply --version 1");
        server.run("bucket create backups");
        server.run(&format!("key import --yes {} {}", key.key_id, key.secret));
        server.run(&format!("bucket allow backups --read --write --key {}", key.key_id));
        let environment = [
            ("AWS_ENDPOINT_URL", format!("http://{addr}")),
            ("AWS_REGION", key.region),
            ("AWS_ACCESS_KEY_ID", key.key_id),
            ("AWS_SECRET_ACCESS_KEY", key.secret),
            ("NO_PROXY", "*,127.0.0.0/8".to_owned()),
        ];
        Some((
            server,
            Repository {
                home: Home::new(),
                location: "s3://backups/a/prefix".to_owned(),
                environment: environment.into(),
            },
        ))
    }

    fn run(&self, line: &str) -> String {
        wait_until(line, || match run(garage(&self.home, line)) {
            ran if ran.is_success() => Ok(ran.text()),
            ran => Err(format!("{ran:?}")),
        })
    }
}

fn garage(home: &Home, line: &str) -> Command {
    let mut command = unconfigured("garage".as_ref());
    command.arg("-c").arg(home.path().join("garage.toml")).args(line.split(' '));
    command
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
fn a_store_that_is_wrongly_credentialed_full_or_unreachable_fails_a_backup_and_harms_no_earlier_one() {
    let Some((mut server, mut repository)) = S3Server::start() else { return };
    let cluster = Cluster::start(1);
    let (client, cli) = (cluster.client(0), &cluster.members[0].cli);
    for _ in 0..2 {
        fill(&client, "p", 10, 20, 2000);
        repository.run(cli, "create");
    }
    let stored = items(&client);
    fill(&client, "later", 10, 20, 2000);

    let secret = repository.environment.insert("AWS_SECRET_ACCESS_KEY", "wrong".to_owned()).unwrap();
    repository.refuses(cli, "create", "AWS_SECRET_ACCESS_KEY");
    repository.environment.insert("AWS_SECRET_ACCESS_KEY", secret);
    server.run("bucket set-quotas backups --max-size 1KiB");
    repository.refuses(cli, "create", "quota");
    assert_eq!(repository.run(cli, "prune --keep 1ms")["deletedBackups"], 1);
    repository.run(cli, "verify");
    assert!(repository.restored(&cluster, 0, "") == stored);
    server.process.kill();
    repository.refuses(cli, "create", "AWS_ENDPOINT_URL");
}

#[test]
fn a_node_ships_over_a_slow_link_beside_a_prune_and_serves_and_stops_while_the_store_hangs() {
    let Some((server, mut repository)) = S3Server::start() else { return };
    let slow = format!("http://{}", slow_link(server.addr));
    let direct = repository.environment.insert("AWS_ENDPOINT_URL", slow).unwrap();
    let mut cluster = Cluster::start_under(1, "", &repository.settings());
    repository.environment.insert("AWS_ENDPOINT_URL", direct);
    let (client, cli) = (cluster.client(0), cluster.members[0].cli.clone());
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
