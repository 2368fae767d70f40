//! A control group that limits the memory of a server, its page cache included.

use crate::cleanup::Cleanup;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const ROOT: &str = "/sys/fs/cgroup";

/// The group is removed when this is dropped, which must be after the end of its processes.
pub(crate) struct MemoryLimit {
    group: PathBuf,
    _removal: Cleanup,
}

impl MemoryLimit {
    /// Makes a group as near to the benchmark's own as the kernel allows. The error says why there
    /// can be none.
    pub(crate) fn new(mib: u64) -> Result<MemoryLimit, String> {
        let (parent, limit_file, swap_file) =
            place().ok_or("no control group has the memory controller")?;
        let group = parent.join(format!("troupe-bench-{}", std::process::id()));
        let refused = |error| format!("cannot make the control group {}: {error}", group.display());
        fs::create_dir(&group).map_err(refused)?;
        let limit = MemoryLimit {
            _removal: Cleanup::of(r#"rmdir "$1""#, &group),
            group: group.clone(),
        };
        fs::write(group.join(limit_file), (mib << 20).to_string()).map_err(refused)?;
        // A kernel without swap lacks the file.
        _ = fs::write(group.join(swap_file), "0");
        let entered = Command::new("sh")
            .args(["-c", &limit.entry()])
            .output()
            .map_err(refused)?;
        if !entered.status.success() {
            return Err(format!(
                "a process may not enter the control group {}",
                group.display()
            ));
        }
        Ok(limit)
    }

    /// The command with which a shell enters the group. Memory that a process has used before is
    /// not counted.
    pub(crate) fn entry(&self) -> String {
        format!("echo $$ >'{}/cgroup.procs' || exit", self.group.display())
    }
}

/// The parent for a new group, and the names of the files that limit memory and forbid swapping.
fn place() -> Option<(PathBuf, &'static str, &'static str)> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let own = |controller: &str| {
        groups
            .lines()
            .find_map(|line| Some(line.split_once(controller)?.1))
    };
    if let Some(version_1) = own(":memory:/") {
        // A container sees its own group as the root.
        let own = Path::new(ROOT).join("memory").join(version_1);
        let parent = own
            .ancestors()
            .find(|group| group.join("cgroup.procs").exists())?;
        return Some((
            parent.to_owned(),
            "memory.limit_in_bytes",
            "memory.swappiness",
        ));
    }
    // In version 2, a group with processes cannot limit its children.
    let own = Path::new(ROOT).join(own("0::/")?);
    let limits_children = |group: &&Path| {
        fs::read_to_string(group.join("cgroup.subtree_control"))
            .is_ok_and(|names| names.contains("memory"))
    };
    Some((
        own.ancestors().find(limits_children)?.to_owned(),
        "memory.max",
        "memory.swap.max",
    ))
}
