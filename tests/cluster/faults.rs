//! Tests a real store that is rolled back to its state at an earlier clean shutdown. The simulator
//! covers the other faults of nodes and disks.

use std::os::unix::fs::MetadataExt;
use troupe_harness::{Cluster, wait_until};

/// A virtual machine is shut down for a snapshot, and later goes back to it. That keeps inodes and
/// change times.
#[test]
fn a_whole_disk_that_goes_back_to_a_clean_stop_costs_no_acknowledged_write() {
    let mut cluster = Cluster::start(3);
    let write = |cluster: &Cluster, value| {
        cluster.wait_until_served(0);
        cluster.client(0).put("pk", "sk", None, value).expect(204);
    };
    write(&cluster, "before");
    cluster.stop(0);
    let meta = cluster.home(0).path().join("meta");
    let image = cluster.home(0).path().join("image");
    copy_dir(&meta, &image);
    cluster.start_node(0);
    write(&cluster, "forgotten");
    cluster.stop(0);

    std::fs::remove_dir_all(&meta).unwrap();
    std::fs::rename(&image, &meta).unwrap();
    let [data, witness] =
        ["data.mdb", "closed-cleanly"].map(|name| meta.join("store/db").join(name));
    let data = data.metadata().unwrap();
    let nonce = std::fs::read(&witness).unwrap();
    let changed_ns = i128::from(data.ctime()) * 1_000_000_000 + i128::from(data.ctime_nsec());
    std::fs::write(
        witness,
        [
            &nonce[..8],
            &data.ino().to_be_bytes(),
            &changed_ns.to_be_bytes(),
        ]
        .concat(),
    )
    .unwrap();
    cluster.start_node(0);
    write(&cluster, "after");

    for at in 0..3 {
        cluster.wait_until_compared(at);
        let item = cluster.client(at).read("pk", "sk");
        assert!(
            item.holds(&[Some("before"), Some("forgotten"), Some("after")]),
            "{item:?}"
        );
    }
}

/// Removes everything from a `metadata_dir` except the node's key.
pub(crate) fn lose_disk(meta: &std::path::Path) {
    for entry in std::fs::read_dir(meta).unwrap().flatten() {
        let is_kept = entry.file_name() == "node_key";
        match entry.file_type().unwrap().is_dir() {
            _ if is_kept => {}
            true => std::fs::remove_dir_all(entry.path()).unwrap(),
            false => std::fs::remove_file(entry.path()).unwrap(),
        }
    }
}

/// Waits until the node reports that its replicas are complete.
pub(crate) fn wait_until_whole(cluster: &Cluster, at: usize) {
    wait_until("the node has everything again", || {
        let left = cluster.gauge(at, "shards_recovering") + cluster.gauge(at, "shards_receiving");
        let status = cluster.command(at, &["status"]);
        if left == 0 && !status.contains("votes in no read") {
            Ok(())
        } else {
            Err(status)
        }
    });
}

fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().flatten() {
        let target = to.join(entry.file_name());
        let kind = entry.file_type().unwrap();
        if kind.is_dir() {
            copy_dir(&entry.path(), &target);
        } else if kind.is_file() {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}
