//! What a node or a new cluster is given at its start: a layout, a bucket, a key.
//!
//! The same start may be repeated, at every node: a layout is made only if there is none, and the rest happens once in the life of a
//! cluster.

use crate::config::BootstrapConfig;
use std::path::Path;
use troupe_actors::control::{
    AccessKey, Alias, Command, Control, ControlError, FreeText, KeyId, Permissions, SecretKey,
};
use troupe_actors::ids::{BucketId, NodeId};
use troupe_actors::layout::{NodeRole, StagedRole};

/// An access key in full.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Credentials {
    /// The public half.
    pub(crate) id: KeyId,
    /// The secret half.
    pub(crate) secret: SecretKey,
}

/// A bucket and a key that are made with a new node or cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Defaults {
    /// The bucket's name.
    pub(crate) bucket: Option<Alias>,
    /// The key; it may do everything with the bucket.
    pub(crate) key: Option<Credentials>,
}

/// The node could not be given what it was to get.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProvisionError {
    /// A node by itself holds one copy.
    #[error(
        "a single node holds one copy of everything: set `replication_factor = 1`, or start without --single-node"
    )]
    ReplicationFactor,
    /// A layout is in force in which others hold shards.
    #[error(
        "the layout gives shards to other nodes: a node with such a layout does not start with --single-node"
    )]
    OtherNodes,
    /// The control plane refused.
    #[error(transparent)]
    Control(#[from] ControlError),
}

/// The zone of a node without a configured one.
const ZONE_DEFAULT: &str = "dc1";

/// What people call the default key.
const KEY_NAME: &str = "default key";

/// What a node offers whose disk does not tell its size.
const CAPACITY_BYTES_DEFAULT: u64 = 1_000_000_000_000;

/// Gives every shard to `node`, unless a layout has done so.
///
/// # Errors
/// [`ProvisionError`] if a layout gives shards to others.
pub(crate) async fn single_node_layout(
    control: &Control,
    node: NodeId,
    replication_factor: usize,
    metadata_dir: &Path,
) -> Result<(), ProvisionError> {
    let snapshot = control.snapshot();
    let current = snapshot.layout.version();
    if snapshot.layout.is_assigned() {
        let holds_all = current.roles.get(&node).is_some_and(|role| role.capacity_bytes.is_some());
        return if holds_all { Ok(()) } else { Err(ProvisionError::OtherNodes) };
    }
    // Of a layout that is there, what the configuration says differently is a warning: see `node/first_layout.rs`.
    if replication_factor != 1 {
        return Err(ProvisionError::ReplicationFactor);
    }
    let roles = vec![(node, role_of_disk(metadata_dir, &BootstrapConfig::default()))];
    control.change(Command::StageLayout { roles, parameters: None }).await?;
    control.change(Command::ApplyLayout { version: current.number + 1 }).await?;
    log::info!("layout version {} applied: this node holds everything", current.number + 1);
    Ok(())
}

/// The role that a node offers: as configured, or else what its disk suggests.
pub(crate) fn role_of_disk(metadata_dir: &Path, configured: &BootstrapConfig) -> StagedRole {
    let capacity_bytes = configured.capacity_bytes.or_else(|| disk_bytes(metadata_dir));
    StagedRole::Assign(NodeRole {
        zone: configured.zone.clone().unwrap_or_else(|| ZONE_DEFAULT.to_owned()),
        capacity_bytes: Some(capacity_bytes.unwrap_or(CAPACITY_BYTES_DEFAULT)),
        tags: Vec::new(),
    })
}

/// Makes the default bucket and key, as far as they are asked for, and lets the key do everything with the bucket. Each of these
/// happens once in the life of a cluster: what operators changed since stays as it is.
///
/// # Errors
/// [`ProvisionError::Control`].
pub(crate) async fn provision_defaults(control: &Control, defaults: &Defaults) -> Result<(), ProvisionError> {
    if defaults.bucket.is_none() && defaults.key.is_none() {
        return Ok(());
    }
    let name: FreeText = KEY_NAME.parse().expect("it is a name");
    let bucket = defaults.bucket.clone().map(|name| (name, BucketId(rand::random())));
    let key = defaults.key.clone().map(|key| (key.id, key.secret, name));
    control.change(Command::Provision { bucket, key }).await?;
    warn_of_missing(control, defaults);
    Ok(())
}

/// Whoever configured a bucket or key that is gone may wonder.
fn warn_of_missing(control: &Control, defaults: &Defaults) {
    let snapshot = control.snapshot();
    if let Some(name) =
        defaults.bucket.as_ref().filter(|name| snapshot.resolve_global(name.as_str()).is_none())
    {
        log::warn!(
            "the default bucket {name} was deleted and is not made again: `troupe bucket create {name}`"
        );
    }
    let Some(id) = defaults.key.as_ref().map(|key| key.id) else { return };
    match snapshot.key_by_id(id) {
        None => log::warn!("the default key {id} was deleted and is not made again: give another id"),
        Some(key) if key.is_expired(troupe_actors::clock::wall_now().0) => {
            log::warn!("the default key {id} has expired: `troupe key set {id} --never-expires`");
        }
        Some(_) => {}
    }
}

fn disk_bytes(folder: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(folder).ok()?;
    disk.f_blocks.checked_mul(disk.f_frsize).filter(|bytes| *bytes >= 1_000_000)
}

/// A bucket called `bucket`, a key called `key`, and the right of this key to do everything with this bucket, all made if they are not
/// there. The key's halves.
///
/// # Errors
/// [`ProvisionError`].
pub(crate) async fn development(
    control: &Control,
    bucket: &Alias,
    key: &FreeText,
) -> Result<Credentials, ProvisionError> {
    let snapshot = control.snapshot();
    let usable = |key: &&AccessKey| !key.is_expired(troupe_actors::clock::wall_now().0);
    let known = snapshot.keys().into_iter().filter(usable).find(|known| known.name == *key);
    let known = known.map(|known| Credentials { id: known.id, secret: known.secret.clone() });
    let is_new = known.is_none() || snapshot.resolve_global(bucket.as_str()).is_none();
    let credentials = match known {
        Some(known) => known,
        None => create_key(control, key).await?,
    };
    if is_new {
        let id = bucket_called(control, bucket).await?;
        control.change(Command::Allow { key: credentials.id, id, permissions: Permissions::ALL }).await?;
    }
    Ok(credentials)
}

async fn bucket_called(control: &Control, name: &Alias) -> Result<BucketId, ProvisionError> {
    if let Some(bucket) = control.snapshot().resolve_global(name.as_str()) {
        return Ok(bucket.id);
    }
    let id = BucketId(rand::random());
    control.change(Command::CreateBucket { id, global_alias: Some(name.clone()), local_alias: None }).await?;
    Ok(id)
}

/// The key may create buckets, so a developer who mistypes a name is told that the bucket does not exist.
async fn create_key(control: &Control, name: &FreeText) -> Result<Credentials, ProvisionError> {
    let (id, secret) = (KeyId(rand::random()), SecretKey::from_random(rand::random()));
    let fresh = Credentials { id, secret: secret.clone() };
    let name = name.clone();
    control
        .change(Command::CreateKey { id, secret, name, expires_ms: None, may_create_buckets: true })
        .await?;
    Ok(fresh)
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix::Arbiter;
    use std::sync::Arc;
    use troupe_actors::control::ControlOptions;
    use troupe_actors::layout::{Incarnation, LayoutParameters, LayoutVersion};
    use troupe_actors::store::Epoch;
    use troupe_actors::store::lane::LaneHandle;
    use troupe_actors::store::lane::actor::LaneActor;
    use troupe_actors::store::memory::MemoryStore;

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
        let store = Arc::new(MemoryStore::new(Epoch(1)));
        let lane = LaneActor::start_on(&Arbiter::current(), store, Box::new(|reason| panic!("{reason}")));
        Control::start(rows, LaneHandle::new(lane.recipient()), options).await.unwrap()
    }

    fn credentials(secret: u8) -> Credentials {
        Credentials { id: KeyId([2; 12]), secret: SecretKey::from_random([secret; 32]) }
    }

    fn defaults(secret: u8) -> Defaults {
        Defaults { bucket: Some("photos".parse().unwrap()), key: Some(credentials(secret)) }
    }

    #[actix_web::test]
    async fn what_operators_changed_after_the_first_start_stays() {
        let control = control().await;
        for _ in 0..2 {
            single_node_layout(&control, NODE, 1, Path::new("/")).await.unwrap();
            provision_defaults(&control, &defaults(3)).await.unwrap();
        }
        let id = control.snapshot().resolve_global("photos").unwrap().id;
        let key = KeyId([2; 12]);
        assert_eq!(control.snapshot().key_by_id(key).unwrap().permissions(id), Permissions::ALL);
        let write = Permissions { write: true, ..Permissions::default() };
        control.change(Command::Deny { key, id, permissions: write }).await.unwrap();
        provision_defaults(&control, &defaults(3)).await.unwrap();
        assert!(!control.snapshot().key_by_id(key).unwrap().permissions(id).write);
        control.change(Command::DeleteBucket { id, closed: None }).await.unwrap();
        provision_defaults(&control, &defaults(3)).await.unwrap();
        assert!(control.snapshot().resolve_global("photos").is_none());
        let other = Defaults { bucket: Some("music".parse().unwrap()), ..defaults(3) };
        provision_defaults(&control, &other).await.unwrap();
        let music = control.snapshot().resolve_global("music").unwrap().id;
        assert_eq!(control.snapshot().key_by_id(key).unwrap().permissions(music), Permissions::ALL);
    }

    #[actix_web::test]
    async fn development_repairs_what_is_missing_and_gives_back_no_permission() {
        let control = control().await;
        single_node_layout(&control, NODE, 1, Path::new("/")).await.unwrap();
        let (bucket, name) = ("dev".parse().unwrap(), "dev".parse().unwrap());
        let first = development(&control, &bucket, &name).await.unwrap();
        assert_eq!(development(&control, &bucket, &name).await.unwrap(), first);
        let id = control.snapshot().resolve_global("dev").unwrap().id;
        control.change(Command::Deny { key: first.id, id, permissions: Permissions::ALL }).await.unwrap();
        development(&control, &bucket, &name).await.unwrap();
        assert_eq!(control.snapshot().keys()[0].permissions(id), Permissions::default());
        control.change(Command::DeleteBucket { id, closed: None }).await.unwrap();
        development(&control, &bucket, &name).await.unwrap();
        let id = control.snapshot().resolve_global("dev").unwrap().id;
        assert_eq!(control.snapshot().keys()[0].permissions(id), Permissions::ALL);
    }

    #[actix_web::test]
    async fn a_key_with_another_secret_is_not_replaced() {
        let control = control().await;
        single_node_layout(&control, NODE, 1, Path::new("/")).await.unwrap();
        provision_defaults(&control, &defaults(3)).await.unwrap();
        let refused = provision_defaults(&control, &defaults(4)).await.unwrap_err();
        assert!(matches!(refused, ProvisionError::Control(ControlError::OtherSecret(_))), "{refused}");
        assert!(!refused.to_string().contains(credentials(4).secret.reveal()));
    }

    #[actix_web::test]
    async fn a_layout_of_other_nodes_is_not_touched() {
        let roles = [(NodeId([9; 32]), role_of_disk(Path::new("/"), &BootstrapConfig::default()))];
        let roles = roles.iter().map(|(node, role)| (node, role));
        let version = LayoutVersion::empty().next(roles, LayoutParameters::replicated(1)).unwrap();
        let key = [&[8][..], &version.number.to_be_bytes()].concat();
        let control = control_with(&[(key, [&[1][..], &version.encode()].concat())]).await;
        let refused = single_node_layout(&control, NODE, 1, Path::new("/")).await;
        assert!(matches!(refused, Err(ProvisionError::OtherNodes)));
    }

    #[actix_web::test]
    async fn a_first_layout_of_one_node_takes_a_configuration_with_one_copy_and_a_later_start_any() {
        let control = control().await;
        let refused = single_node_layout(&control, NODE, 3, Path::new("/")).await;
        assert!(matches!(refused, Err(ProvisionError::ReplicationFactor)));
        single_node_layout(&control, NODE, 1, Path::new("/")).await.unwrap();
        single_node_layout(&control, NODE, 3, Path::new("/")).await.unwrap();
        assert_eq!(control.snapshot().layout.version().parameters, LayoutParameters::replicated(1));
    }
}
