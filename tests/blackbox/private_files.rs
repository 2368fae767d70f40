//! A node's files are private to its user, whatever the umask.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use troupe_harness::{Config, Home, Node, PROVISIONED, binary, run, unconfigured};

/// Every file and folder below `dir`, itself included, with its permission bits.
fn modes(dir: &Path) -> Vec<(PathBuf, u32)> {
    let mut found = vec![(dir.to_owned(), mode(dir))];
    for entry in fs::read_dir(dir).unwrap().flatten() {
        if entry.path().is_dir() {
            found.extend(modes(&entry.path()));
        } else {
            found.push((entry.path(), mode(&entry.path())));
        }
    }
    found
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

#[test]
fn files_are_0600_and_folders_0700_under_an_open_umask() {
    let node = Node::dev_under(Home::new(), "umask 000");
    node.client().put("pk", "sk", None, "x").expect(204);
    let modes = modes(&node.home.path().join("node"));
    assert!(modes.len() > 5, "{modes:?}");
    for (path, mode) in modes {
        let expected = if path.is_dir() { 0o700 } else { 0o600 };
        assert_eq!(mode, expected, "{}: {mode:04o}", path.display());
    }
}

#[test]
#[ignore = "needs root"]
fn only_the_owner_of_a_folder_opens_it() {
    const OWNER: u32 = 23456;
    assert!(
        rustix::process::geteuid().is_root(),
        "only root can give a folder to another user"
    );
    let config = Config::new(1);
    let home = Node::server(Home::new(), &config, PROVISIONED).stop();
    let file = config.write(home.path());
    let dir = home.path().join("meta");
    // The folder of the build may be private. A file that this process wrote could be busy while
    // another test forks.
    let copy = home.path().join("troupe");
    assert!(
        Command::new("install")
            .arg(binary())
            .arg(&copy)
            .status()
            .unwrap()
            .success()
    );
    modes(&dir)
        .iter()
        .for_each(|(path, _)| lchown(path, Some(OWNER), Some(OWNER)).unwrap());
    fs::set_permissions(home.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    let new_cluster_as = |user| {
        let mut command = unconfigured(&copy);
        command
            .uid(user)
            .gid(user)
            .arg("-c")
            .arg(&file)
            .args(["meta", "new-cluster", "--yes"]);
        run(command)
    };

    let unauthenticated_client = new_cluster_as(OWNER + 1).printed();
    assert!(
        unauthenticated_client.contains(&format!("`chown -R {} {}`", OWNER + 1, dir.display())),
        "{unauthenticated_client}"
    );

    let root = new_cluster_as(0);
    assert!(root.is_success(), "{root:?}");
    assert!(
        modes(&dir)
            .iter()
            .all(|(path, _)| path.metadata().unwrap().uid() == OWNER)
    );

    let victim = home.write("victim", "of root");
    let lock = dir.join("store/db/in-use");
    fs::remove_file(&lock).unwrap();
    symlink(&victim, &lock).unwrap();
    assert!(!new_cluster_as(0).is_success());
    assert_eq!(fs::read_to_string(victim).unwrap(), "of root");
}
