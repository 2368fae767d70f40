//! The node's reads from its disk, as Linux and the pool of readers count them.

use std::fs::read_to_string;
use troupe_admin::model::DiskReadsResp;
use troupe_store::readers::ReaderStats;

/// The counts since the start. The files that it reads are not on a disk.
pub(super) fn since_start(pool: ReaderStats) -> DiskReadsResp {
    DiskReadsResp {
        waits: Some(pool.reads),
        major_faults: read_to_string("/proc/self/stat").ok().and_then(|stat| major_faults(&stat)),
        bytes: read_to_string("/proc/self/io").ok().and_then(|io| read_bytes(&io)),
    }
}

/// The twelfth field. The second one is the program's name in parentheses, and may contain anything.
fn major_faults(stat: &str) -> Option<u64> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(9)?.parse().ok()
}

fn read_bytes(io: &str) -> Option<u64> {
    io.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_from_the_disk_are_told_apart_from_those_that_the_cache_served() {
        assert_eq!(major_faults("7 (a) b) S 1 7 7 0 -1 4194560 900 80 31 4 12 5"), Some(31));
        assert_eq!(read_bytes("rchar: 9000\nwchar: 1\nread_bytes: 4096\nwrite_bytes: 2\n"), Some(4096));
    }
}
