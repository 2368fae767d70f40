//! What Linux reports about this process: the memory that it may use, and its reads from the disk.
//!
//! The files are read for each report, because a container's limit can change. None of them is on a disk.

use std::path::Path;
use troupe_admin::model::DiskReadsResp;

/// The machine's memory, or the limit of the process's cgroup if that is lower. The page cache counts towards it.
pub(super) fn memory_limit_bytes() -> u64 {
    // The systemd unit hides `/proc/meminfo`.
    let system = rustix::system::sysinfo();
    #[allow(clippy::useless_conversion, reason = "the field has 32 bits on some targets")]
    let ram = u64::from(system.totalram).saturating_mul(system.mem_unit.into());
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    cgroup_limit_bytes(&groups, Path::new("/sys/fs/cgroup")).map_or(ram, |limit| limit.min(ram))
}

/// The reads of all threads since the start.
pub(super) fn disk_reads() -> DiskReadsResp {
    DiskReadsResp {
        major_faults: read(Path::new("/proc/self/stat")).and_then(|stat| major_faults(&stat)),
        bytes: read(Path::new("/proc/self/io")).and_then(|io| read_bytes(&io)),
    }
}

/// The lowest limit of the `groups` and of their ancestors, in cgroup v1 or v2. In a container the named folder may not
/// exist, and the root of the mount is the container's group.
fn cgroup_limit_bytes(groups: &str, mount: &Path) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (root, files) = match controllers {
            // Above `memory.high` the kernel evicts pages too.
            "" => (mount.to_owned(), &["memory.max", "memory.high"][..]),
            "memory" => (mount.join("memory"), &["memory.limit_in_bytes"][..]),
            _ => return None,
        };
        let folders = Path::new(group).ancestors().map(|group| root.join(group));
        let paths = folders.flat_map(|folder| files.iter().map(move |file| folder.join(file)));
        // Without a limit, v2 has the word `max` and v1 a huge number.
        paths.filter_map(|path| read(&path)?.trim().parse::<u64>().ok()).min()
    };
    groups.lines().filter_map(of_line).min()
}

/// The twelfth field. The second one is the program's name in parentheses, and may contain anything.
fn major_faults(stat: &str) -> Option<u64> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(9)?.parse().ok()
}

fn read_bytes(io: &str) -> Option<u64> {
    io.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
}

fn read(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mount = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let path = mount.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        }
        cgroup_limit_bytes(groups, mount.path())
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_counts() {
        let pod = [("pod/node/memory.max", "max"), ("pod/memory.max", "700"), ("other/memory.max", "1")];
        assert_eq!(limit("0::/pod/node\n", &pod), Some(700));
        assert_eq!(limit("0::/\n", &[("memory.max", "700"), ("memory.high", "600")]), Some(600));
        assert_eq!(limit("0::/\n", &[("memory.max", "max")]), None);
    }

    #[test]
    fn a_limit_of_cgroup_v1_is_found_on_the_host_and_in_a_container() {
        let (groups, root) = ("5:cpu:/other\n4:memory:/docker/a:b\n0::/\n", "memory/memory.limit_in_bytes");
        let host = [(root, "9223372036854771712"), ("memory/docker/a:b/memory.limit_in_bytes", "400")];
        assert_eq!(limit(groups, &host), Some(400));
        assert_eq!(limit(groups, &[(root, "400")]), Some(400));
    }

    #[test]
    fn reads_from_the_disk_are_told_apart_from_those_that_the_cache_served() {
        assert_eq!(major_faults("7 (a) b) S 1 7 7 0 -1 4194560 900 80 31 4 12 5"), Some(31));
        assert_eq!(read_bytes("rchar: 9000\nwchar: 1\nread_bytes: 4096\nwrite_bytes: 2\n"), Some(4096));
    }
}
