//! The stream of a local copy's changes. Changes that a reader has not fetched yet are combined, so
//! that a slow reader neither delays the sync nor needs unbounded memory.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};

use futures_util::{Stream, StreamExt};

use crate::engine;
use crate::{ItemKey, Status};

/// The largest number of keys in a [`Change`]. Beyond that, running a query again is cheaper than
/// reading each item, and the change says that any item may have changed.
pub const CHANGED_KEYS_MAX: usize = 10_000;

/// The largest number of messages in [`Change::failures`]. A broken function fails alike for many
/// items, so further messages are only logged.
const FAILURES_MAX: usize = 100;

/// What has happened in a local copy since the previous element of [`Changes`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The changed items. The set is empty if only the status has changed, and `None` if any item
    /// may have changed.
    pub keys: Option<BTreeSet<ItemKey>>,
    /// The current status.
    pub status: Status,
    /// Describes the failures and panics of the application's functions, such as `merge`. The sync
    /// has continued.
    pub failures: Vec<String>,
}

/// The stream that [`LocalCopy::changes`](super::LocalCopy::changes) returns.
#[derive(Debug)]
pub struct Changes(Arc<Mutex<Mailbox>>);

impl Changes {
    /// Waits for the next change, or returns `None` if the local copy is closed. This method is
    /// cancel safe.
    pub async fn recv(&mut self) -> Option<Change> {
        self.next().await
    }
}

impl Stream for Changes {
    type Item = Change;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Change>> {
        let mut mailbox = lock(&self.0);
        if mailbox.unread.is_some() || mailbox.has_ended {
            return Poll::Ready(mailbox.unread.take());
        }
        mailbox.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

/// The mailboxes of all [`Changes`] of one local copy.
pub(super) struct Subscribers(Mutex<State>);

struct State {
    mailboxes: Vec<Weak<Mutex<Mailbox>>>,
    status: Status,
    has_ended: bool,
}

#[derive(Debug)]
struct Mailbox {
    unread: Option<Change>,
    reader: Option<Waker>,
    has_ended: bool,
}

impl Subscribers {
    pub(super) fn new(status: Status) -> Self {
        Self(Mutex::new(State {
            mailboxes: Vec::new(),
            status,
            has_ended: false,
        }))
    }

    pub(super) fn add(&self) -> Changes {
        let mut state = lock(&self.0);
        let first = Change {
            keys: None,
            status: state.status.clone(),
            failures: Vec::new(),
        };
        let mailbox = Arc::new(Mutex::new(Mailbox {
            unread: (!state.has_ended).then_some(first),
            reader: None,
            has_ended: state.has_ended,
        }));
        state.mailboxes.retain(|other| other.strong_count() > 0);
        state.mailboxes.push(Arc::downgrade(&mailbox));
        Changes(mailbox)
    }

    pub(super) fn announce(&self, change: engine::Change) {
        lock(&self.0).status = change.status;
        self.update(|mailbox, status| {
            let unread = mailbox.unread(status);
            let both = unread.keys.take().zip(change.keys.as_ref());
            unread.keys = both.and_then(|(mut keys, changed)| {
                keys.extend(changed.iter().cloned());
                (keys.len() <= CHANGED_KEYS_MAX).then_some(keys)
            });
        });
    }

    pub(super) fn report(&self, failure: &str) {
        self.update(|mailbox, status| {
            let failures = &mut mailbox.unread(status).failures;
            if failures.len() < FAILURES_MAX {
                failures.push(failure.to_owned());
            }
        });
    }

    pub(super) fn end(&self) {
        lock(&self.0).has_ended = true;
        self.update(|mailbox, _| mailbox.has_ended = true);
    }

    /// Changes each mailbox, and wakes its reader. No lock is held then, because a waker may poll
    /// the stream at once.
    fn update(&self, change: impl Fn(&mut Mailbox, &Status)) {
        let state = lock(&self.0);
        let mut readers = Vec::new();
        for mailbox in state.mailboxes.iter().filter_map(Weak::upgrade) {
            let mut mailbox = lock(&mailbox);
            change(&mut mailbox, &state.status);
            readers.extend(mailbox.reader.take());
        }
        drop(state);
        readers.into_iter().for_each(Waker::wake);
    }
}

impl Mailbox {
    /// Returns the unread change with `status` as its status, after creating an empty change if
    /// there is none.
    fn unread(&mut self, status: &Status) -> &mut Change {
        let unread = self.unread.get_or_insert_with(|| Change {
            keys: Some(BTreeSet::new()),
            status: Status::default(),
            failures: Vec::new(),
        });
        unread.status.clone_from(status);
        unread
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
