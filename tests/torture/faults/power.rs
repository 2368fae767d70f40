//! Power cuts, and disks that stall or fail. These need [`VolatileDisks`].

use super::processes::start_or_report;
use crate::arena::Arena;
use crate::volatile::VolatileDisks;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;

pub(super) fn cut(arena: &mut Arena, at: usize, rng: &mut StdRng) -> Result<(), String> {
    cut_nodes(arena, &[at], rng);
    Ok(())
}

pub(super) fn cut_all(arena: &mut Arena, _: usize, rng: &mut StdRng) -> Result<(), String> {
    let all: Vec<usize> = (0..arena.members.len())
        .filter(|&at| arena.is_running(at))
        .collect();
    cut_nodes(arena, &all, rng);
    all.iter().for_each(|&at| start_or_report(arena, at));
    Ok(())
}

/// The disk completes no flush.
pub(super) fn stall(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    arena.hinder(at);
    disks(arena).stall_after(&[at], 0);
    Ok(())
}

/// Each flush of the disk takes a little less than a stall.
pub(super) fn slow_down(arena: &mut Arena, at: usize, rng: &mut StdRng) -> Result<(), String> {
    arena.hinder(at);
    disks(arena).delay_flushes(at, Duration::from_millis(rng.random_range(600..950)));
    Ok(())
}

pub(super) fn resume(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    disks(arena).resume();
    disks(arena).delay_flushes(at, Duration::ZERO);
    arena.unhinder(at);
    Ok(())
}

/// One write of the disk fails. The node may exit, and is then restarted on the same page cache.
pub(super) fn fail(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    arena.members[at].may_end = true;
    arena.hinder(at);
    disks(arena).fail_write(at, "");
    Ok(())
}

/// A power cut shows whether the node has relied on pages that the failed write left only in
/// memory.
pub(super) fn cut_after_failure(
    arena: &mut Arena,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    cut_nodes(arena, &[at], rng);
    arena.members[at].may_end = false;
    start_or_report(arena, at);
    arena.unhinder(at);
    Ok(())
}

fn cut_nodes(arena: &mut Arena, nodes: &[usize], rng: &mut StdRng) {
    // Most of the time a disk's cache is empty. A short stall lets the cut meet a flush.
    disks(arena).stall_after(nodes, 0);
    std::thread::sleep(Duration::from_millis(rng.random_range(0..100)));
    let processes = nodes
        .iter()
        .filter_map(|&at| arena.members[at].process.take())
        .collect();
    arena.look();
    disks(arena).cut(nodes, processes, rng.random());
}

fn disks(arena: &Arena) -> &VolatileDisks {
    arena
        .volatile_disks
        .as_ref()
        .expect("a run with this fault has such disks")
}
