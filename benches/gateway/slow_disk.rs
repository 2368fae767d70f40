//! A disk on which every read takes the same time, however many are in flight.
//!
//! It is ext4 on a loop device with direct I/O, whose file this process serves through FUSE.

use crate::cleanup::Cleanup;
use crate::files;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use troupe_harness::fuse::{self, Fuse, Operation};

/// Room beside the copied files, for the file system's own blocks and for what the server writes.
const SPARE_BYTES: u64 = 4 << 30;
/// The inode of the only file, which is also its name.
const INODE: u64 = fuse::ROOT + 1;

/// The fields are dropped in this order.
pub(crate) struct SlowDisk {
    _file_system: Cleanup,
    _device_folder: Cleanup,
    _folder: TempDir,
    device: Arc<Device>,
}

struct Device {
    fuse: Fuse,
    image: File,
    delay_micros: AtomicU64,
    /// The time from the arrival to the answer, summed over all reads.
    reading_micros: AtomicU64,
}

struct DelayedRead {
    id: u64,
    offset: u64,
    bytes: usize,
    arrived: Instant,
}

impl SlowDisk {
    /// Mounts a copy of `folder` over it. Reads are not delayed yet. The error says why this
    /// machine cannot.
    pub(crate) fn over(folder: &Path) -> Result<SlowDisk, String> {
        let own = tempfile::tempdir().expect("a temporary folder");
        let image_path = own.path().join("image");
        let devices = own.path().join("devices");
        let image = File::create_new(&image_path).expect("the folder is writable");
        image
            .set_len(files::data_bytes(folder) as u64 * 9 / 8 + SPARE_BYTES)
            .expect("a sparse file");
        std::fs::create_dir(&devices).expect("the folder is writable");

        let fuse = Fuse::mount(&devices).map_err(|error| format!("FUSE: {error}"))?;
        let device_folder = Cleanup::of(r#"umount --no-canonicalize --lazy "$1""#, &devices);
        let (delay_micros, reading_micros) = Default::default();
        let device = Arc::new(Device {
            fuse,
            image,
            delay_micros,
            reading_micros,
        });
        Device::serve(&device);

        run(Command::new("mkfs.ext4")
            .args(["-q", "-b", "4096", "-d"])
            .arg(folder)
            .arg(&image_path))?;
        let device_path = devices.join(INODE.to_string());
        let attach = ["--find", "--show", "--direct-io=on", "--sector-size=4096"];
        let loop_device = run(Command::new("losetup").args(attach).arg(&device_path))?;
        // A device that is in use is detached when its file system is unmounted.
        let _detachment = Cleanup::of(r#"losetup --detach "$1""#, Path::new(&loop_device));
        run(Command::new("mount")
            .args(["-o", "noinit_itable", &loop_device])
            .arg(folder))?;
        let file_system = Cleanup::of(r#"umount "$1""#, folder);
        Ok(SlowDisk {
            _file_system: file_system,
            _device_folder: device_folder,
            _folder: own,
            device,
        })
    }

    /// Delays each read by `delay` while `during` runs. Also returns the mean number of reads in
    /// flight.
    pub(crate) fn delayed<T>(&self, delay: Duration, during: impl FnOnce() -> T) -> (T, f64) {
        self.device
            .delay_micros
            .store(delay.as_micros() as u64, Relaxed);
        self.device.reading_micros.store(0, Relaxed);
        let begun = Instant::now();
        let result = during();
        self.device.delay_micros.store(0, Relaxed);
        (
            result,
            self.device.reading_micros.load(Relaxed) as f64 / begun.elapsed().as_micros() as f64,
        )
    }
}

impl Device {
    /// Starts one thread that takes requests, and one that answers reads when they are due. Both
    /// end with the mount.
    fn serve(device: &Arc<Device>) {
        let (reads, waiting) = mpsc::channel();
        let taking = Arc::clone(device);
        let answering = Arc::clone(device);
        std::thread::spawn(move || {
            taking
                .fuse
                .serve(|id, _, operation| taking.take(id, operation, &reads));
        });
        std::thread::spawn(move || waiting.iter().for_each(|read| answering.finish(&read)));
    }

    fn take(&self, id: u64, operation: Operation<'_>, reads: &mpsc::Sender<DelayedRead>) {
        let image_bytes = || self.image.metadata().expect("the image exists").len() as usize;
        let answer = match operation {
            Operation::Lookup => fuse::entry(INODE, image_bytes()),
            Operation::Attributes => fuse::attributes(INODE, image_bytes()),
            Operation::Read { offset, length } => {
                let read = DelayedRead {
                    id,
                    offset: offset as u64,
                    bytes: length,
                    arrived: Instant::now(),
                };
                return reads.send(read).expect("the other thread runs");
            }
            Operation::Write { offset, data } => {
                self.image
                    .write_all_at(data, offset as u64)
                    .expect("the image is writable");
                fuse::written(data.len())
            }
            // Nothing here has to outlast a power cut.
            Operation::Sync => Vec::new(),
        };
        self.fuse.reply(id, Ok(&answer));
    }

    fn finish(&self, read: &DelayedRead) {
        let mut data = vec![0; read.bytes];
        self.image
            .read_exact_at(&mut data, read.offset)
            .expect("the read is within the image");
        let delay = Duration::from_micros(self.delay_micros.load(Relaxed));
        std::thread::sleep(delay.saturating_sub(read.arrived.elapsed()));
        self.reading_micros
            .fetch_add(read.arrived.elapsed().as_micros() as u64, Relaxed);
        self.fuse.reply(read.id, Ok(&data));
    }
}

/// What a command prints, or the first line of its error.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command
        .output()
        .map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    Err(String::from_utf8_lossy(&output.stderr)
        .lines()
        .next()
        .unwrap_or("a command failed")
        .to_owned())
}
