//! Tests that the access keys, commands and files of a Garage 2.3 user work with Troupe.

use serde_json::json;
use std::process::Command;
use troupe_harness::admin::{READ, WRITE};
use troupe_harness::{Config, Credentials, Home, Node, PROVISIONED, wait_for_text};

/// It begins like an option, and has what shells and signatures treat specially.
const SECRET: &str = r#"-n'a"$b`c\:/+=,;#&"#;

fn import(node: &Node, id: &str) -> Credentials {
    node.cli
        .run(&["key", "import", id, SECRET, "-n", "imported", "--yes"]);
    Credentials {
        key_id: id.to_owned(),
        secret: SECRET.to_owned(),
        ..node.credentials.clone()
    }
}

#[test]
fn imported_keys_of_any_form_sign_and_delegate_after_a_restart() {
    let node = Node::dev();
    let admin = node.admin();
    let bucket = admin.bucket_id(&node.bucket);
    let keys = ["My_app.1", "my_app.1", &"x".repeat(128)].map(|id| import(&node, id));
    for key in &keys {
        admin.allow(&bucket, key, &[READ, WRITE]);
        admin.add_local_alias(&bucket, key, "mine");
    }
    let node = Node::dev_in(node.stop(), &[]);
    let policy = json!({ "expires": 4_000_000_000_u64, "bucket": bucket, "prefix": "p", "read": true, "write": false });
    for key in &keys {
        let client = node.client().with_key(key).in_bucket("mine");
        client.put("p", "s", None, "x").expect(204);
        client
            .exchange(&key.presign(client.put_request("p", "s", None, "x")))
            .expect(204);
        client.delegated(&policy).get("p", "s").expect(200);
    }
    for (id, secret) in [
        ("7-chars", SECRET),
        ("long-enough", "only-15-letters"),
        ("long-enough", "a secret with spaces"),
    ] {
        let key = json!({ "accessKeyId": id, "secretAccessKey": secret });
        node.admin().post("/v2/ImportKey", &[], &key).expect(400);
    }
}

#[test]
fn deleting_a_key_twice_spares_the_key_whose_id_begins_with_its_id() {
    let node = Node::dev();
    import(&node, "app-key-1");
    import(&node, "app-key-10");
    node.cli.run(&["key", "delete", "app-key-1", "--yes"]);
    node.cli.fail(&["key", "delete", "app-key-1", "--yes"]);
    node.cli.run(&["key", "info", "app-key-10"]);
}

#[test]
fn a_denial_names_an_imported_key_but_not_a_secret_in_the_place_of_an_id() {
    let node = Node::dev();
    let secret = &node.credentials.secret;
    let swapped = Credentials {
        key_id: secret.clone(),
        ..node.credentials.clone()
    };
    for key in [swapped, import(&node, "mail-server-reader")] {
        node.client().with_key(&key).get("p", "s").expect(403);
    }
    wait_for_text("key=mail-server-reader ", || node.log());
    let recent = node
        .admin()
        .get("/troupe/v1/ListRecentRequests", &[])
        .expect(200);
    assert!(!node.log().contains(&secret[..10]) && !recent.text().contains(&secret[..10]));
    assert!(node.admin().metrics().contains(r#"key="mail-serv""#));
}

#[test]
fn the_default_access_key_of_the_quick_start_is_created_and_required() {
    let home = Home::new();
    let config = Config::new(1);
    let id = format!("GK{}", "5".repeat(32));
    let refused = home
        .configure(&config)
        .fail(&["server", "--default-access-key"]);
    assert!(
        refused.code == 2 && refused.err.contains("GARAGE_DEFAULT_SECRET_KEY"),
        "{}",
        refused.err
    );
    let variables = [("ACCESS_KEY", id.as_str()), ("SECRET_KEY", SECRET)]
        .map(|(name, value)| (format!("GARAGE_DEFAULT_{name}"), value.to_owned()));
    let mut node = Node::server_unawaited(
        home,
        &config,
        &["--single-node", "--default-access-key"],
        &variables,
    );
    let cli = node.cli.clone();
    node.process()
        .wait_for(|| cli.try_run(&["healthcheck"]).is_success());
    assert!(
        cli.run(&["key", "info", &id[..10], "--show-secret"])
            .contains(SECRET)
    );
}

#[test]
fn a_key_and_the_public_endpoints_reach_a_shell_and_the_admin_api() {
    let node = Node::dev_in(
        Home::new(),
        &[
            ("TROUPE_K2V_API__PUBLIC_ENDPOINT", "https://k2v.example"),
            ("TROUPE_ADMIN__PUBLIC_ENDPOINT", "https://admin.example/"),
            ("TROUPE_S3_API__PUBLIC_ENDPOINT", "https://s3.example"),
            ("TROUPE_S3_API__PUBLIC_ENDPOINT_PATH_STYLE", "true"),
        ],
    );
    import(&node, "app-key-1");
    assert_eq!(
        node.cli.run(&["key", "info", "imported", "--key-id"]),
        "app-key-1\n"
    );
    assert_eq!(
        node.cli
            .run(&["key", "info", "imported", "--secret-key"])
            .trim_end(),
        SECRET
    );

    let link = node.cli.run(&["console", "-q"]);
    assert!(link.starts_with("https://admin.example/console/"), "{link}");

    let lines = node.cli.run(&["key", "export-env", "imported"]);
    assert!(
        lines.starts_with("AWS_ACCESS_KEY_ID=app-key-1\n")
            && lines.contains("=https://k2v.example\n")
    );
    let names = "$AWS_SECRET_ACCESS_KEY $AWS_DEFAULT_REGION $AWS_REGION $AWS_ENDPOINT_URL $K2V_ENDPOINT$K2V_URL";
    let shell = Command::new("sh")
        .args([
            "-c",
            &format!("K2V_URL=stale\n{lines}printf %s \"{names}\""),
        ])
        .output()
        .unwrap();
    assert_eq!(
        shell.stdout,
        format!("{SECRET} garage garage https://s3.example https://k2v.example").as_bytes()
    );

    let nodes = node.admin().get("/v2/GetNodeInfo", &[]).expect(200).json();
    let expected = json!({
        "region": "garage", "k2vEndpoint": "https://k2v.example", "s3Endpoint": "https://s3.example", "s3UsePathStyle": true,
    });
    assert_eq!(
        nodes["success"][node.cli.node_id()]["connectionParameters"],
        expected
    );
}

#[test]
fn health_fails_while_the_cluster_is_unavailable() {
    let config = Config::new(1);
    let mut node = Node::server_unawaited(Home::new(), &config, &[], &[]);
    let cli = node.cli.clone();
    node.process()
        .wait_for(|| cli.try_run(&["status"]).is_success());
    let failed = cli.fail(&["health"]);
    assert!(failed.code == 1 && String::from_utf8_lossy(&failed.out).contains("unavailable"));
    let node = Node::server(node.stop(), &config, PROVISIONED);
    assert!(node.cli.run(&["health"]).contains("healthy"));
    assert_eq!(node.cli.run(&["health", "-q"]), "");
}

#[test]
fn a_node_that_starts_empty_beside_garages_database_names_the_import() {
    let home = Home::new();
    let config = Config::new(1);
    std::fs::create_dir_all(home.path().join("meta/db.lmdb")).unwrap();
    let node = Node::server(home, &config, PROVISIONED);
    wait_for_text("`troupe garage import`", || node.log());
    let home = node.stop();
    home.write("stderr.log", "");
    assert!(
        !Node::server(home, &config, PROVISIONED)
            .log()
            .contains("db.lmdb")
    );
}

#[test]
fn cargo_takes_the_features_that_garages_guide_builds_with() {
    // Resolving the features would need crates that the tests do not download.
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .args(["metadata", "--format-version=1", "--no-deps", "--frozen"])
        .current_dir(env!("CARGO_MANIFEST_DIR"));
    let workspace = troupe_harness::run(cargo).json();

    let built = workspace["workspace_default_members"].as_array().unwrap();
    let packages = workspace["packages"].as_array().unwrap();
    for feature in ["k2v", "cli"] {
        let is_offered = packages
            .iter()
            .filter(|package| built.contains(&package["id"]))
            .any(|package| package["features"].get(feature).is_some());
        assert!(is_offered, "`cargo build --features {feature}` fails");
    }
}
