//! Errors of opening a journal.

use super::log::ReplayError;
use super::recovery::JournalGap;
use crate::error::DAMAGE_ADVICE;
use crate::{CommitError, StoreError};
use std::io;

/// A journal cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// Reading or syncing the file failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Durable records are missing.
    #[error("{0}: restore it and `data.mdb` together, from one copy. Or {DAMAGE_ADVICE}")]
    Gap(#[from] JournalGap),
    /// The tree belongs to another journal.
    #[error(
        "it is damaged, or not the journal that belongs to `data.mdb`: restore both together, from one copy. Or \
         {DAMAGE_ADVICE}"
    )]
    Foreign,
    /// The tree cannot be read.
    #[error(transparent)]
    Unreadable(#[from] StoreError),
    /// The tree cannot be written.
    #[error(transparent)]
    Unwritable(#[from] CommitError),
}

impl From<ReplayError> for JournalError {
    fn from(error: ReplayError) -> JournalError {
        match error {
            ReplayError::Io(error) => JournalError::Io(error),
            ReplayError::Gap(gap) => JournalError::Gap(gap),
        }
    }
}
