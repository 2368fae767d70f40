//! Tests that a node whose store is partly or wholly missing refuses to start, and tells the
//! operator what to do.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use troupe_harness::{Cli, Config, Home, Node, PROVISIONED};

/// Starts a node that must fail, and returns the last line of its log.
fn refusal(home: &Home) -> String {
    let mut process = Node::dev_process(home);
    assert_eq!(process.wait().code(), Some(1), "{}", process.log());
    process.log().lines().last().unwrap().to_owned()
}

#[test]
fn a_store_that_is_gone_is_neither_made_anew_nor_mapped() {
    let node = Node::dev();
    node.client().put("pk", "sk", None, "value").expect(204);
    let home = node.stop();
    let store = home.path().join("node/store");
    let aside = home.path().join("aside");
    let data = store.join("db/data.mdb");
    let image = fs::read(&data).unwrap();

    for bytes in [8192, 0] {
        File::options()
            .write(true)
            .open(&data)
            .unwrap()
            .set_len(bytes)
            .unwrap();
        let said = refusal(&home);
        assert!(
            said.contains("store/db: ") && said.contains("restore a snapshot"),
            "{said}"
        );
        assert_eq!(fs::metadata(&data).unwrap().len(), bytes);
    }
    fs::remove_file(&data).unwrap();
    assert!(refusal(&home).contains("`data.mdb` is missing"));
    assert!(!data.exists());
    fs::write(&data, &image).unwrap();

    fs::rename(&store, &aside).unwrap();
    let said = refusal(&home);
    assert!(said.contains("the folder is missing"), "{said}");
    assert!(
        said.ends_with(&format!(
            "move everything out of {}",
            home.path().join("node").display()
        )),
        "{said}"
    );
    fs::remove_dir_all(&store).unwrap();
    fs::rename(&aside, &store).unwrap();

    let node = Node::dev_in(home, &[]);
    assert!(node.client().read("pk", "sk").holds(&[Some("value")]));
}

/// Regression: after root had copied the store, the node called it missing, and offered to give it up.
#[test]
fn a_store_that_the_node_may_not_read_is_neither_lost_nor_damaged() {
    let node = Node::dev();
    node.client().put("pk", "sk", None, "value").expect(204);
    let snapshot = node.cli.run(&["meta", "snapshot", "-q"]);
    let home = node.stop();
    let store = home.path().join("node/store");
    let check_denied = |name: &str| {
        let path = store.join(name);
        let before = path.metadata().unwrap().permissions();
        fs::set_permissions(&path, Permissions::from_mode(0o000)).unwrap();
        let said = refusal(&home);
        fs::set_permissions(&path, before).unwrap();
        assert!(said.ends_with("with `chown -R`"), "{name}: {said}");
    };

    for name in ["", "db", "db/data.mdb", "db/in-use"] {
        check_denied(name);
    }

    fs::remove_dir_all(&store).unwrap();
    fs::rename(format!("{}/store", snapshot.trim()), &store).unwrap();
    for name in ["SHA256SUMS", "db/data.mdb"] {
        check_denied(name);
    }

    let node = Node::dev_in(home, &[]);
    assert!(node.client().read("pk", "sk").holds(&[Some("value")]));
}

#[test]
fn a_node_creates_its_folder_but_no_parent() {
    let home = Home::new();
    let file = home.configure(&Config::new(1)).file;
    let text = fs::read_to_string(&file)
        .unwrap()
        .replace("/meta", "/disk/meta");
    let cli = Cli::new(home.write("troupe.toml", &text));
    for command in [
        &["node", "id"],
        &["node", "init"],
        &["server", "--single-node"],
    ] {
        assert!(
            cli.fail(command)
                .err
                .contains("parent directory is missing")
        );
    }
    fs::create_dir(home.path().join("disk")).unwrap();
    cli.node_id();
}

/// Regression: the node began a new cluster in the empty mount point, and acknowledged writes.
#[test]
fn a_node_that_is_created_by_hand_does_not_start_without_its_disk() {
    let home = Home::new();
    let config =
        Config::new(1).ending_with("[troupe]\ncreate_if_missing = false\nbootstrap_expect = 1");
    let cli = home.configure(&config);
    let id = cli.run(&["node", "init", "-q"]);
    let home = Node::server(home, &config, &[]).stop();
    let mount_point = home.path().join("meta");
    let disk = home.path().join("disk");
    fs::rename(&mount_point, &disk).unwrap();
    fs::create_dir(&mount_point).unwrap();
    for command in [
        &["node", "id"][..],
        &["server"],
        &["server", "--single-node"],
    ] {
        assert!(cli.fail(command).err.contains("mount its disk"));
    }
    // This fails unless the mount point is still empty.
    fs::rename(&disk, &mount_point).unwrap();
    assert_eq!(cli.run(&["node", "init", "-q"]), id);
}

#[test]
fn a_node_with_a_marker_is_created_once_and_then_does_not_start_without_its_disk() {
    let home = Home::new();
    let marker = home.path().join("created");
    let setting = format!("[troupe]\ncreated_marker = \"{}\"", marker.display());
    let config = Config::new(1).ending_with(&setting);
    let cli = home.configure(&config);
    let home = Node::server(home, &config, PROVISIONED).stop();
    let id = cli.run(&["node", "id", "-q"]);

    let mount_point = home.path().join("meta");
    let disk = home.path().join("disk");
    fs::rename(&mount_point, &disk).unwrap();
    fs::create_dir(&mount_point).unwrap();
    let said = cli.fail(&["server", "--single-node"]).err;
    assert!(said.contains("mount its disk"), "{said}");
    fs::rename(&disk, &mount_point).unwrap();
    assert_eq!(cli.run(&["node", "id", "-q"]), id);

    // The operator has found that the data is really lost.
    fs::remove_dir_all(&mount_point).unwrap();
    assert_ne!(cli.run(&["node", "init", "-q"]), id);
    Node::server(home, &config, PROVISIONED).stop();
}
