//! One process: it starts and stops an [`Engine`] in the same order as the server does.

use crate::clients;
use crate::disk::{Disk, DiskStore};
use crate::network::addr_of;
use crate::plan::Scenario;
use crate::run::{Promise, Run};
use crate::turnover::Standing;
use actix::Arbiter;
use ed25519_dalek::SigningKey;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use troupe_base::ids::NodeId;
use troupe_base::limits::RECENT_CHANGES_MAX;
use troupe_control::layout::LayoutParameters;
use troupe_engine::last_time::{TimeSaver, resumed_clock};
use troupe_engine::{Engine, EngineSettings, EngineStores, EngineTransport};
use troupe_in_memory_cluster::SlowDisk;
use troupe_integrity::store_identity::{self, StoreOrigin};
use troupe_membership::incarnation::actor::OpenedIncarnation;
use troupe_membership::{About, MemberId};
use troupe_shard::ShardLimits;
use troupe_store::committer::CommitterHandle;
use troupe_store::committer::actor::CommitterActor;
use troupe_store::{CommitError, Epoch};
use troupe_test_fakes::disk::damage::Damage;
use troupe_transport::tcp::{Tcp, TcpOptions};
use troupe_transport::{DiskState, Environment, LinkTimeouts, PeerAddr, RpcSecret};

/// How long a node may keep running after it has detected damage.
const DAMAGED_MS_MAX: u64 = 6000;

pub(crate) fn id_of(machine: usize) -> NodeId {
    static IDS: LazyLock<[NodeId; 5]> = LazyLock::new(|| {
        std::array::from_fn(|machine| {
            let key = SigningKey::from_bytes(&key_of(machine));
            NodeId(key.verifying_key().to_bytes())
        })
    });
    IDS[machine]
}

fn key_of(machine: usize) -> [u8; 32] {
    [machine as u8 + 1; 32]
}

pub(crate) struct Node {
    run: Rc<Run>,
    pub(crate) machine: usize,
    boot: u64,
    folder: PathBuf,
    pub(crate) store: Arc<DiskStore>,
    pub(crate) tcp: Arc<Tcp>,
    pub(crate) slow_disk: SlowDisk,
    /// Set once it has started.
    pub(crate) engine: OnceCell<Engine>,
    clients: RefCell<Vec<JoinHandle<()>>>,
    /// Stands for SIGTERM.
    pub(crate) stop: Notify,
    has_exited: Arc<AtomicBool>,
}

impl Node {
    /// Starts the process on the current runtime. `None` if that has broken a promise.
    pub(crate) fn spawn(
        run: &Rc<Run>,
        machine: usize,
        boot: u64,
        disk: &mut Disk,
    ) -> Option<Rc<Node>> {
        if disk.damage().is_detected() {
            disk.salvage(run);
        }
        let had_store = store_identity::has_store(disk.folder());
        // A simulated disk has no clean-shutdown marker, and is copied only between two runs.
        let origin = match store_identity::origin(disk.folder()) {
            StoreOrigin::CrashImage => StoreOrigin::CleanCopy,
            origin => origin,
        };
        let store = match disk.open(Epoch(run.draw(u64::MAX)), run.plan.nodes == 1) {
            Ok(store) => store,
            // The opening itself has found the damage.
            Err(_) if disk.damage().is_detected() => return Node::spawn(run, machine, boot, disk),
            Err(error) => {
                run.fail(Promise::StoreOpens, error);
                return None;
            }
        };
        run.stores.borrow_mut().insert(machine, Arc::clone(&store));
        if !had_store {
            store_identity::record(disk.folder());
        }

        let has_exited = Arc::new(AtomicBool::new(false));
        let exit = Arc::clone(&has_exited);
        let on_broken = Box::new(move |_: &CommitError| exit.store(true, Ordering::Relaxed));
        let committer =
            CommitterActor::start_on(&Arbiter::current(), Arc::clone(&store) as _, on_broken);
        let (slow_disk, committer) = SlowDisk::before(committer.recipient());
        slow_disk.set_flush(run.plan.speeds.flush(machine));

        let node = Rc::new(Node {
            run: Rc::clone(run),
            machine,
            boot,
            folder: disk.folder().to_owned(),
            store,
            tcp: transport(run, machine, boot),
            slow_disk,
            engine: OnceCell::new(),
            clients: RefCell::default(),
            stop: Notify::new(),
            has_exited,
        });
        actix_rt::spawn(Rc::clone(&node).serve(CommitterHandle::new(committer), origin));
        actix_rt::spawn(Rc::clone(&node).keep_checkpointing());
        if run.plan.damages_rows() && machine == run.plan.unlucky {
            actix_rt::spawn(Rc::clone(&node).stop_after_damage(Arc::clone(disk.damage())));
        }
        Some(node)
    }

    pub(crate) fn has_exited(&self) -> bool {
        self.has_exited.load(Ordering::Relaxed)
    }

    /// Ends the clients of this process, in the middle of their calls.
    pub(crate) fn dismiss_clients(&self) {
        self.clients.take().iter().for_each(JoinHandle::abort);
    }

    async fn serve(self: Rc<Node>, committer: CommitterHandle, origin: StoreOrigin) {
        let stores = self.stores(committer, origin);
        let clock = resumed_clock(&self.folder);
        let settings = self.settings();
        let started = Engine::start(stores, self.links(), clock.clone(), settings).await;
        let Ok((engine, services)) = started.inspect_err(|error| self.run.note(error)) else {
            return self.has_exited.store(true, Ordering::Relaxed);
        };

        let time_saver = TimeSaver::start(&self.folder, clock);
        if origin != StoreOrigin::Own {
            engine.review_copy(self.folder.clone());
        }
        let network = &self.run.network;
        self.tcp.start_over(
            services,
            network.dialer(self.machine),
            network.listen(self.machine),
        );
        let engine = self.engine.get_or_init(|| engine);
        if self.run.standing(self.machine) == Standing::Member {
            let clients = clients::spawn(&self.run, self.machine, engine);
            self.clients.replace(clients);
        }

        self.stop.notified().await;
        self.dismiss_clients();
        engine.leave().await;
        self.tcp.stop().await;
        time_saver.stop().await;
        self.has_exited.store(true, Ordering::Relaxed);
    }

    fn stores(&self, committer: CommitterHandle, origin: StoreOrigin) -> EngineStores {
        let store = Arc::clone(&self.store);
        let positions = Arc::new(move || Environment {
            id: store.environment_number(),
            sequence: store.last_commit().sequence,
        });
        let incarnation = OpenedIncarnation::open(
            &self.folder,
            positions(),
            origin,
            self.boot,
            self.run.draw(u64::MAX),
        );
        EngineStores {
            store: Arc::clone(&self.store) as _,
            committer,
            positions,
            incarnation: incarnation.expect("no fault damages a small file"),
        }
    }

    fn links(&self) -> EngineTransport {
        let tcp = Arc::clone(&self.tcp);
        EngineTransport {
            peers: Arc::clone(&tcp) as _,
            own: MemberId::new(id_of(self.machine), self.boot, None),
            on_cluster: Box::new(move |cluster, format| {
                tcp.raise_format(format);
                tcp.set_cluster(cluster);
            }),
        }
    }

    fn settings(&self) -> EngineSettings {
        let plan = &self.run.plan;
        let mut first_parameters = LayoutParameters::replicated(plan.copies() as u8);
        if plan.scenario == Scenario::Takeovers {
            first_parameters.leader_zones.insert("zone0".to_owned());
        }

        EngineSettings {
            node_key: key_of(self.machine),
            seed: self.run.random().seed(),
            about: About::default(),
            has_peers: plan.nodes > 1,
            first_parameters,
            limits: ShardLimits {
                tombstone_delay_ms: plan.tombstone_delay_ms,
                recent_changes_max: plan.limits.recent_changes_max.unwrap_or(RECENT_CHANGES_MAX),
                ..ShardLimits::default()
            },
            shard_threads: vec![Arbiter::current()],
            background_thread: Arbiter::current(),
        }
    }

    /// Writes all rows of the memtables to the tree.
    pub(crate) fn checkpoint(&self) {
        if matches!(self.store.checkpoint(), Err(CommitError::Broken(_))) {
            self.has_exited.store(true, Ordering::Relaxed);
        }
    }

    /// Stops the node some time after a read has failed. Until then it serves what it can.
    async fn stop_after_damage(self: Rc<Node>, damage: Arc<Damage>) {
        while !damage.is_detected() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        self.run.pause(DAMAGED_MS_MAX).await;
        self.stop.notify_one();
    }

    /// Stands for the store's thread. Its steps are small, so that crashes fall between them.
    async fn keep_checkpointing(self: Rc<Node>) {
        loop {
            self.run.pause(self.run.plan.checkpoint_interval_ms).await;
            let step = self.store.checkpoint_step(1 + self.run.draw(40) as usize);
            if matches!(step, Err(CommitError::Broken(_))) {
                return self.has_exited.store(true, Ordering::Relaxed);
            }
        }
    }
}

fn transport(run: &Run, machine: usize, boot: u64) -> Arc<Tcp> {
    let peer = |other| PeerAddr {
        node: Some(id_of(other)),
        addr: addr_of(other).to_string(),
    };
    let options = TcpOptions {
        node: id_of(machine),
        key: key_of(machine),
        secret: RpcSecret::new([7; 32]),
        cluster: None,
        boot,
        run: run.draw(u64::MAX),
        public_addr: Some(addr_of(machine).to_string()),
        timeouts: LinkTimeouts::default(),
        disk: Arc::new(|| DiskState::Writable),
        peers: (0..run.plan.nodes)
            .filter(|other| *other != machine && run.standing(*other).is_in_service())
            .map(peer)
            .collect(),
        remembered: Vec::new(),
        removed: BTreeSet::new(),
        ping_counts: Vec::new(),
    };
    Tcp::without_listener(options, addr_of(machine).port()).expect("any 32 bytes are a key")
}
