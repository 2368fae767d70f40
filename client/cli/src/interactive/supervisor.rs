//! Runs the user's command for `lock` and `work`, while this process holds a lease.
//!
//! Termination signals are caught and forwarded to the command. Otherwise a signal could end only
//! `k2v-cli`, and leave the command running with nobody renewing the lease.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::task::Poll;
use std::time::Duration;

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitOptions};
use tokio::signal::unix::{self, SignalKind};

use crate::failure::Failure;

const PASSED_ON: [Signal; 6] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
];

/// How often to check whether the command's processes have exited. Polling is needed because only
/// direct children cause `SIGCHLD`.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Checks that the first element of `words` names an executable file, either as a path or in
/// `PATH`.
pub(super) fn check_program(words: &[OsString]) -> Result<(), Failure> {
    let Some(program) = words.first() else {
        return Ok(());
    };
    let has_folder = program.as_encoded_bytes().contains(&b'/');
    let path = std::env::var_os("PATH").unwrap_or("/bin:/usr/bin".into());
    let folders = if has_folder {
        vec![PathBuf::new()]
    } else {
        std::env::split_paths(&path).collect()
    };
    let mut files = folders.iter().map(|folder| folder.join(program));
    if files.any(|file| file.is_file() && access(&file, Access::EXEC_OK).is_ok()) {
        return Ok(());
    }
    Err(Failure::io(format!("start {}", program.display()))(
        io::Error::other("no such executable file"),
    ))
}

pub(super) struct Supervisor {
    listeners: Vec<(Signal, unix::Signal)>,
    received: Option<Signal>,
    lets_finish: bool,
}

impl Supervisor {
    /// Creates a supervisor and installs handlers for the signals in `PASSED_ON`. From then on,
    /// these signals no longer terminate the process.
    pub(super) fn new() -> Result<Self, Failure> {
        // Become a subreaper, so that orphaned descendants of the command are reparented to this
        // process and can still be tracked.
        #[cfg(target_os = "linux")]
        let _ = process::set_child_subreaper(Some(process::getpid()));
        let listeners = PASSED_ON
            .into_iter()
            .map(|signal| Ok((signal, listen(signal)?)));
        Ok(Self {
            listeners: listeners.collect::<Result<_, Failure>>()?,
            received: None,
            lets_finish: false,
        })
    }

    /// Configures the supervisor not to forward the first SIGTERM, so that the running command can
    /// finish.
    pub(super) fn letting_finish(self) -> Self {
        Self {
            lets_finish: true,
            ..self
        }
    }

    /// Returns the exit code (128 plus the signal number) for the most recently received signal, or
    /// `None` if no signal has arrived.
    pub(super) fn interruption(&self) -> Option<u8> {
        self.received.map(|signal| code_of_signal(signal.as_raw()))
    }

    /// Waits for a first signal, unless one was already received, and calls `stop`. Then waits for
    /// a second signal and returns.
    pub(super) async fn interrupted_twice(&mut self, stop: impl FnOnce()) {
        if self.received.is_none() && self.next_signal().await == Signal::TERM {
            self.lets_finish = false;
        }
        stop();
        self.next_signal().await;
    }

    /// Runs the program and arguments in `words`, with the extra environment `variables`, and
    /// forwards signals to it.
    ///
    /// Returns the program's exit code once the program and all its descendants have exited. If the
    /// future is dropped, they are all killed.
    pub(super) async fn run(
        &mut self,
        words: &[OsString],
        variables: &[(&str, String)],
        input: Option<File>,
    ) -> Result<u8, Failure> {
        let [program, arguments @ ..] = words else {
            return Err(Failure::usage("give a command after --"));
        };

        let mut command = Command::new(program);
        // Keep the command in this process group if its input is the terminal, because only the
        // foreground process group may read from the terminal.
        let has_own_group = input.is_some() || !io::stdin().is_terminal();
        if has_own_group {
            command.process_group(0);
        }
        command
            .args(arguments)
            .envs(variables.iter().cloned())
            .stdin(input.map_or_else(Stdio::inherit, Stdio::from));

        let mut exits = listen(Signal::CHILD)?;
        let inherited = children(process::getpid());
        let child = command
            .spawn()
            .map_err(Failure::io(format!("start {}", program.display())))?;
        let pid = Pid::from_child(&child);
        let mut running = Running {
            pid,
            group: has_own_group.then_some(pid),
            inherited,
            code: None,
        };

        loop {
            if let Some(code) = running.result() {
                return Ok(code);
            }
            tokio::select! {
                _ = tokio::time::timeout(CHECK_INTERVAL, exits.recv()) => {}
                signal = self.next_signal() => {
                    let is_withheld = signal == Signal::TERM && self.lets_finish;
                    if is_withheld {
                        // Forward any further SIGTERM.
                        self.lets_finish = false;
                    }

                    // The terminal sends SIGINT and SIGQUIT to the whole foreground process group,
                    // so its members have already received them.
                    let has_arrived = !has_own_group && [Signal::INT, Signal::QUIT].contains(&signal);
                    if !is_withheld {
                        running.signal(signal, has_arrived.then(process::getpgrp));
                    }
                }
            }
        }
    }

    async fn next_signal(&mut self) -> Signal {
        let next = std::future::poll_fn(|cx| {
            let mut listeners = self.listeners.iter_mut();
            let ready = listeners.find_map(|(signal, listener)| {
                listener.poll_recv(cx).is_ready().then_some(*signal)
            });
            ready.map_or(Poll::Pending, Poll::Ready)
        });
        let signal = next.await;
        *self.received.insert(signal)
    }
}

struct Running {
    pid: Pid,
    /// The command's process group, if the command has its own. Reset to `None` once the group is
    /// empty, because its id may then be reused.
    group: Option<Pid>,
    /// The children that this process already had before it started the command, such as a shell's
    /// `>(tee log)`. They are neither waited for nor signalled.
    inherited: Vec<Pid>,
    /// The command's exit code, set when its main process has been reaped.
    code: Option<u8>,
}

impl Running {
    /// Reaps the child processes that have exited. Returns the command's exit code if the command
    /// and all its descendants have exited, and `None` otherwise.
    fn result(&mut self) -> Option<u8> {
        while let Ok(Some((pid, status))) = process::wait(WaitOptions::NOHANG) {
            if pid == self.pid && self.code.is_none() {
                let code = status.exit_status().and_then(|code| code.try_into().ok());
                self.code = code
                    .or(status.terminating_signal().map(code_of_signal))
                    .or(Some(1));
            }
        }
        self.group
            .take_if(|group| process::test_kill_process_group(*group) == Err(Errno::SRCH));
        self.code
            .filter(|_| self.group.is_none() && self.processes().is_empty())
    }

    /// Returns the process ids of the command, if it is still running, and of its descendants.
    fn processes(&self) -> Vec<Pid> {
        let mut pending = children(process::getpid());
        pending.retain(|pid| !self.inherited.contains(pid));
        pending.extend(self.code.is_none().then_some(self.pid));
        let mut found = Vec::new();
        while let Some(pid) = pending.pop() {
            if !found.contains(&pid) {
                found.push(pid);
                pending.extend(children(pid));
            }
        }
        found
    }

    /// Sends `signal` once to the command and each of its descendants, skipping members of the
    /// process group `spared`. Returns whether any process was signalled, which is false if all
    /// have exited or belong to another user.
    fn signal(&self, signal: Signal, spared: Option<Pid>) -> bool {
        let mut others = self.processes();
        others.retain(|pid| process::getpgid(Some(*pid)).ok() != self.group.or(spared));
        let mut was_sent = self
            .group
            .is_some_and(|group| process::kill_process_group(group, signal).is_ok());
        for pid in others {
            was_sent |= process::kill_process(pid, signal).is_ok();
        }
        was_sent
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Repeat, because a process may fork after the processes are listed and before it is
        // killed.
        while self.result().is_none() && self.signal(Signal::KILL, None) {
            std::thread::sleep(CHECK_INTERVAL);
        }
    }
}

/// Returns the child processes of `parent`, read from `/proc`. Returns an empty list on systems
/// other than Linux.
fn children(parent: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{}/task", parent.as_raw_pid()))
        .into_iter()
        .flatten()
        .flatten();
    let list: String = threads
        .flat_map(|thread| fs::read_to_string(thread.path().join("children")))
        .collect();
    list.split_whitespace()
        .filter_map(|pid| Pid::from_raw(pid.parse().ok()?))
        .collect()
}

fn listen(signal: Signal) -> Result<unix::Signal, Failure> {
    unix::signal(SignalKind::from_raw(signal.as_raw())).map_err(Failure::io("catch signals"))
}

/// Returns the exit code that shells report for a process killed by signal `number`: 128 plus the
/// number.
fn code_of_signal(number: i32) -> u8 {
    (128 + number).try_into().unwrap_or(u8::MAX)
}
