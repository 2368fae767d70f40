//! Shell completions and man pages, generated from the same definitions as `--help`.

use super::error::CliError;
use super::report::Report;
use clap::{Args, Command};
use clap_complete::Shell;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(super) struct CompletionsArgs {
    /// The shell
    #[arg(value_enum)]
    shell: Shell,
}

/// Generates the completion script for a shell.
pub(super) fn completions(args: &CompletionsArgs, mut command: Command) -> Report {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "troupe", &mut script);
    Report::done(String::from_utf8_lossy(&script).into_owned())
}

#[derive(Debug, Args)]
pub(super) struct ManArgs {
    /// The folder; created if it does not exist
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

/// Writes a page for each command.
pub(super) fn man(args: &ManArgs, command: Command) -> Result<Report, CliError> {
    let written =
        std::fs::create_dir_all(&args.folder).and_then(|()| clap_mangen::generate_to(command, &args.folder));
    written.map_err(|source| CliError::WriteFile { path: args.folder.clone(), source })?;
    Ok(Report::done(format!("The pages are in {}: `man troupe`.", args.folder.display())))
}
