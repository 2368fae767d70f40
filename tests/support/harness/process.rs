//! Child processes. No process outlives its test, however the test ends.

use crate::wait::{TIMEOUT, poll};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// The pause between two looks at a process.
const PAUSE: Duration = Duration::from_millis(5);

/// A process that is killed, by its id, when it is dropped.
#[derive(Debug)]
pub struct Process {
    pub child: Child,
    log: Option<PathBuf>,
}

impl Process {
    /// Starts a process whose errors are appended to `log`.
    pub fn start(mut command: Command, log: &Path) -> Process {
        let file = File::options()
            .create(true)
            .append(true)
            .open(log)
            .expect("the log is writable");
        let mut process = Process::spawn(command.stdin(Stdio::null()).stderr(file));
        process.log = Some(log.to_owned());
        process
    }

    /// Starts a process with the streams that `command` names.
    pub fn spawn(command: &mut Command) -> Process {
        allow_many_connections();
        let child = command
            .spawn()
            .unwrap_or_else(|error| panic!("{:?}: {error}", command.get_program()));
        Process { child, log: None }
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends the signal of this name, such as `TERM`.
    pub fn signal(&self, name: &str) {
        let script = format!("kill -{name} {}", self.id());
        assert!(
            Command::new("sh")
                .args(["-c", &script])
                .status()
                .expect("there is a shell")
                .success()
        );
    }

    /// Sends `SIGTERM`.
    pub fn terminate(&self) {
        self.signal("TERM");
    }

    /// Sends `SIGTERM`, and waits until the process has exited with success.
    #[track_caller]
    pub fn stop(&mut self) {
        self.terminate();
        let status = self.wait();
        assert!(status.success(), "{status}: {}", self.log());
    }

    /// `kill -9`, and waits until the process is gone.
    pub fn kill(&mut self) {
        // It may be gone already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Waits for the process to exit, which it must be about to do.
    pub fn wait(&mut self) -> ExitStatus {
        poll(TIMEOUT, PAUSE, || self.has_ended())
            .unwrap_or_else(|| panic!("it does not end:\n{}", self.log()))
    }

    /// Waits until a server that was just started `responds`.
    pub fn wait_for(&mut self, responds: impl Fn() -> bool) {
        let responded = poll(TIMEOUT, PAUSE, || {
            if let Some(status) = self.has_ended() {
                panic!("the server ended with {status}:\n{}", self.log());
            }
            responds().then_some(())
        });
        assert!(
            responded.is_some(),
            "the server does not respond:\n{}",
            self.log()
        );
    }

    pub fn has_ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the process can be asked")
    }

    /// Returns whether the thread that writes a node's log is running, or is waiting for a CPU or
    /// the disk.
    fn is_logging(&self) -> bool {
        let Ok(threads) = fs::read_dir(format!("/proc/{}/task", self.id())) else {
            return false;
        };
        threads
            .flatten()
            .filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok())
            .any(|stat| stat.contains(" (log) R ") || stat.contains(" (log) D "))
    }

    /// The log of this process and of earlier ones with the same file.
    ///
    /// A node waits only a second for a line to be written, so on a busy machine a response can
    /// overtake its line. This waits for such lines.
    pub fn log(&self) -> String {
        poll(TIMEOUT, PAUSE, || (!self.is_logging()).then_some(()));
        self.log
            .as_ref()
            .and_then(|log| fs::read_to_string(log).ok())
            .unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A program that is built with counters writes them as it exits.
        if std::env::var_os("LLVM_PROFILE_FILE").is_some() && self.has_ended().is_none() {
            self.terminate();
            poll(TIMEOUT, PAUSE, || self.has_ended());
        }
        self.kill();
    }
}

/// Raises this process's limit of open files to the hard limit.
///
/// All tests of a program share that limit, which is often 1,024, and several hold hundreds of
/// connections. If two of those overlapped, any test could fail.
fn allow_many_connections() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    setrlimit(Resource::Nofile, raised).expect("a soft limit can be raised");
}

/// The exit code and output of a command. The code is -1 if a signal ended it.
pub struct Ran {
    pub code: i32,
    pub out: Vec<u8>,
    pub err: String,
}

impl Ran {
    pub fn is_success(&self) -> bool {
        self.code == 0
    }

    pub fn text(&self) -> String {
        String::from_utf8(self.out.clone()).expect("the output is text")
    }

    /// The output, and then the errors.
    pub fn printed(&self) -> String {
        self.text() + &self.err
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// One JSON value a line.
    pub fn json_lines(&self) -> Vec<serde_json::Value> {
        self.text()
            .lines()
            .map(|line| serde_json::from_str(line).expect("a line of JSON"))
            .collect()
    }
}

impl std::fmt::Debug for Ran {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "exit code {}: {}{}",
            self.code,
            String::from_utf8_lossy(&self.out),
            self.err
        )
    }
}

/// Runs a command to its end. A command that times out is killed, and fails the test.
pub fn run(command: Command) -> Ran {
    run_with_input(command, b"", TIMEOUT)
}

/// Like [`run`], with bytes on the standard input, and its own timeout.
pub fn run_with_input(mut command: Command, input: &[u8], timeout: Duration) -> Ran {
    let mut process = Process::spawn(
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped()),
    );
    let child = &mut process.child;
    let mut stdin = child.stdin.take().unwrap();
    let stdout = child.stdout.take().unwrap();
    let stderr = child.stderr.take().unwrap();
    std::thread::scope(|scope| {
        // A program that refuses its arguments does not read.
        scope.spawn(move || drop(stdin.write_all(input)));
        let out = scope.spawn(|| read_all(stdout));
        let err = scope.spawn(|| read_all(stderr));
        let status = poll(timeout, PAUSE, || process.has_ended());
        process.kill();
        let ran = Ran {
            code: status.and_then(|status| status.code()).unwrap_or(-1),
            out: out.join().unwrap(),
            err: String::from_utf8_lossy(&err.join().unwrap()).into_owned(),
        };
        assert!(status.is_some(), "it does not end: {ran:?}");
        ran
    })
}

fn read_all(mut pipe: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    pipe.read_to_end(&mut bytes).expect("a pipe can be read");
    bytes
}

/// The library that fakes a process's clock, if Debian's package libfaketime is installed.
pub fn faketime() -> Option<PathBuf> {
    let places = ["x86_64", "aarch64"].map(|machine| {
        PathBuf::from(format!(
            "/usr/lib/{machine}-linux-gnu/faketime/libfaketime.so.1"
        ))
    });
    places.into_iter().find(|place| place.exists())
}
