//! Nodes on volatile disks, and the steps of a scenario. The power may be cut during any step,
//! which then returns an error.

use super::ledger::Ledger;
use crate::cluster::TIMEOUT;
use crate::volatile::VolatileDisks;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use troupe_harness::damage::check_no_report;
use troupe_harness::network::{self, PREFIX};
use troupe_harness::{
    Admin, BUCKET, Cli, Config, KEY, Process, RPC_SECRET, Request, Response, binary, free_address,
    unconfigured, unique, wait_until,
};

/// Just enough for a compaction. A small disk has a small journal, which is quick to create, to
/// fill and to recover.
const DISK_BYTES: u64 = 160 << 20;

/// In the log of a node whose peers know of a commit or a start that its disk lacks.
const DATA_LOSS: &str = "lost data and merges it from its peers";

pub(super) type Step = fn(&mut Rig) -> Result<(), String>;

pub(super) struct Rig {
    pub(super) nodes: Vec<RigNode>,
    pub(super) ledger: Ledger,
    /// Whether `troupe upgrade finalize` has succeeded.
    pub(super) is_finalized: bool,
    machines: Arc<Machines>,
    /// Declared last, so that it is removed after the disks are unmounted.
    _root: Folder,
}

pub(super) struct RigNode {
    pub(super) addr: SocketAddr,
    /// The build that its next start runs.
    pub(super) binary: PathBuf,
    dir: PathBuf,
    was_wiped: bool,
}

/// What the scenario shares with the thread that cuts the power.
struct Machines {
    processes: Mutex<Processes>,
    disks: VolatileDisks,
}

struct Processes {
    of_node: Vec<Option<Process>>,
    /// From a cut until the scenario has noticed it.
    is_cut: bool,
}

struct Folder(PathBuf);

impl Rig {
    /// Nodes that never ran. At their first start they form a cluster with a bucket and a key.
    pub(super) fn new(nodes: usize, replicas: usize) -> Rig {
        let root =
            Folder(std::env::temp_dir().join(unique(&format!("{PREFIX}-{}", std::process::id()))));
        let dir = |at: usize| root.0.join(at.to_string());
        let disks = VolatileDisks::new(
            &root.0,
            (0..nodes).map(|at| dir(at).join("meta")).collect(),
            DISK_BYTES,
        );
        // On an address of this process, no other test takes the port of a node that is down.
        let [.., high, low] = std::process::id().to_be_bytes();
        let address = || SocketAddr::from(([127, high, low, 2], free_address().port()));
        let rpc: Vec<SocketAddr> = (0..nodes).map(|_| address()).collect();
        let peers: Vec<String> = rpc.iter().map(ToString::to_string).collect();
        let node = |at: usize| {
            let addr = address();
            Config::at(addr, rpc[at], replicas)
                .with(&format!("rpc_public_addr = \"{}\"", rpc[at]))
                .with_peers(RPC_SECRET, &[&peers[..at], &peers[at + 1..]].concat())
                .write(&dir(at));
            RigNode {
                addr,
                binary: binary(),
                dir: dir(at),
                was_wiped: false,
            }
        };
        let processes = Mutex::new(Processes {
            of_node: (0..nodes).map(|_| None).collect(),
            is_cut: false,
        });
        let machines = Arc::new(Machines { processes, disks });
        Rig {
            nodes: (0..nodes).map(node).collect(),
            ledger: Ledger::default(),
            is_finalized: false,
            machines,
            _root: root,
        }
    }

    /// Runs `act`, and cuts the power of the victims in the flush after `completed` ones, or else
    /// at the end. Returns how many flushes they had begun.
    pub(super) fn cut_during(
        &mut self,
        act: Step,
        victims: &[usize],
        completed: u64,
        seed: u64,
    ) -> Result<u64, String> {
        let machines = &Arc::clone(&self.machines);
        machines.disks.stall_after(victims, completed);
        let (acted, flushes) = std::thread::scope(|scope| {
            let (acting, ended) = std::sync::mpsc::channel::<()>();
            let cutter = scope.spawn(move || {
                let is_acting = || {
                    ended.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout)
                };
                while is_acting() && machines.disks.flushes() <= completed {}
                machines.cut(victims, seed)
            });
            let acted = act(self).or_else(|error| {
                if machines.lock().is_cut {
                    Ok(())
                } else {
                    Err(error)
                }
            });
            drop(acting);
            (acted, cutter.join().expect("the power can be cut"))
        });
        machines.lock().is_cut = false;
        acted.map(|()| flushes)
    }

    /// Starts all nodes, checks what they hold, and writes.
    pub(super) fn recover(&mut self) -> Result<(), String> {
        self.start()?;
        self.check()?;
        self.write()
    }

    /// Checks the ledger through each node. A quorum would hide one node's loss, so no node may
    /// report one. A power cut must not look like damage either.
    pub(super) fn check(&mut self) -> Result<(), String> {
        for at in 0..self.nodes.len() {
            let pages = self.wait("a read is served", |rig| {
                rig.ledger.read(rig.nodes[at].addr)
            })?;
            self.ledger.check(&pages, self.nodes.len() > 1)?;
            let log = self.log(at);
            let is_bad = |line: &&str| {
                line.contains("panicked at")
                    || line.contains(DATA_LOSS) && !self.nodes[at].was_wiped
            };
            if let Some(line) = log.lines().find(is_bad) {
                return Err(format!("node {at}: {line}"));
            }
            check_no_report(&self.nodes[at].dir.join("meta"), &log)
                .map_err(|report| format!("node {at}: {report}"))?;
        }
        Ok(())
    }

    /// Starts the nodes that do not run, and waits until all serve.
    pub(super) fn start(&mut self) -> Result<(), String> {
        for (at, node) in self.nodes.iter().enumerate() {
            let mut command = unconfigured(Path::new("setpriv"));
            command
                .args(["--pdeathsig", "KILL"])
                .args(troupe_harness::NO_CAPABILITIES)
                .arg(&node.binary)
                .arg("-c")
                .arg(node.dir.join("troupe.toml"));
            command
                .args(["server", "--default-bucket", BUCKET, "--default-key", KEY])
                .stdout(Stdio::null());
            match self.nodes.len() {
                1 => command.arg("--single-node"),
                nodes => command.env("TROUPE_BOOTSTRAP_EXPECT", nodes.to_string()),
            };
            self.machines.powered()?.of_node[at]
                .get_or_insert_with(|| Process::start(command, &node.dir.join("stderr.log")));
        }
        self.wait("all nodes serve", |rig| {
            rig.nodes
                .iter()
                .try_for_each(|node| Ledger::default().read(node.addr).map(drop))
        })
    }

    /// Has the ledger write through the first node, until it succeeds.
    pub(super) fn write(&mut self) -> Result<(), String> {
        self.wait("a write is acknowledged", |rig| {
            rig.ledger.write(rig.nodes[0].addr)
        })
    }

    /// As an operator stops a node.
    pub(super) fn stop(&self, at: usize) -> Result<(), String> {
        self.machines.powered()?.of_node[at]
            .iter()
            .for_each(Process::terminate);
        let status = self.wait_for_exit(at)?;
        if status.success() {
            Ok(())
        } else {
            Err(format!("node {at} stopped with {status}"))
        }
    }

    /// Also waits through a cut of another node, so that the exit is no surprise afterwards.
    pub(super) fn wait_for_exit(&self, at: usize) -> Result<ExitStatus, String> {
        wait_until("the node exits", || {
            let slot = &mut self.machines.lock().of_node[at];
            let Some(process) = slot else {
                return Ok(Err("the power is cut".to_owned()));
            };
            let status = process.has_ended().ok_or_else(|| process.log())?;
            *slot = None;
            Ok(Ok(status))
        })
    }

    /// Ends all nodes and gives them empty disks.
    pub(super) fn erase(&mut self) -> Result<(), String> {
        self.machines.lock().of_node.fill_with(|| None);
        (0..self.nodes.len()).for_each(|at| self.disks().erase(at));
        self.ledger.clear();
        Ok(())
    }

    /// Ends a node and gives it a disk with only its key.
    pub(super) fn wipe(&mut self, at: usize) -> std::io::Result<()> {
        self.machines.lock().of_node[at] = None;
        self.nodes[at].was_wiped = true;
        let [key, copy] = ["meta/node_key", "node_key"].map(|name| self.nodes[at].dir.join(name));
        fs::copy(&key, &copy)?;
        self.disks().erase(at);
        fs::copy(&copy, &key)?;
        Ok(rustix::fs::syncfs(fs::File::open(key)?)?)
    }

    /// Polls `look` until it succeeds. Fails at once if a node exits.
    pub(super) fn wait<T>(
        &mut self,
        what: &str,
        look: impl Fn(&mut Rig) -> Result<T, String>,
    ) -> Result<T, String> {
        let begun = Instant::now();
        loop {
            for (at, process) in self.machines.powered()?.of_node.iter_mut().enumerate() {
                if let Some(status) = process.as_mut().and_then(Process::has_ended) {
                    return Err(format!("node {at} ended with {status}"));
                }
            }
            match look(self) {
                Ok(found) => return Ok(found),
                Err(seen) if begun.elapsed() > TIMEOUT => {
                    return Err(format!("not within {TIMEOUT:?}: {what}. Last seen: {seen}"));
                }
                Err(_) => std::thread::sleep(Duration::from_millis(10) + begun.elapsed() / 8),
            }
        }
    }

    pub(super) fn disks(&self) -> &VolatileDisks {
        &self.machines.disks
    }

    /// A GET of the admin API.
    pub(super) fn ask(&self, at: usize, path: &str) -> Result<Response, String> {
        let admin = Admin::at(self.nodes[at].dir.join("meta/admin.sock"));
        admin
            .try_call(Request::new("GET", path, ""))
            .map_err(|error| error.to_string())?
            .with_status(200)
    }

    /// Runs a `troupe` command at a node and returns its output.
    pub(super) fn command(&self, at: usize, arguments: &[&str]) -> Result<String, String> {
        let ran = Cli::new(self.nodes[at].dir.join("troupe.toml")).try_run(arguments);
        if ran.is_success() {
            Ok(ran.text())
        } else {
            Err(format!("{arguments:?}: {ran:?}"))
        }
    }

    pub(super) fn log(&self, at: usize) -> String {
        fs::read_to_string(self.nodes[at].dir.join("stderr.log")).unwrap_or_default()
    }

    pub(super) fn log_tails(&self) -> String {
        let tail = |at: usize| {
            let log = self.log(at);
            let lines: Vec<&str> = log.lines().collect();
            format!(
                "node {at}:\n{}\n",
                lines[lines.len().saturating_sub(25)..].join("\n")
            )
        };
        (0..self.nodes.len()).map(tail).collect()
    }
}

impl Machines {
    fn cut(&self, victims: &[usize], seed: u64) -> u64 {
        let mut processes = self.lock();
        let flushes = self.disks.flushes();
        processes.is_cut = true;
        self.disks.cut(
            victims,
            victims
                .iter()
                .filter_map(|&at| processes.of_node[at].take())
                .collect(),
            seed,
        );
        flushes
    }

    fn powered(&self) -> Result<MutexGuard<'_, Processes>, String> {
        let processes = self.lock();
        if processes.is_cut {
            Err("the power is cut".to_owned())
        } else {
            Ok(processes)
        }
    }

    fn lock(&self) -> MutexGuard<'_, Processes> {
        troupe_base::lock(&self.processes)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        network::remove_folder(&self.0);
    }
}
