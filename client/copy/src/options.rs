//! The options that both commands share.

use std::path::PathBuf;

/// What a copy may do beyond the safe default.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Options {
    /// Also delete copied items of which the source has no tombstone any more; an import after the switch needs it for every deletion
    #[arg(long)]
    pub delete: bool,
    /// Write items that the target lacks, even if it may have deleted them
    #[arg(long)]
    pub add_missing: bool,
    /// Undo the target's own writes and deletes; with --delete, also remove the items that it has added
    #[arg(long)]
    pub overwrite: bool,
    /// Continue after items that a server refuses; the exit code is still 1
    #[arg(long)]
    pub skip_errors: bool,
    /// The folder for the records of what was copied [default: k2v-copy in $XDG_STATE_HOME or ~/.local/state]
    #[arg(long, value_name = "FOLDER")]
    pub state: Option<PathBuf>,
}

impl Options {
    pub(crate) fn state_folder(&self) -> Option<PathBuf> {
        let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let default = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
        self.state.clone().or_else(|| Some(default?.join("k2v-copy")))
    }
}
