//! What every request of the console receives.

use super::items::ConsoleItems;
use super::session::Sessions;
use crate::Admin;
use std::sync::Arc;

/// The console of one node.
#[derive(Clone)]
pub struct Console {
    pub(super) admin: Admin,
    pub(super) items: ConsoleItems,
    pub(super) sessions: Arc<Sessions>,
    /// Whether the audit log names items by their keys, which may be personal data.
    pub(super) logs_keys: bool,
}

impl Console {
    /// A console without sessions. `is_tls` says whether its listener uses TLS.
    pub fn new(admin: Admin, items: ConsoleItems, is_tls: bool, logs_keys: bool) -> Console {
        let sessions = Arc::new(Sessions::new(admin.identity.node, is_tls));
        Console { admin, items, sessions, logs_keys }
    }
}
