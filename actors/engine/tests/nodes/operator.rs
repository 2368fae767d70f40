//! What an operator does to the cluster, and what would call for one.

use crate::clients::users::KEY;
use crate::node::{Node, id_of};
use crate::run::Run;
use std::rc::Rc;
use troupe_base::ids::NodeId;
use troupe_control::layout::{NodeRole, StagedRole};
use troupe_control::{Command, Control, ControlError, Limits, SecretKey};

/// Applies the first layout, and creates the users' access key.
pub(crate) async fn found(run: Rc<Run>, control: Control) {
    let roles = (0..run.plan.nodes).map(|machine| role(machine, machine < run.plan.storage_nodes));
    apply(&control, roles.collect())
        .await
        .expect("no fault has begun");

    let create = Command::CreateKey {
        id: KEY,
        secret: SecretKey::from_random([1; 32]),
        name: "app".parse().expect("it is short"),
        expires_ms: None,
        may_create_buckets: false,
        limits: Limits::default(),
    };
    control.change(create).await.expect("no fault has begun");
}

/// Lets a random choice of the nodes store the shards. During a fault that may be refused.
pub(crate) async fn change_layout(run: Rc<Run>, control: Control) {
    let nodes = run.plan.nodes;
    let gateways: Vec<usize> = (run.plan.copies()..nodes)
        .map(|_| run.random().below(nodes + 1))
        .collect();
    let roles = (0..nodes).map(|machine| role(machine, !gateways.contains(&machine)));
    let outcome = apply(&control, roles.collect()).await;
    run.note(format_args!(
        "a layout with the gateways {gateways:?}: {outcome:?}"
    ));
}

/// Why the node would need an operator if it stayed as it is. The server makes its critical
/// findings from the same facts.
pub(crate) fn alarm(node: &Node) -> Option<String> {
    let Some(engine) = node.engine.get() else {
        return Some("it has not started".to_owned());
    };
    let snapshot = engine.control.snapshot();
    let alarms = [
        (!engine.control.serves(), "it is cut off"),
        (snapshot.key_by_id(KEY).is_none(), "it lacks the access key"),
        (
            snapshot.layout.live_versions().count() > 1,
            "shards are moving",
        ),
        (
            engine.control.status().is_recovering_promises,
            "it has lost its votes",
        ),
        (engine.shards.lane().is_stalled(), "its disk is stuck"),
        (!node.tcp.duplicates().is_empty(), "it sees a node twice"),
        (!node.tcp.rejections().is_empty(), "a peer rejects it"),
    ];
    let standing = alarms.into_iter().find(|(stands, _)| *stands);
    standing
        .map(|(_, text)| text.to_owned())
        .or_else(|| engine.data_loss.warning())
}

fn role(machine: usize, stores: bool) -> (NodeId, StagedRole) {
    let role = NodeRole {
        zone: format!("zone{machine}"),
        capacity_bytes: stores.then_some(1_000_000_000),
        tags: Vec::new(),
    };
    (id_of(machine), StagedRole::Assign(role))
}

async fn apply(control: &Control, roles: Vec<(NodeId, StagedRole)>) -> Result<(), ControlError> {
    let version = control.snapshot().layout.version().number + 1;
    control
        .change(Command::StageLayout {
            roles,
            parameters: None,
        })
        .await?;
    control.change(Command::ApplyLayout { version }).await
}
