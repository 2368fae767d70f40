//! One running node: `troupe dev`, or `troupe server` with a configuration file.

use crate::home::find;
use crate::topology::is_spread;
use crate::{
    Admin, Cli, Client, Config, Connection, Credentials, Home, Member, Process, Request,
    unprivileged,
};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

/// The bucket of a server or a cluster.
pub const BUCKET: &str = "data";

/// The key of a server, as `ID:SECRET`.
pub const KEY: &str =
    "GK31c2f218a2e44f485b94239e:b892c0665f0ada8a4755dae98baa3b133590e11dae3bcc1f9d769d67f16c3835";

/// The arguments of a server that forms a cluster of one, and creates [`BUCKET`] and [`KEY`].
pub const PROVISIONED: &[&str] = &[
    "--single-node",
    "--default-bucket",
    BUCKET,
    "--default-key",
    KEY,
];

const ANY_PORT: &str = "127.0.0.1:0";

/// A running node, with its address and credentials.
#[derive(Debug)]
pub struct Node {
    process: Process,
    pub home: Home,
    pub cli: Cli,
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
        let mut command = dev_command(unprivileged(&home.binary), &home, ANY_PORT);
        command.envs(environment.iter().copied());
        Node::dev_as(home, command)
    }

    /// `troupe dev` in an empty directory, under a limit that the shell's `ulimit` sets.
    pub fn dev_with_limit(limit: &str) -> Node {
        Node::dev_under(Home::new(), &format!("ulimit {limit}"))
    }

    /// `troupe dev` in an existing directory, after a command of the shell.
    pub fn dev_under(home: Home, first: &str) -> Node {
        let mut shell = unprivileged("sh".as_ref());
        let script = format!("{first}; exec \"$0\" \"$@\"");
        shell.args(["-c", &script]).arg(&home.binary);
        let command = dev_command(shell, &home, ANY_PORT);
        Node::dev_as(home, command)
    }

    fn dev_as(home: Home, mut command: Command) -> Node {
        command.stdout(Stdio::piped());
        let mut process = home.start(command);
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
            cli: home.cli("node/troupe.toml"),
            process,
            home,
            exports,
        }
    }

    /// The bare process of [`Node::dev_in`], not waited for.
    pub fn dev_process(home: &Home) -> Process {
        let mut command = dev_command(unprivileged(&home.binary), home, ANY_PORT);
        command.stdout(Stdio::null());
        home.start(command)
    }

    /// Runs `troupe server` with these arguments, and waits until it responds. The node's clients
    /// use [`BUCKET`] and [`KEY`], which exist if the test or [`PROVISIONED`] creates them.
    pub fn server(home: Home, config: &Config, arguments: &[&str]) -> Node {
        let mut node = Node::server_unawaited(home, config, arguments, &[]);
        node.wait_until_it_responds();
        node
    }

    /// Like [`Node::server`], with environment variables, and without waiting for the node.
    pub fn server_unawaited(
        home: Home,
        config: &Config,
        arguments: &[&str],
        environment: &[(String, String)],
    ) -> Node {
        let cli = home.configure(config);
        let mut command = cli.command(&["server"]);
        command
            .args(arguments)
            .envs(environment.iter().cloned())
            .stdout(Stdio::null());
        let process = home.start(command);
        let credentials = Credentials::of(KEY);
        let bucket = BUCKET.to_owned();
        Node {
            process,
            home,
            cli,
            addr: config.k2v,
            credentials,
            bucket,
            exports: BTreeMap::new(),
        }
    }

    /// Connecting is not enough: a bound socket accepts connections before the server reads.
    pub fn wait_until_it_responds(&mut self) {
        let question = Request::new("GET", "/", "").with("host", &self.addr.to_string());
        let call = || Connection::open(self.addr)?.call(&question);
        self.process.wait_for(|| call().is_ok());
    }

    /// This node, and the running others of a cluster that lent it.
    pub fn cluster_nodes(&self) -> impl Iterator<Item = &Node> {
        let others = self
            .home
            .others
            .iter()
            .flat_map(|others| &others.cluster.members);
        std::iter::once(self).chain(others.filter_map(Member::node))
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
        let socket = |node: &Node| {
            find(node.home.path(), "admin.sock").expect("a running node has an admin socket")
        };
        // If the next request may go to any node, a change must have reached all of them.
        let others = self
            .cluster_nodes()
            .skip(1)
            .filter(|_| is_spread(self.addr));
        Admin::at(socket(self)).with_others(others.map(socket).collect())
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

    /// Sends the signal of this name, such as `STOP`.
    pub fn signal(&self, name: &str) {
        self.process.signal(name);
    }

    /// Asks the node to stop, waits until it has, and returns its directory.
    #[track_caller]
    pub fn stop(mut self) -> Home {
        self.process.stop();
        self.home
    }

    /// Sends `SIGKILL` and returns the node's directory.
    pub fn kill(mut self) -> Home {
        self.process.kill();
        self.home
    }
}

/// Adds the arguments of `troupe dev` in this directory, with K2V at `k2v_addr` and free ports for
/// the rest.
pub fn dev_command(mut command: Command, home: &Home, k2v_addr: &str) -> Command {
    command.args(["dev", "--dir"]).arg(home.path().join("node"));
    command.args([
        "--k2v-addr",
        k2v_addr,
        "--admin-addr",
        ANY_PORT,
        "--rpc-addr",
        ANY_PORT,
    ]);
    command
}

/// Reads the lines that `dev` prints, until all of them are there.
fn read_exports(process: &mut Process) -> BTreeMap<String, String> {
    const NAMES: [&str; 5] = [
        "K2V_ENDPOINT",
        "AWS_REGION",
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "K2V_BUCKET",
    ];
    let mut lines =
        BufReader::new(process.child.stdout.take().expect("its output is piped")).lines();
    let mut exports = BTreeMap::new();
    while !NAMES.iter().all(|name| exports.contains_key(*name)) {
        let Some(Ok(line)) = lines.next() else {
            panic!(
                "`dev` exited before it printed its variables:\n{}",
                process.log()
            );
        };
        if let Some(endpoint) = line.strip_prefix("# Admin API: ") {
            let endpoint = endpoint.split(' ').next().unwrap_or_default();
            exports.insert("ADMIN_ENDPOINT".to_owned(), endpoint.to_owned());
        }
        if let Some((name, value)) = line
            .strip_prefix("export ")
            .and_then(|pair| pair.split_once('='))
        {
            exports.insert(name.to_owned(), value.trim_matches(['"', '\'']).to_owned());
        }
    }
    // Drain the rest of the output, or the process would block.
    std::thread::spawn(move || lines.for_each(drop));
    exports
}

/// The socket address of `http://host:port`.
pub fn address_of(endpoint: &str) -> SocketAddr {
    let host_and_port = endpoint
        .strip_prefix("http://")
        .expect("an http endpoint")
        .trim_end_matches('/');
    host_and_port.parse().expect("an address and a port")
}
