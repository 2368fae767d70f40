//! A folder as a tar archive whose length is known before it is read.
//!
//! All files are opened at once, so the folder can be removed while the archive is read.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Cursor, Read};
use std::path::Path;
use tar::Header;
use tokio::sync::OwnedSemaphorePermit;
use troupe_admin::SnapshotArchive;

/// The length of a header. Files are padded to a multiple of it, and two empty blocks end the archive.
const BLOCK_BYTES: u64 = 512;

/// Opens all files below `folder`. The archive holds `permit` until it is dropped.
pub(super) fn open(folder: &Path, permit: OwnedSemaphorePermit) -> io::Result<SnapshotArchive> {
    let mut archive = Archive { parts: VecDeque::new(), bytes: 0, _permit: permit };
    archive.push_folder(folder, Path::new(""))?;
    archive.push(io::repeat(0), 2 * BLOCK_BYTES);
    Ok(SnapshotArchive { bytes: archive.bytes, content: Box::new(archive) })
}

struct Archive {
    parts: VecDeque<Box<dyn Read + Send>>,
    bytes: u64,
    _permit: OwnedSemaphorePermit,
}

impl Archive {
    fn push_folder(&mut self, folder: &Path, name: &Path) -> io::Result<()> {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let (metadata, name) = (entry.metadata()?, name.join(entry.file_name()));
            let mut header = Header::new_gnu();
            header.set_metadata(&metadata);
            header.set_path(&name)?;
            header.set_cksum();
            self.push(Cursor::new(*header.as_bytes()), BLOCK_BYTES);
            if metadata.is_dir() {
                self.push_folder(&entry.path(), &name)?;
            } else {
                let bytes = metadata.len();
                self.push(File::open(entry.path())?, bytes);
                self.push(io::repeat(0), bytes.next_multiple_of(BLOCK_BYTES) - bytes);
            }
        }
        Ok(())
    }

    fn push(&mut self, part: impl Read + Send + 'static, bytes: u64) {
        self.parts.push_back(Box::new(part.take(bytes)));
        self.bytes += bytes;
    }
}

impl Read for Archive {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(part) = self.parts.front_mut() {
            match part.read(buffer)? {
                0 if !buffer.is_empty() => drop(self.parts.pop_front()),
                bytes => return Ok(bytes),
            }
        }
        Ok(0)
    }
}
