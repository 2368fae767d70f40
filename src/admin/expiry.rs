//! Certificates, access keys and admin tokens that are about to expire.

use super::Admin;
use super::limits::EXPIRING_KEYS_MAX;
use troupe_base::clock::WallMs;
use troupe_control::{ControlSnapshot, FreeText};
use troupe_garage::IMPORT_KEY_NAME;
use troupe_gateway::metrics::Exposition;

/// An access key or an admin token with an expiration.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ExpiringKey {
    pub(super) expires_ms: u64,
    /// The command that manages it: `key` or `admin-token`.
    pub(super) command: &'static str,
    pub(super) id: String,
    pub(super) name: String,
}

pub(super) fn write(admin: &Admin, now: WallMs, out: &mut Exposition) {
    let ports =
        admin.view.certificates().into_iter().map(|(port, at)| ([("port", port.to_owned())], at.0 / 1000));
    out.gauges(
        "troupe_certificate_expiry_timestamp_seconds",
        "When the certificate that a port uses expires.",
        ports,
    );
    // Without ids: metrics are often open to the whole network.
    let next = next_keys(&admin.control.snapshot(), now).first().map(|key| ([], key.expires_ms / 1000));
    out.gauges(
        "troupe_key_expiry_timestamp_seconds",
        "When the next access key or admin token expires.",
        next,
    );
}

/// The keys and tokens that expire next, in that order. Expired ones are left out: an expiration is also the way to disable a key.
pub(super) fn next_keys(control: &ControlSnapshot, now: WallMs) -> Vec<ExpiringKey> {
    let expiring = |command, id: &dyn ToString, name: &FreeText, expires_ms: Option<u64>| {
        let expires_ms = expires_ms.filter(|ms| *ms > now.0)?;
        Some(ExpiringKey { expires_ms, command, id: id.to_string(), name: name.to_string() })
    };
    let keys = control.keys().into_iter().filter(|key| !key.name.as_str().starts_with(IMPORT_KEY_NAME));
    let keys = keys.map(|key| expiring("key", &key.id, &key.name, key.expires_ms));
    let tokens =
        control.admin_tokens().map(|token| expiring("admin-token", &token.id, &token.name, token.expires_ms));
    let mut all: Vec<_> = keys.chain(tokens).flatten().collect();
    all.sort_unstable();
    all.truncate(EXPIRING_KEYS_MAX);
    all
}
