use crate::cluster::Lender;
use crate::{Cli, Config, Process, program};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// The directory of a node, which outlives its processes.
#[derive(Debug)]
pub struct Home {
    /// The other nodes of its cluster. They end before the directory is removed.
    pub(crate) others: Option<Box<Lender>>,
    /// The build of `troupe` that runs here.
    pub(crate) program: PathBuf,
    dir: TempDir,
}

impl Home {
    pub fn new() -> Home {
        Home::for_build(&program())
    }

    /// A directory for another build than the one under test.
    pub fn for_build(program: &Path) -> Home {
        let dir = TempDir::with_prefix("troupe-test-").expect("a temporary directory");
        Home {
            others: None,
            program: program.to_owned(),
            dir,
        }
    }

    /// Has another build run in this directory from now on.
    pub fn hand_to(&mut self, program: &Path) {
        program.clone_into(&mut self.program);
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
            program: self.program.clone(),
            file: config.write(self.path()),
        }
    }

    /// The commands for the configuration file of this name.
    pub fn cli(&self, file: &str) -> Cli {
        Cli {
            program: self.program.clone(),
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

/// Replaces every occurrence of `bytes` in the trees below `dir` with as many other bytes, as a
/// failing disk might. The node must have stopped cleanly, so that the tree holds everything from
/// its journal.
pub fn damage(dir: &Path, bytes: &[u8], by: &[u8]) {
    let path = find(dir, "data.mdb").expect("there is a store");
    let mut data = fs::read(&path).expect("the tree is readable");
    let places: Vec<usize> = memchr::memmem::find_iter(&data, bytes).collect();
    assert!(
        !places.is_empty() && bytes.len() == by.len(),
        "the tree does not hold what is to be damaged"
    );
    places
        .into_iter()
        .for_each(|at| data[at..at + by.len()].copy_from_slice(by));
    fs::write(&path, data).expect("the tree is writable");
}

/// Hides the rows with these keys from the trees below `dir`, as a flipped bit in a key or a branch
/// page might. Their digests and counters stay. Each page must keep at least one row, and the node
/// must have stopped cleanly since they were written. It may have started again, if it hangs now.
/// Returns the number of hidden rows, including those on stale pages.
///
/// ```text
/// leaf page of LMDB:  number u64, unused u16, flags u16 (2: a leaf), end of the places u16, unused u16, places [u16] … rows
/// row:                lengths and flags [u16; 3], length of the key u16, key …
/// ```
pub fn hide_rows(dir: &Path, is_hidden: impl Fn(&[u8]) -> bool) -> usize {
    const PAGE_BYTES: usize = 4096;
    const HEAD_BYTES: usize = 16;
    const LEAF: u16 = 2;
    let path = find(dir, "data.mdb").expect("there is a store");
    let mut data = fs::read(&path).expect("the tree is readable");
    let mut hidden = 0;
    for page in data.chunks_exact_mut(PAGE_BYTES) {
        let number = |page: &[u8], at: usize| u16::from_le_bytes([page[at], page[at + 1]]);
        let end = usize::from(number(page, 12));
        // An overflow page of a long row may look like a leaf.
        if number(page, 10) != LEAF || !(HEAD_BYTES..PAGE_BYTES).contains(&end) {
            continue;
        }
        let places: Vec<u16> = (HEAD_BYTES..end)
            .step_by(2)
            .map(|at| number(page, at))
            .collect();
        let is_kept = |place: &&u16| {
            let row = page.get(usize::from(**place)..).unwrap_or_default();
            let key = row.get(8..).filter(|_| row.len() > 8);
            let key = key.and_then(|key| key.get(..usize::from(number(row, 6))));
            !key.is_some_and(&is_hidden)
        };
        let kept: Vec<u16> = places.iter().filter(is_kept).copied().collect();
        // A tree has no empty pages, so this page is stale.
        if kept.is_empty() {
            continue;
        }
        hidden += places.len() - kept.len();
        for (at, place) in (HEAD_BYTES..end).step_by(2).zip(&kept) {
            page[at..at + 2].copy_from_slice(&place.to_le_bytes());
        }
        let end = (HEAD_BYTES + 2 * kept.len()) as u16;
        page[12..14].copy_from_slice(&end.to_le_bytes());
    }

    // In place, because a running node has mapped the file.
    let file = fs::File::options().write(true).open(&path);
    file.and_then(|file| file.write_all_at(&data, 0))
        .expect("the tree is writable");
    hidden
}
