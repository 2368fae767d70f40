//! Certificates, access keys and admin tokens that are about to expire, as findings and as metrics.

use super::Admin;
use super::findings::Finding;
use super::limits::{CERTIFICATE_NOTICE, EXPIRING_KEYS_MAX, KEY_NOTICE};
use crate::metrics::{Exposition, Kind};
use std::time::Duration;
use troupe_actors::clock::WallMs;
use troupe_actors::control::{ControlSnapshot, FreeText};

/// An access key or an admin token with an expiration.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ExpiringKey {
    pub(super) expires_ms: u64,
    /// The command that manages it: `key` or `admin-token`.
    pub(super) command: &'static str,
    pub(super) id: String,
    pub(super) name: String,
}

pub(super) fn findings(admin: &Admin, now: WallMs) -> Vec<Finding> {
    let left = |expires_ms: u64| Duration::from_millis(expires_ms.saturating_sub(now.0));
    let certificates = admin.view.certificates().into_iter().filter_map(|(port, WallMs(expires_ms))| {
        if left(expires_ms).is_zero() {
            return Some(Finding::CertificateExpired { port, expires_ms });
        }
        (left(expires_ms) < CERTIFICATE_NOTICE).then_some(Finding::CertificateExpires { port, expires_ms })
    });
    let keys = next_keys(&admin.control.snapshot(), now).into_iter();
    let keys = keys.filter(|key| left(key.expires_ms) < KEY_NOTICE).map(Finding::KeyExpires);
    certificates.chain(keys).collect()
}

pub(super) fn write(admin: &Admin, now: WallMs, out: &mut Exposition) {
    let name = "troupe_certificate_expiry_timestamp_seconds";
    out.family(name, "When the certificate that a port uses expires.", Kind::Gauge);
    for (port, WallMs(expires_ms)) in admin.view.certificates() {
        out.sample(name, &[("port", port)], (expires_ms / 1000) as f64);
    }
    // Without ids: metrics are often open to the whole network.
    let name = "troupe_key_expiry_timestamp_seconds";
    out.family(name, "When the next access key or admin token expires.", Kind::Gauge);
    if let Some(key) = next_keys(&admin.control.snapshot(), now).first() {
        out.sample(name, &[], (key.expires_ms / 1000) as f64);
    }
}

/// The keys and tokens that expire next, in that order. Expired ones are left out: an expiration is also the way to disable a key.
fn next_keys(control: &ControlSnapshot, now: WallMs) -> Vec<ExpiringKey> {
    let expiring = |command, id: &dyn ToString, name: &FreeText, expires_ms: Option<u64>| {
        let expires_ms = expires_ms.filter(|ms| *ms > now.0)?;
        Some(ExpiringKey { expires_ms, command, id: id.to_string(), name: name.to_string() })
    };
    let keys = control.keys().into_iter().map(|key| expiring("key", &key.id, &key.name, key.expires_ms));
    let tokens =
        control.admin_tokens().map(|token| expiring("admin-token", &token.id, &token.name, token.expires_ms));
    let mut all: Vec<_> = keys.chain(tokens).flatten().collect();
    all.sort_unstable();
    all.truncate(EXPIRING_KEYS_MAX);
    all
}
