//! Runs the user's command under a lease. A signal that ended only this program would leave the command running
//! without one, so such signals are caught and passed on.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};
use std::task::Poll;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::signal::unix::{self, SignalKind};

use crate::failure::Failure;

const PASSED_ON: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

pub(super) struct Supervisor {
    listeners: Vec<(Signal, unix::Signal)>,
    received: Option<Signal>,
}

impl Supervisor {
    /// From now on, the signals no longer end this program.
    pub(super) fn new() -> Result<Self, Failure> {
        let listeners = PASSED_ON.into_iter().map(|signal| Ok((signal, listen(signal)?)));
        Ok(Self { listeners: listeners.collect::<Result<_, Failure>>()?, received: None })
    }

    /// Returns once a signal has come, also an earlier one, with the exit code that stands for it.
    pub(super) async fn interrupted(&mut self) -> u8 {
        let signal = match self.received {
            Some(signal) => signal,
            None => self.next_signal().await,
        };
        code_of_signal(signal.as_raw())
    }

    /// Runs a program with its arguments, and returns its exit code. If the future is dropped, the program is killed.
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
        let mut running = Running { child, has_own_group };
        loop {
            if let Some(status) = running.child.try_wait().map_err(Failure::io("wait for the command"))? {
                let code = status.code().and_then(|code| code.try_into().ok());
                return Ok(code.or(status.signal().map(code_of_signal)).unwrap_or(1));
            }
            tokio::select! {
                _ = exits.recv() => {}
                signal = self.next_signal() => {
                    // The terminal sends these two to the whole foreground group.
                    if has_own_group || ![Signal::INT, Signal::QUIT].contains(&signal) {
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
    child: Child,
    has_own_group: bool,
}

impl Running {
    /// Only before the child is reaped: until then no other process can have its id.
    fn signal(&self, signal: Signal) {
        let kill = if self.has_own_group { kill_process_group } else { kill_process };
        // It fails if the command has ended, or has become another user's.
        let _ = kill(Pid::from_child(&self.child), signal);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            self.signal(Signal::KILL);
            let _ = self.child.wait();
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
