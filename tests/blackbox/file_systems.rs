//! Tests full and damaged disks on each recommended file system, and a store on overlayfs. The
//! disks are loop devices, and damage is written to their images, below the file system.

use crate::full_disk::{SmallDisk, check_starts_on_a_filled_disk, fill_up};
use serde_json::json;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use troupe_harness::damage::{check_no_report, flip, flip_at, store_file, wait_for_metrics};
use troupe_harness::{Home, Node, unique, wait_for_status, wait_for_text};

const FILE_SYSTEMS: [&str; 3] = ["ext4", "xfs", "btrfs"];

/// The size of the smallest XFS, in MiB.
const DISK_MIB: u64 = 300;

fn meta(home: &Home) -> PathBuf {
    home.path().join("node")
}

fn run(home: &Home, script: &str) {
    let mut shell = Command::new("sh");
    let ran = shell
        .args(["-ec", script])
        .current_dir(home.path())
        .output();
    assert!(ran.as_ref().unwrap().status.success(), "{script}: {ran:?}");
}

/// Runs `test` with a new disk of the file system `kind`, mounted at `name` in a new home.
fn with_disk(kind: &str, name: &str, test: impl FnOnce(Home, &SmallDisk)) {
    println!("on {kind}");
    let home = Home::new();
    let path = home.path().to_owned();
    let disk = SmallDisk::mount_as(&home, name, kind, DISK_MIB);
    test(home, &disk);

    // The mount has prevented the removal of the home and its image.
    drop(disk);
    let _ = fs::remove_dir_all(path);
}

/// Runs `test` with a new disk of each file system, mounted as the node's directory.
fn on_each_file_system(test: impl Fn(Home, &SmallDisk)) {
    for kind in FILE_SYSTEMS {
        with_disk(kind, "node", &test);
    }
}

/// Flips a bit in each occurrence of `marker` in a disk image.
fn flip_in_image(image: &Path, marker: &str) {
    // A marker that spans two parts is in no single block of a file.
    let mut part = vec![0; 1 << 20];
    let mut file = File::open(image).unwrap();
    let mut flipped = 0;
    for number in 0..DISK_MIB {
        file.read_exact(&mut part).unwrap();
        for at in memchr::memmem::find_iter(&part, marker) {
            flip_at(image, (number << 20) + at as u64, 0);
            flipped += 1;
        }
    }
    assert!(flipped > 0, "the image lacks {marker}");
}

#[test]
#[ignore = "needs XFS and Btrfs"]
fn on_each_file_system_a_node_starts_and_deletes_while_another_application_fills_the_disk() {
    on_each_file_system(check_starts_on_a_filled_disk);
}

/// Checks that a node rejects writes once they have used up the space, but still deletes.
fn check_deletes_when_full(node: Node) {
    let client = node.client();
    let count = fill_up(&client, "pk");
    let all = json!([{ "partitionKey": "pk" }]);
    assert_eq!(client.list(&all[0]).len(), count);
    client.delete_batch(&all).expect(200);

    let node = Node::dev_in(node.stop(), &[]);
    assert!(node.client().list(&all[0]).is_empty());
    check_no_report(&meta(&node.home), &node.log()).unwrap();
}

#[test]
#[ignore = "needs XFS and Btrfs"]
fn on_each_file_system_a_node_that_has_filled_its_disk_still_deletes() {
    on_each_file_system(|home, disk| {
        let node = Node::dev_in(home, &[]);
        run(&node.home, "fallocate -l 8M node/spare");
        disk.fill();
        run(&node.home, "rm node/spare; sync -f node");
        check_deletes_when_full(node);
    });
}

#[test]
#[ignore = "needs XFS and Btrfs"]
fn an_exhausted_quota_counts_as_a_full_disk() {
    with_disk("btrfs", "node", |home, _| {
        run(&home, "btrfs quota enable node");
        let node = Node::dev_in(home, &[]);
        run(&node.home, "btrfs qgroup limit 72M node");
        check_deletes_when_full(node);
    });
}

#[test]
#[ignore = "needs XFS and Btrfs"]
fn on_each_file_system_a_scrub_finds_damage_below_the_page_cache() {
    on_each_file_system(|home, _| {
        let marker = unique("the value");
        let node = Node::dev_in(home, &[]);
        node.client().put("pk", "sk", None, &marker).expect(204);
        let node = Node::dev_in(node.stop(), &[]);
        node.cli.run(&["repair", "scrub", "--wait"]);
        check_no_report(&meta(&node.home), &node.log()).unwrap();

        node.client().get("pk", "sk").expect(200);
        flip_in_image(&node.home.path().join("image"), &marker);
        node.cli.try_run(&["repair", "scrub"]);
        wait_for_metrics(&meta(&node.home), &[("troupe_store_salvages", 1)]);
    });
}

#[test]
#[ignore = "needs XFS and Btrfs"]
fn on_each_file_system_damage_to_either_meta_page_loses_nothing() {
    on_each_file_system(|mut home, _| {
        let node = Node::dev_in(home, &[]);
        node.client().put("pk", "sk", None, "value").expect(204);
        home = node.stop();

        for is_older in [true, false] {
            const TRANSACTION_AT: u64 = 144;
            let path = store_file(&meta(&home), "data.mdb");
            let file = File::options().read(true).write(true).open(path).unwrap();
            let mut pages = [0, page_size::get() as u64];
            pages.sort_by_key(|page| {
                let mut id = [0; 8];
                file.read_exact_at(&mut id, page + TRANSACTION_AT).unwrap();
                u64::from_ne_bytes(id)
            });
            let marker = unique("unused bytes");
            let unused = pages[usize::from(!is_older)] + 2048;
            file.write_all_at(marker.as_bytes(), unused).unwrap();
            drop(file);

            run(&home, "umount node");
            flip_in_image(&home.path().join("image"), &marker);
            run(&home, "mount -o loop image node");
            let node = Node::dev_in(home, &[]);
            assert!(node.client().read("pk", "sk").holds(&[Some("value")]));
            home = node.stop();
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_single_node_warns_while_a_salvage_would_not_fit() {
    let home = Home::new();
    let disk = SmallDisk::mount(&home, "node");
    let node = Node::dev_in(home, &[]);
    let alarms = || node.cli.try_run(&["alarms"]).printed();
    assert!(!alarms().contains("a repair of its store"));

    disk.fill();
    wait_for_text("a repair of its store would need", alarms);
}

#[test]
#[ignore = "needs XFS and Btrfs"]
fn a_store_in_a_lower_layer_of_overlayfs_opens_and_can_be_salvaged() {
    for is_damaged in [false, true] {
        // The temporary directory may be on overlayfs itself, which cannot be an upper layer.
        with_disk("ext4", "disk", |home, _| {
            let node = Node::dev_in(home, &[]);
            node.client().put("pk", "sk", None, "the value").expect(204);
            let home = node.stop();
            if is_damaged {
                flip(&store_file(&meta(&home), "data.mdb"), b"the value");
            }

            let layers = "lowerdir=lower,upperdir=disk/upper,workdir=disk/work,redirect_dir=off";
            run(
                &home,
                "mv node lower; mkdir -m 700 node disk/upper disk/work",
            );
            run(&home, &format!("mount -t overlay -o {layers} overlay node"));
            let _overlay = SmallDisk::mounted_at(meta(&home));

            let node = Node::dev_in(home, &[]);
            if is_damaged {
                wait_for_metrics(&meta(&node.home), &[("troupe_store_salvages", 1)]);
            } else {
                wait_for_status("the item is read", 200, || node.client().get("pk", "sk"));
                check_no_report(&meta(&node.home), &node.log()).unwrap();
            }
        });
    }
}
