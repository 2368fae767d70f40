//! The checksums of an on-disk snapshot, in the format of `sha256sum`. When a node first starts
//! from the snapshot, it verifies the checksums and removes them.
//!
//! The directory `store` has its own checksum file, because it is often restored alone.

use sha2::{Digest, Sha256};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use troupe_base::whole_file;

const FILE: &str = "SHA256SUMS";
const STORE: &str = "store";

/// Computes the checksums of all files of the snapshot in the directory `home`, and writes them to
/// `SHA256SUMS` and `store/SHA256SUMS`.
pub fn write(home: &Path) -> io::Result<()> {
    for folder in [home.to_owned(), home.join(STORE)] {
        let mut lines = String::new();
        let mut unvisited = vec![PathBuf::new()];
        while let Some(name) = unvisited.pop() {
            let path = folder.join(&name);
            if !path.metadata()?.is_dir() {
                lines += &format!("{}  {}\n", checksum(&path)?, name.display());
            } else if name != Path::new(STORE) {
                for entry in fs::read_dir(path)? {
                    unvisited.push(name.join(entry?.file_name()));
                }
            }
        }
        whole_file::write(&folder.join(FILE), lines.as_bytes())?;
        whole_file::sync_dir(&folder)?;
    }
    Ok(())
}

/// Verifies the files in `home` against the checksum files of a restored snapshot, and then deletes
/// the checksum files. Does nothing if there are none. Must be called before the store is opened.
///
/// # Errors
/// Returns the path of the checksum file and the error. Only the kind `InvalidData` means that the
/// snapshot is damaged.
pub fn check_and_remove(home: &Path) -> Result<(), (PathBuf, io::Error)> {
    let mut folders = Vec::new();
    for folder in [home.to_owned(), home.join(STORE)] {
        let file = folder.join(FILE);
        if fs::exists(&file).map_err(|error| (file, error))? {
            folders.push(folder);
        }
    }

    let remove = |folder: &Path| {
        fs::remove_file(folder.join(FILE)).and_then(|()| whole_file::sync_dir(folder))
    };
    for step in [check, remove] {
        folders
            .iter()
            .try_for_each(|folder| step(folder).map_err(|error| (folder.join(FILE), error)))?;
    }
    Ok(())
}

fn check(folder: &Path) -> io::Result<()> {
    log::info!("checking the snapshot in {}", folder.display());
    let damaged = |fault: String| io::Error::new(io::ErrorKind::InvalidData, fault);
    for line in whole_file::read_text(&folder.join(FILE))?
        .trim_end_matches('\n')
        .split('\n')
    {
        let (expected, name) = line
            .split_once("  ")
            .ok_or_else(|| damaged("a line does not have the form `CHECKSUM  FILE`".to_owned()))?;
        match checksum(&folder.join(name)) {
            Ok(found) if found == expected => {}
            Ok(_) => return Err(damaged(format!("{name} has changed"))),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            Err(error) => return Err(damaged(format!("{name}: {error}"))),
        }
    }
    Ok(())
}

fn checksum(path: &Path) -> io::Result<String> {
    let mut file = BufReader::with_capacity(1 << 20, File::open(path)?);
    let mut hasher = Sha256::new();
    while let bytes @ [_, ..] = file.fill_buf()? {
        hasher.update(bytes);
        let length = bytes.len();
        file.consume(length);
    }
    Ok(hex::encode(hasher.finalize()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_is_refused_and_an_intact_snapshot_is_checked_once() {
        let home = tempfile::tempdir().unwrap();
        let files = [
            "node_key",
            "store/committer/data.mdb",
            FILE,
            "store/SHA256SUMS",
        ]
        .map(|name| home.path().join(name));
        fs::create_dir_all(files[1].parent().unwrap()).unwrap();
        files[..2]
            .iter()
            .for_each(|file| fs::write(file, "content").unwrap());
        write(home.path()).unwrap();
        for file in &files {
            let intact = fs::read(file).unwrap();
            for bit in 0..intact.len() * 8 {
                let mut flipped = intact.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                fs::write(file, flipped).unwrap();
                assert!(
                    check_and_remove(home.path()).is_err(),
                    "bit {bit} of {}",
                    file.display()
                );
            }
            fs::write(file, intact).unwrap();
        }
        check_and_remove(home.path()).unwrap();
        fs::write(&files[1], "the node has written").unwrap();
        check_and_remove(home.path()).unwrap();
    }
}
