//! Disk faults: disks that are full, slow, wiped, damaged, or rolled back.

use super::processes::{start_or_report, start_recovering};
use crate::cluster::TestCluster;
use rand::RngExt;
use rand::rngs::StdRng;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use troupe_harness::damage::{flip_at, store_file};
use troupe_harness::network::PREFIX;

fn problem(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// Another program fills the file system of the node's folder to its last byte.
pub(super) fn fill(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    cluster.hinder(at);
    let mut file = File::create(ballast(cluster, at)).map_err(problem)?;
    let block = vec![1; 1 << 20];
    let mut length = block.len();
    while length > 0 {
        match file.write_all(&block[..length]) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => length /= 16,
            Err(error) => return Err(problem(error)),
        }
    }
    Ok(())
}

pub(super) fn empty(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    let removed = fs::remove_file(ballast(cluster, at)).map_err(problem);
    cluster.unhinder(at);
    removed
}

fn ballast(cluster: &TestCluster, at: usize) -> PathBuf {
    cluster.meta(at).join("ballast")
}

/// A disk that carries out few writes a second, by the kernel's throttling of block devices (cgroup
/// v1).
pub(super) fn slow_down(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    let pid = cluster.pid(at).ok_or("the node does not run")?;
    let group = group(at);
    fs::create_dir_all(&group)
        .map_err(|error| format!("no cgroup of the controller blkio: {error}"))?;
    let device = fs::metadata(cluster.meta(at)).map_err(problem)?.dev();
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let writes = rng.random_range(4..40);
    let throttle = format!("{major}:{minor} {writes}");
    fs::write(group.join("blkio.throttle.write_iops_device"), throttle).map_err(problem)?;
    fs::write(group.join("cgroup.procs"), pid.to_string()).map_err(problem)?;
    cluster.hinder(at);
    Ok(())
}

pub(super) fn speed_up(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    let group = group(at);
    if !group.exists() {
        return Ok(());
    }
    let all = group.parent().ok_or("a cgroup has a parent")?;
    if let Some(pid) = cluster.pid(at) {
        fs::write(all.join("cgroup.procs"), pid.to_string()).map_err(problem)?;
    }
    cluster.unhinder(at);
    fs::remove_dir(&group).map_err(problem)
}

fn group(at: usize) -> PathBuf {
    PathBuf::from(format!(
        "/sys/fs/cgroup/blkio/{PREFIX}-{}-{at}",
        std::process::id()
    ))
}

/// Everything but the node's key is gone.
pub(super) fn wipe(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    cluster.lost_data = true;
    cluster.kill(at);
    remove_contents(&cluster.meta(at), &["node_key"]).map_err(problem)
}

fn remove_contents(folder: &Path, kept: &[&str]) -> std::io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if kept.iter().any(|name| entry.file_name() == *name) {
            continue;
        }
        match entry.file_type()?.is_dir() {
            true => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}

/// What a kill leaves now, to be put back later.
pub(super) fn keep_image_of_killed(
    cluster: &mut TestCluster,
    at: usize,
    _: &mut StdRng,
) -> Result<(), String> {
    cluster.kill(at);
    let copied = copy(&cluster.meta(at), &image(cluster, at));
    start_or_report(cluster, at);
    copied
}

pub(super) fn put_back_killed(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    cluster.kill(at);
    put_back(cluster, at, rng)
}

/// A backup that an operator made of a stopped node, to be put back later.
pub(super) fn keep_image_of_stopped(
    cluster: &mut TestCluster,
    at: usize,
    _: &mut StdRng,
) -> Result<(), String> {
    cluster.stop(&[at]);
    let copied = copy(&cluster.meta(at), &image(cluster, at));
    start_or_report(cluster, at);
    copied
}

pub(super) fn put_back_stopped(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    cluster.stop(&[at]);
    put_back(cluster, at, rng)
}

fn put_back(cluster: &mut TestCluster, at: usize, rng: &mut StdRng) -> Result<(), String> {
    cluster.lost_data = true;
    let meta = cluster.meta(at);
    let image = image(cluster, at);
    if image.exists() {
        remove_contents(&meta, &[]).map_err(problem)?;
        copy(&image, &meta)?;
        fs::remove_dir_all(&image).map_err(problem)?;
    }
    start_recovering(cluster, at, rng)
}

fn image(cluster: &TestCluster, at: usize) -> PathBuf {
    cluster.members[at].dir.join("image")
}

/// Sockets are not copied.
fn copy(from: &Path, to: &Path) -> Result<(), String> {
    fs::create_dir_all(to).map_err(problem)?;
    let contents = from.join(".");
    let status = Command::new("cp")
        .args(["-a", "--sparse=always"])
        .arg(contents)
        .arg(to)
        .status();
    match status {
        // Otherwise a later power cut would take the files that the node only reads, such as its
        // key.
        Ok(status) if status.success() => {
            rustix::fs::syncfs(fs::File::open(to).map_err(problem)?).map_err(problem)
        }
        other => Err(format!("cp: {other:?}")),
    }
}

/// Flips three bits of the tree's file while the node is stopped. The node must then repair itself.
pub(super) fn flip_bits(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    cluster.allows_damage = true;
    cluster.lost_data = true;
    cluster.members[at].was_damaged = true;
    cluster.stop(&[at]);

    let file = store_file(&cluster.meta(at), "data.mdb");
    let length = file.metadata().map_err(problem)?.len();
    for _ in 0..3 {
        flip_at(&file, rng.random_range(0..length), rng.random_range(0..8));
    }
    start_recovering(cluster, at, rng)
}
