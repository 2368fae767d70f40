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

/// The variable through which the script of [`Completions`] requests candidates from this program.
const COMPLETE: &str = "K2V_CLI_COMPLETE";

/// Print the completions of a shell
///
/// bash: `k2v-cli completions bash > ~/.local/share/bash-completion/completions/k2v-cli`
///
/// The script asks k2v-cli itself at each Tab, so that it knows the profiles.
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

/// If the script of [`Completions`] started this process, prints the candidates and exits.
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
        // Users may type `man get` to read a page, as in other programs.
        if !self.directory.exists()
            && let Some(name) = self.directory.to_str()
            && command.find_subcommand(name).is_some()
        {
            return Err(Failure::usage(format!(
                "{name} is a command, and DIR a directory to write all pages into: `{NAME} help {name}` shows the one, ./{name} names the other"
            )));
        }
        let doing = || format!("write man pages into {}", self.directory.display());
        fs::create_dir_all(&self.directory).map_err(Failure::io(doing()))?;
        let written: io::Result<()> = clap_mangen::generate_to(command, &self.directory);
        written.map_err(Failure::io(doing()))
    }
}
