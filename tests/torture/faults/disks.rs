//! Disks that are full, slow, wiped, damaged, or put back to what they were.

use super::processes::{start_or_report, start_recovering};
use crate::arena::Arena;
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
pub(super) fn fill(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    arena.hinder(at);
    let mut file = File::create(ballast(arena, at)).map_err(problem)?;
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

pub(super) fn empty(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    let removed = fs::remove_file(ballast(arena, at)).map_err(problem);
    arena.unhinder(at);
    removed
}

fn ballast(arena: &Arena, at: usize) -> PathBuf {
    arena.meta(at).join("ballast")
}

/// A disk that carries out few writes a second, by the kernel's throttling of block devices (cgroup
/// v1).
pub(super) fn slow_down(arena: &mut Arena, at: usize, rng: &mut StdRng) -> Result<(), String> {
    let pid = arena.pid(at).ok_or("the node does not run")?;
    let group = group(at);
    fs::create_dir_all(&group)
        .map_err(|error| format!("no cgroup of the controller blkio: {error}"))?;
    let device = fs::metadata(arena.meta(at)).map_err(problem)?.dev();
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let writes = rng.random_range(4..40);
    let throttle = format!("{major}:{minor} {writes}");
    fs::write(group.join("blkio.throttle.write_iops_device"), throttle).map_err(problem)?;
    fs::write(group.join("cgroup.procs"), pid.to_string()).map_err(problem)?;
    arena.hinder(at);
    Ok(())
}

pub(super) fn speed_up(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    let group = group(at);
    if !group.exists() {
        return Ok(());
    }
    let all = group.parent().ok_or("a cgroup has a parent")?;
    if let Some(pid) = arena.pid(at) {
        fs::write(all.join("cgroup.procs"), pid.to_string()).map_err(problem)?;
    }
    arena.unhinder(at);
    fs::remove_dir(&group).map_err(problem)
}

fn group(at: usize) -> PathBuf {
    PathBuf::from(format!(
        "/sys/fs/cgroup/blkio/{PREFIX}-{}-{at}",
        std::process::id()
    ))
}

/// Everything but the node's key is gone.
pub(super) fn wipe(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    arena.lost_data = true;
    arena.kill(at);
    remove_contents(&arena.meta(at), &["node_key"]).map_err(problem)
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
    arena: &mut Arena,
    at: usize,
    _: &mut StdRng,
) -> Result<(), String> {
    arena.kill(at);
    let copied = copy(&arena.meta(at), &image(arena, at));
    start_or_report(arena, at);
    copied
}

pub(super) fn put_back_killed(
    arena: &mut Arena,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    arena.kill(at);
    put_back(arena, at, rng)
}

/// A backup that an operator made of a stopped node, to be put back later.
pub(super) fn keep_image_of_stopped(
    arena: &mut Arena,
    at: usize,
    _: &mut StdRng,
) -> Result<(), String> {
    arena.stop(&[at]);
    let copied = copy(&arena.meta(at), &image(arena, at));
    start_or_report(arena, at);
    copied
}

pub(super) fn put_back_stopped(
    arena: &mut Arena,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    arena.stop(&[at]);
    put_back(arena, at, rng)
}

fn put_back(arena: &mut Arena, at: usize, rng: &mut StdRng) -> Result<(), String> {
    arena.lost_data = true;
    let meta = arena.meta(at);
    let image = image(arena, at);
    if image.exists() {
        remove_contents(&meta, &[]).map_err(problem)?;
        copy(&image, &meta)?;
        fs::remove_dir_all(&image).map_err(problem)?;
    }
    start_recovering(arena, at, rng)
}

fn image(arena: &Arena, at: usize) -> PathBuf {
    arena.members[at].dir.join("image")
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
pub(super) fn flip_bits(arena: &mut Arena, at: usize, rng: &mut StdRng) -> Result<(), String> {
    arena.allows_damage = true;
    arena.lost_data = true;
    arena.members[at].was_damaged = true;
    arena.stop(&[at]);

    let file = store_file(&arena.meta(at), "data.mdb");
    let length = file.metadata().map_err(problem)?.len();
    for _ in 0..3 {
        flip_at(&file, rng.random_range(0..length), rng.random_range(0..8));
    }
    start_recovering(arena, at, rng)
}
