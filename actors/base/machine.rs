//! The resources that the machine or container makes available to this process.

use crate::platform;
use std::path::Path;

/// Returns the memory available to this process: the machine's RAM, or the cgroup's memory limit if
/// that is lower. The page cache counts towards this limit.
pub fn memory_limit_bytes() -> u64 {
    let ram = platform::ram_bytes();
    let groups = platform::process_file("cgroup").unwrap_or_default();
    cgroup_limit_bytes(&groups, Path::new("/sys/fs/cgroup")).map_or(ram, |limit| limit.min(ram))
}

/// Returns the lowest memory limit of the cgroups (v1 or v2) listed in `groups` and of their
/// ancestors. `groups` is the content of `/proc/self/cgroup`.
///
/// In a container, a listed directory may not exist under `mount`. The root of the mount is then
/// the container's cgroup.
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
        // If there is no limit, the file contains `max` in v2 and a huge number in v1.
        paths
            .filter_map(|path| read(&path)?.trim().parse::<u64>().ok())
            .min()
    };
    groups.lines().filter_map(of_line).min()
}

fn read(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn the_lowest_limit_of_a_group_and_its_parents_counts() {
        let mount = tempfile::tempdir().unwrap();
        let files = [
            ("a/memory.max", "500\n"),
            ("a/b/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "700\n"),
        ];
        for (file, limit) in files {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, limit).unwrap();
        }
        assert_eq!(cgroup_limit_bytes("0::/a/b\n", mount.path()), Some(500));
        assert_eq!(
            cgroup_limit_bytes("3:cpu:/a\n4:memory:/docker/f00\n0::/\n", mount.path()),
            Some(700)
        );
        assert_eq!(cgroup_limit_bytes("0::/other\n", mount.path()), None);
    }
}
