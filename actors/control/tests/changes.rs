use super::*;
use crate::layout::{Consistency, LayoutParameters, ParameterChanges, ZoneRedundancy};
use troupe_base::ids::ShardIndex;

const OTHER_BUCKET: BucketId = BucketId([0x44; 32]);
const READ: Permissions = Permissions {
    read: true,
    write: false,
    owner: false,
};

fn plane_with_bucket_and_key() -> Plane {
    let mut plane = Plane::new();
    plane.run(create_bucket(BUCKET, "photos")).unwrap();
    plane.run(create_key(KEY, "app")).unwrap();
    plane
}

#[test]
fn a_bucket_is_found_by_alias_and_by_id_and_a_local_alias_wins_over_a_global_one() {
    let mut plane = plane_with_bucket_and_key();
    plane.run(create_bucket(OTHER_BUCKET, "music")).unwrap();
    plane
        .run(Command::AddLocalAlias {
            id: OTHER_BUCKET,
            key: KEY,
            alias: alias("photos"),
        })
        .unwrap();
    let key = plane.snapshot.key(&KEY.to_string()).unwrap();
    let resolve = |name: &str| {
        plane
            .snapshot
            .resolve_bucket(name, key)
            .map(|bucket| bucket.id)
    };
    assert_eq!(resolve("photos"), Some(OTHER_BUCKET));
    assert_eq!(resolve("music"), Some(OTHER_BUCKET));
    assert_eq!(resolve(&BUCKET.to_string()), Some(BUCKET));
    assert_eq!(resolve("videos"), None);
    assert_eq!(resolve(&"0".repeat(64)), None);
    assert_eq!(
        plane
            .snapshot
            .resolve_global("photos")
            .map(|bucket| bucket.id),
        Some(BUCKET)
    );
}

#[test]
fn allowing_and_denying_changes_only_what_is_named() {
    let mut plane = plane_with_bucket_and_key();
    let permissions = |plane: &Plane| {
        plane
            .snapshot
            .key(&KEY.to_string())
            .unwrap()
            .permissions(BUCKET)
    };
    assert_eq!(permissions(&plane), Permissions::default());
    plane
        .run(Command::Allow {
            key: KEY,
            id: BUCKET,
            permissions: Permissions::ALL,
        })
        .unwrap();
    plane
        .run(Command::Deny {
            key: KEY,
            id: BUCKET,
            permissions: READ,
        })
        .unwrap();
    assert_eq!(
        permissions(&plane),
        Permissions {
            read: false,
            write: true,
            owner: true
        }
    );
    assert_eq!(plane.snapshot.bucket(BUCKET).unwrap().keys, [KEY]);
    plane
        .run(Command::Deny {
            key: KEY,
            id: BUCKET,
            permissions: Permissions::ALL,
        })
        .unwrap();
    assert!(plane.snapshot.bucket(BUCKET).unwrap().keys.is_empty());
}

#[test]
fn a_name_belongs_to_one_bucket_and_the_last_name_stays() {
    let mut plane = plane_with_bucket_and_key();
    plane.refuses(
        create_bucket(OTHER_BUCKET, "photos"),
        "the name `photos` is already taken by another bucket",
    );
    assert!(plane.snapshot.bucket(OTHER_BUCKET).is_none());
    let remove = |name| Command::RemoveGlobalAlias {
        id: BUCKET,
        alias: alias(name),
    };
    plane.refuses(
        remove("photos"),
        "`photos` is the bucket's last name: give it another one first, or delete the bucket",
    );
    plane.refuses(remove("music"), "`music` is not a name of this bucket");
    plane
        .run(Command::AddLocalAlias {
            id: BUCKET,
            key: KEY,
            alias: alias("mine"),
        })
        .unwrap();
    plane.run(remove("photos")).unwrap();
    plane.run(create_bucket(OTHER_BUCKET, "photos")).unwrap();
    plane.refuses(
        Command::RemoveLocalAlias {
            id: BUCKET,
            key: KEY,
            alias: alias("mine"),
        },
        "`mine` is the bucket's last name: give it another one first, or delete the bucket",
    );
}

#[test]
fn a_deleted_bucket_frees_its_names_but_never_its_id() {
    let mut plane = plane_with_bucket_and_key();
    plane
        .run(Command::AddLocalAlias {
            id: BUCKET,
            key: KEY,
            alias: alias("mine"),
        })
        .unwrap();
    plane
        .run(Command::Allow {
            key: KEY,
            id: BUCKET,
            permissions: READ,
        })
        .unwrap();
    plane
        .run(Command::DeleteBucket {
            id: BUCKET,
            closed: None,
        })
        .unwrap();
    let key = plane.snapshot.key(&KEY.to_string()).unwrap();
    assert!(plane.snapshot.resolve_bucket("photos", key).is_none());
    assert!(plane.snapshot.resolve_bucket("mine", key).is_none());
    assert_eq!((key.buckets().count(), key.local_aliases().count()), (0, 0));
    assert_eq!(
        plane.run(create_bucket(BUCKET, "again")),
        Err(ControlError::BucketIdTaken(BUCKET))
    );
    assert_eq!(
        plane.run(Command::DeleteBucket {
            id: BUCKET,
            closed: None
        }),
        Err(ControlError::NoSuchBucket(BUCKET))
    );
    plane.run(create_bucket(OTHER_BUCKET, "photos")).unwrap();
}

#[test]
fn a_deleted_key_is_gone_for_ever_with_its_names_and_secret() {
    let mut plane = plane_with_bucket_and_key();
    plane
        .run(Command::AddLocalAlias {
            id: BUCKET,
            key: KEY,
            alias: alias("mine"),
        })
        .unwrap();
    plane.run(Command::DeleteKey { id: KEY }).unwrap();
    assert!(plane.snapshot.key(&KEY.to_string()).is_none());
    assert!(
        plane
            .snapshot
            .bucket(BUCKET)
            .unwrap()
            .local_aliases
            .is_empty()
    );
    assert_eq!(
        plane.run(create_key(KEY, "again")),
        Err(ControlError::KeyIdTaken(KEY.into()))
    );
    let secret = SecretKey::from_random([0x33; 32]);
    let rows = listed(&plane.rows);
    let holds_secret = |row: &Row| {
        row.1
            .windows(64)
            .any(|window| window == secret.reveal().as_bytes())
    };
    assert!(!rows.iter().any(holds_secret));
}

#[test]
fn a_key_is_renamed_and_its_expiry_is_set_and_removed() {
    let mut plane = plane_with_bucket_and_key();
    let update = |name: Option<&str>, expires_ms| Command::UpdateKey {
        id: KEY,
        name: name.map(|name| name.parse().unwrap()),
        expires_ms,
        may_create_buckets: None,
        limits: LimitChanges::default(),
    };
    plane
        .run(update(Some("renamed"), Some(Some(5_000))))
        .unwrap();
    let key = plane.snapshot.key(&KEY.to_string()).unwrap().clone();
    assert_eq!(key.name.as_str(), "renamed");
    assert!(!key.is_expired(4_999) && key.is_expired(5_000));
    plane.run(update(None, Some(None))).unwrap();
    assert!(
        !plane
            .snapshot
            .key(&KEY.to_string())
            .unwrap()
            .is_expired(u64::MAX)
    );
}

#[test]
fn everything_is_there_after_a_restart_and_later_changes_win_even_if_the_clock_went_back() {
    let mut plane = plane_with_bucket_and_key();
    plane.now = WallMs(1_000_000);
    plane
        .run(Command::Allow {
            key: KEY,
            id: BUCKET,
            permissions: Permissions::ALL,
        })
        .unwrap();
    let rules = vec![CorsRule {
        allowed_origins: vec!["*".to_owned()],
        allowed_methods: vec!["GET".to_owned()],
        ..CorsRule::default()
    }];
    plane
        .run(Command::SetCorsRules {
            id: BUCKET,
            rules: rules.clone(),
        })
        .unwrap();
    let mut plane = plane.restarted();
    assert_eq!(plane.now, WallMs(1_000));
    assert_eq!(plane.snapshot.bucket(BUCKET).unwrap().cors_rules, rules);
    plane
        .run(Command::Deny {
            key: KEY,
            id: BUCKET,
            permissions: READ,
        })
        .unwrap();
    let key = plane.snapshot.key(&KEY.to_string()).unwrap();
    assert_eq!(
        key.permissions(BUCKET),
        Permissions {
            read: false,
            write: true,
            owner: true
        }
    );
}

#[test]
fn a_change_copies_only_the_keys_that_it_touches_and_leaves_earlier_snapshots_alone() {
    let mut plane = plane_with_bucket_and_key();
    let id_of = |number: u16| {
        let [high, low] = number.to_be_bytes();
        KeyId::from_random([high, low, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])
    };
    for key in (0..600).map(id_of) {
        plane.run(create_key(key, "user")).unwrap();
        let allow = Command::Allow {
            key,
            id: BUCKET,
            permissions: READ,
        };
        plane.run(allow).unwrap();
    }

    let before = std::sync::Arc::clone(&plane.snapshot);
    for id in (0..600).step_by(2).map(id_of) {
        plane.run(Command::DeleteKey { id }).unwrap();
    }
    for number in 0..600 {
        let old = before.key_by_id(id_of(number)).unwrap();
        let new = plane.snapshot.key_by_id(id_of(number));
        let is_shared = new.map(|new| std::ptr::eq(old, new));
        assert_eq!(is_shared, (number % 2 == 1).then_some(true));
    }
    let updated = plane.snapshot.access.clone();
    assert_eq!(updated, plane.restarted().snapshot.access);
}

fn storage(capacity_bytes: u64) -> StagedRole {
    StagedRole::Assign(NodeRole {
        zone: "z".to_owned(),
        capacity_bytes: Some(capacity_bytes),
        tags: Vec::new(),
    })
}

fn stage_role(node: NodeId, change: StagedRole) -> Command {
    Command::StageLayout {
        roles: vec![(node, change)],
        parameters: None,
    }
}

#[test]
fn a_layout_is_staged_applied_under_the_next_number_and_then_routes() {
    let mut plane = Plane::without_layout(NODE, 1);
    plane.refuses(
        Command::ApplyLayout { version: 1 },
        "there are no staged changes to apply",
    );
    plane.run(stage_role(NODE, storage(1_000_000))).unwrap();
    assert!(!plane.snapshot.layout.is_assigned());
    plane.refuses(
        Command::ApplyLayout { version: 2 },
        "version 2 cannot be applied: the layout is at version 0, so the next one is 1",
    );
    plane.run(Command::ApplyLayout { version: 1 }).unwrap();
    assert!(ShardIndex::all().all(|shard| plane.snapshot.layout.replicas(shard) == [NODE]));
    assert!(plane.snapshot.staged_roles.is_empty());
    plane.run(stage_role(NODE, storage(1_000_000))).unwrap();
    assert!(
        plane.snapshot.staged_roles.is_empty(),
        "staging what is already so stages nothing"
    );
}

#[test]
fn nothing_but_a_layout_can_be_made_before_there_is_one() {
    let mut plane = Plane::without_layout(NODE, 1);
    assert_eq!(
        plane.run(create_bucket(BUCKET, "photos")),
        Err(ControlError::NoLayout)
    );
    assert_eq!(
        plane.run(create_key(KEY, "app")),
        Err(ControlError::NoLayout)
    );
}

#[test]
fn a_reverted_layout_leaves_nothing_staged() {
    let mut plane = Plane::without_layout(NODE, 1);
    plane.run(stage_role(NODE, storage(1_000_000))).unwrap();
    let zone_redundancy = ZoneRedundancy::AtLeast(1);
    let zones = ParameterChanges {
        zone_redundancy: Some(zone_redundancy),
        ..ParameterChanges::default()
    };
    plane.run(stage_parameters(zones.clone())).unwrap();
    assert_eq!(plane.snapshot.staged_parameters, zones);
    plane.run(Command::RevertLayout).unwrap();
    assert!(plane.snapshot.staged_roles.is_empty() && plane.snapshot.staged_parameters.is_empty());
    plane.refuses(
        Command::ApplyLayout { version: 1 },
        "there are no staged changes to apply",
    );
}

fn stage_parameters(changes: ParameterChanges) -> Command {
    Command::StageLayout {
        roles: Vec::new(),
        parameters: Some(changes),
    }
}

/// Regression: a zone change took the replication factor 1 from the local configuration file, which
/// dropped two of three replicas.
#[test]
fn a_new_version_keeps_the_copies_and_the_mode_of_the_one_before_whatever_is_configured() {
    let mut plane = Plane::load(NODE, 3, Plane::new().rows);
    plane.run(stage(NODE, "elsewhere")).unwrap();
    plane.run(Command::ApplyLayout { version: 2 }).unwrap();
    let parameters = |plane: &Plane| plane.snapshot.layout.version().parameters.clone();
    assert_eq!(parameters(&plane), LayoutParameters::replicated(1));

    let consistency = Consistency::Dangerous;
    let zone_redundancy = ZoneRedundancy::AtLeast(1);
    let mode = ParameterChanges {
        consistency: Some(consistency),
        ..ParameterChanges::default()
    };
    let zones = ParameterChanges {
        zone_redundancy: Some(zone_redundancy),
        ..ParameterChanges::default()
    };
    plane.run(stage_parameters(mode)).unwrap();
    plane.run(stage_parameters(zones)).unwrap();
    plane.run(Command::ApplyLayout { version: 3 }).unwrap();
    let both = LayoutParameters {
        consistency,
        zone_redundancy,
        ..LayoutParameters::replicated(1)
    };
    assert_eq!(
        parameters(&plane),
        both,
        "what is staged by itself stays staged"
    );
    for factor in [0, 8] {
        let changes = ParameterChanges {
            replication_factor: Some(factor),
            ..ParameterChanges::default()
        };
        plane.refuses(
            stage_parameters(changes),
            "the replication factor is a number from 1 to 7",
        );
    }
}

#[test]
fn a_leader_zone_needs_a_storage_node_when_it_is_named_and_may_lose_it_later() {
    let lead = |zones: &[&str]| {
        let leader_zones = Some(zones.iter().map(|zone| (*zone).to_owned()).collect());
        stage_parameters(ParameterChanges {
            leader_zones,
            ..ParameterChanges::default()
        })
    };
    let mut plane = Plane::new();
    for zones in [&[""][..], &["1", "2", "3", "4", "5", "6", "7", "8"]] {
        assert!(matches!(
            plane.run(lead(zones)),
            Err(ControlError::LeaderZones)
        ));
    }
    plane.run(lead(&["north"])).unwrap();
    let refusal = plane
        .run(Command::ApplyLayout { version: 2 })
        .unwrap_err()
        .to_string();
    assert!(
        refusal.starts_with("the leader zone \"north\" has no node with a capacity"),
        "{refusal}"
    );
    for (version, zone) in [(2, "north"), (3, "south")] {
        plane.run(stage(NODE, zone)).unwrap();
        plane.run(Command::ApplyLayout { version }).unwrap();
        assert_eq!(
            plane.snapshot.layout.version().parameters.leader_zones,
            ["north".to_owned()].into()
        );
    }
}

#[test]
fn a_layout_that_cannot_be_assigned_is_refused_and_stays_staged() {
    let mut plane = Plane::without_layout(NODE, 3);
    plane.run(stage_role(NODE, storage(1_000_000))).unwrap();
    let refusal = plane
        .run(Command::ApplyLayout { version: 1 })
        .unwrap_err()
        .to_string();
    assert!(
        refusal.starts_with("the replication factor is 3, but 1 node(s) have a capacity"),
        "{refusal}"
    );
    assert_eq!(plane.snapshot.staged_roles.len(), 1);
    let other = NodeId([0xbb; 32]);
    plane.run(stage_role(other, StagedRole::Remove)).unwrap();
    assert_eq!(
        plane.snapshot.staged_roles.len(),
        1,
        "there is no role to remove"
    );
    plane.refuses(
        stage_role(other, storage(1)),
        &format!("node {other}: a capacity is at least 1 KB; a node without capacity is a gateway"),
    );
}

/// The caller may have seen an empty bucket before it was reopened.
#[test]
fn a_bucket_that_was_reopened_is_not_deleted() {
    let mut plane = plane_with_bucket_and_key();
    let closed = |plane: &Plane| plane.snapshot.bucket(BUCKET).unwrap().closed;
    plane.run(Command::CloseBucket { id: BUCKET }).unwrap();
    let first = closed(&plane).unwrap();
    plane.run(Command::CloseBucket { id: BUCKET }).unwrap();
    let second = closed(&plane).unwrap();
    let not_closed = Err(ControlError::NotClosed(BUCKET));
    assert_eq!(
        plane.run(Command::ReopenBucket {
            id: BUCKET,
            closed: first
        }),
        not_closed
    );
    plane
        .run(Command::ReopenBucket {
            id: BUCKET,
            closed: second,
        })
        .unwrap();
    assert_eq!(closed(&plane), None);
    assert_eq!(
        plane.run(Command::DeleteBucket {
            id: BUCKET,
            closed: Some(second)
        }),
        not_closed
    );
    plane.run(Command::CloseBucket { id: BUCKET }).unwrap();
    let closed = closed(&plane);
    plane
        .run(Command::DeleteBucket { id: BUCKET, closed })
        .unwrap();
    assert!(plane.snapshot.bucket(BUCKET).is_none());
}

#[test]
fn an_admin_token_has_a_scope_and_can_be_taken_back() {
    let mut plane = Plane::new();
    let id = AdminTokenId([5; 12]);
    let create = |scope: &[&str]| Command::CreateAdminToken {
        id,
        secret_sha256: [6; 32],
        name: "ci".parse().unwrap(),
        expires_ms: None,
        scope: scope.iter().map(|name| (*name).to_owned()).collect(),
    };
    plane.refuses(
        create(&[]),
        "the scope of an admin token is a list of 1 to 128 endpoint names, or `*`",
    );
    plane.run(create(&["ListBuckets"])).unwrap();
    assert_eq!(
        plane.snapshot.admin_token(id).unwrap().scope,
        ["ListBuckets"]
    );
    plane
        .run(Command::DeleteAdminToken {
            id,
            with_descendants: false,
        })
        .unwrap();
    assert!(plane.snapshot.admin_token(id).is_none());
    assert_eq!(
        plane.run(create(&["*"])),
        Err(ControlError::AdminTokenIdTaken(id))
    );
}

#[test]
fn a_command_that_waited_behind_the_revocation_of_its_token_changes_nothing() {
    let id = AdminTokenId(Default::default());
    let by_token = |command| Command::ByToken {
        token: id,
        endpoint: "CreateBucket",
        command: Box::new(command),
    };
    let update = |expires_ms, scope| Command::UpdateAdminToken {
        id,
        name: None,
        expires_ms,
        scope,
    };
    let expire = update(Some(Some(NOW.0)), None);
    let narrow = update(None, Some(vec!["ListKeys".to_owned()]));
    for revocation in [
        Command::DeleteAdminToken {
            id,
            with_descendants: false,
        },
        expire,
        narrow,
    ] {
        let mut plane = Plane::new();
        let name = "token".parse().unwrap();
        let scope = vec!["CreateBucket".to_owned()];
        plane
            .run(Command::CreateAdminToken {
                id,
                secret_sha256: [0; 32],
                name,
                expires_ms: None,
                scope,
            })
            .unwrap();
        plane
            .run(by_token(create_bucket(BUCKET, "before")))
            .unwrap();
        plane.run(revocation).unwrap();
        assert_eq!(
            plane.run(by_token(create_bucket(OTHER_BUCKET, "after"))),
            Err(ControlError::TokenRevoked)
        );
        assert_eq!(plane.snapshot.buckets().len(), 1);
    }
}
