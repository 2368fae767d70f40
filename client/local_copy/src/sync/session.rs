//! The state that the receiver and the sender of one partition share.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::receiver::Receiver;
use super::remote;
use super::sender::Sender;
use super::term::{Condition, Failures, Term};
use crate::engine::tasks::race;
use crate::file::batches::ReceiptRead;
use crate::file::disk::Followed;
use crate::rules::turns::Turns;
use crate::{Error, Result, code, limits};

/// The sync of one partition.
pub(super) struct Session {
    pub(super) term: Arc<Term>,
    pub(super) partition: Followed,
    flags: Mutex<Flags>,
}

/// What a session keeps in memory. All of it is safe to lose.
#[derive(Default)]
pub(super) struct Flags {
    pub(super) turns: Turns,
    pub(super) receiving: Failures,
    pub(super) sending: Failures,
    /// Whether the check for a restored file is done. Nothing is merged or sent before that check.
    pub(super) has_checked_receipt: bool,
    /// Whether the partition has received everything that the server had when the current watch started.
    pub(super) is_ready: bool,
    /// Whether the partition has caught up, and no watch has failed or begun a full listing since.
    pub(super) is_following: bool,
    /// Whether the receiver is catching up, or has changes to apply.
    pub(super) is_receiving: bool,
    /// Whether the receiver waits for the merge function. A batch with the old values would only fail its conditions.
    pub(super) is_merging: bool,
    /// Whether the receiver has skipped a change because of the batch in flight.
    pub(super) has_skipped: bool,
    /// The version of the keys with which the unreadable items were last tried.
    pub(super) tried_key_version: usize,
    pub(super) must_restart: bool,
    /// The number of the last call of `sync` before the current watch started.
    pub(super) asked: u64,
    /// The monotonic time from which the partition counts as idle, unless another change arrives.
    pub(super) idle_at: Duration,
}

impl Session {
    pub(super) fn new(term: Arc<Term>, partition_key: &str) -> Result<Self> {
        Ok(Self {
            partition: term.disk.follow(partition_key)?,
            term,
            flags: Mutex::default(),
        })
    }

    pub(super) async fn run(&self) -> Infallible {
        let syncing = race(Receiver::new(self).run(), Sender::new(self).run());
        match self.term.ring() {
            Some(ring) => race(syncing, self.retry_unreadable(ring)).await,
            None => syncing.await,
        }
    }

    pub(super) fn key(&self) -> &str {
        &self.partition.key
    }

    /// Only the tasks of one engine use the flags, so the lock is free unless the caller itself holds it.
    pub(super) fn flags(&self) -> MutexGuard<'_, Flags> {
        self.flags
            .try_lock()
            .expect("the flags are not borrowed twice")
    }

    /// Cancels the current watch with its undelivered events. A new watch then starts from the saved cursor.
    pub(super) fn restart_watch(&self) {
        let mut flags = self.flags();
        flags.is_ready = false;
        flags.must_restart = true;
    }

    pub(super) fn is_failing(&self) -> bool {
        let flags = self.flags();
        flags.receiving.last.is_some() || flags.sending.last.is_some()
    }

    /// Returns whether the session has caught up, and has nothing to apply or to send.
    pub(super) fn is_settled(&self) -> bool {
        let has_work = self.is_failing() || self.partition.state().has_work();
        let flags = self.flags();
        !has_work && flags.is_ready && !flags.is_receiving && !flags.turns.has_losses()
    }

    pub(super) async fn read_receipt(&self) -> Result<ReceiptRead> {
        remote::read_receipt(
            &self.term.runtime,
            self.key(),
            &self.partition.state().receipt,
        )
        .await
    }

    /// Publishes the session's condition.
    pub(super) fn report(&self) {
        let flags = self.flags();
        let contended = flags.turns.lost(limits::LOSSES_TO_REPORT).next().map(|key| {
            let message = format!("the edit of {key:?} waits, because another writer keeps changing that item first");
            Error::conflict(code::CONTENDED, message)
        });
        let errors = [
            flags.receiving.last.clone(),
            flags.sending.last.clone(),
            contended,
        ];
        let condition = Condition {
            errors: errors.into_iter().flatten().collect(),
            // For a prefix, waking a partition is how changes normally arrive, so only the directory can lose track.
            is_following: flags.is_following || self.term.is_prefix(),
            is_behind: flags.is_receiving || flags.turns.has_losses(),
        };
        drop(flags);
        self.term.report(self.key(), condition);
    }
}
