//! The node's identity: an Ed25519 key in `metadata_dir`, created by `troupe node init` or at the
//! first start.
//!
//! ```text
//! node_key    secret[32] ‖ public[32]
//! ```
//!
//! The public key must match the secret key, so a damaged file is detected instead of giving the
//! node another id. Garage uses the same format, so a migrated node keeps its id.

use super::file_system::missing_features;
use ed25519_dalek::{KEYPAIR_LENGTH, SECRET_KEY_LENGTH, SigningKey};
use rand::Rng;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use troupe_base::ids::NodeId;
use troupe_base::whole_file::{self, create_dir, sync_dir};
use troupe_config::Config;
use troupe_store::journalled::files_folder;

/// The name of the node's key file in `metadata_dir`.
pub(super) const KEY_FILE: &str = "node_key";

/// The advice for a store whose owner's key is not in `metadata_dir`.
const LOST_KEY_ADVICE: &str = "Nothing was deleted. Restore the matching `node_key`, for example from a snapshot. \
    If that key is lost and other nodes have replicas of the data, move everything out of the directory, run \
    `troupe node init`, start the node, and give it the old role with `troupe layout replace`. If this is the last \
    copy of the data, run `troupe meta new-cluster`, which keeps the data under a new id";

/// The node's key cannot be read or created, or does not match the store.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("metadata_dir {}: {source}", path.display())]
    Folder { path: PathBuf, source: io::Error },
    #[error(
        "metadata_dir {}: its file system lacks {}, which a node needs: put it on ext4, XFS, \
         Btrfs or ZFS",
        path.display(),
        missing.join(" and ")
    )]
    FileSystem {
        path: PathBuf,
        missing: Vec<&'static str>,
    },
    #[error("there is no node in {}: mount its disk. To create a new, empty node there, run `troupe \
         node init`", .0.display())]
    Missing(PathBuf),
    /// There is no node, but the configured marker shows that there has been one.
    #[error(
        "there is no node in {}, although {} records that it was created: mount its disk. If the data is lost, \
         delete that file or run `troupe node init` to create a new, empty node",
        path.display(),
        marker.display()
    )]
    Vanished { path: PathBuf, marker: PathBuf },
    #[error(
        "there is no node in {}: `metadata_dir` is relative, so it depends on the directory from which the node is \
         started. Write an absolute path",
        std::path::absolute(.0).as_ref().unwrap_or(.0).display()
    )]
    Relative(PathBuf),
    /// A store exists without a key. A new key would give the node an id that owns no shards.
    #[error("{} contains a store, but no `{KEY_FILE}`. {LOST_KEY_ADVICE}", .0.display())]
    KeyLost(PathBuf),
    /// The store was written by a node with another key.
    #[error(
        "the store in {} belongs to node {owner}, but `{KEY_FILE}` is the key of node {node}. {LOST_KEY_ADVICE}",
        path.display()
    )]
    OtherOwner {
        path: PathBuf,
        owner: NodeId,
        node: NodeId,
    },
    #[error("the node's key {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{} is damaged, or does not hold a node's key: restore it from a snapshot. If other nodes \
         have replicas of the data, you can instead move everything out of its directory, start \
         the node, and give it its old role with `troupe layout replace`", path.display())]
    Malformed { path: PathBuf },
    #[error("the node's key {} can be read by others (mode {mode:04o}): run chmod 600 on it", path.display())]
    Open { path: PathBuf, mode: u32 },
}

/// A node's id (its public key) and the matching secret key.
pub struct Identity {
    pub node: NodeId,
    pub(super) key: [u8; SECRET_KEY_LENGTH],
}

/// Reads the node's identity. For a new node, first creates `metadata_dir` and a key.
///
/// # Errors
/// If there is no key: [`IdentityError::KeyLost`] if the directory contains a store, and otherwise
/// [`IdentityError::Missing`] or [`IdentityError::Relative`] if `create_if_missing` is off, or
/// [`IdentityError::Vanished`] if `created_marker` exists.
pub fn establish(config: &Config) -> Result<Identity, IdentityError> {
    let identity = read_or_initialise(config)?;
    // A node whose data is intact must start, even if its marker cannot be written.
    if let Some(marker) = &config.created_marker
        && let Err(error) = mark_as_created(marker)
    {
        log::warn!(
            "cannot write `created_marker` {}, so this node would start empty without its disk: {error}",
            marker.display()
        );
    }
    Ok(identity)
}

/// Creates the empty file `marker` durably, unless it exists.
fn mark_as_created(marker: &Path) -> io::Result<()> {
    if !marker.exists() {
        File::create_new(marker)?.sync_all()?;
        std::path::absolute(marker)?
            .parent()
            .map(sync_dir)
            .transpose()?;
    }
    Ok(())
}

fn read_or_initialise(config: &Config) -> Result<Identity, IdentityError> {
    let path = config.metadata_dir.clone();
    // A starting node creates its key before its store, so look for them in the opposite order.
    let has_store = files_folder(&path).exists();
    if let Some(identity) = read(&path)? {
        return Ok(identity);
    }
    if has_store {
        return Err(IdentityError::KeyLost(path));
    }
    if !config.create_if_missing {
        return Err(if path.is_relative() {
            IdentityError::Relative(path)
        } else {
            IdentityError::Missing(path)
        });
    }
    if let Some(marker) = config.created_marker.clone().filter(|file| file.exists()) {
        return Err(IdentityError::Vanished { path, marker });
    }
    match create_dir(&path) {
        Ok(()) => read_or_create(&path),
        Err(source) => Err(IdentityError::Folder { path, source }),
    }
}

/// Reads the node's identity from its key file. Returns `None` if the file does not exist.
pub fn read(metadata_dir: &Path) -> Result<Option<Identity>, IdentityError> {
    read_as(metadata_dir, KEY_FILE)
}

fn read_as(metadata_dir: &Path, file: &str) -> Result<Option<Identity>, IdentityError> {
    let path = metadata_dir.join(file);
    let failed = |source| IdentityError::Io {
        path: path.clone(),
        source,
    };
    let mut file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(failed(source)),
    };

    let mode = file.metadata().map_err(failed)?.permissions().mode() & 0o7777;
    // Group access is allowed, because orchestrators assign volumes to groups.
    if mode & 0o007 != 0 {
        // Check the file system first: advising `chmod` would be wrong if it has no effect there.
        check_file_system(metadata_dir)?;
        return Err(IdentityError::Open { path, mode });
    }

    let mut bytes = Vec::new();
    (&mut file)
        .take(KEYPAIR_LENGTH as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    let key = signing_key(&bytes).ok_or(IdentityError::Malformed { path })?;
    Ok(Some(Identity {
        node: NodeId(key.verifying_key().to_bytes()),
        key: key.to_bytes(),
    }))
}

fn check_file_system(metadata_dir: &Path) -> Result<(), IdentityError> {
    let missing = missing_features(metadata_dir);
    if missing.is_empty() {
        return Ok(());
    }
    Err(IdentityError::FileSystem {
        path: metadata_dir.to_owned(),
        missing,
    })
}

fn signing_key(bytes: &[u8]) -> Option<SigningKey> {
    SigningKey::from_keypair_bytes(bytes.try_into().ok()?).ok()
}

/// Reads the node's identity, or creates a key for a new node.
fn read_or_create(metadata_dir: &Path) -> Result<Identity, IdentityError> {
    read_or_create_as(metadata_dir, KEY_FILE)
}

/// Reads an identity from the key file named `file` in `metadata_dir`, or creates that file with a
/// new key.
pub(super) fn read_or_create_as(
    metadata_dir: &Path,
    file: &str,
) -> Result<Identity, IdentityError> {
    if let Some(identity) = read_as(metadata_dir, file)? {
        return Ok(identity);
    }
    check_file_system(metadata_dir)?;

    let mut secret = [0; SECRET_KEY_LENGTH];
    rand::rng().fill_bytes(&mut secret);
    let path = metadata_dir.join(file);
    create(
        metadata_dir,
        &path,
        &SigningKey::from_bytes(&secret).to_keypair_bytes(),
    )
    .map_err(|source| IdentityError::Io {
        path: path.clone(),
        source,
    })?;

    // Read the file back, because another process may have created it first.
    read_as(metadata_dir, file)?.ok_or(IdentityError::Malformed { path })
}

/// Creates the key file `path` with the contents `pair`, by writing a temporary file and
/// hard-linking it into place. A crash leaves either a complete key or no key. If two processes
/// race, the first key is kept.
fn create(metadata_dir: &Path, path: &Path, pair: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension(format!("{:016x}.new", rand::random::<u64>()));
    whole_file::write(&temporary, pair)?;
    let linked = fs::hard_link(&temporary, path);
    fs::remove_file(&temporary)?;
    match linked {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    sync_dir(metadata_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_its_identity_and_nobody_else_can_read_its_key() {
        let dir = tempfile::tempdir().unwrap();
        assert!(read(dir.path()).unwrap().is_none());
        let node = read_or_create(dir.path()).unwrap().node;
        assert_eq!(read_or_create(dir.path()).unwrap().node, node);
        assert_eq!(node_in(dir.path()), node);
        let mode = fs::metadata(dir.path().join(KEY_FILE))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn a_damaged_key_is_not_silently_replaced() {
        let dir = tempfile::tempdir().unwrap();
        write_key(dir.path(), b"short", 0o600);
        assert!(matches!(
            read_or_create(dir.path()),
            Err(IdentityError::Malformed { .. })
        ));
    }

    fn node_in(dir: &Path) -> NodeId {
        read(dir).unwrap().unwrap().node
    }

    fn write_key(dir: &Path, bytes: &[u8], mode: u32) {
        let path = dir.join(KEY_FILE);
        fs::write(&path, bytes).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn a_key_with_a_flipped_bit_names_no_node() {
        let dir = tempfile::tempdir().unwrap();
        read_or_create(dir.path()).unwrap();
        let key = fs::read(dir.path().join(KEY_FILE)).unwrap();
        for bit in 0..key.len() * 8 {
            let mut damaged = key.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(signing_key(&damaged).is_none(), "bit {bit}");
        }
    }

    #[test]
    fn a_key_pair_that_garage_left_keeps_its_id() {
        let dir = tempfile::tempdir().unwrap();
        let pair = SigningKey::from_bytes(&[7; 32]).to_keypair_bytes();
        write_key(dir.path(), &pair, 0o600);
        assert_eq!(node_in(dir.path()).0, pair[32..]);
    }

    #[test]
    fn a_key_that_everybody_can_read_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        write_key(dir.path(), &[7; 32], 0o644);
        let Err(error) = read(dir.path()) else {
            panic!("it is refused")
        };
        let error = error.to_string();
        assert!(
            error.ends_with("can be read by others (mode 0644): run chmod 600 on it"),
            "{error}"
        );
    }

    #[test]
    fn concurrent_creators_all_get_the_same_key() {
        let dir = tempfile::tempdir().unwrap();
        let nodes: Vec<_> = std::thread::scope(|scope| {
            let makers: Vec<_> = (0..8)
                .map(|_| scope.spawn(|| read_or_create(dir.path()).unwrap().node))
                .collect();
            makers
                .into_iter()
                .map(|maker| maker.join().unwrap())
                .collect()
        });
        assert!(nodes.iter().all(|node| *node == nodes[0]));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
