//! Sets up a control plane for the fuzz targets that need one.

use std::sync::Arc;
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, NodeId};
use troupe_control::layout::{LayoutParameters, NodeRole, StagedRole};
use troupe_control::{
    Command, ControlCore, ControlMessage, ControlSnapshot, ControlState, Effect, Envelope, Event,
    RequestId,
};

pub(crate) const BUCKET_NAME: &str = "app";
pub(crate) const ACCESS_KEY: &str = "GK070707070707070707070707";

const NOW: WallMs = WallMs(1);

/// A cluster of one node, with one bucket and a key that owns it.
pub(crate) fn founded_cluster() -> (ControlCore, Arc<ControlSnapshot>) {
    let node = NodeId([1; 32]);
    let mut core =
        ControlCore::load(node, LayoutParameters::replicated(1), &[]).expect("there are no rows");
    let role = NodeRole {
        zone: "z".to_owned(),
        capacity_bytes: Some(1 << 30),
        tags: Vec::new(),
    };
    let secret = "5e".repeat(32).parse().expect("a secret");
    let mut published = None;
    for command in [
        Command::StageLayout {
            roles: vec![(node, StagedRole::Assign(role))],
            parameters: None,
        },
        Command::ApplyLayout { version: 1 },
        Command::Provision {
            bucket: Some((BUCKET_NAME.parse().expect("an alias"), BucketId([7; 32]))),
            key: Some((
                ACCESS_KEY.parse().expect("a key id"),
                secret,
                "key".parse().expect("a name"),
            )),
        },
    ] {
        // The node's own rows may follow those of the command.
        for event in [
            Event::Command {
                request: RequestId(0),
                command,
            },
            Event::Persisted,
            Event::Persisted,
        ] {
            if let Some(Effect::Publish(snapshot)) = core.step(NOW, event).first() {
                published = Some(Arc::clone(snapshot));
            }
        }
    }
    (
        core,
        published
            .filter(|snapshot| snapshot.cluster.is_some())
            .expect("the cluster was founded"),
    )
}

/// Sends a message to that cluster, as one of its nodes without a role.
pub(crate) fn send_without_role(mut envelope: Envelope) {
    let (mut core, snapshot) = founded_cluster();
    envelope.cluster = snapshot.cluster;
    for effect in core.step(
        NOW,
        Event::Received {
            from: NodeId([2; 32]),
            envelope,
        },
    ) {
        assert!(
            !matches!(effect, Effect::Persist { .. }),
            "a node without a role made a change"
        );
        if let Effect::Send {
            envelope:
                Envelope {
                    message: ControlMessage::Rows { rows, .. },
                    ..
                },
            ..
        } = effect
        {
            assert!(
                ControlState::from_peer(&rows).buckets.is_empty(),
                "a node without a role was sent a bucket"
            );
        }
    }
}
