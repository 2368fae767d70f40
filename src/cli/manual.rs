//! Shell completions and man pages, generated from the same definitions as `--help`.

use super::definitions;
use super::error::CliError;
use super::report::Report;
use clap_complete::Shell;
use std::path::PathBuf;

pub(super) fn completions(shell: Shell) -> Report {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut definitions(), "troupe", &mut script);
    Report::done(String::from_utf8_lossy(&script).into_owned())
}

/// Writes a man page for each command into the directory `path`, which is created if needed.
pub(super) fn man(path: PathBuf) -> Result<Report, CliError> {
    match std::fs::create_dir_all(&path)
        .and_then(|()| clap_mangen::generate_to(definitions(), &path))
    {
        Ok(()) => Ok(Report::done(format!(
            "The pages are in {}: `man troupe`.",
            path.display()
        ))),
        Err(source) => Err(CliError::WriteFile { path, source }),
    }
}
