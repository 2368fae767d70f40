//! Runs the user's command under a lease. A signal that ended only this program would leave the command running
//! without one, so such signals are caught and passed on.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::task::Poll;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitOptions};
use tokio::signal::unix::{self, SignalKind};

use crate::failure::Failure;

const PASSED_ON: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// How often the process group is checked. Only the end of a child of this program causes a signal.
const GROUP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Supervisor {
    listeners: Vec<(Signal, unix::Signal)>,
    received: Option<Signal>,
    lets_finish: bool,
}

impl Supervisor {
    /// From now on, the signals no longer end this program.
    pub(super) fn new() -> Result<Self, Failure> {
        // Orphans become children of this program. A container's first process may never reap them, and their group
        // would then never be empty.
        #[cfg(target_os = "linux")]
        let _ = process::set_child_subreaper(Some(process::getpid()));
        let listeners = PASSED_ON.into_iter().map(|signal| Ok((signal, listen(signal)?)));
        Ok(Self { listeners: listeners.collect::<Result<_, Failure>>()?, received: None, lets_finish: false })
    }

    /// The first SIGTERM is not passed on.
    pub(super) fn letting_finish(self) -> Self {
        Self { lets_finish: true, ..self }
    }

    /// Returns once a signal has come, also an earlier one, with the exit code that stands for it.
    pub(super) async fn interrupted(&mut self) -> u8 {
        let signal = match self.received {
            Some(signal) => signal,
            None => self.next_signal().await,
        };
        code_of_signal(signal.as_raw())
    }

    /// Runs a program with its arguments, and returns its exit code once the processes that it has left behind have
    /// ended too. If the future is dropped, the program is killed.
    pub(super) async fn run(
        &mut self,
        words: &[OsString],
        variables: &[(&str, String)],
        input: Option<File>,
    ) -> Result<u8, Failure> {
        let [program, arguments @ ..] = words else { return Err(Failure::usage("give a command after --")) };
        let mut command = Command::new(program);
        // Only the foreground process group may read the terminal.
        let has_own_group = input.is_some() || !io::stdin().is_terminal();
        if has_own_group {
            command.process_group(0);
        }
        command
            .args(arguments)
            .envs(variables.iter().cloned())
            .stdin(input.map_or_else(Stdio::inherit, Stdio::from));
        let mut exits = listen(Signal::CHILD)?;
        let child = command.spawn().map_err(Failure::io(format!("start {}", program.display())))?;
        let mut running = Running { pid: Pid::from_child(&child), has_own_group, code: None };
        loop {
            if let Some(code) = running.outcome() {
                return Ok(code);
            }
            tokio::select! {
                _ = tokio::time::timeout(GROUP_CHECK_INTERVAL, exits.recv()) => {}
                signal = self.next_signal() => {
                    let is_withheld = signal == Signal::TERM && std::mem::take(&mut self.lets_finish);
                    // The terminal sends these two to the whole foreground group.
                    let has_arrived = !has_own_group && [Signal::INT, Signal::QUIT].contains(&signal);
                    if !is_withheld && !has_arrived {
                        running.signal(signal);
                    }
                }
            }
        }
    }

    async fn next_signal(&mut self) -> Signal {
        let next = std::future::poll_fn(|cx| {
            let mut listeners = self.listeners.iter_mut();
            let ready =
                listeners.find_map(|(signal, listener)| listener.poll_recv(cx).is_ready().then_some(*signal));
            ready.map_or(Poll::Pending, Poll::Ready)
        });
        let signal = next.await;
        *self.received.insert(signal)
    }
}

struct Running {
    pid: Pid,
    has_own_group: bool,
    /// Set when the command itself is reaped.
    code: Option<u8>,
}

impl Running {
    /// Reaps the children that have ended. Returns the command's exit code if no process of its group is left.
    fn outcome(&mut self) -> Option<u8> {
        while let Ok(Some((pid, status))) = process::wait(WaitOptions::NOHANG) {
            if pid == self.pid {
                let code = status.exit_status().and_then(|code| code.try_into().ok());
                self.code = code.or(status.terminating_signal().map(code_of_signal)).or(Some(1));
            }
        }
        self.code.filter(|_| match self.has_own_group {
            true => process::test_kill_process_group(self.pid) == Err(Errno::SRCH),
            // The group also has this program, and perhaps its pipeline. So only the children in it count.
            false => process::waitpid(None, WaitOptions::NOHANG).is_err(),
        })
    }

    /// An id is not used again before its process is reaped and its group is empty.
    fn signal(&self, signal: Signal) {
        // It fails if the command has ended, or has become another user's.
        if self.has_own_group {
            let _ = process::kill_process_group(self.pid, signal);
        } else if self.code.is_none() {
            let _ = process::kill_process(self.pid, signal);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.outcome().is_none() {
            self.signal(Signal::KILL);
            let _ = process::waitpid(Some(self.pid), WaitOptions::empty());
        }
    }
}

fn listen(signal: Signal) -> Result<unix::Signal, Failure> {
    unix::signal(SignalKind::from_raw(signal.as_raw())).map_err(Failure::io("catch signals"))
}

/// As shells report it.
fn code_of_signal(number: i32) -> u8 {
    (128 + number).try_into().unwrap_or(u8::MAX)
}
