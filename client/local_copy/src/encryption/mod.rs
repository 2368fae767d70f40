//! End-to-end encryption of values, without I/O. `client/encryption.md` explains the design.
//!
//! A [`KeyRing`] has the keys of one user or group. It is stored on the server, sealed with a
//! secret that the server never sees. A [`RingUpdate`] reads or changes the stored ring through
//! requests that its caller carries.

mod cipher;
mod contents;
mod key_ring;
mod secret;
#[cfg(test)]
mod tests;
mod update;

use crate::{Error, ErrorKind, code};
pub use cipher::OVERHEAD_BYTES;
pub(crate) use cipher::key_id_in;
pub use key_ring::{KeyRing, RING_PARTITION};
pub(crate) use secret::OWNER_SORT_KEY;
pub use update::{Change, RingUpdate};

/// The reason why a [`KeyRing`] cannot do what it was asked to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The text is not a recovery code or an invitation, or its checksum does not match.
    #[error("the recovery code or invitation is mistyped: check each of its 28 characters")]
    MistypedSecret,
    /// The server has a key ring that the secret does not open.
    #[error(
        "the secret does not open the server's key ring: it is another ring's secret or was \
         replaced, the context differs, or the ring is damaged"
    )]
    WrongSecret,
    /// The server has no key ring for the secret, or the device has not read the ring yet.
    #[error(
        "there is no key ring for this secret: none was created or read, or the invitation has ended"
    )]
    NoKeyRing,
    /// [`Change::Create`] has found a ring with another secret.
    #[error("a key ring exists already: open it with its recovery code")]
    KeyRingExists,
    /// The call needs the recovery code, but the secret is an invitation.
    #[error(
        "only the holder of the recovery code manages a key ring, and this secret is an invitation"
    )]
    NotOwner,
    /// Nobody with this name was invited.
    #[error("nobody named {0:?} is invited to this key ring")]
    UnknownMember(String),
    /// The ring has its maximum number of members.
    #[error(
        "a key ring has at most {} members: remove one first",
        contents::MEMBERS_MAX
    )]
    TooManyMembers,
    /// The value names a key that the ring lacks. A [`Change::Refresh`] may bring the key.
    #[error("the value was encrypted with a key that is not in the key ring")]
    UnknownKey,
    /// The value is not encrypted, was changed, or belongs to another item.
    #[error("the value is not encrypted, is damaged, or was written for another item")]
    Unreadable,
    /// Other devices have changed the ring before each attempt of this device.
    #[error("other devices keep changing the key ring first: try again")]
    Contended,
    /// A response is not that of a transaction.
    #[error("the response to a request for the key ring is malformed")]
    InvalidResponse,
}

impl KeyError {
    /// Returns the error's code, which is the same in all languages.
    pub fn code(&self) -> &'static str {
        match self {
            Self::MistypedSecret => "MistypedSecret",
            Self::WrongSecret => "WrongSecret",
            Self::NoKeyRing => "NoKeyRing",
            Self::KeyRingExists => "KeyRingExists",
            Self::NotOwner => "NotOwner",
            Self::UnknownMember(_) => "UnknownMember",
            Self::TooManyMembers => "TooManyMembers",
            Self::UnknownKey => "UnknownKey",
            Self::Unreadable => "Unreadable",
            Self::Contended => "Contended",
            Self::InvalidResponse => "InvalidResponse",
        }
    }
}

impl From<KeyError> for Error {
    fn from(error: KeyError) -> Self {
        let kind = match error {
            KeyError::MistypedSecret | KeyError::UnknownMember(_) | KeyError::TooManyMembers => {
                ErrorKind::InvalidRequest
            }
            KeyError::WrongSecret | KeyError::NoKeyRing | KeyError::NotOwner => ErrorKind::Denied,
            KeyError::KeyRingExists
            | KeyError::UnknownKey
            | KeyError::Unreadable
            | KeyError::Contended => ErrorKind::Conflict,
            KeyError::InvalidResponse => ErrorKind::Unavailable,
        };
        // By the time that an application sees an unknown key, the ring has been read in vain.
        let code = if error == KeyError::UnknownKey {
            code::UNREADABLE
        } else {
            error.code()
        };
        Self::new(kind, code, error.to_string())
    }
}
