//! Disks with a volatile write cache, which can lose power, tear blocks, stall and fail.
//!
//! ```text
//! node ─▶ ext4 ─▶ loop device ─▶ a file of a FUSE server ─▶ write cache ── flush ──▶ durable blocks
//! ```
//!
//! The loop driver turns each cache flush into an `fsync` of its file. After a power cut the node
//! gets a *new* device with the blocks that survived, so nothing that the kernel cached or writes
//! later can reach it.

mod device;
pub(crate) mod server;

use server::Order;
use std::fs;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use troupe_harness::Process;

/// The disks of one cluster, numbered like its nodes. Dropping them unmounts them.
pub(crate) struct VolatileDisks {
    server: Child,
    orders: Mutex<UnixStream>,
    /// The server's mount point, with a file for each device.
    files: PathBuf,
    disks: Vec<Disk>,
    bytes: u64,
}

struct Disk {
    mount_point: PathBuf,
    device: AtomicU64,
}

/// Why this machine cannot have such disks, if it cannot.
pub(crate) fn obstacle() -> Option<String> {
    for device in ["/dev/fuse", "/dev/loop-control"] {
        if let Err(error) = fs::File::options().write(true).open(device) {
            return Some(format!("{device}: {error}"));
        }
    }
    let is_missing = Command::new("mkfs.ext4").arg("-V").output().is_err();
    is_missing.then(|| "there is no `mkfs.ext4` (Debian's package e2fsprogs)".to_owned())
}

impl VolatileDisks {
    /// Mounts an empty disk of `bytes` at each of the mount points, which must lie below `root`.
    pub(crate) fn new(root: &Path, mount_points: Vec<PathBuf>, bytes: u64) -> VolatileDisks {
        let files = root.join("devices");
        fs::create_dir_all(&files).expect("a temporary folder");
        let (orders, input) = UnixStream::pair().expect("a pair of sockets");
        // In a group of its own, the server outlives a Ctrl-C and cleans up.
        let server = Command::new("/proc/self/exe")
            .args(["--exact", crate::TEST_NAME, "--nocapture"])
            .env("TROUPE_TORTURE_MODE", "disks")
            .env("TROUPE_TORTURE_DEVICES", &files)
            .stdin(OwnedFd::from(input))
            .stdout(Stdio::null())
            .process_group(0)
            .spawn()
            .expect("the disk server starts");
        let disk = |mount_point| Disk {
            mount_point,
            device: AtomicU64::new(0),
        };
        let disks = mount_points.into_iter().map(disk).collect();
        let all = VolatileDisks {
            server,
            orders: Mutex::new(orders),
            files,
            disks,
            bytes,
        };
        (0..all.disks.len()).for_each(|at| all.mount(at, all.format()));
        all
    }

    /// Replaces a disk with an empty one. Its node must have ended.
    pub(crate) fn erase(&self, at: usize) {
        self.unmount(at);
        self.mount(at, self.format());
    }

    /// Lets these disks complete `flushes` more flushes between them. Later ones wait for a cut, or
    /// for `resume`.
    pub(crate) fn stall_after(&self, disks: &[usize], flushes: u64) {
        self.order(&Order::Stall {
            devices: disks.iter().map(|&at| self.device(at)).collect(),
            flushes,
        });
    }

    /// The flushes that those disks were asked for since `stall_after`, with the ones that wait.
    pub(crate) fn flushes(&self) -> u64 {
        self.order(&Order::CountFlushes)
    }

    /// From now on, each flush of each disk takes this long.
    pub(crate) fn slow_down_flushes(&self, time: Duration) {
        self.order(&Order::SlowDownFlushes { time });
    }

    /// From now on, each flush of this disk takes this much longer than those of the others.
    pub(crate) fn delay_flushes(&self, at: usize, time: Duration) {
        self.order(&Order::DelayFlushes {
            device: self.device(at),
            time,
        });
    }

    pub(crate) fn resume(&self) {
        self.order(&Order::Resume);
    }

    /// The disk's next write that contains `text` fails.
    pub(crate) fn fail_write(&self, at: usize, text: &str) {
        self.order(&Order::FailWrite {
            device: self.device(at),
            text: text.to_owned(),
        });
    }

    /// Until its next cut, the disk confirms flushes without carrying them out.
    pub(crate) fn ignore_flushes(&self, at: usize) {
        self.order(&Order::IgnoreFlushes {
            device: self.device(at),
        });
    }

    /// Cuts the power of these disks, ends their `nodes`, and mounts what is left. The seed decides
    /// what becomes of the caches.
    pub(crate) fn cut(&self, disks: &[usize], mut nodes: Vec<Process>, seed: u64) {
        // The signal comes first, so that no node acts on a flush that ends after the cut.
        nodes.iter_mut().for_each(|node| _ = node.child.kill());
        let cut = |&at: &usize| {
            (
                at,
                self.order(&Order::Cut {
                    device: self.device(at),
                    seed,
                }),
            )
        };
        let remains: Vec<(usize, u64)> = disks.iter().map(cut).collect();
        // A process cannot end while it waits for a flush.
        self.resume();
        drop(nodes);
        for (at, device) in remains {
            self.unmount(at);
            self.mount(at, device);
        }
    }

    fn format(&self) -> u64 {
        let device = self.order(&Order::Create { bytes: self.bytes });
        // With checksums, ext4 cannot mount a torn superblock.
        let options = "-q -b 4096 -N 1024 -O ^metadata_csum -E nodiscard,lazy_journal_init";
        run(Command::new("mkfs.ext4")
            .args(options.split(' '))
            .arg(self.files.join(device.to_string())));
        device
    }

    fn mount(&self, at: usize, device: u64) {
        let disk = &self.disks[at];
        disk.device.store(device, Ordering::Relaxed);
        fs::create_dir_all(&disk.mount_point).expect("a temporary folder");
        // The kernel frees the loop device with the mount. Without `noauto_da_alloc`, ext4 hides a
        // missing sync before a rename.
        let options = [
            "-t",
            "ext4",
            "-o",
            "loop,noatime,noauto_da_alloc,errors=remount-ro",
        ];
        run(Command::new("mount")
            .args(options)
            .arg(self.files.join(device.to_string()))
            .arg(&disk.mount_point));
    }

    fn unmount(&self, at: usize) {
        let mount_point = &self.disks[at].mount_point;
        run(Command::new("umount").arg("--lazy").arg(mount_point));
        // This also removes the copies of the mount that `ip netns exec` has made in other mount
        // namespaces.
        fs::remove_dir(mount_point).expect("an empty mount point");
        self.order(&Order::Remove {
            device: self.device(at),
        });
    }

    fn device(&self, at: usize) -> u64 {
        self.disks[at].device.load(Ordering::Relaxed)
    }

    fn order(&self, order: &Order) -> u64 {
        let mut orders = self.orders.lock().expect("the disk server runs");
        let line = serde_json::to_string(order).expect("plain data") + "\n";
        let mut answer = [0; 8];
        let answered = orders
            .write_all(line.as_bytes())
            .and_then(|()| orders.read_exact(&mut answer));
        answered.expect("the disk server runs");
        u64::from_ne_bytes(answer)
    }
}

impl Drop for VolatileDisks {
    fn drop(&mut self) {
        // If this fails, the server has ended already.
        let _ = self
            .orders
            .get_mut()
            .map(|orders| orders.shutdown(Shutdown::Both));
        let _ = self.server.wait();
    }
}

fn run(command: &mut Command) {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}
