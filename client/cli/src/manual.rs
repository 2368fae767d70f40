//! Shell completions and man pages, from the same definitions as `--help`.

use std::fs;
use std::io;
use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;
use clap_complete::env::{CompleteEnv, Shells};

use crate::failure::Failure;
use crate::session::Session;

const NAME: &str = "k2v-cli";

/// The environment variable that the shell completion script sets to request completion candidates
/// from `k2v-cli`.
const COMPLETE: &str = "K2V_CLI_COMPLETE";

/// Print the completion script for a shell
///
/// bash: `k2v-cli completions bash > ~/.local/share/bash-completion/completions/k2v-cli`
///
/// The script runs k2v-cli each time you press Tab, so that it can also complete profile names.
#[derive(Debug, Args)]
pub(crate) struct Completions {
    /// The shell
    #[arg(value_enum)]
    shell: Shell,
}

impl Completions {
    pub(crate) fn run(self, session: &mut Session) -> Result<(), Failure> {
        let shells = Shells::builtins();
        let name = self.shell.to_string();
        let shell = shells
            .completer(&name)
            .ok_or_else(|| Failure::usage(format!("there are no completions for {name}")))?;
        let mut script = Vec::new();
        shell
            .write_registration(COMPLETE, NAME, NAME, NAME, &mut script)
            .map_err(Failure::output)?;
        session.out.bytes(&script)
    }
}

/// If the shell completion script started this process, prints the completion candidates and exits.
/// Otherwise does nothing.
pub(crate) fn complete(command: fn() -> Command) {
    CompleteEnv::with_factory(command)
        .var(COMPLETE)
        .bin(NAME)
        .completer(NAME)
        .complete();
}

/// Write the man pages into a directory
///
/// `k2v-cli man ~/.local/share/man/man1`, then `man k2v-cli`.
#[derive(Debug, Args)]
pub(crate) struct Man {
    /// The directory; it is created if it does not exist
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

impl Man {
    pub(crate) fn run(self, command: Command) -> Result<(), Failure> {
        // Users may type `k2v-cli man get` expecting to read a page. Do not create a directory
        // named `get`.
        if !self.directory.exists()
            && let Some(name) = self.directory.to_str()
            && command.find_subcommand(name).is_some()
        {
            return Err(Failure::usage(format!(
                "{name} is a command, but `man` expects a directory to write all pages into: run \
                 `{NAME} help {name}` to read its help, or write ./{name} for the directory"
            )));
        }
        let doing = || format!("write man pages into {}", self.directory.display());
        fs::create_dir_all(&self.directory).map_err(Failure::io(doing()))?;
        let written: io::Result<()> = clap_mangen::generate_to(command, &self.directory);
        written.map_err(Failure::io(doing()))
    }
}
