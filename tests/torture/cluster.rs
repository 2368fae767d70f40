//! A cluster of real processes, each in its own network namespace, and the test's record of the
//! cluster's state.

use crate::caller::Violations;
use crate::service::Service;
use crate::standing::StandingCondition;
use crate::volatile::VolatileDisks;
use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use troupe_harness::network::{self, Network, PREFIX};
use troupe_harness::tls::Signed;
use troupe_harness::{
    Admin, BUCKET, Cli, Config, Connection, Credentials, Process, RPC_SECRET, Request, Response,
    binary, faketime, unconfigured,
};

pub(crate) const K2V_PORT: u16 = 3904;
/// Speaks TLS, and so HTTP/2.
pub(crate) const ADMIN_PORT: u16 = 3903;
pub(crate) const RPC_PORT: u16 = 3901;
pub(crate) const REPLICAS: usize = 3;

/// What every node is started with, as a deployment has it.
pub(crate) const PROVISIONED_BUCKET: &str = "provisioned";
pub(crate) const PROVISIONED_KEY: &str = "GK0123456789abcdef01234567";

/// The timeout for anything that a cluster does by itself, generous for an unoptimised build on a
/// loaded machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) addr: IpAddr,
    /// Holds `meta`, the log, and copies of `meta`.
    pub(crate) dir: PathBuf,
    pub(crate) process: Option<Process>,
    /// The program of its next start.
    pub(crate) binary: PathBuf,
    /// Whether it holds shards in the newest layout.
    pub(crate) has_role: bool,
    /// Whether it lost its role. The other nodes no longer connect to it.
    pub(crate) is_cut_off: bool,
    /// Faults that keep this node from doing its work, beside not running.
    pub(crate) hindrances: usize,
    /// Whether it lost data and has not recovered yet.
    pub(crate) is_recovering: bool,
    /// Whether a fault has damaged its store.
    pub(crate) was_damaged: bool,
    /// A fault under which the process may end by itself.
    pub(crate) may_end: bool,
    /// Seconds by which its clock is ahead while no fault has set it.
    pub(crate) clock_offset_s: i64,
}

pub(crate) struct TestCluster {
    pub(crate) members: Vec<Member>,
    pub(crate) network: Network,
    pub(crate) volatile_disks: Option<VolatileDisks>,
    pub(crate) credentials: Credentials,
    pub(crate) certificate: Signed,
    pub(crate) service: Arc<Service>,
    pub(crate) violations: Violations,
    pub(crate) allows_damage: bool,
    /// Whether a client may be left without the outcome of a write.
    pub(crate) allows_unknown: bool,
    pub(crate) lost_data: bool,
    /// More lines for each configuration file.
    pub(crate) extra: String,
    pub(crate) fakes_clocks: bool,
    begun: Instant,
    root: PathBuf,
}

/// What a cluster is made of.
pub(crate) struct Plan {
    pub(crate) nodes: usize,
    pub(crate) seed: u64,
    /// Nodes whose folder is a small file system of its own.
    pub(crate) has_small_disks: bool,
    /// Nodes whose folder is on a disk that can lose power.
    pub(crate) has_volatile_disks: bool,
    pub(crate) fakes_clocks: bool,
    pub(crate) standing: StandingCondition,
    pub(crate) extra: String,
}

impl TestCluster {
    /// So many nodes with a role in zones of their own, and one more without a role.
    pub(crate) fn start(
        plan: &Plan,
        service: Arc<Service>,
        violations: &Violations,
    ) -> TestCluster {
        let network = Network::new(plan.nodes + 1, plan.seed, plan.standing.sites());
        let root = std::env::temp_dir().join(format!("{PREFIX}-{}", std::process::id()));
        let member = |at: usize| Member {
            id: String::new(),
            addr: network.address(at, 0).ip(),
            dir: root.join(at.to_string()),
            process: None,
            binary: binary(),
            has_role: at < plan.nodes,
            is_cut_off: false,
            hindrances: 0,
            is_recovering: false,
            was_damaged: false,
            may_end: false,
            clock_offset_s: plan.standing.clock_offset_s(plan.seed, at),
        };
        let mut cluster = TestCluster {
            members: (0..=plan.nodes).map(member).collect(),
            network,
            volatile_disks: None,
            credentials: Credentials::new("", ""),
            certificate: Signed::new(),
            service,
            violations: violations.clone(),
            allows_damage: false,
            allows_unknown: true,
            lost_data: false,
            extra: plan.extra.clone(),
            fakes_clocks: plan.fakes_clocks,
            begun: Instant::now(),
            root,
        };
        cluster
            .members
            .iter()
            .for_each(|member| make_folder(&member.dir, plan.has_small_disks));
        let folders = (0..=plan.nodes).map(|at| cluster.meta(at)).collect();
        cluster.volatile_disks = plan
            .has_volatile_disks
            .then(|| VolatileDisks::new(&cluster.root, folders, 1 << 30));
        if let Some((disks, time)) = cluster
            .volatile_disks
            .as_ref()
            .zip(plan.standing.flush_time())
        {
            disks.slow_down_flushes(time);
        }
        cluster.publish_addresses();
        (0..=plan.nodes).for_each(|at| cluster.set_clock(at, 0));
        (0..=plan.nodes).for_each(|at| cluster.learn_id(at));
        (0..=plan.nodes).for_each(|at| {
            cluster
                .start_node(at)
                .unwrap_or_else(|error| panic!("{error}"))
        });
        cluster
            .wait_until_linked()
            .unwrap_or_else(|error| panic!("{error}"));
        for at in 0..plan.nodes {
            let zone = format!("zone{at}");
            cluster.cli(0).run(&[
                "layout",
                "assign",
                "-z",
                &zone,
                "-c",
                "1G",
                &cluster.members[at].id,
            ]);
        }
        cluster.cli(0).run(&["layout", "apply", "--version", "1"]);
        cluster
            .wait_until_whole()
            .unwrap_or_else(|error| panic!("{error}"));
        cluster.credentials = cluster.make_key();
        cluster
            .wait_until_whole()
            .unwrap_or_else(|error| panic!("{error}"));
        cluster
    }

    /// Creates the bucket, and a key with all permissions on it. Right after the first layout, a
    /// node may not reach a majority of the storage nodes yet. The call is retried then.
    fn make_key(&mut self) -> Credentials {
        let allow = |cluster: &TestCluster, key: &str| {
            let flags = ["--read", "--write", "--owner", "--key", key];
            cluster
                .command(0, &[&["bucket", "allow", BUCKET][..], &flags].concat())
                .map(drop)
        };
        let created = self.wait_until("a bucket can be made", |cluster| {
            cluster.command(0, &["bucket", "create", BUCKET]).map(drop)
        });
        created.unwrap_or_else(|error| panic!("{error}"));
        let key = self.admin(0).create_key("torture", "garage");
        let allowed = self.wait_until("a key can be allowed", |cluster| {
            allow(cluster, &key.key_id)
        });
        allowed.unwrap_or_else(|error| panic!("{error}"));
        key
    }

    /// Prints a line of progress.
    pub(crate) fn say(&self, what: &str) {
        println!("{:8.2} {what}", self.begun.elapsed().as_secs_f64());
    }

    pub(crate) fn addrs(&self) -> Vec<IpAddr> {
        self.members.iter().map(|member| member.addr).collect()
    }

    pub(crate) fn meta(&self, at: usize) -> PathBuf {
        self.members[at].dir.join("meta")
    }

    /// Nodes that have a role.
    pub(crate) fn replicas(&self) -> Vec<usize> {
        (0..self.members.len())
            .filter(|&at| self.members[at].has_role)
            .collect()
    }

    /// Nodes that are part of the cluster, with a role or without.
    pub(crate) fn insiders(&self) -> Vec<usize> {
        (0..self.members.len())
            .filter(|&at| !self.members[at].is_cut_off)
            .collect()
    }

    pub(crate) fn is_running(&self, at: usize) -> bool {
        self.members[at].process.is_some()
    }

    /// Starts a node on what its folder holds, and waits until it answers.
    pub(crate) fn start_node(&mut self, at: usize) -> Result<(), String> {
        if self.is_running(at) {
            return Ok(());
        }
        self.write_config(at);
        let mut command = self.binary(at);
        command.arg("server").stdout(Stdio::null());
        let process = Process::start(command, &self.members[at].dir.join("stderr.log"));
        self.members[at].process = Some(process);
        let addr = self.network.address(at, K2V_PORT);
        let question = Request::new("GET", "/", "").with("host", &addr.to_string());
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let stream = TcpStream::connect_timeout(&addr, Duration::from_secs(1));
            let answer = stream.map(Connection::of).and_then(|mut connection| {
                connection.set_timeout(Duration::from_secs(5))?;
                connection.call(&question)
            });
            if answer.is_ok() {
                self.look();
                return Ok(());
            }
            let process = self.members[at].process.as_mut().expect("it was started");
            if let Some(status) = process.has_ended() {
                let log = self.log_tail(at);
                self.members[at].process = None;
                return Err(format!("node {at} did not start: {status}: {log}"));
            }
            if Instant::now() > deadline {
                return Err(format!("node {at} does not answer: {}", self.log_tail(at)));
            }
            // Polling is the only way to see that a socket was bound.
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self, at: usize) {
        if let Some(mut process) = self.members[at].process.take() {
            process.kill();
        }
        self.look();
    }

    /// Asks nodes to stop, all at once, and waits until they have.
    pub(crate) fn stop(&mut self, nodes: &[usize]) {
        for &at in nodes {
            if let Some(process) = &self.members[at].process {
                process.terminate();
            }
        }
        for &at in nodes {
            if let Some(mut process) = self.members[at].process.take() {
                self.look();
                let status = process.wait();
                if !status.success() {
                    self.violations.add(format!(
                        "node {at} was asked to stop, and ended with {status}"
                    ));
                }
            }
        }
        self.look();
    }

    /// Sets a node's wall clock this far ahead of its usual time. The plan must fake clocks.
    pub(crate) fn set_clock(&self, at: usize, seconds: i64) {
        let member = &self.members[at];
        // A node reads the file at any moment, so it is replaced in one step.
        let next = member.dir.join("next-clock");
        fs::write(&next, format!("{:+}", member.clock_offset_s + seconds))
            .expect("a temporary folder");
        fs::rename(next, member.dir.join("clock")).expect("a temporary folder");
    }

    /// Points the names of the nodes at their current addresses, as dynamic DNS does. The file is
    /// each node's `/etc/hosts`.
    pub(crate) fn publish_addresses(&self) {
        let line = |at| format!("{} node{at}\n", self.network.peer_address(at));
        let hosts: String = (0..self.members.len()).map(line).collect();
        fs::write(self.root.join("hosts"), hosts).expect("a temporary folder");
    }

    pub(crate) fn pid(&self, at: usize) -> Option<u32> {
        self.members[at].process.as_ref().map(Process::id)
    }

    pub(crate) fn signal(&self, at: usize, name: &str) {
        if let Some(pid) = self.pid(at) {
            // The process may have exited by itself, which is checked elsewhere.
            let _ = Command::new("kill")
                .args([&format!("-{name}"), &pid.to_string()])
                .status();
        }
    }

    /// Restarts the nodes that exited by themselves. Each exit is a violation, unless an injected
    /// fault is allowed to end processes.
    pub(crate) fn look_after_processes(&mut self) {
        for at in 0..self.members.len() {
            let ended = self.members[at]
                .process
                .as_mut()
                .and_then(Process::has_ended);
            if let Some(status) = ended {
                self.members[at].process = None;
                self.look();
                self.say(&format!("node {at} ended by itself: {status}"));
                if !self.members[at].may_end {
                    let log = self.log_tail(at);
                    self.violations
                        .add(format!("node {at} ended by itself with {status}: {log}"));
                }
                if let Err(error) = self.start_node(at) {
                    self.say(&error);
                }
            }
        }
    }

    /// Records whether service is expected: it is while two of every three replicas are connected
    /// and working.
    pub(crate) fn look(&self) {
        let replicas = self.replicas();
        let works = |at: usize| {
            let member = &self.members[at];
            member.process.is_some() && member.hindrances == 0 && !member.is_recovering
        };
        let linked = |one: usize, other: usize| {
            works(one) && works(other) && self.network.are_linked(one, other)
        };
        let mut serves = replicas.len() >= REPLICAS;
        for (i, &a) in replicas.iter().enumerate() {
            for (j, &b) in replicas.iter().enumerate().skip(i + 1) {
                for &c in &replicas[j + 1..] {
                    serves &= linked(a, b) || linked(b, c) || linked(a, c);
                }
            }
        }
        self.service.expect(serves, Instant::now());
    }

    pub(crate) fn hinder(&mut self, at: usize) {
        self.members[at].hindrances += 1;
        self.look();
    }

    pub(crate) fn unhinder(&mut self, at: usize) {
        self.members[at].hindrances = self.members[at].hindrances.saturating_sub(1);
        self.look();
    }

    pub(crate) fn admin(&self, at: usize) -> Admin {
        Admin::at(self.meta(at).join("admin.sock"))
    }

    /// Calls the admin API of a node that may be down or hang.
    pub(crate) fn ask(&self, at: usize, path: &str) -> std::io::Result<Response> {
        self.admin(at).try_call(Request::new("GET", path, ""))
    }

    /// Every number among a node's metrics.
    pub(crate) fn gauges(&self, at: usize) -> BTreeMap<String, f64> {
        let Ok(answer) = self.ask(at, "/metrics") else {
            return BTreeMap::new();
        };
        let number = |line: &str| {
            let (name, value) = line.split_once(' ')?;
            Some((
                name.strip_prefix("troupe_")?.to_owned(),
                value.trim().parse().ok()?,
            ))
        };
        answer.text().lines().filter_map(number).collect()
    }

    /// Runs a `troupe` command at a node and returns its output.
    pub(crate) fn command(&self, at: usize, arguments: &[&str]) -> Result<String, String> {
        let ran = self.cli(at).try_run(arguments);
        if ran.is_success() {
            Ok(ran.text())
        } else {
            Err(format!("{arguments:?}: {}", ran.err.trim()))
        }
    }

    pub(crate) fn cli(&self, at: usize) -> Cli {
        Cli::new(self.members[at].dir.join("troupe.toml"))
    }

    /// Everything that a node has logged.
    pub(crate) fn log(&self, at: usize) -> String {
        fs::read_to_string(self.members[at].dir.join("stderr.log")).unwrap_or_default()
    }

    fn log_tail(&self, at: usize) -> String {
        let log = self.log(at);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(6)..].join("\n")
    }

    fn binary(&self, at: usize) -> Command {
        let mut command = unconfigured(Path::new("ip"));
        command.args(["netns", "exec", &self.network.namespace(at)]);
        // `ip` has given the process a mount namespace of its own.
        command
            .args(["sh", "-c", r#"mount --bind "$0" /etc/hosts && exec "$@""#])
            .arg(self.root.join("hosts"));
        command
            .args(["setpriv", "--pdeathsig", "KILL"])
            .args(troupe_harness::NO_CAPABILITIES);
        if self.fakes_clocks {
            let offset = self.members[at].dir.join("clock");
            command.arg("env").arg(format!(
                "LD_PRELOAD={}",
                faketime().expect("it is installed").display()
            ));
            command.arg(format!("FAKETIME_TIMESTAMP_FILE={}", offset.display()));
            command.args(["DONT_FAKE_MONOTONIC=1", "FAKETIME_NO_CACHE=1"]);
        }
        command.arg(&self.members[at].binary);
        command.env("TROUPE_DEFAULT_BUCKET", PROVISIONED_BUCKET);
        command.env(
            "TROUPE_DEFAULT_KEY",
            format!("{PROVISIONED_KEY}:{}", "5".repeat(64)),
        );
        command
            .arg("-c")
            .arg(self.members[at].dir.join("troupe.toml"));
        command
    }

    fn write_config(&self, at: usize) {
        let others = self
            .members
            .iter()
            .enumerate()
            .filter(|(number, _)| *number != at);
        let peers: Vec<String> = others
            .filter(|(_, other)| !other.id.is_empty())
            .map(|(number, other)| format!("{}@node{number}:{RPC_PORT}", other.id))
            .collect();
        let dir = &self.members[at].dir;
        let address = |port| self.network.address(at, port);
        let admin = format!("[admin]\napi_bind_addr = \"{}\"", address(ADMIN_PORT));
        Config::at(address(K2V_PORT), ([0, 0, 0, 0], RPC_PORT).into(), REPLICAS)
            .with(&format!(
                "rpc_public_addr = \"{}:{RPC_PORT}\"",
                self.network.peer_address(at)
            ))
            .with_peers(RPC_SECRET, &peers)
            .with(&self.extra)
            .ending_with(&admin)
            .ending_with(&self.certificate.install(dir))
            .write(dir);
    }

    /// The node's id, made before its first start.
    fn learn_id(&mut self, at: usize) {
        self.write_config(at);
        self.members[at].id = self.cli(at).node_id();
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.members
            .iter_mut()
            .for_each(|member| drop(member.process.take()));
        self.volatile_disks = None;
        network::remove_folder(&self.root);
    }
}

fn make_folder(dir: &Path, is_small: bool) {
    fs::create_dir_all(dir.join("meta")).expect("a temporary folder");
    if is_small {
        let status = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=384m", PREFIX])
            .arg(dir.join("meta"))
            .status();
        assert!(
            status.is_ok_and(|status| status.success()),
            "a small file system can be mounted"
        );
    }
}
