//! Removes the directories, control groups and mounts that would outlive the benchmark, also after
//! Ctrl-C or a kill.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A command may have to wait for a process to end or for another command. It is tried ten times a
/// second.
const ATTEMPTS_MAX: usize = 300;

/// A shell that waits for the end of its input, and then repeats a command until it succeeds.
pub(crate) struct Cleanup(Child);

impl Cleanup {
    /// Runs `command` when the result is dropped or the benchmark ends. In the command, `$1` is
    /// `path`.
    pub(crate) fn of(command: &str, path: &Path) -> Cleanup {
        let script = format!(
            "read -r _; for _ in $(seq {ATTEMPTS_MAX}); do {{ {command}; }} 2>/dev/null && exit; sleep 0.1; done; {command}"
        );
        // In a process group of its own, which Ctrl-C does not reach.
        let mut shell = Command::new("sh");
        shell
            .args(["-c", &script, "cleanup"])
            .arg(path)
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        Cleanup(shell.process_group(0).spawn().expect("there is a shell"))
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        // Waiting closes the input. The shell prints its own errors.
        _ = self.0.wait();
    }
}
