//! Who causes a piece of work: an access key, or one user of that key.

pub mod cpu;
mod ledger;
mod queue;

pub use ledger::{LargerHolder, Ledger};
pub use queue::{FairPermit, FairQueue, FairSemaphore};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// An access key's own credentials, or all of its temporary credentials for one subject or prefix.
/// It is the same on every node.
///
/// It divides what a node has among its callers, and never decides a permission.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Tenant {
    key: [u8; 12],
    user: Option<[u8; 12]>,
}

impl Tenant {
    /// The account of the access key with this fingerprint.
    pub const fn of_key(key: [u8; 12]) -> Tenant {
        Tenant { key, user: None }
    }

    /// The account of the same key's temporary credentials for `prefix` in the bucket with this id,
    /// if they have no subject. The prefix is empty for all partitions.
    #[must_use]
    pub fn user(self, bucket: impl AsRef<[u8]>, prefix: &str) -> Tenant {
        self.named(bucket.as_ref(), 0, prefix)
    }

    /// The account of the same key's temporary credentials with this `subject` in the bucket with
    /// this id. It differs from that of a prefix of the same spelling.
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

    /// The account of the key's own credentials.
    #[must_use]
    pub const fn key(self) -> Tenant {
        Tenant::of_key(self.key)
    }

    /// Whether it belongs to temporary credentials.
    pub const fn is_user(self) -> bool {
        self.user.is_some()
    }
}
