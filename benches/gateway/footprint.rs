//! What a node takes of the memory and of the disk.

use crate::node::Node;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// Longer than what was written last takes to reach the tree of a node without load.
const SETTLED: Duration = Duration::from_secs(6);

/// Prints what `node`, whose files are in `folder`, takes at once and after a while.
pub(crate) fn print(name: &str, node: &Node, folder: &Path) {
    let mib = |bytes: f64| bytes / f64::from(1 << 20);
    let at_once = mib(node.anonymous_bytes());
    std::thread::sleep(SETTLED);
    let journals = disk_bytes(folder, &|file| file.file_name().is_some_and(|name| name == "journal"));
    println!(
        "{name}: {at_once:.0} MiB of memory without file pages, {:.0} MiB later; {:.0} MiB of disk and {:.0} MiB of journal",
        mib(node.anonymous_bytes()),
        mib((disk_bytes(folder, &|_| true) - journals) as f64),
        mib(journals as f64),
    );
}

/// The blocks of the files below `folder` that `counts`.
fn disk_bytes(folder: &Path, counts: &dyn Fn(&Path) -> bool) -> u64 {
    let entries =
        fs::read_dir(folder).expect("the folder can be read").map(|entry| entry.expect("an entry").path());
    let of_entry = |path: std::path::PathBuf| {
        let about = fs::symlink_metadata(&path).expect("the file is there");
        if about.is_dir() {
            disk_bytes(&path, counts)
        } else {
            u64::from(counts(&path)) * about.blocks() * 512
        }
    };
    entries.map(of_entry).sum()
}
