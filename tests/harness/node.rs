//! Real processes. No process outlives its test, however the test ends.

use crate::home::find;
use crate::topology::is_spread;
use crate::{Admin, Client, Connection, Credentials, Home, Request};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The timeout of every wait in this file.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The program under test: the one that `TROUPE_TEST_PROGRAM` names, or the one that cargo built for this test.
pub fn program() -> PathBuf {
    let named = ["TROUPE_TEST_PROGRAM", "CARGO_BIN_EXE_troupe"].into_iter().find_map(std::env::var_os);
    named.expect("run the test with cargo, or set TROUPE_TEST_PROGRAM").into()
}

/// A command that runs the program under test, without the environment variables that would configure it.
pub fn troupe() -> Command {
    let mut command = Command::new(program());
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if ["TROUPE_", "GARAGE_", "AWS_", "K2V_", "RUST_"].iter().any(|prefix| name.starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// A process that is killed, by its id, when it is dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    pub fn start(mut command: Command, log: &Path) -> Process {
        let file = File::options().create(true).append(true).open(log).expect("the log is writable");
        let child = command.stdin(Stdio::null()).stderr(file).spawn().expect("the program under test starts");
        Process { child, log: log.to_owned() }
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// `kill -9`, and waits until the process is gone.
    pub fn kill(&mut self) {
        // It may be gone already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends `SIGTERM`.
    pub fn terminate(&self) {
        let script = format!("kill -TERM {}", self.id());
        assert!(Command::new("sh").args(["-c", &script]).status().expect("there is a shell").success());
    }

    /// Waits for the process to exit, which it must be about to do.
    pub fn wait(&mut self) -> ExitStatus {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(status) = self.has_ended() {
                return status;
            }
            assert!(Instant::now() < deadline, "it does not end:\n{}", self.log());
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    pub fn has_ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the process can be asked")
    }

    /// The log of this process and of earlier ones in the same home.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A running node, with its address and credentials.
#[derive(Debug)]
pub struct Node {
    process: Process,
    pub home: Home,
    pub addr: SocketAddr,
    pub credentials: Credentials,
    pub bucket: String,
    /// The variables that `dev` printed.
    pub exports: BTreeMap<String, String>,
}

impl Node {
    /// `troupe dev` in an empty directory, on free ports.
    pub fn dev() -> Node {
        Node::dev_in(Home::new(), &[])
    }

    /// `troupe dev` in an existing directory, under these environment variables.
    pub fn dev_in(home: Home, environment: &[(&str, &str)]) -> Node {
        let mut command = dev_command(troupe(), &home);
        command.envs(environment.iter().copied());
        Node::dev_as(home, command)
    }

    /// `troupe dev` in an empty directory, under a limit that the shell's `ulimit` sets.
    pub fn dev_with_limit(limit: &str) -> Node {
        Node::dev_under(Home::new(), &format!("ulimit {limit}"))
    }

    /// `troupe dev` in an existing directory, after a command of the shell.
    pub fn dev_under(home: Home, first: &str) -> Node {
        let mut shell = Command::new("sh");
        let script = format!("{first}; exec \"$0\" \"$@\"");
        shell.args(["-c", &script]).arg(program());
        let command = dev_command(shell, &home);
        Node::dev_as(home, command)
    }

    fn dev_as(home: Home, mut command: Command) -> Node {
        command.stdout(Stdio::piped());
        let mut process = Process::start(command, &home.path().join("stderr.log"));
        let exports = read_exports(&mut process);
        let export = |name: &str| exports[name].clone();
        Node {
            addr: address_of(&exports["K2V_ENDPOINT"]),
            credentials: Credentials {
                key_id: export("AWS_ACCESS_KEY_ID"),
                secret: export("AWS_SECRET_ACCESS_KEY"),
                region: export("AWS_REGION"),
            },
            bucket: export("K2V_BUCKET"),
            process,
            home,
            exports,
        }
    }

    /// The bare process of [`Node::dev_in`], not waited for.
    pub fn dev_process(home: &Home) -> Process {
        let mut command = dev_command(troupe(), home);
        command.stdout(Stdio::null());
        Process::start(command, &home.path().join("stderr.log"))
    }

    /// Runs `troupe -c FILE server` with this configuration and these arguments, and waits until it responds at `addr`.
    /// The test supplies the bucket and the key.
    pub fn server(
        home: Home,
        config: &str,
        addr: SocketAddr,
        arguments: &[&str],
        credentials: Credentials,
        bucket: &str,
    ) -> Node {
        Node::server_under(home, config, addr, arguments, credentials, bucket, &[])
    }

    /// Like [`Node::server`], with environment variables.
    pub fn server_under(
        home: Home,
        config: &str,
        addr: SocketAddr,
        arguments: &[&str],
        credentials: Credentials,
        bucket: &str,
        environment: &[(String, String)],
    ) -> Node {
        let question = Request::new("GET", "/", "").with("host", &addr.to_string());
        let answers = || Connection::open(addr).and_then(|mut connection| connection.call(&question)).is_ok();
        let process = Node::server_process(&home, config, arguments, environment, answers);
        Node { process, home, addr, credentials, bucket: bucket.to_owned(), exports: BTreeMap::new() }
    }

    /// Like [`Node::server_under`], without waiting for the node.
    pub fn server_unawaited(
        home: Home,
        config: &str,
        addr: SocketAddr,
        credentials: Credentials,
        bucket: &str,
        environment: &[(String, String)],
    ) -> Node {
        let process = Node::server_process(&home, config, &[], environment, || true);
        Node { process, home, addr, credentials, bucket: bucket.to_owned(), exports: BTreeMap::new() }
    }

    /// Starts the bare process of [`Node::server`], and waits until `answers` returns true.
    pub fn server_process(
        home: &Home,
        config: &str,
        arguments: &[&str],
        environment: &[(String, String)],
        answers: impl Fn() -> bool,
    ) -> Process {
        let file = home.write("troupe.toml", config);
        let mut command = troupe();
        command.arg("-c").arg(file).arg("server").args(arguments).stdout(Stdio::null());
        command.envs(environment.iter().map(|(name, value)| (name, value)));
        let mut process = Process::start(command, &home.path().join("stderr.log"));
        wait_until(&mut process, answers);
        process
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// The port of the admin API of a `dev` node.
    pub fn admin_addr(&self) -> SocketAddr {
        address_of(&self.exports["ADMIN_ENDPOINT"])
    }

    /// A client with its own connection, the node's key and the node's bucket.
    pub fn client(&self) -> Client {
        Client::new(self.addr, self.credentials.clone(), &self.bucket)
    }

    pub fn admin(&self) -> Admin {
        let socket =
            |home: &Home| find(home.path(), "admin.sock").expect("a running node has an admin socket");
        let admin = Admin::at(socket(&self.home));
        let others = self.home.others.iter().flat_map(|others| &others.cluster.members);
        // If the next request may go to any node, a change must have reached all of them.
        if is_spread(self.addr) {
            admin.with_others(others.filter_map(|m| m.node()).map(|n| socket(&n.home)).collect())
        } else {
            admin
        }
    }

    pub fn log(&self) -> String {
        self.process.log()
    }

    pub fn is_running(&mut self) -> bool {
        self.process.has_ended().is_none()
    }

    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Sends `SIGKILL` and returns the node's directory.
    pub fn kill(mut self) -> Home {
        self.process.kill();
        self.home
    }
}

fn dev_command(mut command: Command, home: &Home) -> Command {
    command.args(["dev", "--dir"]).arg(home.path().join("node"));
    for flag in ["--k2v-addr", "--admin-addr", "--rpc-addr"] {
        command.args([flag, "127.0.0.1:0"]);
    }
    command
}

/// Reads the lines that `dev` prints, until all of them are there.
fn read_exports(process: &mut Process) -> BTreeMap<String, String> {
    const NAMES: [&str; 5] =
        ["K2V_ENDPOINT", "AWS_REGION", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "K2V_BUCKET"];
    let mut lines = BufReader::new(process.child.stdout.take().expect("its output is piped")).lines();
    let mut exports = BTreeMap::new();
    while !NAMES.iter().all(|name| exports.contains_key(*name)) {
        let Some(Ok(line)) = lines.next() else {
            panic!("`dev` exited before it printed its variables:\n{}", process.log());
        };
        if let Some(endpoint) = line.strip_prefix("# Admin API: ") {
            let endpoint = endpoint.split(' ').next().unwrap_or_default();
            exports.insert("ADMIN_ENDPOINT".to_owned(), endpoint.to_owned());
        }
        if let Some((name, value)) = line.strip_prefix("export ").and_then(|pair| pair.split_once('=')) {
            exports.insert(name.to_owned(), value.trim_matches(['"', '\'']).to_owned());
        }
    }
    // Drain the rest of the output, or the process would block.
    std::thread::spawn(move || lines.for_each(drop));
    exports
}

/// Waits until the server responds. Connecting is not enough: a bound socket accepts connections before the server
/// reads.
fn wait_until(process: &mut Process, answers: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !answers() {
        if let Some(status) = process.has_ended() {
            panic!("the server ended with {status}:\n{}", process.log());
        }
        assert!(Instant::now() < deadline, "the server does not respond:\n{}", process.log());
        // Polling is the only way to see that a socket was bound.
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Runs a command to its end and returns its output. A command that times out is killed, and fails the test.
pub fn run(mut command: Command) -> Output {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program under test starts");
    let mut pipes = (child.stdout.take().expect("it is piped"), child.stderr.take().expect("it is piped"));
    let reader = std::thread::spawn(move || {
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        // Commands print little: neither pipe fills up while the other is read.
        pipes
            .0
            .read_to_end(&mut stdout)
            .and_then(|_| pipes.1.read_to_end(&mut stderr))
            .expect("pipes can be read");
        (stdout, stderr)
    });
    let deadline = Instant::now() + TIMEOUT;
    let status = loop {
        if let Some(status) = child.try_wait().expect("the process can be asked") {
            break status;
        }
        if Instant::now() > deadline {
            child.kill().and_then(|()| child.wait()).expect("the process can be killed");
            let (stdout, stderr) = reader.join().expect("the pipes were read");
            panic!(
                "it does not end: {}{}",
                String::from_utf8_lossy(&stdout),
                String::from_utf8_lossy(&stderr)
            );
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    let (stdout, stderr) = reader.join().expect("the pipes were read");
    Output { status, stdout, stderr }
}

/// The socket address of `http://host:port`.
pub fn address_of(endpoint: &str) -> SocketAddr {
    let host_and_port = endpoint.strip_prefix("http://").expect("an http endpoint").trim_end_matches('/');
    host_and_port.parse().expect("an address and a port")
}

/// An unused address, below the ports that the kernel gives to outgoing connections.
pub fn free_address() -> SocketAddr {
    static NEXT: Mutex<u16> = Mutex::new(0);
    let mut next = NEXT.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    // Far from the ports of a process with the next id: one test starts this program again.
    let first = 12_000 + u16::try_from(std::process::id().wrapping_mul(401) % 15_000).expect("below 15,000");
    loop {
        let addr = SocketAddr::from(([127, 0, 0, 1], first + *next));
        *next += 1;
        if TcpListener::bind(addr).is_ok() {
            return addr;
        }
    }
}
