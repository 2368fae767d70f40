//! A disk on which every read takes the same time, however many are in flight.
//!
//! It is ext4 on a loop device with direct I/O, whose file this process serves through FUSE. The
//! messages are those of `linux/fuse.h`, version 7.31.

use crate::cleanup::Cleanup;
use crate::files;
use std::fs::File;
use std::io::{ErrorKind, IoSlice, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Room beside the copied files, for the file system's own blocks and for what the server writes.
const SPARE_BYTES: u64 = 4 << 30;
/// The longest read or write, and more requests in flight than a loop device makes.
const TRANSFER_BYTES_MAX: u32 = 1 << 20;
const IN_FLIGHT_MAX: u16 = 1024;

const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const INIT: u32 = 26;
/// FORGET, INTERRUPT and BATCH_FORGET.
const UNANSWERED: [u32; 3] = [2, 36, 42];
/// ASYNC_READ, BIG_WRITES, ASYNC_DIO and MAX_PAGES. ASYNC_DIO lets the loop device's reads overlap.
const INIT_FLAGS: u32 = 1 | 1 << 5 | 1 << 15 | 1 << 22;
const REQUEST_HEAD_BYTES: usize = 40;
const TRANSFER_HEAD_BYTES: usize = 40;

/// The fields are dropped in this order.
pub(crate) struct SlowDisk {
    _file_system: Cleanup,
    _device_file: Cleanup,
    _folder: TempDir,
    device: Arc<Device>,
}

struct Device {
    fuse: File,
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
        let open = |path: &Path| File::options().read(true).write(true).open(path);
        let fuse = open(Path::new("/dev/fuse")).map_err(|error| format!("/dev/fuse: {error}"))?;
        let own = tempfile::tempdir().expect("a temporary folder");
        let image_path = own.path().join("image");
        let device_path = own.path().join("device");
        let image = File::create_new(&image_path).expect("the folder is writable");
        image
            .set_len(files::data_bytes(folder) as u64 * 9 / 8 + SPARE_BYTES)
            .expect("a sparse file");
        File::create_new(&device_path).expect("the folder is writable");

        let options = "fd=0,rootmode=100000,user_id=0,group_id=0";
        let input = Stdio::from(fuse.try_clone().expect("a file descriptor"));
        run(Command::new("mount")
            .args(["-i", "-t", "fuse", "-o", options, "slow"])
            .arg(&device_path)
            .stdin(input))?;
        let device_file = Cleanup::of(r#"umount --no-canonicalize --lazy "$1""#, &device_path);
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
            _device_file: device_file,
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
            let mut request = vec![0; 2 * TRANSFER_BYTES_MAX as usize];
            loop {
                match (&taking.fuse).read(&mut request) {
                    Ok(bytes) => taking.take(&request[..bytes], &reads),
                    Err(error)
                        if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::NotFound) => {
                    }
                    Err(_) => return,
                }
            }
        });
        std::thread::spawn(move || waiting.iter().for_each(|read| answering.finish(&read)));
    }

    fn take(&self, request: &[u8], reads: &mpsc::Sender<DelayedRead>) {
        let code = u32::from_ne_bytes(field(request, 4));
        let id = u64::from_ne_bytes(field(request, 8));
        let body = &request[REQUEST_HEAD_BYTES..];
        let transfer = || {
            (
                u64::from_ne_bytes(field(body, 8)),
                u32::from_ne_bytes(field(body, 16)),
            )
        };
        match code {
            INIT => {
                let pages = (TRANSFER_BYTES_MAX / 4096) as u16;
                let version = [7, 31, 0, INIT_FLAGS].map(u32::to_ne_bytes).concat();
                let in_flight = [IN_FLIGHT_MAX; 2].map(u16::to_ne_bytes).concat();
                let longest = [TRANSFER_BYTES_MAX, 1].map(u32::to_ne_bytes).concat();
                self.answer(
                    id,
                    0,
                    &[
                        &version[..],
                        &in_flight,
                        &longest,
                        &pages.to_ne_bytes(),
                        &[0; 34],
                    ]
                    .concat(),
                );
            }
            GETATTR => {
                let bytes = self.image.metadata().expect("the image exists").len();
                // How long the answer is valid, then the inode, its size, blocks and times; then
                // its mode and links.
                let wide = [3600, 0, 1, bytes, bytes / 512, 0, 0, 0]
                    .map(u64::to_ne_bytes)
                    .concat();
                let narrow = [0, 0, 0, 0o100_600, 1, 0, 0, 0, 4096, 0]
                    .map(u32::to_ne_bytes)
                    .concat();
                self.answer(id, 0, &[wide, narrow].concat());
            }
            OPEN => self.answer(id, 0, &[0; 16]),
            READ => {
                let (offset, bytes) = transfer();
                let read = DelayedRead {
                    id,
                    offset,
                    bytes: bytes as usize,
                    arrived: Instant::now(),
                };
                reads.send(read).expect("the other thread runs");
            }
            WRITE => {
                let (offset, bytes) = transfer();
                self.image
                    .write_all_at(&body[TRANSFER_HEAD_BYTES..], offset)
                    .expect("the image is writable");
                self.answer(id, 0, &[bytes, 0].map(u32::to_ne_bytes).concat());
            }
            _ if UNANSWERED.contains(&code) => {}
            // The kernel then does without the call. That includes syncs.
            _ => self.answer(id, rustix::io::Errno::NOSYS.raw_os_error(), &[]),
        }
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
        self.answer(read.id, 0, &data);
    }

    fn answer(&self, id: u64, error: i32, data: &[u8]) {
        let length = 16 + data.len() as u32;
        let head = [
            &length.to_ne_bytes()[..],
            &(-error).to_ne_bytes(),
            &id.to_ne_bytes(),
        ]
        .concat();
        // The kernel may have given the request up.
        _ = (&self.fuse).write_vectored(&[IoSlice::new(&head), IoSlice::new(data)]);
    }
}

fn field<const BYTES: usize>(message: &[u8], at: usize) -> [u8; BYTES] {
    *message[at..]
        .first_chunk()
        .expect("the kernel sends whole messages")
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
