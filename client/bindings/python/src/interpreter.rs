//! Passes control between Python and the engine, in a way that is safe when the process forks or exits.
//!
//! * A child process inherits SQLite's record of its locks, but not the threads that would release them. A fork
//!   therefore waits until no thread is in the engine.
//! * An exiting interpreter ends its daemon threads by unwinding their stacks, which aborts the process if a stack has
//!   Rust's frames. After [`begin_exit`], those threads therefore run no more Python code on top of such frames. A
//!   callback that is blocked until then stops its thread at a [`Backstop`] instead.

use std::cell::{Cell, RefCell};
use std::mem;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use pyo3::exceptions::{PyException, PySystemExit};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyTuple;

/// How long a fork waits for other threads. Only a function that was passed to `update` can take longer. The child
/// must then not use the files of the parent's local copies.
const FORK_WAIT_MAX: Duration = Duration::from_secs(5);

/// How often the threads look at each other during a fork. They use no mutex, which the child might inherit locked.
const FORK_POLL_INTERVAL: Duration = Duration::from_millis(1);

static FORKING_THREADS: AtomicUsize = AtomicUsize::new(0);
static THREADS_IN_ENGINE: AtomicUsize = AtomicUsize::new(0);

static EXITING_THREAD: OnceLock<ThreadId> = OnceLock::new();
/// Python's ids of the threads that run Python code on top of Rust's frames. Only attached threads lock this mutex.
static THREADS_IN_CALLBACKS: Mutex<Vec<u64>> = Mutex::new(Vec::new());

thread_local! {
    static IS_IN_ENGINE: Cell<bool> = const { Cell::new(false) };
    /// An exception such as `KeyboardInterrupt`, which a callback has raised and the caller of the engine must see.
    static INTERRUPTION: RefCell<Option<PyErr>> = const { RefCell::new(None) };
}

/// Runs `work`, which calls the engine, while other threads run Python.
pub(crate) fn call_engine<T: Send>(py: Python<'_>, work: impl FnOnce() -> T + Send) -> PyResult<T> {
    let result = py.detach(|| {
        let _place = Place::move_to(true);
        work()
    });
    INTERRUPTION.take().map_or(Ok(result), Err)
}

/// Runs `work`, which calls Python code. Fails with `SystemExit` instead if the interpreter is exiting.
pub(crate) fn call_python<T>(work: impl FnOnce(Python<'_>) -> PyResult<T>) -> PyResult<T> {
    static GET_IDENT: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

    let attempt = |py: Python<'_>| {
        let ident = GET_IDENT
            .import(py, "_thread", "get_ident")?
            .call0()?
            .extract()?;
        if must_stop() {
            return Err(PySystemExit::new_err(()));
        }
        threads_in_callbacks().push(ident);
        let result = Backstop::around(|| work(py));

        let mut threads = threads_in_callbacks();
        if let Some(at) = threads.iter().position(|each| *each == ident) {
            threads.swap_remove(at);
        }
        result
    };
    if must_stop() {
        return Err(PySystemExit::new_err(()));
    }
    Python::attach(attempt)
}

/// Runs `work`, which calls a function of the application while the engine holds no lock.
///
/// Never returns if the interpreter is exiting, because the engine would store the consequences of a failure.
pub(crate) fn call_application<T>(work: impl FnOnce(Python<'_>) -> PyResult<T>) -> PyResult<T> {
    let _place = Place::move_to(false);
    let result = call_python(|py| {
        work(py).inspect_err(|error| {
            if !error.is_instance_of::<PyException>(py) {
                INTERRUPTION.set(Some(error.clone_ref(py)));
            }
        })
    });
    while must_stop() {
        thread::park();
    }
    result
}

/// Calls a function that may block for a long time. The `arguments` stay outside of the [`Backstop`], because a thread
/// that the interpreter has ended must not release them.
pub(crate) fn call_blocking<'py>(
    function: &Bound<'py, PyAny>,
    arguments: impl IntoPyObject<'py, Target = PyTuple, Output = Bound<'py, PyTuple>, Error = PyErr>,
) -> PyResult<Bound<'py, PyAny>> {
    let arguments = arguments.into_pyobject(function.py())?;
    Backstop::around(|| function.call1(&arguments))
}

/// Lets no other thread begin a callback, and returns the ids of the threads that are still in one.
#[pyfunction]
pub(crate) fn begin_exit() -> Vec<u64> {
    EXITING_THREAD.get_or_init(|| thread::current().id());
    threads_in_callbacks().clone()
}

/// Keeps other threads out of the engine until [`after_fork`]. Returns whether all threads have left the engine.
#[pyfunction]
pub(crate) fn before_fork(py: Python<'_>) -> bool {
    FORKING_THREADS.fetch_add(1, SeqCst);
    let began = Instant::now();
    py.detach(|| {
        while THREADS_IN_ENGINE.load(SeqCst) > 0 {
            if IS_IN_ENGINE.get() || began.elapsed() > FORK_WAIT_MAX {
                return false;
            }
            thread::sleep(FORK_POLL_INTERVAL);
        }
        true
    })
}

/// Lets threads enter the engine again.
#[pyfunction]
pub(crate) fn after_fork(is_child: bool) {
    if is_child {
        THREADS_IN_ENGINE.store(IS_IN_ENGINE.get().into(), SeqCst);
        threads_in_callbacks().clear();
        FORKING_THREADS.store(0, SeqCst);
    } else {
        FORKING_THREADS.fetch_sub(1, SeqCst);
    }
}

fn must_stop() -> bool {
    EXITING_THREAD
        .get()
        .is_some_and(|exiting| *exiting != thread::current().id())
}

fn threads_in_callbacks() -> MutexGuard<'static, Vec<u64>> {
    THREADS_IN_CALLBACKS
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}

/// Parks a thread for ever if the exiting interpreter unwinds its stack. From version 3.14, Python does so by itself.
struct Backstop;

impl Backstop {
    fn around<T>(work: impl FnOnce() -> T) -> T {
        // The compiler assumes that Python's functions never unwind, so it would omit the cleanup around a direct call.
        #[inline(never)]
        fn call<T>(work: impl FnOnce() -> T) -> T {
            work()
        }

        let backstop = Self;
        let result = call(work);
        mem::forget(backstop);
        result
    }
}

impl Drop for Backstop {
    fn drop(&mut self) {
        while !thread::panicking() {
            thread::park();
        }
    }
}

/// Counts the current thread as inside or outside the engine, until the value is dropped.
struct Place {
    was_in_engine: bool,
}

impl Place {
    fn move_to(is_in_engine: bool) -> Self {
        Self {
            was_in_engine: Self::set(is_in_engine),
        }
    }

    fn set(is_in_engine: bool) -> bool {
        let was_in_engine = IS_IN_ENGINE.replace(is_in_engine);
        if is_in_engine && !was_in_engine {
            THREADS_IN_ENGINE.fetch_add(1, SeqCst);
            while FORKING_THREADS.load(SeqCst) > 0 {
                THREADS_IN_ENGINE.fetch_sub(1, SeqCst);
                thread::sleep(FORK_POLL_INTERVAL);
                THREADS_IN_ENGINE.fetch_add(1, SeqCst);
            }
        } else if was_in_engine && !is_in_engine {
            THREADS_IN_ENGINE.fetch_sub(1, SeqCst);
        }
        was_in_engine
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        Self::set(self.was_in_engine);
    }
}
