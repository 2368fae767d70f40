//! Control groups that limit the memory or the CPU time of a server.
//!
//! A group is removed when its limit is dropped, which must happen after its processes have exited.
//! If a group cannot be created, the error gives the reason.

use crate::cleanup::Cleanup;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const ROOT: &str = "/sys/fs/cgroup";
/// A process that has used its share stops for the rest of this period. The kernel's default of
/// 100 ms would make it look like a distant node.
const PERIOD_MICROS: u64 = 20_000;

/// Includes the page cache.
pub(crate) struct MemoryLimit(Group);

pub(crate) struct CpuLimit(Group);

struct Group {
    path: PathBuf,
    version: Version,
    _removal: Cleanup,
}

enum Version {
    One,
    Two,
}

impl MemoryLimit {
    pub(crate) fn new(mib: u64) -> Result<MemoryLimit, String> {
        let group = Group::new("memory", 0)?;
        let (limit_file, swap_file) = match group.version {
            Version::One => ("memory.limit_in_bytes", "memory.swappiness"),
            Version::Two => ("memory.max", "memory.swap.max"),
        };
        group.write(limit_file, &(mib << 20).to_string())?;
        // A kernel without swap lacks the file.
        _ = group.write(swap_file, "0");
        Ok(MemoryLimit(group))
    }

    /// The command with which a shell enters the group. Memory that a process has used before is
    /// not counted.
    pub(crate) fn entry(&self) -> String {
        self.0.entry()
    }
}

impl CpuLimit {
    /// Allows this share of one core. Limits that exist together need different numbers.
    pub(crate) fn new(number: usize, share: f64) -> Result<CpuLimit, String> {
        let group = Group::new("cpu", number)?;
        let quota_micros = (share * PERIOD_MICROS as f64) as u64;
        match group.version {
            Version::One => {
                group.write("cpu.cfs_period_us", &PERIOD_MICROS.to_string())?;
                group.write("cpu.cfs_quota_us", &quota_micros.to_string())?;
            }
            Version::Two => group.write("cpu.max", &format!("{quota_micros} {PERIOD_MICROS}"))?,
        }
        Ok(CpuLimit(group))
    }

    /// Moves a running process into the group, with all its threads.
    pub(crate) fn apply_to(&self, pid: u32) {
        let moved = self.0.write("cgroup.procs", &pid.to_string());
        moved.expect("a process may enter the group");
    }
}

impl Group {
    /// Makes a group as near to the benchmark's own as the kernel allows.
    fn new(controller: &str, number: usize) -> Result<Group, String> {
        let (parent, version) = place(controller)
            .ok_or_else(|| format!("no control group has the {controller} controller"))?;
        let path = parent.join(format!(
            "troupe-bench-{}-{controller}-{number}",
            std::process::id()
        ));
        let refused = |error| format!("cannot make the control group {}: {error}", path.display());
        fs::create_dir(&path).map_err(refused)?;
        let group = Group {
            _removal: Cleanup::of(r#"rmdir "$1""#, &path),
            path: path.clone(),
            version,
        };

        let entered = Command::new("sh").args(["-c", &group.entry()]).output();
        if !entered.map_err(refused)?.status.success() {
            return Err(format!(
                "a process may not enter the control group {}",
                path.display()
            ));
        }
        Ok(group)
    }

    fn entry(&self) -> String {
        format!("echo $$ >'{}/cgroup.procs' || exit", self.path.display())
    }

    fn write(&self, file: &str, value: &str) -> Result<(), String> {
        let file = self.path.join(file);
        fs::write(&file, value).map_err(|error| format!("cannot write {}: {error}", file.display()))
    }
}

/// The parent for a new group with this controller.
fn place(controller: &str) -> Option<(PathBuf, Version)> {
    // A line is `NUMBER:CONTROLLER,CONTROLLER:/GROUP`. That of version 2 names no controller.
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let own = |controller: &str| {
        groups.lines().find_map(|line| {
            let (names, group) = line.split_once(':')?.1.split_once(":/")?;
            names
                .split(',')
                .any(|name| name == controller)
                .then_some(group)
        })
    };
    if let Some(version_1) = own(controller) {
        // A container sees its own group as the root.
        let own = Path::new(ROOT).join(controller).join(version_1);
        let parent = own
            .ancestors()
            .find(|group| group.join("cgroup.procs").exists())?;
        return Some((parent.to_owned(), Version::One));
    }

    // In version 2, a group with processes cannot limit its children.
    let own = Path::new(ROOT).join(own("")?);
    let limits_children = |group: &&Path| {
        fs::read_to_string(group.join("cgroup.subtree_control"))
            .is_ok_and(|names| names.split_whitespace().any(|name| name == controller))
    };
    let parent = own.ancestors().find(limits_children)?;
    Some((parent.to_owned(), Version::Two))
}
