//! Provisions a node or a new cluster at startup with a layout, a bucket and a key.
//!
//! Provisioning is idempotent and may run on every node. A layout is created only if there is none,
//! and the default bucket and key are created only once in the lifetime of a cluster.

use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use troupe_admin::api;
use troupe_audit::Initiator;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{BucketId, NodeId};
use troupe_base::limits::CONNECT_MS_MAX;
use troupe_config::BootstrapConfig;
use troupe_control::layout::{NodeRole, StagedRole};
use troupe_control::{
    AccessKey, Alias, Command, Control, ControlError, FreeText, KeyId, Limits, Permissions,
    SecretKey,
};

/// An access key with its secret.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Credentials {
    pub(crate) id: KeyId,
    pub(crate) secret: SecretKey,
}

/// The default bucket and access key, which are created once for a new cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Defaults {
    pub(crate) bucket: Option<Alias>,
    /// The default access key, which gets all permissions on the default bucket.
    pub(crate) key: Option<Credentials>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ProvisionError {
    #[error(
        "a single node holds one copy of everything: set `replication_factor = 1`, or start without --single-node"
    )]
    ReplicationFactor,
    #[error(
        "the layout gives shards to other nodes: a node with such a layout does not start with --single-node"
    )]
    OtherNodes,
    /// `--single-node` was given, but the node has bootstrap peers that it has not reached and that
    /// may already have a layout.
    #[error(
        "--single-node makes a cluster of its own, and this node has `bootstrap_peers`: to join them, run `troupe server` without \
         it. It is part of the image's default command"
    )]
    HasPeers,
    #[error(
        "this node has replaced its damaged store, and must fetch its data from its cluster: start it with `troupe server`"
    )]
    StoreReplaced,
    /// The first layout cannot be applied, because this node has no direct connection to some nodes
    /// that have staged a role. The string lists those nodes.
    #[error(
        "this node has no link with {0}. Of every two nodes, one must reach the other's `rpc_public_addr`: behind NAT, forward \
         its port or use a VPN. The first layout needs one node that is linked with all others"
    )]
    Unlinked(String),
    #[error(transparent)]
    Control(#[from] ControlError),
}

/// The zone that a node uses if none is configured.
const ZONE_DEFAULT: &str = "dc1";

const KEY_NAME: &str = "default key";

/// The capacity that a node uses if none is configured and the size of its disk is unknown.
const CAPACITY_BYTES_DEFAULT: u64 = 1_000_000_000_000;

/// The delay before a single node tries again to apply its layout.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// Creates a first layout that assigns every shard to `node`. Does nothing if a layout exists in
/// which `node` is a storage node.
///
/// # Errors
/// [`ProvisionError`] if the existing layout gives `node` no storage role. Without a layout, if
/// `replication_factor` is not 1 or the node cannot reach its bootstrap peers.
pub(crate) async fn single_node_layout(
    control: &Control,
    node: NodeId,
    replication_factor: usize,
    metadata_dir: &Path,
) -> Result<(), ProvisionError> {
    let snapshot = control.snapshot();
    let current = snapshot.layout.version();
    if snapshot.layout.is_assigned() {
        let holds_all = current
            .roles
            .get(&node)
            .is_some_and(|role| role.capacity_bytes.is_some());
        return if holds_all {
            Ok(())
        } else {
            Err(ProvisionError::OtherNodes)
        };
    }

    // Check the replication factor only for a new layout. If an existing layout differs from the
    // configuration, the node raises a warning instead: see `src/admin/health.rs`.
    if replication_factor != 1 {
        return Err(ProvisionError::ReplicationFactor);
    }

    let roles = vec![(
        node,
        role_of_disk(metadata_dir, &BootstrapConfig::default()),
    )];
    control
        .change(Command::StageLayout {
            roles,
            parameters: None,
        })
        .await?;

    // Retry for a while, because a node that lists itself in `bootstrap_peers` discovers this only
    // when it has connected to that address.
    let apply = || {
        control.change(Command::ApplyLayout {
            version: current.number + 1,
        })
    };
    let give_up = monotonic_now() + Duration::from_millis(CONNECT_MS_MAX);
    loop {
        match apply().await {
            Err(ControlError::Unacquainted) if monotonic_now() < give_up => {
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
            Err(ControlError::Unacquainted) => return Err(ProvisionError::HasPeers),
            result => break result?,
        }
    }

    audit(
        api::ApplyClusterLayout.name,
        json!({ "version": current.number + 1, "nodes": 1 }),
    );
    Ok(())
}

/// Writes an audit log entry for a provisioning step that has succeeded.
pub(crate) fn audit(action: &'static str, details: Value) {
    Initiator::this_node("startup").record(action, details);
}

/// Returns the role that a node stages for itself in the first layout. The zone and the capacity
/// come from `configured`, and default to [`ZONE_DEFAULT`] and the size of the disk.
pub(crate) fn role_of_disk(metadata_dir: &Path, configured: &BootstrapConfig) -> StagedRole {
    let capacity_bytes = configured
        .capacity_bytes
        .or_else(|| disk_bytes(metadata_dir));
    StagedRole::Assign(NodeRole {
        zone: configured
            .zone
            .clone()
            .unwrap_or_else(|| ZONE_DEFAULT.to_owned()),
        capacity_bytes: Some(capacity_bytes.unwrap_or(CAPACITY_BYTES_DEFAULT)),
        tags: Vec::new(),
    })
}

/// Creates the default bucket and key, if they are configured, and gives the key all permissions on
/// the bucket. Each step happens once in the lifetime of a cluster, so later changes by operators
/// are kept.
///
/// # Errors
/// [`ProvisionError::Control`].
pub(crate) async fn provision_defaults(
    control: &Control,
    defaults: &Defaults,
) -> Result<(), ProvisionError> {
    if defaults.bucket.is_none() && defaults.key.is_none() {
        return Ok(());
    }
    let name: FreeText = KEY_NAME.parse().expect("it is a name");
    let bucket = defaults
        .bucket
        .clone()
        .map(|name| (name, BucketId(rand::random())));
    let key = defaults.key.clone().map(|key| (key.id, key.secret, name));
    control.change(Command::Provision { bucket, key }).await?;
    let key = defaults.key.as_ref().map(|key| key.id.to_string());
    audit(
        "EnsureDefaults",
        json!({ "globalAlias": defaults.bucket.as_ref().map(Alias::as_str), "accessKeyId": key }),
    );
    warn_of_changes(control, defaults);
    Ok(())
}

/// Logs a warning if the configured default bucket or key has been deleted, if the key has expired,
/// or if an earlier default key still exists.
fn warn_of_changes(control: &Control, defaults: &Defaults) {
    let snapshot = control.snapshot();
    if let Some(name) = defaults
        .bucket
        .as_ref()
        .filter(|name| snapshot.resolve_global(name.as_str()).is_none())
    {
        log::warn!(
            "the default bucket {name} was deleted and is not made again: `troupe bucket create {name}`"
        );
    }

    let Some(id) = defaults.key.as_ref().map(|key| key.id) else {
        return;
    };
    for earlier in snapshot
        .keys()
        .into_iter()
        .filter(|key| key.id != id && key.name.as_str() == KEY_NAME)
    {
        log::warn!(
            "the earlier default key {0} still works: `troupe key delete {0}`, or rename it to keep it",
            earlier.id
        );
    }

    match snapshot.key_by_id(id) {
        None => {
            log::warn!("the default key {id} was deleted and is not made again: give another id");
        }
        Some(key) if key.is_expired(troupe_base::process::cluster_now().0) => {
            log::warn!("the default key {id} has expired: `troupe key set {id} --never-expires`");
        }
        Some(_) => {}
    }
}

fn disk_bytes(folder: &Path) -> Option<u64> {
    Some(troupe_admin::local::free_space(folder)?.total).filter(|bytes| *bytes >= 1_000_000)
}

/// Provisions `troupe dev`: creates a bucket named `bucket` and a key named `key` with all
/// permissions on the bucket, unless they exist. Returns the key's credentials.
pub(crate) async fn development(
    control: &Control,
    bucket: &Alias,
    key: &FreeText,
) -> Result<Credentials, ProvisionError> {
    let snapshot = control.snapshot();
    let usable = |key: &&AccessKey| !key.is_expired(troupe_base::process::cluster_now().0);
    let known = snapshot
        .keys()
        .into_iter()
        .filter(usable)
        .find(|known| known.name == *key);
    let known = known.map(|known| Credentials {
        id: known.id,
        secret: known.secret.clone(),
    });

    let is_new = known.is_none() || snapshot.resolve_global(bucket.as_str()).is_none();
    let credentials = match known {
        Some(known) => known,
        None => create_key(control, key).await?,
    };

    if is_new {
        let id = bucket_called(control, bucket).await?;
        control
            .change(Command::Allow {
                key: credentials.id,
                id,
                permissions: Permissions::ALL,
            })
            .await?;
        audit(
            api::AllowBucketKey.name,
            json!({ "bucketId": id.to_string(), "accessKeyId": credentials.id.to_string() }),
        );
    }
    Ok(credentials)
}

async fn bucket_called(control: &Control, name: &Alias) -> Result<BucketId, ProvisionError> {
    if let Some(bucket) = control.snapshot().resolve_global(name.as_str()) {
        return Ok(bucket.id);
    }
    let id = BucketId(rand::random());
    control
        .change(Command::CreateBucket {
            id,
            global_alias: Some(name.clone()),
            local_alias: None,
        })
        .await?;
    audit(
        api::CreateBucket.name,
        json!({ "id": id.to_string(), "globalAlias": name.as_str() }),
    );
    Ok(id)
}

/// Creates an access key with a random id and secret. The key gets the permission to create
/// buckets, so that a mistyped bucket name is reported as a missing bucket instead of as denied
/// access.
async fn create_key(control: &Control, name: &FreeText) -> Result<Credentials, ProvisionError> {
    let id = KeyId::from_random(rand::random());
    let secret = SecretKey::from_random(rand::random());
    let fresh = Credentials {
        id,
        secret: secret.clone(),
    };
    let name = name.clone();
    control
        .change(Command::CreateKey {
            id,
            secret,
            name,
            expires_ms: None,
            may_create_buckets: true,
            limits: Limits::default(),
        })
        .await?;
    audit(api::CreateKey.name, json!({ "id": id.to_string() }));
    Ok(fresh)
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix::Arbiter;
    use std::sync::Arc;
    use troupe_control::ControlOptions;
    use troupe_control::layout::{Incarnation, LayoutParameters, LayoutVersion};
    use troupe_store::Epoch;
    use troupe_store::committer::CommitterHandle;
    use troupe_store::committer::actor::CommitterActor;
    use troupe_test_fakes::no_peers::NoPeers;
    use troupe_test_fakes::store::memory_store;

    const NODE: NodeId = NodeId([1; 32]);

    async fn control() -> Control {
        control_with(&[]).await
    }

    async fn control_with(rows: &[(Vec<u8>, Vec<u8>)]) -> Control {
        let options = ControlOptions {
            node: NODE,
            first_parameters: LayoutParameters::replicated(1),
            token_key: [7; 32],
            incarnation: Incarnation(1),
            has_peers: false,
            node_key: [1; 32],
        };
        let store = Arc::new(memory_store(Epoch(1)));
        let committer = CommitterActor::start_on(
            &Arbiter::current(),
            store,
            Box::new(|reason| panic!("{reason}")),
        );
        Control::start(
            rows,
            CommitterHandle::new(committer.recipient()),
            NoPeers::peers(),
            Box::new(|_| ()),
            options,
        )
        .await
        .unwrap()
    }

    fn credentials(secret: u8) -> Credentials {
        Credentials {
            id: KeyId::from_random([2; 12]),
            secret: SecretKey::from_random([secret; 32]),
        }
    }

    fn defaults(secret: u8) -> Defaults {
        Defaults {
            bucket: Some("photos".parse().unwrap()),
            key: Some(credentials(secret)),
        }
    }

    #[actix_rt::test]
    async fn changes_by_operators_survive_a_restart() {
        let control = control().await;
        for _ in 0..2 {
            single_node_layout(&control, NODE, 1, Path::new("/"))
                .await
                .unwrap();
            provision_defaults(&control, &defaults(3)).await.unwrap();
        }
        let id = control.snapshot().resolve_global("photos").unwrap().id;
        let key = KeyId::from_random([2; 12]);
        assert_eq!(
            control.snapshot().key_by_id(key).unwrap().permissions(id),
            Permissions::ALL
        );
        let write = Permissions {
            write: true,
            ..Permissions::default()
        };
        control
            .change(Command::Deny {
                key,
                id,
                permissions: write,
            })
            .await
            .unwrap();
        provision_defaults(&control, &defaults(3)).await.unwrap();
        assert!(
            !control
                .snapshot()
                .key_by_id(key)
                .unwrap()
                .permissions(id)
                .write
        );
        control
            .change(Command::DeleteBucket { id, closed: None })
            .await
            .unwrap();
        provision_defaults(&control, &defaults(3)).await.unwrap();
        assert!(control.snapshot().resolve_global("photos").is_none());
        let other = Defaults {
            bucket: Some("music".parse().unwrap()),
            ..defaults(3)
        };
        provision_defaults(&control, &other).await.unwrap();
        let music = control.snapshot().resolve_global("music").unwrap().id;
        assert_eq!(
            control
                .snapshot()
                .key_by_id(key)
                .unwrap()
                .permissions(music),
            Permissions::ALL
        );
    }

    #[actix_rt::test]
    async fn development_recreates_missing_objects_but_restores_no_permission() {
        let control = control().await;
        single_node_layout(&control, NODE, 1, Path::new("/"))
            .await
            .unwrap();
        let bucket = "dev".parse().unwrap();
        let name = "dev".parse().unwrap();
        let first = development(&control, &bucket, &name).await.unwrap();
        assert_eq!(development(&control, &bucket, &name).await.unwrap(), first);
        let id = control.snapshot().resolve_global("dev").unwrap().id;
        control
            .change(Command::Deny {
                key: first.id,
                id,
                permissions: Permissions::ALL,
            })
            .await
            .unwrap();
        development(&control, &bucket, &name).await.unwrap();
        assert_eq!(
            control.snapshot().keys()[0].permissions(id),
            Permissions::default()
        );
        control
            .change(Command::DeleteBucket { id, closed: None })
            .await
            .unwrap();
        development(&control, &bucket, &name).await.unwrap();
        let id = control.snapshot().resolve_global("dev").unwrap().id;
        assert_eq!(
            control.snapshot().keys()[0].permissions(id),
            Permissions::ALL
        );
    }

    #[actix_rt::test]
    async fn a_key_with_another_secret_is_not_replaced() {
        let control = control().await;
        single_node_layout(&control, NODE, 1, Path::new("/"))
            .await
            .unwrap();
        provision_defaults(&control, &defaults(3)).await.unwrap();
        let refused = provision_defaults(&control, &defaults(4))
            .await
            .unwrap_err();
        assert!(
            matches!(
                refused,
                ProvisionError::Control(ControlError::OtherSecret(_))
            ),
            "{refused}"
        );
        assert!(!refused.to_string().contains(credentials(4).secret.reveal()));
    }

    #[actix_rt::test]
    async fn a_layout_of_other_nodes_is_not_touched() {
        let roles = [(
            NodeId([9; 32]),
            role_of_disk(Path::new("/"), &BootstrapConfig::default()),
        )];
        let roles = roles.iter().map(|(node, role)| (node, role));
        let version = LayoutVersion::empty()
            .next(roles, LayoutParameters::replicated(1))
            .unwrap();
        let key = vec![8, u8::try_from(version.number).unwrap()];
        let control = control_with(&[(key, [&[1][..], &version.encode()].concat())]).await;
        let refused = single_node_layout(&control, NODE, 1, Path::new("/")).await;
        assert!(matches!(refused, Err(ProvisionError::OtherNodes)));
    }

    #[actix_rt::test]
    async fn a_first_layout_of_one_node_takes_a_configuration_with_one_copy_and_a_later_start_any()
    {
        let control = control().await;
        let refused = single_node_layout(&control, NODE, 3, Path::new("/")).await;
        assert!(matches!(refused, Err(ProvisionError::ReplicationFactor)));
        single_node_layout(&control, NODE, 1, Path::new("/"))
            .await
            .unwrap();
        single_node_layout(&control, NODE, 3, Path::new("/"))
            .await
            .unwrap();
        assert_eq!(
            control.snapshot().layout.version().parameters,
            LayoutParameters::replicated(1)
        );
    }
}
