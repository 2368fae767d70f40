//! Starts and controls a cluster of several nodes.

use crate::permit::ClusterPermit;
use crate::{
    Admin, BUCKET, Cli, Client, Config, Credentials, Home, Node, Ran, Response, binary,
    free_address, wait_until,
};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

pub const RPC_SECRET: &str = "6c1f0e0b3c2d4a5968778695a4b3c2d1e0f00112233445566778899aabbccdde";

/// One member: a running node, or the folder and addresses to restart it with.
#[derive(Debug)]
pub struct Member {
    pub id: String,
    pub k2v_addr: SocketAddr,
    pub rpc_addr: SocketAddr,
    admin_addr: SocketAddr,
    pub cli: Cli,
    node: Option<Node>,
    home: Option<Home>,
}

/// A cluster whose nodes are all in the layout, with one bucket and one key that may do everything.
#[derive(Debug)]
pub struct Cluster {
    pub members: Vec<Member>,
    pub credentials: Credentials,
    binary: PathBuf,
    replication_factor: usize,
    extra: String,
    environment: Vec<(String, String)>,
    /// Released after the nodes have ended.
    permit: Option<ClusterPermit>,
}

impl Cluster {
    /// Starts `nodes` nodes, each in its own zone, with three replicas of every shard, or as many
    /// as nodes.
    pub fn start(nodes: usize) -> Cluster {
        Cluster::start_with(nodes, "")
    }

    /// Like [`Cluster::start`], with more lines in each configuration file.
    pub fn start_with(nodes: usize, extra: &str) -> Cluster {
        Cluster::start_under(nodes, extra, &[])
    }

    /// Like [`Cluster::start_with`], with environment variables for each process.
    pub fn start_under(nodes: usize, extra: &str, environment: &[(&str, &str)]) -> Cluster {
        let permit = ClusterPermit::take(nodes);
        let mut cluster = Cluster::start_at_once(&binary(), nodes, extra, environment);
        cluster.permit = Some(permit);
        cluster
    }

    /// Like [`Cluster::start_under`], for any build, and without waiting until few other clusters
    /// run.
    pub fn start_at_once(
        binary: &Path,
        nodes: usize,
        extra: &str,
        environment: &[(&str, &str)],
    ) -> Cluster {
        let mut cluster = Cluster {
            members: (0..nodes).map(|_| Member::new(binary)).collect(),
            credentials: Credentials::new("", ""),
            binary: binary.to_owned(),
            replication_factor: nodes.min(3),
            extra: extra.to_owned(),
            environment: owned(environment),
            permit: None,
        };
        (0..nodes).for_each(|at| cluster.start_node_unawaited(at));
        (0..nodes).for_each(|at| cluster.wait_until_it_responds(at));
        cluster.wait_until_all_are_linked();
        let assigned: Vec<usize> = (0..nodes).collect();
        cluster.stage_roles(&assigned);
        // On an overloaded machine, nodes that have just started may confirm the layout late.
        let ran = cluster.try_command(0, &["layout", "apply", "--version", "1"]);
        let is_unconfirmed = ran.err.contains("the change is made, but only");
        assert!(ran.is_success() || is_unconfirmed, "{ran:?}");
        let admin = cluster.admin(0);
        let bucket = admin.create_bucket(BUCKET);
        cluster.credentials = admin.create_key("tests", "garage");
        admin.allow(&bucket, &cluster.credentials, &["read", "write", "owner"]);
        (0..nodes).for_each(|at| cluster.wait_until_served(at));
        cluster
    }

    /// Lets another test start its cluster, because this one mostly waits for a timer from now on.
    pub fn release_permit(&mut self) {
        self.permit = None;
    }

    pub fn k2v_addrs(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.k2v_addr).collect()
    }

    /// Starts one more node that knows the others. It has no role yet.
    pub fn add_node(&mut self) -> usize {
        self.members.push(Member::new(&self.binary));
        let at = self.members.len() - 1;
        self.start_node(at);
        self.wait_until_all_are_linked();
        at
    }

    /// Gives nodes a role in a zone of their own, in one new layout version.
    pub fn assign(&self, nodes: &[usize]) {
        self.stage_roles(nodes);
        self.apply();
    }

    fn stage_roles(&self, nodes: &[usize]) {
        for &at in nodes {
            let zone = format!("zone{at}");
            self.command(
                0,
                &[
                    "layout",
                    "assign",
                    "-z",
                    &zone,
                    "-c",
                    "1G",
                    &self.members[at].id,
                ],
            );
        }
    }

    /// Applies the staged layout changes.
    pub fn apply(&self) {
        let version = self.layout_version() + 1;
        self.command(0, &["layout", "apply", "--version", &version.to_string()]);
    }

    /// The newest layout version that the first node knows.
    pub fn layout_version(&self) -> u64 {
        let layout = self
            .admin(0)
            .get("/v2/GetClusterLayout", &[])
            .expect(200)
            .json();
        layout["version"].as_u64().expect("a version")
    }

    /// Starts or restarts a node on its folder.
    pub fn start_node(&mut self, at: usize) {
        self.start_node_unawaited(at);
        self.wait_until_it_responds(at);
    }

    /// Waits until a node that was started answers, if only with an error.
    pub fn wait_until_it_responds(&mut self, at: usize) {
        self.members[at]
            .node
            .as_mut()
            .expect("it was started")
            .wait_until_it_responds();
    }

    /// Like [`Cluster::start_node`], without waiting for the node.
    pub fn start_node_unawaited(&mut self, at: usize) {
        let Member {
            k2v_addr,
            rpc_addr,
            admin_addr,
            ..
        } = self.members[at];
        let config = self.config(at, k2v_addr, rpc_addr, admin_addr);
        let home = self.members[at]
            .home
            .take()
            .expect("the node is not running");
        let mut node = Node::server_unawaited(home, &config, &[], &self.environment);
        node.credentials = self.credentials.clone();
        let admin = format!("http://{admin_addr}");
        node.exports.insert("ADMIN_ENDPOINT".to_owned(), admin);
        self.members[at].node = Some(node);
    }

    /// Like [`Cluster::start_node`], with environment variables for this process only.
    pub fn start_node_under(&mut self, at: usize, environment: &[(&str, &str)]) {
        let usual = std::mem::replace(&mut self.environment, owned(environment));
        self.start_node(at);
        self.environment = usual;
    }

    /// Like [`Cluster::start_node`], with another build from now on.
    pub fn start_node_as(&mut self, at: usize, binary: &Path) {
        let member = &mut self.members[at];
        let home = member.home.as_mut().expect("the node is not running");
        home.hand_to(binary);
        binary.clone_into(&mut member.cli.binary);
        self.start_node(at);
    }

    /// Like [`Cluster::start_node`], with a configured replication factor that differs from the
    /// cluster's.
    pub fn start_node_configured(&mut self, at: usize, replication_factor: usize) {
        let usual = std::mem::replace(&mut self.replication_factor, replication_factor);
        self.start_node(at);
        self.replication_factor = usual;
    }

    /// Hands a running node to a test that is unaware of the cluster. The other nodes run until the
    /// node's [`Home`] is dropped.
    pub fn lend(mut self, at: usize) -> Node {
        let mut node = self.members[at].node.take().expect("the node is running");
        node.credentials = self.credentials.clone();
        node.home.others = Some(Box::new(Lender { cluster: self, at }));
        node
    }

    /// Restarts a node that a cluster has lent to a single-node test. An unacknowledged write may
    /// exist on only one replica, and would then appear in some reads but not in others. So this
    /// waits until anti-entropy has repaired every shard, which resolves such writes.
    pub fn start_lent(mut home: Home, environment: &[(&str, &str)]) -> Node {
        let Lender { mut cluster, at } =
            *home.others.take().expect("the node was lent by a cluster");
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
        let member = &mut self.members[at];
        member.home = Some(member.node.take().expect("the node is running").stop());
    }

    /// Sends the named signal to the node's process.
    pub fn signal(&self, at: usize, name: &str) {
        self.node(at).signal(name);
    }

    pub fn node(&self, at: usize) -> &Node {
        self.members[at].node.as_ref().expect("the node is running")
    }

    pub fn is_running(&self, at: usize) -> bool {
        self.members[at].node.is_some()
    }

    /// Fails the test if the process of a started node has ended by itself.
    #[track_caller]
    pub fn check_running(&mut self, at: usize) {
        let node = self.members[at].node.as_mut().expect("it was started");
        if let Some(status) = node.process().has_ended() {
            panic!("node {at} has ended with {status}:\n{}", node.log());
        }
    }

    /// The folder of a node that is not running.
    pub fn home(&self, at: usize) -> &Home {
        self.members[at]
            .home
            .as_ref()
            .expect("the node is not running")
    }

    /// A client of one node.
    pub fn client(&self, at: usize) -> Client {
        Client::new(self.members[at].k2v_addr, self.credentials.clone(), BUCKET)
    }

    pub fn admin(&self, at: usize) -> Admin {
        self.node(at).admin()
    }

    /// The value of an integer metric of the node.
    pub fn gauge(&self, at: usize, name: &str) -> u64 {
        self.admin(at).gauge(name)
    }

    /// Runs a `troupe` command at a node and returns its output. The command must succeed.
    #[track_caller]
    pub fn command(&self, at: usize, arguments: &[&str]) -> String {
        self.members[at].cli.run(arguments)
    }

    pub fn try_command(&self, at: usize, arguments: &[&str]) -> Ran {
        self.members[at].cli.try_run(arguments)
    }

    /// Waits until an integer metric of the node has this value.
    #[track_caller]
    pub fn wait_for_gauge(&self, at: usize, name: &str, value: u64) {
        wait_until(
            &format!("`{name}` of node {at} is {value}"),
            || match self.gauge(at, name) {
                found if found == value => Ok(()),
                found => Err(found.to_string()),
            },
        );
    }

    /// Waits until the node serves reads of the bucket without an error.
    pub fn wait_until_served(&self, at: usize) {
        let client = self.client(at);
        wait_until(&format!("node {at} serves"), || {
            let answers = ["a", "m", "z"].map(|pk| client.get(pk, "nobody wrote this"));
            match answers
                .iter()
                .all(|answer| answer.status == 404 || answer.status == 200)
            {
                true => Ok(()),
                false => Err(answers
                    .map(|answer: Response| answer.to_string())
                    .join(", ")),
            }
        });
    }

    /// Waits until the node has compared all its shards with the other replicas.
    pub fn wait_until_compared(&self, at: usize) {
        wait_until(&format!("node {at} has compared everything"), || {
            let gauge = |name| self.gauge(at, &format!("anti_entropy_{name}"));
            // The other gauges are 0 before the first comparison too. Read this one first: each is
            // read at another moment.
            let has_begun = gauge("comparisons_total") > 0;
            let left = gauge("never_compared") + gauge("waiting") + gauge("running");
            if has_begun && left == 0 {
                Ok(())
            } else {
                Err(format!("{left} are left"))
            }
        });
    }

    /// Waits until the other running nodes have persisted a node's incarnation, which takes two
    /// seconds at most. Before that they cannot detect that it lost its disk.
    pub fn wait_until_incarnation_is_persisted(&self, at: usize) {
        let id = hex::decode(&self.members[at].id).expect("hex digits");
        for other in (0..self.members.len()).filter(|&other| other != at && self.is_running(other))
        {
            let file = self.node(other).home.path().join("meta/incarnation");
            wait_until(
                &format!("node {other} has persisted the incarnation of node {at}"),
                || {
                    let kept = std::fs::read(&file).map_err(|error| error.to_string())?;
                    let is_persisted = kept.windows(id.len()).any(|bytes| bytes == id);
                    if is_persisted {
                        Ok(())
                    } else {
                        Err("the file lacks the node".to_owned())
                    }
                },
            );
        }
    }

    /// Waits until each running node is linked with every other one.
    pub fn wait_until_all_are_linked(&self) {
        let running: Vec<usize> = (0..self.members.len())
            .filter(|&at| self.is_running(at))
            .collect();
        for &at in &running {
            let admin = self.admin(at);
            wait_until(&format!("node {at} sees the others"), || {
                let status = admin.get("/v2/GetClusterStatus", &[]).expect(200).json();
                let up = |id: &str| {
                    let nodes = status["nodes"].as_array().into_iter().flatten();
                    nodes
                        .clone()
                        .any(|node| node["id"] == id && node["isUp"] == true)
                };
                match running.iter().all(|&other| up(&self.members[other].id)) {
                    true => Ok(()),
                    false => Err(status.to_string()),
                }
            });
        }
    }

    /// The configuration of a member at these addresses.
    pub fn config(&self, at: usize, k2v: SocketAddr, rpc: SocketAddr, admin: SocketAddr) -> Config {
        let others = self
            .members
            .iter()
            .filter(|other| other.id != self.members[at].id);
        let peers: Vec<String> = others
            .map(|other| format!("{}@{}", other.id, other.rpc_addr))
            .collect();
        Config::at(k2v, rpc, self.replication_factor)
            .with(&format!("rpc_public_addr = \"{rpc}\""))
            .with_peers(RPC_SECRET, &peers)
            .with(&self.extra)
            .ending_with(&format!("[admin]\napi_bind_addr = \"{admin}\""))
    }
}

fn owned(environment: &[(&str, &str)]) -> Vec<(String, String)> {
    environment
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect()
}

/// The cluster that lent a node, and the node's index in it.
#[derive(Debug)]
pub(crate) struct Lender {
    pub(crate) cluster: Cluster,
    at: usize,
}

impl Member {
    /// The member's node, if it runs and was not lent.
    pub(crate) fn node(&self) -> Option<&Node> {
        self.node.as_ref()
    }

    /// Creates the node's id before its first start.
    fn new(binary: &Path) -> Member {
        let home = Home::for_build(binary);
        let config = Config::new(3);
        let cli = home.configure(&config);
        Member {
            id: cli.node_id(),
            k2v_addr: config.k2v,
            rpc_addr: config.rpc,
            admin_addr: free_address(),
            cli,
            node: None,
            home: Some(home),
        }
    }
}
