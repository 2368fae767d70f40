use crate::cluster::Lender;
use crate::{Cli, Config, Process, binary};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// The directory of a node, which outlives its processes.
#[derive(Debug)]
pub struct Home {
    /// The other nodes of its cluster. They end before the directory is removed.
    pub(crate) others: Option<Box<Lender>>,
    /// The build of `troupe` that runs here.
    pub(crate) binary: PathBuf,
    dir: TempDir,
}

impl Home {
    pub fn new() -> Home {
        Home::for_build(&binary())
    }

    /// A directory for another build than the one under test.
    pub fn for_build(binary: &Path) -> Home {
        let dir = TempDir::with_prefix("troupe-test-").expect("a temporary directory");
        Home {
            others: None,
            binary: binary.to_owned(),
            dir,
        }
    }

    /// Has another build run in this directory from now on.
    pub fn hand_to(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Writes a file into the directory.
    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path().join(name);
        fs::write(&path, text).expect("the directory is writable");
        path
    }

    /// Writes the configuration file of a server.
    pub fn configure(&self, config: &Config) -> Cli {
        Cli {
            binary: self.binary.clone(),
            file: config.write(self.path()),
        }
    }

    /// The commands for the configuration file of this name.
    pub fn cli(&self, file: &str) -> Cli {
        Cli {
            binary: self.binary.clone(),
            file: self.path().join(file),
        }
    }

    /// Starts a process that adds to the directory's log.
    pub fn start(&self, command: Command) -> Process {
        Process::start(command, &self.path().join("stderr.log"))
    }
}

/// The first file of that name below `dir`.
pub fn find(dir: &Path, name: &str) -> Option<PathBuf> {
    let mut below = Vec::new();
    for entry in fs::read_dir(dir).ok()?.flatten() {
        if entry.file_name() == name {
            return Some(entry.path());
        }
        if entry.path().is_dir() {
            below.push(entry.path());
        }
    }
    below.iter().find_map(|dir| find(dir, name))
}
