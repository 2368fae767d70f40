//! Tests of permissions that are restricted to a prefix. Only a command that names a wider extent
//! may widen such a permission.

use super::*;
use crate::change::delta_of;
use crate::layout::LayoutParameters;
use proptest::prelude::*;
use troupe_base::ids::PartitionKey;

const READ: Permissions = Permissions {
    read: true,
    write: false,
    owner: false,
};
const WRITE: Permissions = Permissions {
    read: false,
    write: true,
    owner: false,
};
const BOTH: Permissions = Permissions {
    read: true,
    write: true,
    owner: false,
};

fn allow(permissions: Permissions) -> Command {
    Command::Allow {
        key: KEY,
        id: BUCKET,
        permissions,
    }
}

/// The empty prefix stands for the whole bucket.
fn within(permissions: Permissions, prefix: &str) -> Command {
    Command::AllowWithin {
        key: KEY,
        id: BUCKET,
        permissions,
        prefix: PartitionKey::new(prefix).ok(),
    }
}

fn deny(permissions: Permissions) -> Command {
    Command::Deny {
        key: KEY,
        id: BUCKET,
        permissions,
    }
}

fn delta(state: &ControlState, node: u8, command: Command) -> Result<ControlState, ControlError> {
    let timestamp = Timestamp {
        time_ms: 1,
        node: NodeId([node; 32]),
    };
    delta_of(state, timestamp, &LayoutParameters::replicated(1), command)
}

fn after(mut state: ControlState, node: u8, commands: &[Command]) -> ControlState {
    for command in commands {
        state.merge_with(&delta(&state, node, command.clone()).unwrap());
    }
    state
}

fn founded() -> ControlState {
    after(
        ControlState::default(),
        1,
        &[create_bucket(BUCKET, "photos"), create_key(KEY, "app")],
    )
}

/// The prefixes for reading and writing: empty for the whole bucket, `None` without the permission.
fn extents(state: &ControlState) -> [Option<String>; 2] {
    let Some(row) = state.permissions.get(&(KEY, BUCKET)) else {
        return [None, None];
    };
    let permissions = row.get();
    let prefixes = row.prefixes();
    [
        (permissions.read, prefixes.read),
        (permissions.write, prefixes.write),
    ]
    .map(|(is_allowed, prefix)| {
        is_allowed.then(|| prefix.as_ref().map_or("", PartitionKey::as_str).to_owned())
    })
}

#[track_caller]
fn check(commands: &[Command], expected: [Option<&str>; 2]) {
    assert_eq!(
        extents(&after(founded(), 1, commands))
            .each_ref()
            .map(Option::as_deref),
        expected
    );
}

#[test]
fn a_prefix_replaces_that_of_the_named_permissions_only() {
    check(&[allow(BOTH), within(BOTH, "a/")], [Some("a/"), Some("a/")]);
    check(&[allow(READ), within(WRITE, "a/")], [Some(""), Some("a/")]);
    check(
        &[within(BOTH, "a/"), within(WRITE, "b/")],
        [Some("a/"), Some("b/")],
    );
    check(
        &[within(BOTH, "a/"), within(READ, "")],
        [Some(""), Some("a/")],
    );
}

#[test]
fn allowing_without_a_prefix_lifts_no_restriction() {
    check(
        &[within(BOTH, "a/"), allow(Permissions::ALL)],
        [Some("a/"), Some("a/")],
    );
    check(
        &[within(READ, "a/"), allow(WRITE)],
        [Some("a/"), Some("a/")],
    );
    check(&[within(BOTH, "a/"), deny(BOTH)], [None, None]);
    check(
        &[within(BOTH, "a/"), deny(Permissions::ALL), allow(READ)],
        [Some("a/"), None],
    );
    check(
        &[within(WRITE, "a/"), deny(BOTH), allow(READ)],
        [Some("a/"), None],
    );
    check(
        &[
            within(READ, "a/"),
            within(WRITE, "b/"),
            deny(BOTH),
            allow(BOTH),
        ],
        [Some("a/"), Some("b/")],
    );
    check(
        &[allow(READ), within(WRITE, "a/"), allow(BOTH)],
        [Some(""), Some("a/")],
    );
}

#[test]
fn the_owner_permission_takes_no_prefix() {
    assert_eq!(
        delta(&founded(), 1, within(Permissions::ALL, "a/")),
        Err(ControlError::OwnerWithPrefix)
    );
    check(&[within(Permissions::ALL, "")], [Some(""), Some("")]);
}

fn commands() -> impl Strategy<Value = Vec<Command>> {
    let permissions = prop::sample::select(vec![READ, WRITE, BOTH]);
    let command =
        (permissions, "[ab]{0,2}", 0..3).prop_map(|(permissions, prefix, kind)| match kind {
            0 => allow(permissions),
            1 => within(permissions, &prefix),
            _ => deny(permissions),
        });
    prop::collection::vec(command, 0..4)
}

proptest! {
    /// Decrees are ordered, so such states do not arise from operators. The rows do not rely on
    /// that.
    #[test]
    fn a_merge_gives_each_permission_exactly_as_one_side_gave_it(
        common in commands(),
        left in commands(),
        right in commands(),
    ) {
        let common = after(founded(), 1, &common);
        let left = after(common.clone(), 2, &left);
        let right = after(common, 3, &right);
        let mut merged = left.clone();
        merged.merge_with(&right);
        for (at, extent) in extents(&merged).iter().enumerate() {
            prop_assert!(*extent == extents(&left)[at] || *extent == extents(&right)[at]);
        }
    }
}
