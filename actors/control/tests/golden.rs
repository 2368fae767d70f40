//! Golden bytes of the persisted rows, which every later version must read.

use super::*;
use crate::layout::{
    Consistency, Incarnation, NodeRole, ParameterChanges, ShardSet, Skipped, StagedRole, Tracker,
    ZoneRedundancy,
};
use crate::rows::{DecreePosition, acceptor_row, position_row, read_acceptor, read_position};
use troupe_base::ids::ShardIndex;

/// `bb` stands for a timestamp at 1,000 ms by node `aa…`.
fn check(delta: ControlState, key: &str, value: &str) {
    let timestamp = format!("e807{}", "aa".repeat(32));
    let bucket = "22".repeat(32);
    let expand = |text: &str| {
        text.replace('S', &timestamp)
            .replace('B', &bucket)
            .replace([' ', '\n'], "")
    };
    let rows: Vec<_> = delta
        .to_rows()
        .iter()
        .map(|(k, v)| (hex::encode(k), hex::encode(v)))
        .collect();
    assert_eq!(rows, [(expand(key), expand(value))]);
    assert_eq!(ControlState::from_rows(&delta.to_rows()), Ok(delta));
}

const AT: Timestamp = Timestamp {
    time_ms: 1_000,
    node: NODE,
};

fn with(change: impl FnOnce(&mut ControlState)) -> ControlState {
    let mut delta = ControlState::default();
    change(&mut delta);
    delta
}

#[test]
fn the_clusters_secret() {
    let secrets = Secrets::from_iter([ClusterSecret {
        drawn: AT,
        token_key: [9; 32],
    }]);
    let value = format!("01 S {}", "09".repeat(32));
    check(with(|d| d.secrets = secrets), "0e e3d9121c416d5f39", &value);
}

#[test]
fn a_bucket_alive_and_deleted() {
    let rule = CorsRule {
        id: None,
        allowed_origins: vec!["*".to_owned()],
        allowed_methods: vec!["GET".to_owned()],
        allowed_headers: Vec::new(),
        expose_headers: Vec::new(),
        max_age_seconds: Some(60),
    };
    let bucket = BucketState {
        created_ms: 1_000,
        cors_rules: Latest::new(AT, vec![rule]),
    };
    check(
        with(|d| _ = d.buckets.insert(BUCKET, Lifetime::Live(bucket))),
        "02 B",
        "01 00 e807 S 01 00 01 01 2a 01 03 474554 00 00 01 3c",
    );
    check(
        with(|d| _ = d.buckets.insert(BUCKET, Lifetime::Deleted)),
        "02 B",
        "01 01",
    );
}

#[test]
fn a_bucket_that_is_about_to_be_deleted() {
    check(
        with(|d| {
            _ = d
                .closing
                .insert(BUCKET, Latest::new(AT, crate::Closing::Closed));
        }),
        "0f B",
        "01 S 01",
    );
    let deleted = crate::Closing::Deleted(crate::BucketNames {
        global: vec!["abc".parse().unwrap()],
        local: Vec::new(),
    });
    check(
        with(|d| _ = d.closing.insert(BUCKET, Latest::new(AT, deleted))),
        "0f B",
        "01 S 02 01 03616263 00",
    );
}

#[test]
fn the_quotas_of_a_bucket() {
    let quotas = crate::Quotas {
        bytes_max: Some(1_000),
        items_max: None,
    };
    check(
        with(|d| _ = d.quotas.insert(BUCKET, Latest::new(AT, quotas))),
        "10 B",
        "01 S 01 e807 00",
    );
}

#[test]
fn aliases_global_and_local() {
    let target = Latest::new(AT, Some(BUCKET));
    check(
        with(|d| _ = d.global_aliases.insert(alias("abc"), target.clone())),
        "03 03616263",
        "01 S 01 B",
    );
    check(
        with(|d| _ = d.global_aliases.insert(alias("abc"), Latest::new(AT, None))),
        "03 03616263",
        "01 S 00",
    );
    check(
        with(|d| _ = d.local_aliases.insert((KEY, alias("abc")), target)),
        &format!("05 {} 03616263", "11".repeat(12)),
        "01 S 01 B",
    );
}

#[test]
fn an_access_key() {
    let key = KeyState {
        secret: Latest::new(AT, SecretKey::from_random([0x33; 32])),
        created_ms: 1_000,
        name: Latest::new(AT, "k".parse().unwrap()),
        expires_ms: Latest::new(AT, Some(2)),
        may_create_buckets: Latest::new(AT, true),
    };
    check(
        with(|d| _ = d.keys.insert(KEY, Lifetime::Live(key))),
        &format!("04 {}", "11".repeat(12)),
        &format!("01 00 S 40 {} e807 S 01 6b S 01 02 S 01", "33".repeat(64)),
    );
}

#[test]
fn the_limits_and_a_revocation_of_a_key() {
    let key = "11".repeat(12);
    let limits = Limits {
        bytes_per_second: std::num::NonZeroU64::new(1_000),
        ..Limits::default()
    };
    check(
        with(|d| _ = d.key_limits.insert(KEY, Latest::new(AT, limits))),
        &format!("17 {key}"),
        "01 S 00 01 e807 00",
    );
    check(
        ControlState::default().revoking(Some(KEY), 300),
        &format!("18 01 {key}"),
        "01 01 00 ac02",
    );
    check(
        ControlState::default().revoking(None, 300),
        "18 00",
        "01 01 00 ac02",
    );
    check(
        ControlState::default().correcting_clock(0, 300),
        "1a 00",
        "01 ac02",
    );
}

#[test]
fn a_permission() {
    let permission = |read, write| {
        let read = Latest::new(AT, read);
        let write = Latest::new(AT, write);
        let owner = Latest::new(AT, true);
        with(|d| {
            _ = d
                .permissions
                .insert((KEY, BUCKET), PermissionState { read, write, owner });
        })
    };
    let prefix = || troupe_base::ids::PartitionKey::new("u/").unwrap();
    check(
        permission(
            ItemPermission::AllowedWithin(prefix()),
            ItemPermission::DeniedWithin(prefix()),
        ),
        &format!("06 {} B", "11".repeat(12)),
        "01 S 02 02 752f S 03 02 752f S 01",
    );
    check(
        permission(ItemPermission::Allowed, ItemPermission::Denied),
        &format!("06 {} B", "11".repeat(12)),
        "01 S 01 S 00 S 01",
    );
}

#[test]
fn an_admin_token() {
    let token = AdminTokenState {
        secret_sha256: [6; 32],
        created_ms: 1_000,
        name: Latest::new(AT, "t".parse().unwrap()),
        expires_ms: Latest::new(AT, None),
        scope: Latest::new(AT, vec!["*".to_owned()]),
        creators: vec![AdminTokenId([4; 12])],
    };
    check(
        with(|d| {
            _ = d
                .admin_tokens
                .insert(AdminTokenId([5; 12]), Lifetime::Live(token));
        }),
        &format!("07 {}", "05".repeat(12)),
        &format!(
            "01 00 {} e807 S 01 74 S 00 S 01 01 2a 01 {}",
            "06".repeat(32),
            "04".repeat(12)
        ),
    );
}

#[test]
fn staged_layout_changes() {
    let role = NodeRole {
        zone: "z".to_owned(),
        capacity_bytes: None,
        tags: vec!["t".to_owned()],
    };
    let stage = |change| with(|d| _ = d.staged_roles.insert(NODE, Latest::new(AT, change)));
    let key = format!("09 {}", "aa".repeat(32));
    check(stage(StagedRole::Unchanged), &key, "01 S 00");
    check(
        stage(StagedRole::Assign(role)),
        &key,
        "01 S 01 01 7a 00 01 01 74",
    );
    check(stage(StagedRole::Remove), &key, "01 S 02");
    let parameters = ParameterChanges {
        zone_redundancy: Some(ZoneRedundancy::AtLeast(2)),
        replication_factor: Some(3),
        consistency: Some(Consistency::Degraded),
        leader_zones: Some(["z".to_owned()].into()),
    };
    let stage = |changes| with(|d| d.staged_parameters = Some(Latest::new(AT, changes)));
    check(
        stage(parameters),
        "0a",
        "01 01 S 01 01 02 01 03 01 01 01 01 01 7a",
    );
    check(
        stage(ParameterChanges::default()),
        "0a",
        "01 01 S 00 00 00 00",
    );
}

#[test]
fn how_far_nodes_are_with_a_layout() {
    let node = "aa".repeat(32);
    let incarnation = Incarnation(7);
    check(
        with(|d| _ = d.incarnations.insert(NODE, Latest::new(AT, incarnation))),
        &format!("0b {node}"),
        "01 S 07",
    );
    let shards = ShardSet::from_iter(ShardIndex::new(0));
    let tracker = Tracker {
        acked: 4,
        released: 3,
        retired: 2,
        drained: 1,
        synced: [(4, shards)].into(),
    };
    check(
        with(|d| _ = d.trackers.insert((NODE, incarnation), tracker)),
        &format!("0c {node} 07"),
        &format!("01 04 03 02 01 01 04 01 {}", "00".repeat(15)),
    );
    let skipped = Skipped {
        acked: 4,
        synced: 3,
    };
    check(
        with(|d| _ = d.skipped.insert(NODE, skipped)),
        &format!("0d {node}"),
        "01 04 03",
    );
    check(
        with(|d| d.cancelled = Some(Latest::new(AT, Some(2)))),
        "14",
        "01 01 S 01 02",
    );
}

#[test]
fn a_row_of_a_newer_version_is_refused_rather_than_misread() {
    let refusal = |key: &[u8], value: &[u8]| {
        ControlState::from_rows(&[(key.to_vec(), value.to_vec())])
            .unwrap_err()
            .to_string()
    };
    assert_eq!(
        refusal(&[127], &[1]),
        "row 7f of the control plane was written by a newer version of Troupe"
    );
    assert_eq!(
        refusal(&[10], &[2]),
        "row 0a of the control plane was written by a newer version of Troupe"
    );
    assert!(refusal(&[10], &[1]).starts_with("row 0a of the control plane is corrupt: "));
    assert!(refusal(&[2, 7], &[1, 1]).starts_with("row 0207 of the control plane is corrupt: "));
}

#[test]
fn what_was_provisioned_and_who_votes() {
    check(
        with(|d| _ = d.provisioned.insert("key x".to_owned())),
        "11 056b65792078",
        "01",
    );
    check(with(|d| d.voter_version = 300), "12", "01 ac02");
}

#[test]
fn what_was_imported() {
    check(
        with(|d| _ = d.imported.insert(crate::Imported::Bucket(BUCKET))),
        "15 00 B",
        "01",
    );
    check(with(|d| d.import_revision = 300), "16", "01 ac02");
    check(with(|d| d.format.target.0 = 13), "19", "01 0c 0d");
}

#[test]
fn which_nodes_back_up() {
    let nodes = Latest::new(AT, Some([AT.node].into()));
    let value = format!("01 01 S 01 01 {}", "aa".repeat(32));
    check(with(|d| d.backup_nodes = Some(nodes)), "1b", &value);
}

#[test]
fn what_a_node_keeps_for_itself() {
    let position = DecreePosition {
        cluster: Some(troupe_base::ids::ClusterId([0xcc; 32])),
        decided: 258,
    };
    let row = position_row(position);
    assert_eq!(
        hex::encode(&row.1),
        format!("01{}0000000000000102", "cc".repeat(32))
    );
    assert_eq!(
        (row.0.as_slice(), read_position(std::slice::from_ref(&row))),
        (&[0x81][..], Ok(position))
    );
    let acceptor = crate::decree::Acceptor::default();
    assert_eq!(read_acceptor(&[acceptor_row(&acceptor)]), Ok(acceptor));
    assert_eq!(read_position(&[]), Ok(DecreePosition::default()));
}

#[test]
fn a_dropped_row_counts_as_missing() {
    assert_eq!(
        ControlState::from_rows(&[(vec![10], Vec::new())]),
        Ok(ControlState::default())
    );
}
