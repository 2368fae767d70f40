//! The node's store and the committer that writes to it.

use super::store_files::{GuardedStore, StoreFiles};
use super::{NodeError, critical, known_peers};
use actix::{Addr, Arbiter};
use rand::Rng;
use rustix::process::{Resource, getrlimit};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use troupe_base::blocking;
use troupe_base::limits::{ADDRESS_SPACE_PARTS, JOURNAL_BYTES_MAX};
use troupe_base::platform::IS_PORTABLE;
use troupe_config as config;
use troupe_config::{Bytes, StoreConfig};
use troupe_gateway::watchdog::Beats;
use troupe_integrity::checksums;
use troupe_store::committer::CommitterHandle;
use troupe_store::committer::actor::{CommitterActor, Drain, OnBroken};
use troupe_store::journalled::{Durability, NodeStore, StoreOptions};
use troupe_store::lmdb::OpenError;
use troupe_store::{CommitError, Epoch};

/// The size in bytes of a process's address space on macOS.
const MACOS_ADDRESS_SPACE_BYTES: u64 = 1 << 47;

/// The open store, and the threads that write to it.
pub(super) struct Committer {
    pub(super) store: Arc<NodeStore>,
    pub(super) files: StoreFiles,
    pub(super) actor: Addr<CommitterActor>,
    pub(super) handle: CommitterHandle,
    /// The committer's thread. The committer needs its own thread because commits block.
    arbiter: Arbiter,
    /// The threads that checkpoint and sync the journal.
    background: [JoinHandle<()>; 2],
}

impl Committer {
    /// Starts the committer and the checkpoint and sync threads for the open `store`. `home` is the
    /// node's `metadata_dir`. `on_broken` creates the callbacks that report a fatal failure of the
    /// store.
    pub(super) fn start(
        home: &Path,
        store: Arc<NodeStore>,
        beats: &Beats,
        on_broken: impl Fn() -> OnBroken,
    ) -> Result<Committer, NodeError> {
        let files = StoreFiles::identify(home).map_err(|source| OpenError::io(home, source))?;
        let guarded = GuardedStore::new(Arc::clone(&store) as _, files.clone());
        let arbiter = critical::arbiter(beats, "committer")?;
        let actor = CommitterActor::start_on(&arbiter.handle(), Arc::new(guarded), on_broken());
        let handle = CommitterHandle::new(actor.clone().recipient());
        let background = [
            in_background(
                "checkpoint",
                &store,
                on_broken(),
                NodeStore::run_checkpoints,
            )?,
            in_background("sync", &store, on_broken(), NodeStore::run_syncs)?,
        ];
        Ok(Committer {
            store,
            files,
            actor,
            handle,
            arbiter,
            background,
        })
    }

    /// Waits until all queued batches are committed.
    pub(super) async fn drain(&self) {
        // Ignore the error: a committer that has already stopped has nothing queued.
        let _ = self.actor.send(Drain).await;
    }

    /// Commits all queued batches, stops the committer and the background threads, and returns the
    /// store. All writers must have stopped.
    pub(super) async fn stop(self) -> Arc<NodeStore> {
        self.drain().await;
        stop_and_join(vec![self.arbiter]).await;
        self.store.stop_background();
        let joined = blocking::run_or_inline(|| {
            // Ignore the result: a panic on one of these threads would already have aborted the
            // process.
            self.background
                .into_iter()
                .for_each(|thread| _ = thread.join());
        });
        let _ = joined.await;
        self.store
    }
}

/// Returns the options for opening the store of the node whose `metadata_dir` is `home`.
pub(super) fn store_options(home: &Path, config: &StoreConfig) -> StoreOptions {
    let is_alone = known_peers::read(home).is_ok_and(|saved| saved.peers.addrs.is_empty());
    StoreOptions {
        map_size: usize::try_from(fitting_map_bytes(config.map_size_bytes)).unwrap_or(usize::MAX),
        durability: match config.durability {
            config::DurabilitySetting::Strict => Durability::Strict,
            config::DurabilitySetting::Relaxed => Durability::Relaxed,
        },
        journal_bytes_max: JOURNAL_BYTES_MAX,
        fresh_epoch: Epoch(rand::rng().next_u64()),
        may_resume_epoch: is_alone,
    }
}

/// Opens or creates the store in the node directory `home`, and salvages the store if it is
/// damaged. A store that was restored from a snapshot is first verified against the snapshot's
/// checksums. The work runs on a blocking thread.
pub(super) async fn open_store(
    home: &Path,
    options: &StoreOptions,
) -> Result<NodeStore, NodeError> {
    let home = home.to_owned();
    let options = options.clone();
    let open = move || {
        // A snapshot that this build refuses must keep its checksums for another build.
        NodeStore::check_format_in(&home)?;
        checksums::check_and_remove(&home).map_err(|(path, source)| match source.kind() {
            ErrorKind::InvalidData => NodeError::Snapshot { path, source },
            _ => OpenError::io(&home, source).into(),
        })?;
        Ok(NodeStore::open_in(&home, &options)?)
    };
    blocking::run_or_inline(open).await?
}

/// Returns the configured LMDB map size in bytes. If that does not fit into the process's address
/// space, logs a warning and returns a fraction of the address space instead.
fn fitting_map_bytes(configured: u64) -> u64 {
    let stack = std::ptr::from_ref(&configured).addr() as u64;
    let of_kernel = kernel_address_space_bytes(stack, IS_PORTABLE);
    let space = of_kernel.min(getrlimit(Resource::As).current.unwrap_or(u64::MAX));
    if configured < space {
        return configured;
    }
    let fitting = space / ADDRESS_SPACE_PARTS;
    log::warn!(
        "`lmdb_map_size` is {}, but this process has {} of address space: the store may grow to {}. If threads \
         fail to start, set MALLOC_ARENA_MAX=1",
        Bytes(configured),
        Bytes(space),
        Bytes(fitting)
    );
    fitting
}

/// Estimates the address space that the kernel gives to a process whose stack is at the address
/// `stack`.
///
/// No system call returns the width of addresses, which is 39 bits on many ARM kernels of Linux.
/// But Linux puts the stack at the upper end of the address space. macOS always has 47 bits, and on
/// Apple silicon it puts the stack at about 6 GB.
fn kernel_address_space_bytes(stack: u64, is_portable: bool) -> u64 {
    if is_portable {
        return MACOS_ADDRESS_SPACE_BYTES;
    }
    stack.checked_next_power_of_two().unwrap_or(u64::MAX)
}

fn in_background(
    name: &str,
    store: &Arc<NodeStore>,
    on_broken: OnBroken,
    run: fn(&NodeStore) -> Result<(), CommitError>,
) -> Result<JoinHandle<()>, NodeError> {
    let store = Arc::clone(store);
    let run = move || {
        if let Err(error) = run(&store) {
            log::error!("the store failed and takes no more writes: {error}");
            on_broken(&error);
        }
    };
    critical::thread(name, run).map_err(NodeError::Thread)
}

/// Stops the threads of `arbiters` and waits for them to exit.
pub(super) async fn stop_and_join(arbiters: Vec<Arbiter>) {
    let joined = blocking::run_or_inline(move || {
        for arbiter in arbiters {
            arbiter.stop();
            // Ignore the result: a thread that panicked has exited too.
            let _ = arbiter.join();
        }
    });
    let _ = joined.await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stack_shows_the_size_of_the_address_space_only_on_linux() {
        let of_linux = |stack| kernel_address_space_bytes(stack, false);
        assert_eq!(of_linux(0x7f_f5c3_1000), 512 << 30);
        assert_eq!(of_linux(0x7ffd_4a10_2000), 128 << 40);

        let on_apple_silicon = 0x1_6fdf_f000;
        assert_eq!(
            kernel_address_space_bytes(on_apple_silicon, true),
            128 << 40
        );
    }
}
