//! The FUSE server that provides the devices. It is this test binary, started in the mode `disks`.
//!
//! The server is a separate process and never accesses its own disks, because a process that waits
//! for its own FUSE file cannot be killed. However the test ends, the server's standard input
//! closes, and the server unmounts everything. If the server is killed, the kernel fails all I/O on
//! its disks, and the current or the next test unmounts them.

use super::device::Device;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use troupe_harness::fuse::{self, Fuse, Operation};

/// A stall ends after this long without an order, so that a test that hangs does not hold up the
/// machine's `sync`.
const STALL_MAX: Duration = Duration::from_secs(15);

/// A line of JSON. The answer is a `u64`: the new device for `Create` and `Cut`, and otherwise the
/// count of flushes.
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    Create { bytes: u64 },
    Cut { device: u64, seed: u64 },
    Remove { device: u64 },
    Stall { devices: Vec<u64>, flushes: u64 },
    CountFlushes,
    SlowDownFlushes { time: Duration },
    DelayFlushes { device: u64, time: Duration },
    Resume,
    FailWrite { device: u64, text: String },
    IgnoreFlushes { device: u64 },
}

struct Server {
    fuse: Arc<Fuse>,
    /// By inode.
    devices: BTreeMap<u64, Device>,
    last_inode: u64,
    stall: Stall,
    flush_time: Duration,
    /// What the flushes of single devices take in addition.
    delays: BTreeMap<u64, Duration>,
}

#[derive(Default)]
struct Stall {
    devices: Vec<u64>,
    flushes: u64,
    flushes_allowed: u64,
    /// The request and the device of each flush that waits.
    waiting: Vec<(u64, u64)>,
}

pub(crate) fn run() {
    // With one thread left, requests would wait for ever.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("the disk server {panic}");
        std::process::exit(1);
    }));
    let files = PathBuf::from(crate::set("DEVICES").expect("the test names a folder"));
    let fuse = Arc::new(Fuse::mount(&files).expect("FUSE is available"));
    let server = Arc::new(Mutex::new(Server {
        fuse: Arc::clone(&fuse),
        devices: BTreeMap::new(),
        last_inode: fuse::ROOT,
        stall: Stall::default(),
        flush_time: Duration::ZERO,
        delays: BTreeMap::new(),
    }));
    let obey = |order| server.lock().expect("no panic").obey(order);
    let shared = Arc::clone(&server);
    std::thread::spawn(move || {
        fuse.serve(|id, inode, operation| {
            shared
                .lock()
                .expect("no panic")
                .handle(id, inode, operation)
        });
    });
    let socket = UnixStream::from(
        std::io::stdin()
            .as_fd()
            .try_clone_to_owned()
            .expect("a free descriptor"),
    );
    socket
        .set_read_timeout(Some(STALL_MAX))
        .expect("the input is a socket");
    for line in BufReader::new(&socket).lines() {
        match line {
            Ok(line) => {
                _ = (&socket)
                    .write_all(&obey(serde_json::from_str(&line).expect("an order")).to_ne_bytes());
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => _ = obey(Order::Resume),
            Err(_) => break,
        }
    }
    obey(Order::Resume);
    let root = files.parent().expect("the folder of the cluster");
    for mount_point in troupe_harness::network::mounts_below(root) {
        let _ = Command::new("umount")
            .arg("--lazy")
            .arg(&mount_point)
            .status();
        let _ = Command::new("rmdir").arg(&mount_point).status();
    }
}

impl Server {
    fn obey(&mut self, order: Order) -> u64 {
        match order {
            Order::Create { bytes } => return self.add(Device::new(bytes as usize)),
            Order::Cut { device, seed } => return self.add(self.devices[&device].after_cut(seed)),
            Order::Remove { device } => _ = self.devices.remove(&device),
            Order::Stall { devices, flushes } => {
                self.replace_stall(Stall {
                    devices,
                    flushes_allowed: flushes,
                    ..Stall::default()
                });
            }
            Order::CountFlushes => {}
            Order::SlowDownFlushes { time } => self.flush_time = time,
            Order::DelayFlushes { device, time } => _ = self.delays.insert(device, time),
            Order::Resume => self.replace_stall(Stall::default()),
            Order::FailWrite { device, text } => self.device(device).failing_text = Some(text),
            Order::IgnoreFlushes { device } => self.device(device).ignores_flushes = true,
        }
        self.stall.flushes
    }

    fn handle(&mut self, id: u64, inode: u64, operation: Operation<'_>) {
        let Some(device) = self.devices.get_mut(&inode) else {
            return self.fuse.reply(id, Err(Errno::NOENT));
        };
        let result = match operation {
            Operation::Lookup => Ok(fuse::entry(inode, device.bytes())),
            Operation::Attributes => Ok(fuse::attributes(inode, device.bytes())),
            Operation::Read { offset, length } => Ok(device.read(offset, length)),
            Operation::Write { offset, data } => device
                .write(offset, data)
                .map(|()| fuse::written(data.len())),
            Operation::Sync => {
                if self.stall.devices.contains(&inode) {
                    self.stall.flushes += 1;
                    if self.stall.flushes > self.stall.flushes_allowed {
                        return self.stall.waiting.push((id, inode));
                    }
                }
                device.flush();
                let time = self.flush_time + self.delays.get(&inode).copied().unwrap_or_default();
                if !time.is_zero() {
                    return self.confirm_flush_later(id, time);
                }
                Ok(Vec::new())
            }
        };
        self.fuse
            .reply(id, result.as_deref().map_err(|error| *error));
    }

    /// The other disks are served meanwhile.
    fn confirm_flush_later(&self, id: u64, time: Duration) {
        let fuse = Arc::clone(&self.fuse);
        std::thread::spawn(move || {
            std::thread::sleep(time);
            fuse.reply(id, Ok(&[]));
        });
    }

    fn replace_stall(&mut self, stall: Stall) {
        for (id, inode) in std::mem::replace(&mut self.stall, stall).waiting {
            self.handle(id, inode, Operation::Sync);
        }
    }

    fn add(&mut self, device: Device) -> u64 {
        self.last_inode += 1;
        self.devices.insert(self.last_inode, device);
        self.last_inode
    }

    fn device(&mut self, inode: u64) -> &mut Device {
        self.devices.get_mut(&inode).expect("a device that exists")
    }
}
