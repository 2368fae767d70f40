use super::*;
use crate::layout::{Incarnation, LayoutParameters, LayoutsInUse};
use crate::rows::{DecreePosition, position_row};
use troupe_base::ids::ClusterId;
use troupe_base::limits::CONTROL_QUEUE_MAX;
use troupe_store::CommitError;
use troupe_store::committer::PersistError;

fn started() -> ControlCore {
    let mut core = ControlCore::load(
        NODE,
        LayoutParameters::replicated(1),
        &listed(&Plane::new().rows),
    )
    .unwrap();
    core.step(NOW, START);
    core.step(NOW, Event::Persisted);
    core
}

fn ask(core: &mut ControlCore, request: u64, command: Command) -> Vec<String> {
    effect_names(core.step(
        NOW,
        Event::Command {
            request: RequestId(request),
            command,
        },
    ))
}

/// One word per effect, so that a test reads as a list. Status reports are omitted.
fn effect_names(effects: Vec<Effect>) -> Vec<String> {
    let one = |effect| match effect {
        Effect::Send { .. } => "send".to_owned(),
        Effect::Report(_) => unreachable!("left out below"),
        Effect::Persist { rows, .. } => format!("persist {}", rows.len()),
        Effect::Publish(snapshot) => format!("publish {}", snapshot.buckets().len()),
        Effect::Answer {
            request,
            result: Ok(()),
        } => format!("{}: ok", request.0),
        Effect::Answer {
            request,
            result: Err(error),
        } => format!("{}: {error}", request.0),
    };
    let effects = effects
        .into_iter()
        .filter(|effect| !matches!(effect, Effect::Report(_)));
    effects.map(one).collect()
}

/// A node that has gone from one layout version to the next.
fn in_second_layout() -> Plane {
    let mut plane = Plane::new();
    plane.run(stage(NODE, "there")).unwrap();
    plane.run(Command::ApplyLayout { version: 2 }).unwrap();
    plane
}

#[test]
fn the_first_start_persists_the_clusters_secret_before_anything_is_published() {
    let mut core = ControlCore::load(NODE, LayoutParameters::replicated(1), &[]).unwrap();
    assert_eq!(effect_names(core.step(NOW, START)), ["persist 1"]);
    assert_eq!(
        effect_names(core.step(NOW, Event::Persisted)),
        ["publish 0"]
    );
}

#[test]
fn a_change_is_seen_and_answered_only_once_it_is_durable() {
    let mut core = started();
    assert_eq!(
        ask(&mut core, 1, create_bucket(BUCKET, "photos")),
        ["persist 3"]
    );
    assert_eq!(
        effect_names(core.step(NOW, Event::Persisted)),
        ["publish 1", "1: ok"]
    );
}

#[test]
fn a_change_that_did_not_reach_the_disk_never_happened() {
    let mut core = started();
    ask(&mut core, 1, create_bucket(BUCKET, "photos"));
    assert_eq!(
        effect_names(core.step(
            NOW,
            Event::PersistFailed(PersistError::Full(CommitError::DiskFull))
        )),
        ["1: the change was not made: the disk is full: free space on it, or delete items"]
    );
    assert_eq!(
        ask(&mut core, 2, create_bucket(BUCKET, "photos")),
        ["persist 3"]
    );
    assert_eq!(
        effect_names(core.step(NOW, Event::Persisted)),
        ["publish 1", "2: ok"]
    );
}

#[test]
fn a_secret_refused_by_a_full_disk_is_stored_once_there_is_space() {
    let mut core = ControlCore::load(NODE, LayoutParameters::replicated(1), &[]).unwrap();
    let start = Event::Start {
        token_key: [7; 32],
        incarnation: Incarnation(1),
        has_peers: false,
    };
    assert_eq!(effect_names(core.step(NOW, start)), ["persist 1"]);
    assert!(
        effect_names(core.step(
            NOW,
            Event::PersistFailed(PersistError::Full(CommitError::DiskFull))
        ))
        .is_empty()
    );
    assert_eq!(
        effect_names(core.step(NOW, Event::Tick { uptime_ms: 1_000 })),
        ["persist 1"]
    );
}

/// Writes may still use the previously published layout.
#[test]
fn a_node_acknowledges_a_layout_once_it_knows_that_no_request_holds_the_one_before() {
    let mut plane = in_second_layout();
    let mut acked_after = |held| {
        let effects = plane.core.step(NOW, Event::LayoutsInUse(held));
        plane.drain(effects);
        plane
            .snapshot
            .layout
            .progress(NODE)
            .map_or(0, |progress| progress.tracker.acked)
    };
    let first = LayoutsInUse {
        newest: 1,
        reads_by: 1,
        oldest: 1,
    };
    assert_eq!(acked_after(first), 1);
    assert_eq!(acked_after(LayoutsInUse::NONE), 2);
}

/// No peer message would trigger the update, so the layout change would wait for this node forever.
#[test]
fn a_node_that_died_before_reporting_its_progress_reports_it_after_a_restart() {
    let mut plane = in_second_layout();
    const TRACKER: u8 = 0x0c;
    plane.rows.retain(|key, _| key[0] != TRACKER);
    let mut plane = plane.restarted();
    let effects = plane.core.step(NOW, Event::Tick { uptime_ms: 250 });
    plane.drain(effects);
    assert_eq!(
        plane
            .snapshot
            .layout
            .progress(NODE)
            .map(|progress| progress.tracker.acked),
        Some(2)
    );
}

#[test]
fn changes_wait_for_each_other_and_see_what_the_one_before_did() {
    let mut core = started();
    assert_eq!(
        ask(&mut core, 1, create_bucket(BUCKET, "photos")),
        ["persist 3"]
    );
    assert_eq!(
        ask(&mut core, 2, create_bucket(BucketId([1; 32]), "photos")),
        [""; 0]
    );
    assert_eq!(ask(&mut core, 3, create_key(KEY, "app")), [""; 0]);
    assert_eq!(
        effect_names(core.step(NOW, Event::Persisted)),
        [
            "publish 1",
            "1: ok",
            "2: the name `photos` is already taken by another bucket",
            "persist 2"
        ]
    );
    assert_eq!(
        effect_names(core.step(NOW, Event::Persisted)),
        ["publish 1", "3: ok"]
    );
}

#[test]
fn a_change_that_changes_nothing_needs_no_disk() {
    let mut core = started();
    ask(&mut core, 1, create_bucket(BUCKET, "photos"));
    core.step(NOW, Event::Persisted);
    let again = Command::AddGlobalAlias {
        id: BUCKET,
        alias: alias("photos"),
    };
    assert_eq!(ask(&mut core, 2, again), ["2: ok"]);
}

#[test]
fn the_queue_is_bounded() {
    let mut core = started();
    ask(&mut core, 0, create_bucket(BUCKET, "photos"));
    for request in 1..=CONTROL_QUEUE_MAX as u64 {
        assert_eq!(ask(&mut core, request, create_key(KEY, "app")), [""; 0]);
    }
    assert_eq!(
        ask(&mut core, 999, create_key(KEY, "app")),
        [format!(
            "999: {CONTROL_QUEUE_MAX} changes are already waiting: try again"
        )]
    );
}

/// Revocations must not need free space: a full store is no reason to leave a key its permission.
#[test]
fn additions_count_as_growth_of_the_store_and_removals_do_not() {
    let mut core = started();
    let mut grows = |command: Command| {
        let effects = core.step(
            NOW,
            Event::Command {
                request: RequestId(1),
                command,
            },
        );
        let [Effect::Persist { grows, .. }, ..] = effects.as_slice() else {
            panic!("{effects:?}")
        };
        core.step(NOW, Event::Persisted);
        *grows
    };
    let permissions = Permissions {
        read: true,
        write: true,
        owner: false,
    };
    assert!(grows(create_bucket(BUCKET, "photos")));
    assert!(grows(create_key(KEY, "app")));
    assert!(grows(Command::Allow {
        key: KEY,
        id: BUCKET,
        permissions
    }));
    assert!(!grows(Command::Deny {
        key: KEY,
        id: BUCKET,
        permissions
    }));
    assert!(!grows(Command::DeleteKey { id: KEY }));
}

/// Regression: each message began an exchange whose rows began more, and two nodes that differed
/// flooded each other.
#[test]
fn rows_of_a_peer_begin_one_exchange_a_tick_however_many_messages_they_fill() {
    let peer = NodeId([0xbb; 32]);
    let Plane {
        mut core, snapshot, ..
    } = Plane::with_gateway(NODE, peer);
    let cluster = snapshot.cluster;
    core.step(NOW, Event::Link { peer, is_up: true });
    let take_rows = |core: &mut ControlCore| {
        let message = ControlMessage::Rows {
            is_broadcast: false,
            rows: Vec::new(),
            whole: None,
        };
        let envelope = Envelope {
            cluster,
            decided: 0,
            decreed: 0,
            wall_ms: NOW.0,
            message,
        };
        effect_names(core.step(
            NOW,
            Event::Received {
                from: peer,
                envelope,
            },
        ))
    };
    assert_eq!(take_rows(&mut core), ["send"]);
    for _ in 0..100 {
        assert_eq!(take_rows(&mut core), [""; 0]);
    }
    assert_eq!(
        effect_names(core.step(NOW, Event::Tick { uptime_ms: 250 })),
        ["send"],
        "what came after the summary is compared"
    );
    assert_eq!(take_rows(&mut core), [""; 0]);
    assert_eq!(
        effect_names(core.step(NOW, Event::Tick { uptime_ms: 500 })),
        ["send"]
    );
    assert_eq!(
        effect_names(core.step(NOW, Event::Tick { uptime_ms: 750 })),
        [""; 0]
    );
    assert_eq!(take_rows(&mut core), ["send"]);
}

#[test]
fn a_new_node_stops_waiting_for_peers_that_are_itself_unless_it_has_found_a_cluster() {
    let joining = position_row(DecreePosition {
        cluster: Some(ClusterId([1; 32])),
        decided: 0,
    });
    for (rows, expected) in [(vec![], vec!["persist 1"]), (vec![joining], vec![])] {
        let mut core = ControlCore::load(NODE, LayoutParameters::replicated(1), &rows).unwrap();
        core.step(
            NOW,
            Event::Start {
                token_key: [7; 32],
                incarnation: Incarnation(1),
                has_peers: true,
            },
        );
        core.step(NOW, Event::Persisted);
        assert_eq!(effect_names(core.step(NOW, Event::PeersAreSelf)), expected);
    }
}
