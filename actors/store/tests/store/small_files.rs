//! Tests of how the small files next to the store are updated.

use std::fs;
use std::os::unix::fs::MetadataExt;
use troupe_base::whole_file::WholeFile;

#[test]
fn only_a_change_that_no_power_cut_can_tear_is_made_in_place() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("file");
    let file = WholeFile::new(folder.path(), "file");
    let mut bytes = vec![0; 1000];
    file.save(bytes.clone()).unwrap();
    let mut is_in_place = |change: fn(&mut Vec<u8>)| {
        let before = fs::metadata(&path).map(|file| file.ino()).ok();
        change(&mut bytes);
        file.save(bytes.clone()).unwrap();
        assert_eq!(fs::read(&path).unwrap(), bytes);
        before == Some(fs::metadata(&path).unwrap().ino())
    };
    assert!(is_in_place(|bytes| bytes[..512].fill(1)));
    assert!(is_in_place(|bytes| bytes[512..].fill(2)));
    assert!(!is_in_place(|bytes| bytes[511..513].fill(3)));
    assert!(!is_in_place(|bytes| bytes.push(4)));
    fs::remove_file(&path).unwrap();
    assert!(!is_in_place(|bytes| bytes[0] = 5));
}
