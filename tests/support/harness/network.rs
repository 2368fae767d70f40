//! A network in user space: one namespace per node, and a switch in this process between them.
//!
//! ```text
//!  namespace of node 0        this process             the clients
//!  [tun 10.a.b.1]  ── read ── switch: cut, lose, ── write ── [tun 10.a.b.254]
//!  [tun 10.a.b.2]  ── read ──  delay, reorder   ── write ── …
//! ```
//!
//! Each namespace has one device, and all its packets pass through the switch. The switch can cut a
//! link in one direction, and drop or delay packets. This works with any kernel, whereas many
//! kernels lack the module for `tc netem`. The devices are removed when this process exits.
//!
//! Clients always reach a node at its initial address, and without delay. Peers reach a node at its
//! current address.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BinaryHeap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tappers::{Interface, Tun};

/// What namespaces, devices and folders of these tests are called, before the test's process id.
pub const PREFIX: &str = "troupe-torture";

/// The number of the clients' device among the devices of a network, and the last part of its
/// address.
const CLIENTS: u8 = 254;

/// The addresses of one node are this far apart, so a network has at most as many nodes.
const NODES_MAX: usize = 8;

/// A node that has had this many addresses gets its first one again.
const ADDRESSES_PER_NODE: usize = 30;

/// A limited uplink drops a packet that would wait longer than this.
const UPLINK_BUFFER: Duration = Duration::from_millis(100);

/// Three sites, to which the nodes go in turn. The default is one fast network.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sites {
    /// Between the first site and the second, the first and the third, and the second and the
    /// third.
    pub round_trips: [Duration; 3],
    /// What each node can send to all others together.
    pub uplink_bits_per_s: Option<u32>,
}

/// The faults of the link from one node to another.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    pub is_cut: bool,
    pub lost_percent: u8,
    /// Larger packets are dropped, and their sender is not told.
    pub packet_bytes_max: Option<usize>,
    pub delay: Duration,
    /// The largest extra delay. It is drawn for each packet, so that packets overtake each other.
    pub jitter: Duration,
}

/// The namespaces of a cluster and what connects them.
pub struct Network {
    pid: u32,
    switch: Arc<Switch>,
}

struct Switch {
    nodes: usize,
    /// One per node, then the clients'.
    devices: Vec<Tun>,
    sites: Sites,
    links: Mutex<Vec<Vec<Link>>>,
    /// The last part of each node's current address, less one.
    hosts: Vec<AtomicUsize>,
    bytes_between_nodes: AtomicU64,
    rng: Mutex<StdRng>,
    late: Mutex<BinaryHeap<Late>>,
    is_late: Condvar,
}

/// A packet that waits. The one that is due first is the greatest.
struct Late {
    due: Instant,
    number: u64,
    to: usize,
    packet: Vec<u8>,
}

/// Why this machine cannot run the suite, if it cannot.
pub fn obstacle() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("network namespaces need root".to_owned());
    }
    if !Path::new("/dev/net/tun").exists() {
        return Some("there is no /dev/net/tun".to_owned());
    }
    for (binary, package) in [("ip", "iproute2"), ("setpriv", "util-linux")] {
        if Command::new(binary).arg("-V").output().is_err() {
            return Some(format!(
                "there is no `{binary}` (Debian's package {package})"
            ));
        }
    }
    let name = format!("{PREFIX}-{}-trial", std::process::id());
    let made = ip(&["netns", "add", &name]);
    // It is there only if it could be made.
    let _ = ip(&["netns", "del", &name]);
    made.err()
        .map(|error| format!("no network namespace can be made: {error}"))
}

/// Removes what runs that were killed have left: their nodes, namespaces, mounts and folders.
pub fn sweep() {
    let is_left = |name: &str| {
        let pid = name
            .strip_prefix(PREFIX)?
            .strip_prefix('-')?
            .split('-')
            .next()?;
        let pid: u32 = pid.parse().ok()?;
        (!Path::new(&format!("/proc/{pid}")).exists()).then_some(())
    };
    let names = ip(&["netns", "list"]).unwrap_or_default();
    for name in names
        .lines()
        .filter_map(|line| line.split_whitespace().next())
    {
        if is_left(name).is_some() {
            for pid in ip(&["netns", "pids", name])
                .unwrap_or_default()
                .split_whitespace()
            {
                let _ = Command::new("kill").args(["-9", pid]).status();
            }
            let _ = ip(&["netns", "del", name]);
        }
    }
    for entry in std::fs::read_dir(std::env::temp_dir())
        .into_iter()
        .flatten()
        .flatten()
    {
        if is_left(&entry.file_name().to_string_lossy()).is_some() {
            remove_folder(&entry.path());
        }
    }
}

/// Removes a folder and the file systems that are mounted below it.
pub fn remove_folder(folder: &Path) {
    for place in mounts_below(folder) {
        let _ = Command::new("umount").args(["--lazy", &place]).status();
    }
    let _ = std::fs::remove_dir_all(folder);
}

/// The mount points below a folder, the newest first.
pub fn mounts_below(folder: &Path) -> Vec<String> {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    let places = mounts
        .lines()
        .rev()
        .filter_map(|line| line.split(' ').nth(1));
    places
        .filter(|place| Path::new(place).starts_with(folder))
        .map(str::to_owned)
        .collect()
}

/// Runs `ip` and returns its output.
pub fn ip(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("ip")
        .args(arguments)
        .output()
        .map_err(|error| format!("ip: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!(
            "ip {arguments:?}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )),
    }
}

impl Sites {
    pub fn evenly_apart(round_trip: Duration) -> Sites {
        Sites {
            round_trips: [round_trip; 3],
            uplink_bits_per_s: None,
        }
    }

    fn one_way(&self, from: usize, to: usize) -> Duration {
        if from % 3 == to % 3 {
            Duration::ZERO
        } else {
            self.round_trips[from % 3 + to % 3 - 1] / 2
        }
    }

    /// With jumbo frames fewer packets pass through this process, but one would hold a thin uplink
    /// for too long.
    fn mtu(&self) -> &'static str {
        if self.uplink_bits_per_s.is_some() {
            "1500"
        } else {
            "9000"
        }
    }
}

impl Network {
    /// Namespaces for so many nodes, all linked with each other and with the clients.
    pub fn new(nodes: usize, seed: u64, sites: Sites) -> Network {
        assert!(nodes <= NODES_MAX, "{nodes} nodes would share addresses");
        let pid = std::process::id();
        let mut devices = Vec::new();
        for node in 0..=nodes {
            let device = format!("tt{pid}-{node}");
            devices.push(
                Tun::new_named(Interface::new(&device).expect("a short name"))
                    .expect("a tun device"),
            );
            if node < nodes {
                let namespace = namespace(pid, node);
                ip(&["netns", "add", &namespace]).expect("a namespace");
                ip(&["link", "set", &device, "netns", &namespace]).expect("the device moves there");
                ip(&["-n", &namespace, "link", "set", "lo", "up"]).expect("loopback");
                set_up(
                    &["-n", &namespace],
                    &device,
                    address(pid, node),
                    sites.mtu(),
                );
            } else {
                set_up(
                    &[],
                    &device,
                    address(pid, usize::from(CLIENTS) - 1),
                    sites.mtu(),
                );
            }
        }
        let switch = Arc::new(Switch {
            nodes,
            devices,
            sites,
            hosts: (0..nodes).map(AtomicUsize::new).collect(),
            bytes_between_nodes: AtomicU64::new(0),
            links: Mutex::new(vec![vec![Link::default(); nodes]; nodes]),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            late: Mutex::new(BinaryHeap::new()),
            is_late: Condvar::new(),
        });
        for from in 0..=nodes {
            let switch = Arc::clone(&switch);
            std::thread::spawn(move || switch.forward_from(from));
        }
        std::thread::spawn({
            let switch = Arc::clone(&switch);
            move || switch.deliver_late()
        });
        Network { pid, switch }
    }

    pub fn namespace(&self, node: usize) -> String {
        namespace(self.pid, node)
    }

    /// Where clients reach a node.
    pub fn address(&self, node: usize, port: u16) -> SocketAddr {
        SocketAddr::from((address(self.pid, node), port))
    }

    /// Where the other nodes reach a node now.
    pub fn peer_address(&self, node: usize) -> Ipv4Addr {
        address(self.pid, self.switch.hosts[node].load(Relaxed))
    }

    /// Gives a node a new address towards its peers. Their packets to and from the old one are
    /// dropped without notice.
    pub fn renumber(&self, node: usize) -> Result<(), String> {
        let host =
            (self.switch.hosts[node].load(Relaxed) + NODES_MAX) % (NODES_MAX * ADDRESSES_PER_NODE);
        let namespace = self.namespace(node);
        let device = format!("tt{}-{node}", self.pid);
        let new = address(self.pid, host).to_string();
        let [a, b, c, _] = address(self.pid, host).octets();
        ip(&[
            "-n",
            &namespace,
            "address",
            "replace",
            &format!("{new}/24"),
            "dev",
            &device,
        ])?;
        ip(&[
            "-n",
            &namespace,
            "route",
            "replace",
            &format!("{a}.{b}.{c}.0/24"),
            "dev",
            &device,
            "src",
            &new,
        ])?;
        self.switch.hosts[node].store(host, Relaxed);
        Ok(())
    }

    /// The bytes of all packets that nodes have sent to each other, with their IP headers.
    pub fn bytes_between_nodes(&self) -> u64 {
        self.switch.bytes_between_nodes.load(Relaxed)
    }

    /// Changes the link from one node to another, in this direction alone.
    pub fn change(&self, from: usize, to: usize, change: impl Fn(&mut Link)) {
        let mut links = self
            .switch
            .links
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        change(&mut links[from][to]);
    }

    /// Whether two nodes can reach each other.
    pub fn are_linked(&self, one: usize, other: usize) -> bool {
        let links = self
            .switch
            .links
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        [links[one][other], links[other][one]]
            .iter()
            .all(|link| !link.is_cut && link.packet_bytes_max.is_none())
    }

    /// Ends the faults of all links.
    pub fn reconnect(&self) {
        let mut links = self
            .switch
            .links
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        links
            .iter_mut()
            .flatten()
            .for_each(|link| *link = Link::default());
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for node in 0..self.switch.nodes {
            // Its device goes with it, and ends the thread that reads from it.
            let _ = ip(&["netns", "del", &namespace(self.pid, node)]);
        }
        let _ = ip(&[
            "link",
            "del",
            &format!("tt{}-{}", self.pid, self.switch.nodes),
        ]);
    }
}

impl Switch {
    /// Takes packets from a device for as long as it is there.
    fn forward_from(&self, from: usize) {
        let mut buffer = vec![0; 65_536];
        let mut number = 0;
        let mut uplink_free = Instant::now();
        while let Ok(length) = self.devices[from].recv(&mut buffer) {
            let packet = &buffer[..length];
            let Some(to) = self.target_of(packet) else {
                continue;
            };
            let delay = if from == self.nodes || to == self.nodes {
                Duration::ZERO
            } else {
                self.bytes_between_nodes.fetch_add(length as u64, Relaxed);
                let Some(departure) = self.departure(&mut uplink_free, length) else {
                    continue;
                };
                let Some(travel) = self.travel(from, to, packet) else {
                    continue;
                };
                departure + travel
            };
            if delay.is_zero() {
                // A namespace that is being removed takes nothing.
                let _ = self.devices[to].send(packet);
                continue;
            }
            number += 1;
            let late = Late {
                due: Instant::now() + delay,
                number,
                to,
                packet: packet.to_vec(),
            };
            self.late
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(late);
            self.is_late.notify_one();
        }
    }

    /// The device of an IPv4 packet's receiver.
    fn target_of(&self, packet: &[u8]) -> Option<usize> {
        if packet.first()? >> 4 != 4 {
            return None;
        }
        match *packet.get(19)? {
            CLIENTS => Some(self.nodes),
            last => Some(usize::from(last).checked_sub(1)? % NODES_MAX)
                .filter(|&node| node < self.nodes),
        }
    }

    /// Queues a packet at an uplink that is busy until `free`. Returns the time until it has left,
    /// or `None` if it is dropped.
    fn departure(&self, free: &mut Instant, bytes: usize) -> Option<Duration> {
        let Some(bits_per_s) = self.sites.uplink_bits_per_s else {
            return Some(Duration::ZERO);
        };
        let now = Instant::now();
        let wait = free.saturating_duration_since(now);
        if wait > UPLINK_BUFFER {
            return None;
        }
        let departure = wait + Duration::from_secs(8 * bytes as u64) / bits_per_s;
        *free = now + departure;
        Some(departure)
    }

    /// How long a packet takes between two nodes; `None` if it is lost.
    fn travel(&self, from: usize, to: usize, packet: &[u8]) -> Option<Duration> {
        let is_current =
            |node: usize, last: u8| usize::from(last) == self.hosts[node].load(Relaxed) + 1;
        if !is_current(from, packet[15]) || !is_current(to, packet[19]) {
            return None;
        }
        let link = self.links.lock().unwrap_or_else(PoisonError::into_inner)[from][to];
        if link.is_cut
            || link
                .packet_bytes_max
                .is_some_and(|bytes_max| packet.len() > bytes_max)
        {
            return None;
        }
        let delay = self.sites.one_way(from, to) + link.delay;
        if link.lost_percent == 0 && link.jitter.is_zero() {
            return Some(delay);
        }
        let mut rng = self.rng.lock().unwrap_or_else(PoisonError::into_inner);
        if rng.random_range(0..100) < link.lost_percent {
            return None;
        }
        Some(delay + link.jitter.mul_f64(rng.random()))
    }

    fn deliver_late(&self) {
        let mut late = self.late.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let now = Instant::now();
            let wait = match late.peek() {
                Some(next) if next.due <= now => {
                    let next = late.pop().expect("it was there");
                    let _ = self.devices[next.to].send(&next.packet);
                    continue;
                }
                Some(next) => next.due - now,
                None => Duration::from_secs(3600),
            };
            late = self
                .is_late
                .wait_timeout(late, wait)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }
}

impl Ord for Late {
    fn cmp(&self, other: &Late) -> std::cmp::Ordering {
        (other.due, other.number).cmp(&(self.due, self.number))
    }
}

impl PartialOrd for Late {
    fn partial_cmp(&self, other: &Late) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Late {
    fn eq(&self, other: &Late) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Late {}

fn namespace(pid: u32, node: usize) -> String {
    format!("{PREFIX}-{pid}-{node}")
}

fn address(pid: u32, host: usize) -> Ipv4Addr {
    let [_, _, high, low] = pid.to_be_bytes();
    Ipv4Addr::new(
        10,
        64 + high % 64,
        low,
        u8::try_from(host + 1).expect("few nodes"),
    )
}

fn set_up(place: &[&str], device: &str, address: Ipv4Addr, mtu: &str) {
    let run = |arguments: &[&str]| {
        ip(&[place, arguments].concat()).unwrap_or_else(|error| panic!("{error}"));
    };
    run(&["address", "add", &format!("{address}/24"), "dev", device]);
    run(&[
        "link",
        "set",
        device,
        "mtu",
        mtu,
        "txqueuelen",
        "5000",
        "up",
    ]);
}
