use super::*;
use crate::layout::{Layout, LayoutParameters, LayoutVersion, LayoutsInUse};
use actix::prelude::*;
use std::sync::Arc;
use tokio::sync::mpsc;
use troupe_store::committer::actor::CommitterActor;
use troupe_store::committer::{Batch, CommitterHandle, Owner, PersistAll, PersistError};
use troupe_store::{CommitError, Epoch, Failure, FailureCause, Snapshot};
use troupe_test_fakes::no_peers::NoPeers;
use troupe_test_fakes::store::{MemoryStore, memory_store};

fn options(token_key: u8) -> ControlOptions {
    ControlOptions {
        node: NODE,
        first_parameters: LayoutParameters::replicated(1),
        token_key: [token_key; 32],
        incarnation: crate::layout::Incarnation(1),
        has_peers: false,
        node_key: [1; 32],
    }
}

fn disk() -> Arc<MemoryStore> {
    Arc::new(memory_store(Epoch(1)))
}

/// A control plane over a committer of its own, and what the committer reports when its store
/// breaks.
async fn start(
    disk: &Arc<MemoryStore>,
) -> (
    Result<Control, StartError>,
    mpsc::UnboundedReceiver<CommitError>,
) {
    let (report, reported) = mpsc::unbounded_channel();
    let on_broken = Box::new(move |failure: &CommitError| report.send(failure.clone()).unwrap());
    let committer = CommitterActor::start_on(&Arbiter::current(), Arc::clone(disk) as _, on_broken);
    let rows = disk.snapshot().unwrap().control().unwrap();
    (
        Control::start(
            &rows,
            CommitterHandle::new(committer.recipient()),
            NoPeers::peers(),
            Box::new(|_| ()),
            options(1),
        )
        .await,
        reported,
    )
}

async fn started(disk: &Arc<MemoryStore>) -> Control {
    founded(start(disk).await.0.unwrap()).await
}

/// Gives the node a layout, unless it has one.
async fn founded(control: Control) -> Control {
    if !control.snapshot().layout.is_assigned() {
        control.change(stage(NODE, "here")).await.unwrap();
        control
            .change(Command::ApplyLayout { version: 1 })
            .await
            .unwrap();
    }
    control
}

#[actix::test]
async fn a_change_is_in_the_snapshot_once_it_is_answered_and_survives_a_restart() {
    let disk = disk();
    let control = started(&disk).await;
    control
        .change(create_bucket(BUCKET, "photos"))
        .await
        .unwrap();
    assert_eq!(
        control.snapshot().resolve_global("photos").unwrap().id,
        BUCKET
    );

    let again = started(&disk).await;
    assert_eq!(
        again.snapshot().resolve_global("photos").unwrap().id,
        BUCKET
    );
}

#[actix::test]
async fn a_full_disk_refuses_changes_and_keeps_the_epoch() {
    let disk = disk();
    let control = started(&disk).await;
    disk.tree().fail(Some(CommitError::DiskFull));
    let refused = control.change(create_bucket(BUCKET, "photos")).await;
    assert_eq!(refused, Err(ControlError::NotStored(CommitError::DiskFull)));
    assert!(control.snapshot().buckets().is_empty());
    assert!(!disk.tree().epoch_ends(), "no dot was minted for it");
}

#[actix::test]
async fn a_full_disk_at_the_first_start_is_reported() {
    let disk = disk();
    disk.tree().fail(Some(CommitError::DiskFull));
    let error = start(&disk).await.0.unwrap_err();
    assert!(
        matches!(
            error,
            StartError::Persist(PersistError::Full(CommitError::DiskFull))
        ),
        "{error}"
    );
}

#[actix::test]
async fn changes_asked_for_at_once_are_all_made() {
    let control = started(&disk()).await;
    let changes = (0..20_u8)
        .map(|n| control.change(create_bucket(BucketId([n; 32]), &format!("bucket-{n}"))));
    for result in futures_util::future::join_all(changes).await {
        result.unwrap();
    }
    assert_eq!(control.snapshot().buckets().len(), 20);
}

/// Regression: a change was committed outside the committer, so the node kept serving from a failed
/// environment.
#[actix::test]
async fn a_store_that_breaks_during_a_control_change_is_reported() {
    let disk = disk();
    let (control, mut reported) = start(&disk).await;
    let control = founded(control.unwrap()).await;
    let eio = Failure::from(FailureCause::Io(std::io::Error::other("EIO")));
    disk.tree().fail(Some(CommitError::Broken(eio.clone())));
    let unknown = control.change(create_bucket(BUCKET, "photos")).await;
    assert_eq!(
        unknown,
        Err(ControlError::Unknown(PersistError::Broken(eio.clone())))
    );
    assert_eq!(reported.recv().await, Some(CommitError::Broken(eio)));

    disk.tree().fail(None);
    let afterwards = control.change(create_bucket(BUCKET, "photos")).await;
    assert!(
        matches!(afterwards, Err(ControlError::Unknown(_))),
        "the store is not to be trusted: {afterwards:?}"
    );
}

/// A committer whose disk takes as long as the test wants.
struct SlowCommitter(mpsc::UnboundedSender<Batch>);

impl Actor for SlowCommitter {
    type Context = Context<SlowCommitter>;
}

impl Handler<PersistAll> for SlowCommitter {
    type Result = ();

    fn handle(&mut self, PersistAll(batches): PersistAll, _: &mut Context<SlowCommitter>) {
        batches
            .into_iter()
            .for_each(|batch| self.0.send(batch).unwrap());
    }
}

#[actix::test]
async fn nothing_is_published_before_the_committer_has_stored_it() {
    let (sender, mut batches) = mpsc::unbounded_channel();
    let committer = CommitterHandle::new(SlowCommitter(sender).start().recipient());
    let answer = |batch: Batch| batch.payload.send(Ok(()));
    let start = actix_rt::spawn(async move {
        Control::start(
            &[],
            committer,
            NoPeers::peers(),
            Box::new(|_| ()),
            options(1),
        )
        .await
        .unwrap()
    });
    let secret = batches.recv().await.unwrap();
    assert!(!start.is_finished());
    let first_fence = secret.fence;
    answer(secret);
    let control = start.await.unwrap();

    let change = {
        let control = control.clone();
        actix_rt::spawn(async move { control.change(stage(NODE, "here")).await })
    };
    let batch = batches.recv().await.unwrap();
    assert_eq!(batch.owner, Owner::Control);
    assert!(
        batch.fence > first_fence,
        "a refusal of the first would not fence off the second"
    );
    assert!(control.snapshot().staged_roles.is_empty() && !change.is_finished());
    answer(batch);
    change.await.unwrap().unwrap();
    assert_eq!(control.snapshot().staged_roles.len(), 1);
}

#[test]
fn an_earlier_layout_is_in_use_for_as_long_as_a_request_holds_it() {
    let [earlier, newest] = [1, 2].map(|number| {
        Layout::new(Arc::new(LayoutVersion {
            number,
            ..LayoutVersion::empty()
        }))
    });
    let mut published = PublishedLayouts::default();
    assert!(published.publish(&earlier) && published.publish(&newest));

    let in_use = published.in_use_update().unwrap();
    assert_eq!(in_use.newest, 1);
    assert_eq!(published.in_use_update(), None);

    drop(earlier);
    assert_eq!(published.in_use_update(), Some(LayoutsInUse::NONE));
}
