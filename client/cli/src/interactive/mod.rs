//! The commands for interactive use.

pub(crate) mod conflicts;
pub(crate) mod copy;
pub(crate) mod doctor;
pub(crate) mod du;
mod expiry;
pub(crate) mod export;
pub(crate) mod get;
pub(crate) mod import;
pub(crate) mod incr;
#[cfg(unix)]
pub(crate) mod lock;
pub(crate) mod ls;
pub(crate) mod profile;
pub(crate) mod put;
#[cfg(unix)]
pub(crate) mod queue;
pub(crate) mod rate_limit;
pub(crate) mod resolve;
pub(crate) mod rm;
pub(crate) mod set;
pub(crate) mod take;
pub(crate) mod touch;
pub(crate) mod transact;
pub(crate) mod watch;

mod change_command;
mod deleted;
mod editor;
mod empty;
mod export_file;
mod import_group;
mod import_source;
mod merge_command;
mod progress_bar;
mod reconcile;
mod siblings;
#[cfg(unix)]
mod supervisor;
mod value_source;
