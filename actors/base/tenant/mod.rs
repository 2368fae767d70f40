//! Tenants, and the fair division of resources among them. A tenant is an access key, or one *user*
//! of that key (its temporary credentials for one subject or prefix).

pub mod cpu;
mod ledger;
mod queue;

pub use ledger::{LargerHolder, Ledger};
pub use queue::{FairPermit, FairQueue, FairSemaphore};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The identity to which resource usage is charged: either an access key's own credentials, or one
/// *user* of the key, meaning all its temporary credentials for one subject or prefix.
///
/// A tenant has the same value on every node. It is used only to divide resources fairly, and never
/// for authorization.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Tenant {
    key: [u8; 12],
    user: Option<[u8; 12]>,
}

impl Tenant {
    /// Returns the tenant for the own credentials of the access key whose fingerprint is `key`.
    pub const fn of_key(key: [u8; 12]) -> Tenant {
        Tenant { key, user: None }
    }

    /// Returns the tenant for this access key's temporary credentials that have no subject and are
    /// limited to `prefix` in the bucket with the id `bucket`. An empty prefix covers all
    /// partitions.
    #[must_use]
    pub fn user(self, bucket: impl AsRef<[u8]>, prefix: &str) -> Tenant {
        self.named(bucket.as_ref(), 0, prefix)
    }

    /// Returns the tenant for this access key's temporary credentials with `subject` in the bucket
    /// with the id `bucket`. The result differs from the tenant for a prefix with the same text.
    #[must_use]
    pub fn subject(self, bucket: impl AsRef<[u8]>, subject: &str) -> Tenant {
        self.named(bucket.as_ref(), 1, subject)
    }

    fn named(self, bucket: &[u8], kind: u8, name: &str) -> Tenant {
        let digest = Sha256::new()
            .chain_update(bucket)
            .chain_update([kind])
            .chain_update(name)
            .finalize();
        Tenant {
            user: Some(std::array::from_fn(|at| digest[at])),
            ..self
        }
    }

    /// Returns the tenant for the own credentials of this tenant's access key.
    #[must_use]
    pub const fn key(self) -> Tenant {
        Tenant::of_key(self.key)
    }

    /// Returns whether this tenant represents temporary credentials (a user) instead of an access
    /// key's own credentials.
    pub const fn is_user(self) -> bool {
        self.user.is_some()
    }
}
