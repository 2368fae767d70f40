//! Tests that apply the plans for following Garage to the control plane of one node.

use crate::plan::{KeySummary, Plan};
use crate::service::Request;
use crate::{GarageBucket, GarageKey, GarageService, GarageState, SyncReport};
use actix::{Arbiter, System};
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use std::sync::Arc;
use troupe_base::ids::{BucketId, NodeId, PartitionKey};
use troupe_control::layout::{Incarnation, LayoutParameters, NodeRole, StagedRole};
use troupe_control::{
    Command, Control, ControlError, ControlOptions, CorsRule, ImportChange, KeyId, LimitChanges,
    Permissions,
};
use troupe_store::Epoch;
use troupe_store::committer::CommitterHandle;
use troupe_store::committer::actor::CommitterActor;
use troupe_test_fakes::no_peers::NoPeers;
use troupe_test_fakes::store::memory_store;

const READ: Permissions = Permissions {
    read: true,
    write: false,
    owner: false,
};

/// The number of the key and of the bucket that were created in Troupe.
const OWN: u8 = 9;

fn key(number: u8) -> KeyId {
    format!("GK{number:024}").parse().unwrap()
}

fn bucket(number: u8) -> BucketId {
    BucketId([number; 32])
}

async fn troupe() -> Control {
    let node = NodeId([1; 32]);
    let options = ControlOptions {
        node,
        first_parameters: LayoutParameters::replicated(1),
        token_key: [7; 32],
        incarnation: Incarnation(1),
        has_peers: false,
        node_key: [1; 32],
    };
    let committer = CommitterActor::start_on(
        &Arbiter::current(),
        Arc::new(memory_store(Epoch(1))),
        Box::new(|reason| panic!("{reason}")),
    );
    let control = Control::start(
        &[],
        CommitterHandle::new(committer.recipient()),
        NoPeers::peers(),
        Box::new(|_| ()),
        options,
    )
    .await
    .unwrap();
    let role = NodeRole {
        zone: "a".to_owned(),
        capacity_bytes: Some(1 << 30),
        tags: Vec::new(),
    };
    let secret = "0".repeat(64).parse().unwrap();
    let name = "own".parse().unwrap();
    for command in [
        Command::StageLayout {
            roles: vec![(node, StagedRole::Assign(role))],
            parameters: None,
        },
        Command::ApplyLayout { version: 1 },
        Command::Provision {
            bucket: Some(("own".parse().unwrap(), bucket(OWN))),
            key: Some((key(OWN), secret, name)),
        },
    ] {
        control.change(command).await.unwrap();
    }
    control
}

fn garage_key(grants: impl IntoIterator<Item = (u8, Permissions)>) -> GarageKey {
    let grants = grants
        .into_iter()
        .map(|(number, grant)| (bucket(number).to_string(), grant))
        .collect();
    GarageKey {
        secret: "a".repeat(64),
        name: String::new(),
        expires_ms: None,
        may_create_buckets: false,
        grants,
    }
}

/// Each key may read each bucket.
fn garage(keys: &[u8], buckets: &[(u8, &str)]) -> GarageState {
    let reader = garage_key(buckets.iter().map(|(number, _)| (*number, READ)));
    let named = |name: &str| GarageBucket {
        aliases: vec![name.to_owned()],
        ..GarageBucket::default()
    };
    GarageState {
        keys: keys
            .iter()
            .map(|number| (key(*number).to_string(), Some(reader.clone())))
            .collect(),
        buckets: buckets
            .iter()
            .map(|(number, name)| (bucket(*number).to_string(), named(name)))
            .collect(),
        ..GarageState::default()
    }
}

async fn apply_at(troupe: &Control, garage: &GarageState, revision: u64) -> Option<SyncReport> {
    Request::Apply(GarageState {
        revision,
        ..garage.clone()
    })
    .send(&GarageService::new(troupe.clone()))
    .await
    .unwrap()
}

async fn apply(troupe: &Control, garage: &GarageState) -> SyncReport {
    apply_at(troupe, garage, troupe.snapshot().import_revision)
        .await
        .unwrap()
}

#[actix_rt::test]
async fn a_slow_follower_does_not_grant_again_what_a_faster_one_has_revoked() {
    let troupe = troupe().await;
    let stale = garage(&[1], &[(1, "mail")]);
    apply(&troupe, &stale).await;
    let read_at = troupe.snapshot().import_revision;
    apply(&troupe, &garage(&[1], &[])).await;
    assert!(apply_at(&troupe, &stale, read_at).await.is_none());
    assert!(
        !troupe
            .snapshot()
            .key_by_id(key(1))
            .unwrap()
            .permissions(bucket(1))
            .any()
    );
}

#[actix_rt::test]
async fn revocations_come_first_in_a_decree_of_their_own_and_refusals_hold_up_nothing() {
    let troupe = troupe().await;
    apply(&troupe, &garage(&[1, 2], &[(1, "mail"), (2, "gone")])).await;
    troupe
        .change(Command::DeleteKey { id: key(2) })
        .await
        .unwrap();
    troupe
        .change(Command::DeleteBucket {
            id: bucket(2),
            closed: None,
        })
        .await
        .unwrap();
    let mut state = garage(
        &[2, OWN],
        &[(1, "mail"), (2, "gone"), (3, "own"), (4, "a..b")],
    );
    state.keys.extend([
        (key(1).to_string(), None),
        ("?".to_owned(), Some(garage_key([]))),
    ]);
    state
        .buckets
        .insert(format!("{:f<64}", "04".repeat(8)), GarageBucket::default());
    state.buckets.first_entry().unwrap().get_mut().cors_rules = Some(vec![CorsRule::default()]);
    let plan = Plan::of(&state, &troupe.snapshot());
    assert_eq!(
        plan.decrees().collect::<Vec<_>>(),
        [
            [
                ImportChange::Expire(key(1), 0),
                ImportChange::Deny(key(1), bucket(1), READ)
            ],
            [
                ImportChange::Bucket(bucket(3)),
                ImportChange::Bucket(bucket(4))
            ],
        ]
    );
    let reasons = [
        "CORS",
        "undelete",
        "begins like",
        "\"?\"",
        "never uses",
        "another secret",
        "a..b",
        "`own`",
    ];
    let refusals = apply(&troupe, &state).await.refusals;
    assert_eq!(refusals.len(), reasons.len(), "{refusals:#?}");
    assert!(
        refusals
            .iter()
            .zip(reasons)
            .all(|(refusal, reason)| refusal.contains(reason)),
        "{refusals:#?}"
    );
}

#[actix_rt::test]
async fn prefixes_and_grants_of_own_keys_or_on_own_buckets_are_left_alone() {
    let troupe = troupe().await;
    let state = garage(&[1], &[(1, "mail")]);
    apply(&troupe, &state).await;
    for (key, id) in [(key(OWN), bucket(1)), (key(1), bucket(OWN))] {
        troupe
            .change(Command::Allow {
                key,
                id,
                permissions: READ,
            })
            .await
            .unwrap();
        troupe
            .change(Command::AddLocalAlias {
                id,
                key,
                alias: "mine".parse().unwrap(),
            })
            .await
            .unwrap();
    }
    let prefix = PartitionKey::new("a").ok();
    troupe
        .change(Command::AllowWithin {
            key: key(1),
            id: bucket(1),
            permissions: READ,
            prefix,
        })
        .await
        .unwrap();
    assert_eq!(apply(&troupe, &state).await.changes, [""; 0]);
}

#[actix_rt::test]
async fn the_control_plane_refuses_a_whole_import_that_touches_what_is_not_imported() {
    let troupe = troupe().await;
    apply(&troupe, &garage(&[1], &[(1, "mail")])).await;
    for change in [
        ImportChange::Expire(key(OWN), 0),
        ImportChange::Allow(key(1), bucket(OWN), READ),
        ImportChange::Deny(key(OWN), bucket(1), READ),
        ImportChange::Cors(bucket(OWN), Vec::new()),
        ImportChange::Alias(None, "own".parse().unwrap(), Some(bucket(1))),
    ] {
        let command = Command::Import {
            revision: 1,
            changes: vec![ImportChange::Bucket(bucket(2)), change],
        };
        assert_eq!(
            troupe.change(command).await,
            Err(ControlError::ImportOutdated)
        );
    }
    assert!(troupe.snapshot().bucket(bucket(2)).is_none());
}

/// A Garage that has the id and the secret of Troupe's own key, and the id of its own bucket.
fn garage_with_own_ids() -> GarageState {
    let mut state = garage(&[OWN], &[(OWN, "own")]);
    state
        .keys
        .values_mut()
        .flatten()
        .for_each(|key| key.secret = "0".repeat(64));
    state
}

#[actix_rt::test]
async fn a_key_and_a_bucket_that_were_restored_from_a_backup_are_followed_again() {
    let troupe = troupe().await;
    let mark = Command::Import {
        revision: 0,
        changes: vec![ImportChange::Bucket(bucket(OWN))],
    };
    troupe.change(mark).await.unwrap();
    apply(&troupe, &garage_with_own_ids()).await;
    assert_eq!(
        troupe
            .snapshot()
            .key_by_id(key(OWN))
            .unwrap()
            .permissions(bucket(OWN)),
        READ
    );
}

#[actix_rt::test]
async fn naming_the_id_of_an_own_bucket_gains_neither_it_nor_its_name_nor_its_rules() {
    let troupe = troupe().await;
    let before = format!("{:?}", troupe.snapshot().bucket(bucket(OWN)));
    let mut state = garage(&[1], &[(OWN, "taken"), (1, "own")]);
    let named = state.buckets.get_mut(&bucket(OWN).to_string()).unwrap();
    named
        .local_aliases
        .push((key(1).to_string(), "mine".to_owned()));
    let any = vec!["*".to_owned()];
    named.cors_rules = Some(vec![CorsRule {
        allowed_origins: any.clone(),
        allowed_methods: any,
        ..CorsRule::default()
    }]);
    for _ in 0..2 {
        let report = apply(&troupe, &state).await;
        assert!(
            report.refusals[0].contains("created in Troupe: check"),
            "{report}"
        );
        assert_eq!(report.buckets, [bucket(1).to_string()].into());
        assert_eq!(
            format!("{:?}", troupe.snapshot().bucket(bucket(OWN))),
            before
        );
    }
}

#[actix_rt::test]
async fn the_secret_of_a_disabled_own_key_does_not_enable_it() {
    let troupe = troupe().await;
    let limits = LimitChanges::default();
    let expires_ms = Some(Some(5));
    let disable = Command::UpdateKey {
        id: key(OWN),
        name: None,
        expires_ms,
        may_create_buckets: None,
        limits,
    };
    troupe.change(disable).await.unwrap();
    let report = apply(&troupe, &garage_with_own_ids()).await;
    assert!(
        report.changes.is_empty() && report.refusals[1].contains("expires sooner"),
        "{report}"
    );
}

#[actix_rt::test]
async fn a_bucket_behind_the_end_of_a_cut_list_keeps_its_local_aliases() {
    let troupe = troupe().await;
    let mut state = garage(&[1], &[]);
    let local_aliases = vec![(key(1).to_string(), "mine".to_owned())];
    state.buckets.insert(
        bucket(1).to_string(),
        GarageBucket {
            local_aliases,
            ..GarageBucket::default()
        },
    );
    apply(&troupe, &state).await;
    state.buckets.clear();
    assert_eq!(
        apply(
            &troupe,
            &GarageState {
                are_buckets_cut: true,
                ..state.clone()
            }
        )
        .await
        .changes,
        [""; 0]
    );
    assert!(apply(&troupe, &state).await.changes[0].starts_with("remove the name `mine`"));
}

#[actix_rt::test]
async fn the_list_and_the_buckets_update_imported_keys_but_revive_and_adopt_none() {
    let troupe = troupe().await;
    let mut state = garage(&[1, 2], &[(1, "mail"), (2, "unread")]);
    apply(&troupe, &state).await;
    state.keys.insert(key(2).to_string(), None);
    apply(&troupe, &state).await;
    state.keys.clear();
    let summary = KeySummary {
        expires_ms: Some(5),
        ..KeySummary::default()
    };
    state.listed_keys = [1, 2, OWN]
        .map(|number| (key(number).to_string(), summary.clone()))
        .into();
    state.grants.insert(
        bucket(1).to_string(),
        [2, OWN]
            .map(|number| (key(number).to_string(), READ))
            .into(),
    );
    assert_eq!(
        Plan::of(&state, &troupe.snapshot())
            .decrees()
            .collect::<Vec<_>>(),
        [[
            ImportChange::Expire(key(1), 5),
            ImportChange::Deny(key(1), bucket(1), READ)
        ]]
    );
}

fn any_garage() -> impl Strategy<Value = GarageState> {
    let grant =
        any::<[bool; 3]>().prop_map(|[read, write, owner]| Permissions { read, write, owner });
    let details = (
        btree_map(0..3_u8, grant, 0..3),
        option::of(1..4_u64),
        any::<bool>(),
        "[é\n]{0,200}",
    )
        .prop_map(|(grants, expires_ms, may_create_buckets, name)| GarageKey {
            name,
            expires_ms,
            may_create_buckets,
            ..garage_key(grants)
        });
    let names = btree_map((option::of(0..2_u8), "one|two|own"), 0..3_u8, 0..6);
    (vec(option::weighted(0.8, details), 3), names).prop_map(|(keys, names)| {
        let keys = [0, 1, OWN]
            .map(|number| key(number).to_string())
            .into_iter()
            .zip(keys)
            .collect();
        let mut state = GarageState {
            keys,
            ..GarageState::default()
        };
        for ((owner, name), number) in names {
            let bucket = state.buckets.entry(bucket(number).to_string()).or_default();
            match owner {
                Some(owner) => bucket.local_aliases.push((key(owner).to_string(), name)),
                None => bucket.aliases.push(name),
            }
        }
        state
            .keys
            .values_mut()
            .flatten()
            .for_each(|key| key.grants.retain(|id, _| state.buckets.contains_key(id)));
        state
    })
}

/// Each name gives each key what it gives in Garage.
fn check_access(troupe: &Control, garage: &GarageState) {
    let troupe = troupe.snapshot();
    for (id, wanted) in garage.keys.iter().take(2) {
        let Some(wanted) = wanted else {
            assert!(
                troupe
                    .key(id)
                    .is_none_or(|key| key.is_expired(0) && key.buckets().count() == 0)
            );
            continue;
        };
        let key = troupe.key(id).unwrap();
        assert_eq!(
            (key.expires_ms, key.may_create_buckets),
            (wanted.expires_ms, wanted.may_create_buckets)
        );
        for name in ["one", "two"].map(str::to_owned) {
            let local = garage
                .buckets
                .iter()
                .find(|(_, bucket)| bucket.local_aliases.contains(&(id.clone(), name.clone())));
            let there = local.or_else(|| {
                garage
                    .buckets
                    .iter()
                    .find(|(_, bucket)| bucket.aliases.contains(&name))
            });
            let there = there.and_then(|(id, _)| Some((id.clone(), *wanted.grants.get(id)?)));
            let here = troupe
                .resolve_bucket(&name, key)
                .map(|bucket| (bucket.id.to_string(), key.permissions(bucket.id)));
            assert_eq!(
                here.filter(|(_, grant)| grant.any()),
                there.filter(|(_, grant)| grant.any())
            );
        }
    }
}

proptest! {
    #[test]
    fn after_any_history_one_plan_gives_garages_access_and_spares_what_is_troupes(
        history in vec(any_garage(), 1..6),
    ) {
        System::new().block_on(async {
            let troupe = troupe().await;
            let own = || {
                let troupe = troupe.snapshot();
                format!("{:?}", (troupe.key_by_id(key(OWN)), troupe.bucket(bucket(OWN))))
            };
            let before = own();
            for garage in &history {
                apply(&troupe, garage).await;
                check_access(&troupe, garage);
                assert_eq!(own(), before);
                let without_buckets = GarageState { buckets: Default::default(), ..garage.clone() };
                let without_keys = GarageState { keys: Default::default(), ..garage.clone() };
                for again in [garage, &without_keys, &GarageState::default()] {
                    assert_eq!(apply(&troupe, again).await.changes, [""; 0]);
                }
                assert_eq!(Plan::of(&without_buckets, &troupe.snapshot()).revocations, []);
            }
        });
    }
}
