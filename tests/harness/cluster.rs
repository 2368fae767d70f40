//! Several nodes that form one store.

use crate::home::find;
use crate::node::{free_address, run, troupe};
use crate::permit::ClusterPermit;
use crate::{Admin, Client, Credentials, Home, Node, Response};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Output;
use std::time::{Duration, Instant};

pub const BUCKET: &str = "data";

/// The timeout for anything that a cluster does by itself. A correct cluster needs far less.
pub const TIMEOUT: Duration = Duration::from_secs(60);

pub const RPC_SECRET: &str = "6c1f0e0b3c2d4a5968778695a4b3c2d1e0f00112233445566778899aabbccdde";

/// One member: a running node, or the folder and addresses to restart it with.
#[derive(Debug)]
pub struct Member {
    pub id: String,
    pub k2v_addr: SocketAddr,
    pub rpc_addr: SocketAddr,
    admin_addr: SocketAddr,
    node: Option<Node>,
    home: Option<Home>,
}

/// A cluster whose nodes are all in the layout, with one bucket and one key that may do everything.
#[derive(Debug)]
pub struct Cluster {
    pub members: Vec<Member>,
    pub credentials: Credentials,
    replication_factor: usize,
    extra: String,
    environment: Vec<(String, String)>,
    /// Released after the nodes have ended.
    permit: Option<ClusterPermit>,
}

impl Cluster {
    /// Starts `nodes` nodes, each in its own zone, with three replicas of every shard, or as many as nodes.
    pub fn start(nodes: usize) -> Cluster {
        Cluster::start_with(nodes, "")
    }

    /// Like [`Cluster::start`], with more lines at the end of each configuration file.
    pub fn start_with(nodes: usize, extra: &str) -> Cluster {
        Cluster::start_under(nodes, extra, &[])
    }

    /// Like [`Cluster::start_with`], with environment variables for each process.
    pub fn start_under(nodes: usize, extra: &str, environment: &[(&str, &str)]) -> Cluster {
        let permit = ClusterPermit::take();
        let mut cluster = Cluster::start_at_once(nodes, extra, environment);
        cluster.permit = Some(permit);
        cluster
    }

    /// Like [`Cluster::start_under`], without a [`ClusterPermit`]. For tests with several clusters, which could
    /// deadlock on a second permit.
    pub(crate) fn start_at_once(nodes: usize, extra: &str, environment: &[(&str, &str)]) -> Cluster {
        let unknown =
            Credentials { key_id: String::new(), secret: String::new(), region: "garage".to_owned() };
        let mut cluster = Cluster {
            members: (0..nodes).map(|_| Member::new()).collect(),
            credentials: unknown,
            replication_factor: nodes.min(3),
            extra: extra.to_owned(),
            environment: owned(environment),
            permit: None,
        };
        cluster.members.iter_mut().for_each(Member::learn_id);
        (0..nodes).for_each(|at| cluster.start_node(at));
        cluster.wait_until_all_are_linked();
        let assigned: Vec<usize> = (0..nodes).collect();
        cluster.assign(&assigned);
        let admin = cluster.admin(0);
        let bucket = admin.create_bucket(BUCKET);
        cluster.credentials = admin.create_key("tests", "garage");
        admin.allow(&bucket, &cluster.credentials, &["read", "write", "owner"]);
        (0..nodes).for_each(|at| cluster.wait_until_served(at));
        cluster
    }

    /// Starts one more node that knows the others. It has no role yet.
    pub fn add_node(&mut self) -> usize {
        let mut member = Member::new();
        member.learn_id();
        self.members.push(member);
        let at = self.members.len() - 1;
        self.start_node(at);
        self.wait_until_all_are_linked();
        at
    }

    /// Gives nodes a role in a zone of their own, in one new layout version.
    pub fn assign(&self, nodes: &[usize]) {
        for &at in nodes {
            let zone = format!("zone{at}");
            self.command(0, &["layout", "assign", "-z", &zone, "-c", "1G", &self.members[at].id]);
        }
        self.apply();
    }

    /// Applies the staged layout changes.
    pub fn apply(&self) {
        let version = self.layout_version() + 1;
        self.command(0, &["layout", "apply", "--version", &version.to_string()]);
    }

    /// The newest layout version that the first node knows.
    pub fn layout_version(&self) -> u64 {
        let layout = self.admin(0).get("/v2/GetClusterLayout", &[]).expect(200).json();
        layout["version"].as_u64().expect("a version")
    }

    /// Starts or restarts a node on its folder.
    pub fn start_node(&mut self, at: usize) {
        let config = self.config(at);
        let credentials = self.credentials.clone();
        let member = &mut self.members[at];
        let home = member.home.take().expect("the node is not running");
        let node =
            Node::server_under(home, &config, member.k2v_addr, &[], credentials, BUCKET, &self.environment);
        member.node = Some(node);
    }

    /// Like [`Cluster::start_node`], without waiting for the node.
    pub fn start_node_unawaited(&mut self, at: usize) {
        let config = self.config(at);
        let credentials = self.credentials.clone();
        let member = &mut self.members[at];
        let home = member.home.take().expect("the node is not running");
        let addr = member.k2v_addr;
        let node = Node::server_unawaited(home, &config, addr, credentials, BUCKET, &self.environment);
        member.node = Some(node);
    }

    /// Like [`Cluster::start_node`], with environment variables for this process only.
    pub fn start_node_under(&mut self, at: usize, environment: &[(&str, &str)]) {
        let usual = std::mem::replace(&mut self.environment, owned(environment));
        self.start_node(at);
        self.environment = usual;
    }

    /// Like [`Cluster::start_node`], with a configured replication factor that differs from the cluster's.
    pub fn start_node_configured(&mut self, at: usize, replication_factor: usize) {
        let usual = std::mem::replace(&mut self.replication_factor, replication_factor);
        self.start_node(at);
        self.replication_factor = usual;
    }

    /// Hands a running node to a test that is unaware of the cluster. The other nodes run until the node's [`Home`] is
    /// dropped.
    pub fn lend(mut self, at: usize) -> Node {
        let mut node = self.members[at].node.take().expect("the node is running");
        node.credentials = self.credentials.clone();
        let admin = format!("http://{}", self.members[at].admin_addr);
        node.exports.insert("ADMIN_ENDPOINT".to_owned(), admin);
        node.home.others = Some(Box::new(Lender { cluster: self, at }));
        node
    }

    /// Restarts a lent node. An unacknowledged write may be on one replica only, and appear whenever that replica is
    /// read. So this waits until anti-entropy has compared every shard, which settles such writes.
    pub fn start_lent(mut home: Home, environment: &[(&str, &str)]) -> Node {
        let Lender { mut cluster, at } = *home.others.take().expect("the node was lent by a cluster");
        cluster.members[at].home = Some(home);
        cluster.start_node_under(at, environment);
        cluster.wait_until_served(at);
        cluster.wait_until_compared(at);
        cluster.lend(at)
    }

    /// `kill -9`.
    pub fn kill(&mut self, at: usize) {
        let member = &mut self.members[at];
        member.home = Some(member.node.take().expect("the node is running").kill());
    }

    /// Asks the node to stop, and waits until it has.
    pub fn stop(&mut self, at: usize) {
        let node = self.members[at].node.as_mut().expect("the node is running");
        node.process().terminate();
        let status = node.process().wait();
        assert!(status.success(), "{status}: {}", node.log());
        self.kill(at);
    }

    /// Sends the named signal to the node's process.
    pub fn signal(&self, at: usize, name: &str) {
        let pid = self.node(at).pid();
        let script = format!("kill -{name} {pid}");
        let status = std::process::Command::new("sh").args(["-c", &script]).status();
        assert!(status.expect("there is a shell").success());
    }

    pub fn node(&self, at: usize) -> &Node {
        self.members[at].node.as_ref().expect("the node is running")
    }

    pub fn is_running(&self, at: usize) -> bool {
        self.members[at].node.is_some()
    }

    /// The folder of a node that is not running.
    pub fn home(&self, at: usize) -> &Home {
        self.members[at].home.as_ref().expect("the node is not running")
    }

    /// A client of one node.
    pub fn client(&self, at: usize) -> Client {
        Client::new(self.members[at].k2v_addr, self.credentials.clone(), BUCKET)
    }

    pub fn admin(&self, at: usize) -> Admin {
        let home = self.node(at).home.path();
        Admin::at(find(home, "admin.sock").expect("a running node has an admin socket"))
    }

    /// The value of an integer metric of the node.
    pub fn gauge(&self, at: usize, name: &str) -> u64 {
        let metrics = self.admin(at).get("/metrics", &[]).expect(200);
        let start = format!("troupe_{name} ");
        let line = metrics.text().lines().find_map(|line| line.strip_prefix(&start)).map(str::trim);
        line.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("no {name} among {metrics}"))
    }

    /// Runs a `troupe` command at a node and returns its output. The command must succeed.
    #[track_caller]
    pub fn command(&self, at: usize, arguments: &[&str]) -> String {
        let Output { status, stdout, stderr } = self.try_command(at, arguments);
        let stderr = String::from_utf8_lossy(&stderr);
        assert!(status.success(), "{arguments:?}: {stderr}");
        String::from_utf8_lossy(&stdout).into_owned()
    }

    pub fn try_command(&self, at: usize, arguments: &[&str]) -> Output {
        let home = self.members[at].home.as_ref().unwrap_or_else(|| &self.node(at).home);
        let mut command = troupe();
        command.arg("-c").arg(home.path().join("troupe.toml")).args(arguments);
        run(command)
    }

    /// Waits until the node serves reads of the bucket without an error.
    pub fn wait_until_served(&self, at: usize) {
        let client = self.client(at);
        wait_until(&format!("node {at} serves"), || {
            let answers = ["a", "m", "z"].map(|pk| client.get(pk, "nobody wrote this"));
            match answers.iter().all(|answer| answer.status == 404 || answer.status == 200) {
                true => Ok(()),
                false => Err(answers.map(|answer: Response| answer.to_string()).join(", ")),
            }
        });
    }

    /// Waits until the node has compared all its shards with the other replicas.
    pub fn wait_until_compared(&self, at: usize) {
        wait_until(&format!("node {at} has compared everything"), || {
            let gauge = |name| self.gauge(at, &format!("anti_entropy_{name}"));
            // The other gauges are 0 before the first comparison too. Read this one first: each is read at another
            // moment.
            let has_begun = gauge("comparisons") > 0;
            let left = gauge("never_compared") + gauge("waiting") + gauge("running");
            if has_begun && left == 0 { Ok(()) } else { Err(format!("{left} are left")) }
        });
    }

    /// Waits until the other running nodes have persisted a node's incarnation, which takes two seconds at most. Before
    /// that they cannot detect that it lost its disk.
    pub fn wait_until_incarnation_is_persisted(&self, at: usize) {
        let id = hex::decode(&self.members[at].id).expect("hex digits");
        for other in (0..self.members.len()).filter(|&other| other != at && self.is_running(other)) {
            let file = self.node(other).home.path().join("meta/incarnation");
            wait_until(&format!("node {other} has persisted the incarnation of node {at}"), || {
                let kept = std::fs::read(&file).map_err(|error| error.to_string())?;
                let is_persisted = kept.windows(id.len()).any(|bytes| bytes == id);
                if is_persisted { Ok(()) } else { Err("the file lacks the node".to_owned()) }
            });
        }
    }

    /// Waits until each running node is linked with every other one.
    pub fn wait_until_all_are_linked(&self) {
        let running: Vec<usize> = (0..self.members.len()).filter(|&at| self.is_running(at)).collect();
        for &at in &running {
            let admin = self.admin(at);
            wait_until(&format!("node {at} sees the others"), || {
                let status = admin.get("/v2/GetClusterStatus", &[]).expect(200).json();
                let up = |id: &str| {
                    let nodes = status["nodes"].as_array().into_iter().flatten();
                    nodes.clone().any(|node| node["id"] == id && node["isUp"] == true)
                };
                match running.iter().all(|&other| up(&self.members[other].id)) {
                    true => Ok(()),
                    false => Err(status.to_string()),
                }
            });
        }
    }

    fn config(&self, at: usize) -> String {
        let member = &self.members[at];
        let others = self.members.iter().filter(|other| other.id != member.id);
        let peers: Vec<String> = others.map(|other| format!("\"{}@{}\"", other.id, other.rpc_addr)).collect();
        format!(
            "{head}rpc_secret = \"{RPC_SECRET}\"\nbootstrap_peers = [{peers}]\n{extra}\n\
             [k2v_api]\napi_bind_addr = \"{k2v}\"\n[admin]\napi_bind_addr = \"{admin}\"\n",
            head = member.config_head(self.replication_factor),
            peers = peers.join(", "),
            extra = self.extra,
            k2v = member.k2v_addr,
            admin = member.admin_addr,
        )
    }
}

fn owned(environment: &[(&str, &str)]) -> Vec<(String, String)> {
    environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// The cluster that lent a node, and the node's index in it.
#[derive(Debug)]
pub struct Lender {
    pub cluster: Cluster,
    at: usize,
}

impl Member {
    /// The member's node, if it runs and was not lent.
    pub(crate) fn node(&self) -> Option<&Node> {
        self.node.as_ref()
    }

    fn new() -> Member {
        Member {
            id: String::new(),
            k2v_addr: free_address(),
            rpc_addr: free_address(),
            admin_addr: free_address(),
            node: None,
            home: Some(Home::new()),
        }
    }

    fn config_head(&self, replication_factor: usize) -> String {
        let home = self.home.as_ref().unwrap_or_else(|| &self.node.as_ref().expect("it has a folder").home);
        let meta: PathBuf = home.path().join("meta");
        format!(
            "metadata_dir = \"{}\"\nreplication_factor = {replication_factor}\nrpc_bind_addr = \"{rpc}\"\nrpc_public_addr = \"{rpc}\"\n",
            meta.display(),
            rpc = self.rpc_addr,
        )
    }

    /// Creates the node's id before its first start.
    fn learn_id(&mut self) {
        let home = self.home.as_ref().expect("the node is not running");
        let config = format!("{}[k2v_api]\napi_bind_addr = \"{}\"\n", self.config_head(3), self.k2v_addr);
        let file = home.write("troupe.toml", &config);
        let mut command = troupe();
        command.arg("-c").arg(file).args(["node", "id", "-q"]);
        let output = run(command);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8_lossy(&output.stdout);
        self.id = text.trim().split('@').next().expect("an id").to_owned();
    }
}

/// Polls `check` until it returns `Ok`. On a timeout, panics with `what` and the last error.
#[track_caller]
pub fn wait_until(what: &str, check: impl FnMut() -> Result<(), String>) {
    wait_within(TIMEOUT, what, check);
}

/// Like [`wait_until`], with its own timeout.
#[track_caller]
pub fn wait_within(timeout: Duration, what: &str, mut check: impl FnMut() -> Result<(), String>) {
    let deadline = Instant::now() + timeout;
    while let Err(seen) = check() {
        assert!(Instant::now() < deadline, "timed out waiting until: {what}. Last seen: {seen}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
