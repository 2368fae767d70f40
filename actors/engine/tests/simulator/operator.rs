//! The commands that a simulated operator runs, and the alarms that would require an operator to
//! intervene.

use crate::clients::users::KEY;
use crate::node::{Node, id_of};
use crate::run::{Promise, Run};
use crate::turnover::Standing;
use std::rc::Rc;
use troupe_base::clock::wall_now;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::ISSUED_AHEAD_MS_MAX;
use troupe_control::layout::{NodeRole, ParameterChanges, StagedRole};
use troupe_control::{Command, Control, ControlError, KeyId, Limits, SecretKey};
use troupe_engine::Engine;
use troupe_membership::MemberState;
use troupe_store::Store;
use troupe_transport::Transport;

/// Applies the first layout, and creates the users' access key.
pub(crate) async fn found(run: Rc<Run>, control: Control) {
    let stores = |machine| machine < run.plan.storage_nodes;
    let roles = run.members().map(|machine| role(machine, stores(machine)));
    apply(&control, roles.collect(), None)
        .await
        .expect("no fault has begun");

    control
        .change(create_key(KEY))
        .await
        .expect("no fault has begun");
}

pub(crate) fn create_key(id: KeyId) -> Command {
    Command::CreateKey {
        id,
        secret: SecretKey::from_random([1; 32]),
        name: "app".parse().expect("it is short"),
        expires_ms: None,
        may_create_buckets: false,
        limits: Limits::default(),
    }
}

/// Lets a random choice of the nodes store the shards. During a fault that may be refused.
pub(crate) async fn change_layout(run: Rc<Run>, control: Control) {
    let nodes = run.members().len();
    let gateways: Vec<usize> = (run.plan.copies()..nodes)
        .map(|_| run.random().below(nodes + 1))
        .collect();
    let roles = (0..nodes).map(|machine| role(machine, !gateways.contains(&machine)));
    let result = apply(&control, roles.chain(removal(&run)).collect(), None).await;
    run.note(format_args!(
        "a layout with the gateways {gateways:?}: {result:?}"
    ));
}

/// Gives all shards to `copies` neighbouring machines, of which `first` leads.
pub(crate) async fn move_shards(run: Rc<Run>, control: Control, first: usize, copies: usize) {
    let nodes = run.members().len();
    run.note(format_args!("{copies} copies, from machine {first} on"));

    let roles = (0..nodes).map(|step| role((first + step) % nodes, step < copies));
    let parameters = ParameterChanges {
        replication_factor: Some(copies as u8),
        leader_zones: Some([format!("zone{first}")].into()),
        ..ParameterChanges::default()
    };
    let roles = roles.chain(removal(&run)).collect();
    if let Err(error) = apply(&control, roles, Some(parameters)).await {
        run.fail(Promise::CallsAreServed, error);
    }
}

/// Makes one of the replicas the leader of all shards.
pub(crate) async fn move_leaders(run: Rc<Run>, control: Control, leader: usize) {
    run.note(format_args!("machine {leader} is to lead"));

    let parameters = ParameterChanges {
        leader_zones: Some([format!("zone{leader}")].into()),
        ..ParameterChanges::default()
    };
    if let Err(error) = apply(&control, Vec::new(), Some(parameters)).await {
        run.fail(Promise::CallsAreServed, error);
    }
}

/// What the server does for `troupe repair trust-clock`. During a fault the cluster may fail to
/// record it.
pub(crate) async fn trust_clock(run: Rc<Run>, engine: Engine) {
    let clock = engine.shards.time();
    clock.trust();
    engine.restart_future_durations();

    let now = clock.now().current().unwrap_or_else(|_| wall_now());
    let result = engine.record_clock_correction(now).await;
    if result.is_ok() {
        clock.accept_moved_back(now);
    }
    run.note(format_args!("the clock is trusted: {result:?}"));
}

/// Whether the layout `version` has taken over at a node, which has deleted the shards that it lost.
pub(crate) fn has_moved_to(engine: &Engine, version: u64) -> bool {
    engine.control.snapshot().voter_version == version && engine.entropy.progress().dropping == 0
}

/// Why the node would need an operator if it stayed as it is.
pub(crate) fn alarm(run: &Run, node: &Node) -> Option<String> {
    let Some(engine) = node.engine.get() else {
        return Some("it has not started".to_owned());
    };
    let alarm = unfinished(run, node, engine).or_else(|| critical_alarm(node, engine));
    alarm
        .map(str::to_owned)
        .or_else(|| engine.data_loss.warning())
}

fn unfinished(run: &Run, node: &Node, engine: &Engine) -> Option<&'static str> {
    let snapshot = engine.control.snapshot();
    let links = node.tcp.links();
    let members = engine.membership.members();
    let peers = || run.members().filter(|it| *it != node.machine).map(id_of);
    let is_linked = |peer| links.get(&peer).is_some_and(|link| link.is_up);
    let is_up = |peer| members.state(peer) == MemberState::Up;

    first_that_holds(&[
        (!peers().all(is_linked), "a link is down"),
        (!peers().all(is_up), "it takes a peer for down"),
        (snapshot.key_by_id(KEY).is_none(), "it lacks the access key"),
        (
            snapshot.layout.live_versions().count() > 1,
            "shards are moving",
        ),
        (
            engine.control.status().is_recovering_promises,
            "it has lost its votes",
        ),
    ])
}

/// The engine's condition behind each critical alarm in `src/admin/job_report.rs`. Only
/// `certificate_expired` has none.
fn critical_alarm(node: &Node, engine: &Engine) -> Option<&'static str> {
    let Engine {
        control, shards, ..
    } = engine;
    let snapshot = control.snapshot();

    // Stricter than the alarm, for which a quorum of the replicas is enough.
    let id = id_of(node.machine);
    let is_served = |shard| shards.may_read(shard) || !snapshot.layout.is_replica(id, shard);

    let time = shards.time().now();
    // A nearer revocation ends by itself, and is the price of a sign-out after a step back.
    let is_revoked_ahead = time.current().is_ok_and(|now| {
        let keys = snapshot.keys().into_iter();
        keys.filter_map(|key| snapshot.all_revoked_up_to_ms(key, now))
            .any(|up_to_ms| up_to_ms > now.0 + ISSUED_AHEAD_MS_MAX)
    });

    first_that_holds(&[
        (!node.tcp.duplicates().is_empty(), "duplicate_node_id"),
        (!ShardIndex::all().all(is_served), "shards_unavailable"),
        (!(control.serves() && control.is_current()), "node_isolated"),
        (
            !node.tcp.rejections().is_empty(),
            "rpc_secret_mismatch, cluster_id_mismatch or format_version_mismatch",
        ),
        (node.store.check_free_space().is_err(), "disk_full"),
        (shards.committer().is_stalled(), "disk_stalled"),
        (time.latest.is_err(), "time_unknown"),
        (is_revoked_ahead, "revocation_in_future"),
    ])
}

fn first_that_holds(alarms: &[(bool, &'static str)]) -> Option<&'static str> {
    alarms
        .iter()
        .find(|(holds, _)| *holds)
        .map(|(_, name)| *name)
}

fn role(machine: usize, stores: bool) -> (NodeId, StagedRole) {
    let role = NodeRole {
        zone: format!("zone{machine}"),
        capacity_bytes: stores.then_some(1_000_000_000),
        tags: Vec::new(),
    };
    (id_of(machine), StagedRole::Assign(role))
}

/// The change that removes the last machine, if that is leaving.
fn removal(run: &Run) -> Option<(NodeId, StagedRole)> {
    let is_leaving = run.last_machine.get() == Standing::Leaving;
    is_leaving.then(|| (id_of(run.plan.nodes - 1), StagedRole::Remove))
}

async fn apply(
    control: &Control,
    roles: Vec<(NodeId, StagedRole)>,
    parameters: Option<ParameterChanges>,
) -> Result<(), ControlError> {
    let version = control.snapshot().layout.version().number + 1;
    control
        .change(Command::StageLayout { roles, parameters })
        .await?;
    control.change(Command::ApplyLayout { version }).await
}
