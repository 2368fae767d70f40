//! The driver's side of a local copy: turns, their effects, and the results of requests.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use troupe_local_copy::engine::{self, Effect, Now, RequestId, RequestKind, Response};
use troupe_local_copy::{Error, ErrorKind};

use crate::callbacks::{exception_of, host};
use crate::conversions::{error_fields, key_pair};
use crate::interpreter::call_engine;

/// The background work of a local copy or of a shared watch. Only the driver's thread uses it.
#[pyclass(frozen)]
pub(crate) struct Engine(Mutex<engine::Engine>);

#[pymethods]
impl Engine {
    /// Returns the effects, the time of the next turn, and whether this was the last turn.
    fn turn(
        &self,
        py: Python<'_>,
        monotonic: f64,
        wall: f64,
        cluster: f64,
        answered_at: f64,
    ) -> PyResult<(Vec<Py<PyAny>>, Option<f64>, bool)> {
        let now = Now {
            monotonic: Duration::from_secs_f64(monotonic),
            wall,
            cluster,
            answered_at: Duration::try_from_secs_f64(answered_at).ok(),
        };
        let turn = call_engine(py, || self.lock().turn(now))?;

        let effects = turn
            .effects
            .into_iter()
            .map(|effect| effect_tuple(py, effect));
        let wake_at = turn.wake_at.map(|at| at.as_secs_f64());
        Ok((effects.collect::<PyResult<_>>()?, wake_at, turn.is_finished))
    }

    fn has_room(&self, py: Python<'_>, id: u64) -> PyResult<bool> {
        call_engine(py, || self.lock().has_room(RequestId(id)))
    }

    fn receive(&self, py: Python<'_>, id: u64, chunk: &[u8]) -> PyResult<()> {
        call_engine(py, || self.lock().receive(RequestId(id), chunk))
    }

    fn succeed(&self, py: Python<'_>, id: u64, stamp: Option<String>, body: &[u8]) -> PyResult<()> {
        let body = body.to_vec();
        call_engine(py, || {
            self.lock()
                .complete(RequestId(id), Ok(Response { stamp, body }))
        })
    }

    fn fail(&self, py: Python<'_>, id: u64, failure: Failure) -> PyResult<()> {
        call_engine(py, || {
            self.lock().complete(RequestId(id), Err(failure.into()))
        })
    }
}

impl Engine {
    pub(crate) fn new(engine: engine::Engine) -> Self {
        Self(Mutex::new(engine))
    }

    fn lock(&self) -> MutexGuard<'_, engine::Engine> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The failure of a request, as `transport.py` describes it.
#[derive(FromPyObject)]
struct Failure {
    name: String,
    code: String,
    message: String,
    status: Option<u16>,
    retry_after: f64,
    failed: Vec<String>,
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self {
            status: failure.status,
            retry_after: Duration::try_from_secs_f64(failure.retry_after).unwrap_or_default(),
            failed: failure.failed,
            ..Self::new(
                ErrorKind::from_name(&failure.name),
                failure.code,
                failure.message,
            )
        }
    }
}

/// Work that calls functions of the application.
#[pyclass(frozen)]
pub(crate) struct Job(Mutex<Option<engine::Job>>);

#[pymethods]
impl Job {
    fn run(&self, py: Python<'_>) -> PyResult<()> {
        let job = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        call_engine(py, || job.into_iter().for_each(engine::Job::run))
    }
}

/// One use of the watch that the idle local copies of a bucket share. Opening a local copy consumes it.
#[pyclass]
pub(crate) struct SharedWatch(pub(crate) Option<engine::SharedWatch>);

/// Hands out the shared watch of a bucket, without keeping that watch alive.
#[pyclass]
#[derive(Default)]
pub(crate) struct SharedWatches(Option<engine::WeakSharedWatch>);

#[pymethods]
impl SharedWatches {
    #[new]
    fn new() -> Self {
        Self::default()
    }

    /// Returns the shared watch, unless it has ended with its last local copy.
    fn running(&self) -> Option<SharedWatch> {
        let watch = self.0.as_ref()?.upgrade()?;
        Some(SharedWatch(Some(watch)))
    }

    /// Returns a new shared watch, and its engine.
    fn start(&mut self, wake: Py<PyAny>) -> (SharedWatch, Engine) {
        let (watch, engine) = engine::SharedWatch::new(host(wake));
        self.0 = Some(watch.downgrade());
        (SharedWatch(Some(watch)), Engine::new(engine))
    }
}

fn effect_tuple(py: Python<'_>, effect: Effect) -> PyResult<Py<PyAny>> {
    match effect {
        Effect::Send(id, request) => {
            let kind = match request.kind {
                RequestKind::Read => "read",
                RequestKind::Batch => "batch",
                RequestKind::Watch => "watch",
            };
            let body = PyBytes::new(py, &request.body);
            (
                "send",
                id.0,
                (
                    kind,
                    request.method,
                    request.partition_key,
                    request.query,
                    body,
                ),
            )
                .into_py_any(py)
        }
        Effect::Cancel(id) => ("cancel", id.0).into_py_any(py),
        Effect::SuspectCredentials => ("suspect",).into_py_any(py),
        Effect::RenewCredentials(id) => ("renew", id.0).into_py_any(py),
        Effect::Run(job) => ("run", Job(Mutex::new(Some(job)))).into_py_any(py),
        Effect::Changed(change) => {
            let keys = change
                .keys
                .map(|keys| keys.into_iter().map(key_pair).collect::<Vec<_>>());
            ("changed", keys).into_py_any(py)
        }
        Effect::Synced(id, result) => {
            ("synced", id.0, result.err().map(error_fields)).into_py_any(py)
        }
        Effect::CallbackFailed(failure) => {
            let exception = exception_of(failure.error).into_value(py);
            ("failed", failure.consequence, exception).into_py_any(py)
        }
        Effect::Suspended => ("suspended",).into_py_any(py),
    }
}
