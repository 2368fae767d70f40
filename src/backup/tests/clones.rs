//! Tests that the continuous backup tells a clone from a node that was moved, on in-memory engines.

use super::nodes::{create_mail, service};
use crate::repository::names::RunId;
use crate::{
    BackupOptions, BackupStatus, Cluster, ContinuousBackup, DirectoryId, Repository,
    RepositoryLocation,
};
use futures_util::TryStreamExt;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use troupe_base::job::Progress;
use troupe_causality::Context;
use troupe_in_memory_cluster::{Cluster as Engines, Node, with_nodes, with_paused_time};

/// The original and its copy are in the directories with these ids.
const ORIGINAL: RunId = RunId(1 << 32);
const COPY: RunId = RunId(2 << 32);

/// Long enough for every lease to be renewed or to go stale, and for two heartbeats.
const WHILE: Duration = Duration::from_secs(250);

/// Runs the continuous backup of `node` until `test` ends.
async fn shipping<T>(
    node: &Node,
    directory: RunId,
    folder: &Path,
    test: impl AsyncFnOnce(&Progress<BackupStatus>) -> T,
) -> T {
    let status = Progress::new(BackupStatus::starting());
    let backup = ContinuousBackup {
        service: service(node),
        directory: DirectoryId::of_run(directory),
        location: RepositoryLocation::Folder(folder.to_owned()),
        recipient: None,
        options: BackupOptions::default(),
        interval: Duration::from_secs(5),
        status: status.clone(),
    };
    tokio::select! {
        () = backup.run() => panic!("it runs for ever"),
        result = test(&status) => result,
    }
}

/// Waits for a backup or a failure, and returns the failure.
async fn outcome(status: &Progress<BackupStatus>) -> Option<String> {
    let wait = async {
        while status.get().lag().is_none() && status.get().failure.is_none() {
            // A file's time comes from the real clock, and must change when a lease is renewed.
            std::thread::sleep(Duration::from_millis(2));
            sleep(Duration::from_secs(1)).await;
        }
    };
    timeout(WHILE, wait).await.unwrap();
    status.get().failure
}

async fn runs(folder: &Path) -> BTreeSet<RunId> {
    let repository = Repository::open(&RepositoryLocation::Folder(folder.to_owned()), None)
        .await
        .unwrap();
    repository
        .manifests()
        .map_ok(|it| it.run)
        .try_collect()
        .await
        .unwrap()
}

/// Runs `test` with two single nodes that have the same node id and cluster id, as a copy and its
/// original do.
fn with_twins(test: impl AsyncFnOnce(&Node, &Node, &Path)) {
    with_paused_time(async {
        // A cluster's id is derived from the millisecond in which it is founded.
        let id = |engines: &Engines| engines.nodes[0].control.snapshot().cluster;
        let (original, copy) = loop {
            let twins = tokio::join!(Engines::start(1, 1), Engines::start(1, 1));
            if id(&twins.0) == id(&twins.1) {
                break twins;
            }
        };
        create_mail(&original.nodes[0]).await;
        create_mail(&copy.nodes[0]).await;
        let folder = tempfile::tempdir().unwrap();
        test(&original.nodes[0], &copy.nodes[0], folder.path()).await;
    });
}

/// Gives `copy` the sequence numbers that `original` has now.
async fn copy_numbers(original: &Node, copy: &Node, folder: &Path) {
    for run in runs(folder).await {
        let number = Cluster(&service(original)).recorded(run).await.unwrap();
        let is_recorded = Cluster(&service(copy)).record(run, number.unwrap()).await;
        assert!(is_recorded.unwrap());
    }
}

#[test]
fn a_clone_of_an_idle_node_never_ships_even_after_the_original_has_stopped() {
    with_twins(async |original, clone, folder| {
        shipping(original, ORIGINAL, folder, async |status| {
            assert_eq!(outcome(status).await, None);
            sleep(Duration::from_secs(70)).await;
            copy_numbers(original, clone, folder).await;
            let failure = shipping(clone, COPY, folder, outcome).await.unwrap();
            assert!(failure.contains("a copy of this cluster"), "{failure}");

            sleep(Duration::from_secs(120)).await;
            assert!(status.get().failure.is_none() && status.get().lag().is_some());
        })
        .await;

        assert!(shipping(clone, COPY, folder, outcome).await.is_some());
        assert_eq!(runs(folder).await.len(), 1);
    });
}

#[test]
fn a_node_that_was_moved_or_restarted_ships_again_by_itself() {
    with_twins(async |original, moved, folder| {
        for _ in 0..2 {
            assert_eq!(shipping(original, ORIGINAL, folder, outcome).await, None);
        }
        copy_numbers(original, moved, folder).await;
        assert_eq!(shipping(moved, COPY, folder, outcome).await, None);
        assert_eq!(runs(folder).await.len(), 3);
    });
}

#[test]
fn a_node_rescans_after_it_has_found_a_damaged_change_object() {
    with_nodes(1, 1, async |cluster| {
        create_mail(&cluster.nodes[0]).await;
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();

        shipping(&cluster.nodes[0], ORIGINAL, folder, async |status| {
            assert_eq!(outcome(status).await, None);
            cluster
                .write(0, "a", Context::default(), "v")
                .await
                .unwrap();
            sleep(Duration::from_secs(20)).await;

            let location = RepositoryLocation::Folder(folder.to_owned());
            let repository = Repository::open(&location, None).await.unwrap();
            let needed = async || {
                let newest = repository.manifests().try_next().await.unwrap();
                repository.needed(newest.unwrap()).await.unwrap()
            };
            let changes = needed().await.pop().unwrap();
            assert!(changes.to_string().contains("changes"));
            std::fs::write(folder.join(changes.to_string()), "damaged").unwrap();

            sleep(Duration::from_secs(130)).await;
            assert!(status.get().failure.is_none() && !needed().await.contains(&changes));
        })
        .await;
    });
}

#[test]
fn a_directory_keeps_its_id_and_a_copy_has_another() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let id = DirectoryId::of(first.path());
    assert_eq!(
        DirectoryId::of_run(id.new_run()),
        DirectoryId::of(first.path())
    );
    assert_ne!(id, DirectoryId::of(second.path()));
}
