//! Locates the `troupe` binary under test, and runs its commands.

use crate::{Ran, run};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The program under test: the one that `TROUPE_TEST_BINARY` names, or the one that cargo built
/// for this test.
pub fn binary() -> PathBuf {
    let named = ["TROUPE_TEST_BINARY", "CARGO_BIN_EXE_troupe"]
        .into_iter()
        .find_map(std::env::var_os);
    named
        .expect("run the test with cargo, or set TROUPE_TEST_BINARY")
        .into()
}

/// A command that runs the program under test, without the environment variables that would
/// configure it, and without capabilities.
pub fn troupe() -> Command {
    unprivileged(&binary())
}

/// The options of `setpriv` with which even a program of root has no capabilities.
pub const NO_CAPABILITIES: [&str; 2] = ["--bounding-set=-all", "--inh-caps=-all"];

/// Like [`unconfigured`], and without capabilities, as the systemd unit and the image run a node.
pub fn unprivileged(binary: &Path) -> Command {
    let setpriv = Path::new("/usr/bin/setpriv");
    if !rustix::process::geteuid().is_root() || !setpriv.exists() {
        return unconfigured(binary);
    }

    let mut command = unconfigured(setpriv);
    command.args(NO_CAPABILITIES).arg(binary);
    command
}

/// A command that runs `binary` without the environment variables that would configure a node.
pub fn unconfigured(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if ["TROUPE_", "GARAGE_", "AWS_", "K2V_", "RUST_"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
        {
            command.env_remove(name);
        }
    }
    command
}

/// The commands for the node of one configuration file, whether it runs or not.
#[derive(Clone, Debug)]
pub struct Cli {
    pub binary: PathBuf,
    pub file: PathBuf,
}

impl Cli {
    pub fn new(file: PathBuf) -> Cli {
        Cli {
            binary: binary(),
            file,
        }
    }

    /// The command, not started yet.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = unprivileged(&self.binary);
        command.arg("-c").arg(&self.file).args(arguments);
        command
    }

    pub fn try_run(&self, arguments: &[&str]) -> Ran {
        run(self.command(arguments))
    }

    /// The output of a command that must succeed.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> String {
        let ran = self.try_run(arguments);
        assert!(ran.is_success(), "{arguments:?}: {ran:?}");
        ran.text()
    }

    /// Runs a command that must fail with a message, and without a panic.
    #[track_caller]
    pub fn fail(&self, arguments: &[&str]) -> Ran {
        let ran = self.try_run(arguments);
        let has_message = !ran.err.trim().is_empty() && !ran.err.contains("panicked");
        assert!(!ran.is_success() && has_message, "{arguments:?}: {ran:?}");
        ran
    }

    /// The node's id. This creates it if the node never ran.
    pub fn node_id(&self) -> String {
        self.run(&["node", "id", "-q"])
            .trim()
            .split('@')
            .next()
            .expect("an id")
            .to_owned()
    }
}
