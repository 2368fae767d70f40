//! The parts of a running node that the admin API reads.

use super::availability::Prober;
use super::maintenance::Maintenance;
use super::resources::Resources;
use super::rpc::Peering;
use super::salvages::Salvages;
use super::servers::Certificates;
use super::variables::Variables;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use tokio::time::timeout;
use troupe_admin::model::FreeSpaceResp;
use troupe_base::blocking;
use troupe_base::clock::monotonic_now;
use troupe_base::job::{Progress, Stop};
use troupe_engine::Engine;
use troupe_gateway::metrics::{CallMetrics, Top};
use troupe_store::journalled::NodeStore;
use troupe_store::lmdb::StoreStats;

pub(super) struct NodeParts {
    /// The node's `metadata_dir`.
    pub(super) dir: PathBuf,
    pub(super) store: Arc<NodeStore>,
    pub(super) free_space: Sample<Option<FreeSpaceResp>>,
    /// The most recently sampled size statistics of the store, or `None` if they could not be read.
    pub(super) tree: Sample<Option<StoreStats>>,
    pub(super) engine: Engine,
    pub(super) peering: Peering,
    pub(super) prober: Prober,
    pub(super) variables: Variables,
    pub(super) maintenance: Maintenance,
    pub(super) salvages: Salvages,
    /// Set once the K2V port accepts clients.
    pub(super) is_open: Arc<AtomicBool>,
    /// The signal that the node has begun to shut down.
    pub(super) stop: Stop,
    /// The metrics of clients' requests.
    pub(super) calls: Arc<CallMetrics>,
    /// The sampler of clients' requests for `troupe top`.
    pub(super) top: Arc<Top>,
    pub(super) certificates: Certificates,
}

impl NodeParts {
    /// Collects the parts, and applies the stored worker variables.
    pub(super) fn new(
        dir: &Path,
        engine: &Engine,
        resources: &Resources,
        maintenance: Maintenance,
        salvages: Salvages,
        certificates: &Certificates,
        stop: &Stop,
    ) -> NodeParts {
        NodeParts {
            dir: dir.to_owned(),
            store: Arc::clone(&resources.committer.store),
            free_space: Sample::default(),
            tree: Sample::default(),
            engine: engine.clone(),
            peering: resources.rpc.peering(),
            prober: Prober {
                node: resources.node,
                control: engine.control.clone(),
                shards: engine.shards.clone(),
                disk: resources.disk.clone(),
                rpc: resources.rpc.counted.clone(),
                latest: Progress::default(),
            },
            variables: Variables::start(dir, engine.entropy.clone(), maintenance.repairs.clone()),
            maintenance,
            salvages,
            is_open: Arc::default(),
            stop: stop.clone(),
            calls: Arc::default(),
            top: Arc::default(),
            certificates: certificates.clone(),
        }
    }
}

/// How long `Sample::refresh` waits for a new reading. After this time, reports show the previous
/// reading.
const TIME_LIMIT: Duration = Duration::from_secs(2);

/// The cached result of a measurement that may block, such as the free disk space. Readings run on
/// a blocking thread, one at a time. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Sample<T> {
    state: Progress<SampleState<T>>,
    /// The lock that is held while a reading is in progress, so that only one reading runs at a
    /// time.
    reader: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Clone, Default)]
struct SampleState<T> {
    latest: T,
    reading_since: Option<Instant>,
}

impl<T: Clone + Send + 'static> Sample<T> {
    /// Returns the result of the most recent completed reading.
    pub(super) fn latest(&self) -> T {
        self.state.lock().latest.clone()
    }

    /// Runs `read` on a blocking thread and caches its result. Waits for at most [`TIME_LIMIT`].
    /// Returns immediately if an earlier reading has already been running for that long.
    pub(super) async fn refresh(self, read: impl FnOnce() -> T + Send + 'static) {
        let reading_since = self.state.lock().reading_since;
        let is_hanging = reading_since.is_some_and(|since| since.elapsed() >= TIME_LIMIT);
        if is_hanging {
            return;
        }

        let reading = async move {
            let guard = Arc::clone(&self.reader).lock_owned().await;
            let read = move || {
                self.state.lock().reading_since = Some(monotonic_now());
                let latest = read();
                *self.state.lock() = SampleState {
                    latest,
                    reading_since: None,
                };
                drop(guard);
            };
            blocking::run(read).await
        };

        // On a timeout, or if no thread can be started, the previous reading is kept.
        let _ = timeout(TIME_LIMIT, reading).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[actix_rt::test]
    async fn the_previous_reading_stays_while_the_next_one_hangs_and_no_third_begins() {
        let sample = Sample::<u8>::default();
        let (release, released) = mpsc::channel();
        sample
            .clone()
            .refresh(move || released.recv().unwrap())
            .await;
        sample.clone().refresh(|| 9).await;
        assert_eq!(sample.latest(), 0);
        release.send(1).unwrap();
        drop(sample.reader.lock().await);
        assert_eq!(sample.latest(), 1);
    }
}
