//! The keys for end-to-end encryption. `key_ring.py` carries the requests of a ring's updates.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use troupe_local_copy::encryption::{self, Change, KeyError};

use crate::conversions::exception;

/// The keys of one user or group.
#[pyclass(frozen)]
pub(crate) struct KeyRing(pub(crate) encryption::KeyRing);

#[pymethods]
impl KeyRing {
    #[new]
    fn new(bucket: &str, prefix: &str, secret: &str, context: Option<&str>) -> PyResult<Self> {
        encryption::KeyRing::new(bucket, prefix, secret, context)
            .map(Self)
            .map_err(raise)
    }

    #[staticmethod]
    fn new_secret() -> String {
        encryption::KeyRing::new_secret()
    }

    fn secret(&self) -> String {
        self.0.secret()
    }

    fn partition_key(&self) -> &str {
        self.0.partition_key()
    }

    fn update(&self, change: &str, argument: String) -> PyResult<RingUpdate> {
        let change = match change {
            "refresh" => Change::Refresh,
            "create" => Change::Create,
            "rotate" => Change::Rotate,
            "change_secret" => Change::ChangeSecret(argument),
            "invite" => Change::Invite(argument),
            "remove" => Change::Remove(argument),
            _ => {
                return Err(PyValueError::new_err(format!(
                    "a key ring has no change {change:?}"
                )));
            }
        };
        self.0.update(change).map(RingUpdate).map_err(raise)
    }

    fn members(&self) -> PyResult<Vec<String>> {
        self.0.members().map_err(raise)
    }

    fn invitation(&self, member: &str) -> PyResult<String> {
        self.0.invitation(member).map_err(raise)
    }

    fn name(&self, text: &str) -> PyResult<String> {
        self.0.name(text).map_err(raise)
    }

    fn seal(&self, partition_key: &str, sort_key: &str, value: &[u8]) -> PyResult<Vec<u8>> {
        self.0.seal(partition_key, sort_key, value).map_err(raise)
    }

    /// Returns `None` if the ring lacks the value's key, unless it `is_fresh` from the server.
    fn unseal(
        &self,
        partition_key: &str,
        sort_key: &str,
        value: &[u8],
        is_fresh: bool,
    ) -> PyResult<Option<Vec<u8>>> {
        match self.0.unseal(partition_key, sort_key, value) {
            Ok(plaintext) => Ok(Some(plaintext)),
            Err(KeyError::UnknownKey) if !is_fresh => Ok(None),
            Err(_) => Err(raise(KeyError::Unreadable)),
        }
    }
}

/// One change of a stored key ring, as a sequence of requests.
#[pyclass]
pub(crate) struct RingUpdate(encryption::RingUpdate);

#[pymethods]
impl RingUpdate {
    fn request(&self) -> Option<String> {
        self.0.request()
    }

    fn respond(&mut self, status: u16, body: &[u8]) -> PyResult<()> {
        self.0.respond(status, body).map_err(raise)
    }
}

fn raise(error: KeyError) -> PyErr {
    exception(error.into())
}
