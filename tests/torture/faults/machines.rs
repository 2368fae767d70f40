//! Clock jumps, new addresses and resource limits.

use super::processes::{restart_all, start_or_report};
use crate::cluster::TestCluster;
use rand::RngExt;
use rand::rngs::StdRng;
use std::fs;
use std::process::Command;
use std::time::Duration;

/// The wall clock alone: a machine's monotonic clock does not jump.
pub(super) fn jump(cluster: &mut TestCluster, at: usize, rng: &mut StdRng) -> Result<(), String> {
    // Beyond the window for signatures the node turns all clients away, and goes on as a replica.
    let seconds: i64 = match rng.random_range(0..4) {
        0 => rng.random_range(-864_000..864_000),
        _ => rng.random_range(-850..850),
    };
    cluster.say(&format!("the clock of node {at} jumps by {seconds} s"));
    cluster.set_clock(at, seconds);
    Ok(())
}

pub(super) fn jump_back(
    cluster: &mut TestCluster,
    at: usize,
    _: &mut StdRng,
) -> Result<(), String> {
    cluster.set_clock(at, 0);
    Ok(())
}

/// All machines start a month behind, as those without a battery do after a power cut.
pub(super) fn boot_without_clocks(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    // Running nodes would see a jump, but they keep the time that they trust either way.
    (0..cluster.members.len()).for_each(|node| cluster.set_clock(node, -30 * 86_400));
    restart_all(cluster, at, rng)
}

pub(super) fn set_all_clocks(
    cluster: &mut TestCluster,
    _: usize,
    _: &mut StdRng,
) -> Result<(), String> {
    (0..cluster.members.len()).for_each(|node| cluster.set_clock(node, 0));
    Ok(())
}

/// The machine gets a new address under the running node, and its old one drops packets. Its name
/// still points there.
pub(super) fn renumber(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    cluster.hinder(at);
    cluster.network.renumber(at)
}

/// The name follows. Half of the nodes restart and advertise the new address, and the others keep
/// advertising the old one.
pub(super) fn publish_address(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    cluster.publish_addresses();
    if rng.random() {
        cluster.stop(&[at]);
        start_or_report(cluster, at);
    }
    cluster.unhinder(at);
    Ok(())
}

/// Hardly any more files, or hardly any more memory, than the process has now. It may end, but not
/// with a panic.
pub(super) fn limit(cluster: &mut TestCluster, at: usize, rng: &mut StdRng) -> Result<(), String> {
    const SPARE_FILES: usize = 4;
    const SPARE_KIB: u64 = 8 << 10;
    let pid = cluster.pid(at).ok_or("the node does not run")?;
    cluster.members[at].may_end = true;
    cluster.hinder(at);
    if rng.random() {
        let open = fs::read_dir(format!("/proc/{pid}/fd"))
            .map_err(|error| error.to_string())?
            .count();
        set_limit(pid, "nofile", (open + SPARE_FILES) as u64)
    } else {
        let status =
            fs::read_to_string(format!("/proc/{pid}/status")).map_err(|error| error.to_string())?;
        let size = status
            .lines()
            .find_map(|line| line.strip_prefix("VmSize:"))
            .ok_or("no VmSize")?;
        let kib: u64 = size
            .trim()
            .trim_end_matches(" kB")
            .parse()
            .map_err(|_| "no number of KiB")?;
        set_limit(pid, "as", (kib + SPARE_KIB) << 10)
    }
}

pub(super) fn unlimit(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    let mut lifted = Ok(());
    // A process that ends just now has no limits to lift: the one that is started in its place has
    // none.
    for _ in 0..2 {
        cluster.look_after_processes();
        lifted = cluster.pid(at).map_or(Ok(()), lift);
        if lifted.is_ok() {
            break;
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    cluster.members[at].may_end = false;
    cluster.unhinder(at);
    lifted
}

fn lift(pid: u32) -> Result<(), String> {
    let limits =
        fs::read_to_string(format!("/proc/{pid}/limits")).map_err(|error| error.to_string())?;
    // `Max open files`, the limit, and up to where it may be raised.
    let files = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"));
    let files_max = files
        .and_then(|line| line.split_whitespace().nth(1))
        .ok_or("no limit of files")?;
    set_limit(pid, "nofile", files_max).and_then(|()| set_limit(pid, "as", "unlimited"))
}

/// The soft limit alone: a hard one can be lowered, and in many containers never raised again.
fn set_limit(pid: u32, name: &str, limit: impl std::fmt::Display) -> Result<(), String> {
    let limit = format!("--{name}={limit}:");
    let done = Command::new("prlimit")
        .args(["--pid", &pid.to_string(), &limit])
        .output();
    let done = done.map_err(|error| format!("prlimit: {error}"))?;
    match done.status.success() {
        true => Ok(()),
        false => Err(format!(
            "prlimit {limit}: {}",
            String::from_utf8_lossy(&done.stderr).trim()
        )),
    }
}
