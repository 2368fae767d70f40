//! Operator tasks other than buckets and keys: finding a node, admin tokens, CORS rules, and usage
//! errors.

use serde_json::{Value, json};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use troupe_harness::{Cli, Client, Config, Connection, Home, Node, Ran, Request, free_address};

const ADMIN_TOKEN: &str = "an-admin-token-that-nobody-may-see";

/// The warnings with which the log of a test build begins: it is not optimised, or it is portable.
const BUILD_WARNING: &str = "this build ";

/// Exit code and message of a command that fails.
#[track_caller]
fn fail(cli: &Cli, arguments: &[&str]) -> (i32, String) {
    let Ran { code, err, .. } = cli.fail(arguments);
    assert!(err.starts_with("error: "), "{err}");
    (code, err)
}

#[test]
fn a_dev_node_starts_in_a_long_path_and_its_commands_find_it() {
    let home = Home::new();
    let deep = home.path().join("d".repeat(200));
    std::fs::create_dir(&deep).unwrap();
    std::os::unix::fs::symlink(&deep, home.path().join("node")).unwrap();

    // `troupe dev` follows the link. The temporary folder is too deep for a socket as well.
    let temporary = home.path().join("t".repeat(200));
    std::fs::create_dir(&temporary).unwrap();
    let node = Node::dev_in(home, &[("TMPDIR", temporary.to_str().unwrap())]);
    assert!(node.exports["TROUPE_CONFIG_FILE"].len() > 200);
    assert!(node.cli.run(&["bucket", "list"]).contains("dev"));
}

#[test]
fn a_dev_node_hides_its_folder_from_git_unless_that_has_other_files() {
    let node = Node::dev();
    let ignored = std::fs::read_to_string(node.home.path().join("node/.gitignore")).unwrap();
    assert!(ignored.lines().any(|line| line == "*"), "{ignored}");

    let home = Home::new();
    std::fs::create_dir(home.path().join("node")).unwrap();
    home.write("node/main.py", "");
    let node = Node::dev_in(home, &[]);
    assert!(!node.home.path().join("node/.gitignore").exists());
    assert!(node.log().contains("gets no .gitignore"), "{}", node.log());
}

#[test]
fn a_dev_node_has_the_same_credentials_after_every_start_and_its_commands_find_it() {
    let node = Node::dev();
    let before = (
        node.credentials.key_id.clone(),
        node.credentials.secret.clone(),
        node.bucket.clone(),
    );
    let id = node.cli.run(&["node", "id", "-q"]);
    assert!(node.cli.run(&["status"]).contains(&id[..16]));
    let mode = |name: &str| {
        let path = node.home.path().join("node").join(name);
        std::fs::metadata(path).unwrap().permissions().mode() & 0o777
    };
    assert_eq!((mode("admin.sock"), mode("node_key")), (0o600, 0o600));
    assert!(
        !node.log().contains(&node.credentials.secret),
        "the log shows a secret"
    );

    let node = Node::dev_in(node.kill(), &[]);
    let after = (
        node.credentials.key_id.clone(),
        node.credentials.secret.clone(),
        node.bucket.clone(),
    );
    assert_eq!(before, after);
    assert_eq!(node.cli.run(&["node", "id", "-q"]), id);
    assert_eq!(
        node.cli.run(&["layout", "history"]).lines().count(),
        2,
        "a head and one version"
    );
}

#[test]
fn a_node_that_never_ran_has_an_id_and_keeps_it() {
    let home = Home::new();
    let config = format!(
        "metadata_dir = \"{}\"\nreplication_factor = 1\nrpc_public_addr = \"192.0.2.7:3901\"\n",
        home.path().join("meta").display()
    );
    let cli = Cli::new(home.write("troupe.toml", &config));
    let first = cli.run(&["node", "id", "-q"]);
    let (id, addr) = first.trim().split_once('@').unwrap();
    assert_eq!((id.len(), addr), (64, "192.0.2.7:3901"));
    assert_eq!(cli.run(&["node", "id"]), first);
    let (code, said) = fail(&cli, &["status"]);
    assert_eq!(code, 3);
    assert!(
        said.contains("the node is not running") && said.contains("server"),
        "{said}"
    );
}

#[test]
fn a_second_process_is_turned_away_and_takes_nothing_from_the_first() {
    let node = Node::dev();
    let Ran { code, err, .. } = node.cli.fail(&["server", "--single-node"]);
    assert_eq!(code, 1);
    let said: Vec<&str> = err
        .lines()
        .filter(|line| !line.contains(BUILD_WARNING))
        .collect();
    assert!(said[0].starts_with("error: ") && said.len() <= 2, "{err}");
    node.cli.run(&["status"]);
    node.client().put("pk", "sk", None, "x").expect(204);
}

#[test]
fn cors_rules_are_set_shown_and_cleared_and_browsers_see_them() {
    let node = Node::dev();
    let rules = node.home.write(
        "rules.json",
        r#"{"CORSRules": [{"AllowedOrigins": ["https://*.example"], "AllowedMethods": ["GET"]}]}"#,
    );
    let preflight = || {
        let path = format!("/{}/pk", node.bucket);
        let request = Request::new("OPTIONS", &path, "")
            .with("host", "node")
            .with("origin", "https://app.example")
            .with("access-control-request-method", "GET");
        Connection::open(node.addr)
            .unwrap()
            .call(&request)
            .unwrap()
            .status
    };
    assert_eq!(preflight(), 403);
    node.cli.run(&[
        "bucket",
        "cors",
        &node.bucket,
        "--set",
        rules.to_str().unwrap(),
    ]);
    assert_eq!(preflight(), 200);
    let shown: Value =
        serde_json::from_str(&node.cli.run(&["bucket", "cors", &node.bucket, "--get"])).unwrap();
    assert_eq!(shown[0]["AllowedOrigin"], json!(["https://*.example"]));
    let again = node.home.write("again.json", &shown.to_string());
    node.cli.run(&[
        "bucket",
        "cors",
        &node.bucket,
        "--set",
        again.to_str().unwrap(),
    ]);
    node.cli.run(&["bucket", "cors", &node.bucket, "--clear"]);
    assert_eq!(preflight(), 403);

    let wrong = node
        .home
        .write("wrong.json", r#"[{"AllowedOrigin": ["*"]}]"#);
    let (code, said) = fail(
        &node.cli,
        &[
            "bucket",
            "cors",
            &node.bucket,
            "--set",
            wrong.to_str().unwrap(),
        ],
    );
    assert_eq!(code, 2);
    assert!(
        said.contains("wrong.json does not hold a list of CORS rules"),
        "{said}"
    );
}

#[test]
fn a_key_calls_a_bucket_by_a_name_of_its_own() {
    let node = Node::dev();
    let key = node.credentials.key_id.as_str();
    node.cli
        .run(&["bucket", "alias", "--local", key, &node.bucket, "mine"]);
    let client = Client::new(node.addr, node.credentials.clone(), "mine");
    client.put("pk", "sk", None, "x").expect(204);
    assert!(node.client().read("pk", "sk").holds(&[Some("x")]));
    assert!(
        node.cli
            .run(&["bucket", "info", &node.bucket])
            .contains("mine")
    );
    node.cli.run(&["bucket", "unalias", "--local", key, "mine"]);
    client.get("pk", "sk").expect(404);
    let (_, said) = fail(&node.cli, &["bucket", "unalias", "--local", key, "mine"]);
    assert!(said.contains("has no name `mine` for any bucket"), "{said}");
}

/// Calls the admin API's port.
fn call(addr: SocketAddr, path: &str, token: Option<&str>) -> u16 {
    let mut request = Request::new("GET", path, "").with("host", "node");
    if let Some(token) = token {
        request = request.with("authorization", &format!("Bearer {token}"));
    }
    Connection::open(addr)
        .unwrap()
        .call(&request)
        .unwrap()
        .status
}

#[test]
fn the_admin_port_opens_to_tokens_and_their_scopes() {
    let admin = free_address();
    let config = Config::new(1).ending_with(&format!(
        "[admin]\napi_bind_addr = \"{admin}\"\nadmin_token = \"{ADMIN_TOKEN}\"\nmetrics_token = \"numbers\""
    ));
    let node = Node::server(Home::new(), &config, &["--single-node"]);
    assert_eq!(call(admin, "/v2/ListBuckets", Some(ADMIN_TOKEN)), 200);
    assert_eq!(call(admin, "/v2/ListBuckets", None), 403);
    assert_eq!(call(admin, "/v2/ListBuckets", Some("numbers")), 403);
    assert_eq!(call(admin, "/metrics", Some("numbers")), 200);
    assert_eq!(call(admin, "/health", None), 200);

    let token = node.cli.run(&[
        "admin-token",
        "create",
        "ci",
        "--scope",
        "ListBuckets",
        "-q",
    ]);
    assert_eq!(call(admin, "/v2/ListBuckets", Some(token.trim())), 200);
    assert_eq!(call(admin, "/v2/ListKeys", Some(token.trim())), 403);
    assert!(
        !node
            .cli
            .run(&["admin-token", "list"])
            .contains(token.trim())
    );
    node.cli.run(&["admin-token", "delete", "ci", "--yes"]);
    assert_eq!(call(admin, "/v2/ListBuckets", Some(token.trim())), 403);
    assert!(
        !node.log().contains(ADMIN_TOKEN) && !node.log().contains(token.trim()),
        "the log shows a token"
    );
}

#[test]
fn a_mistake_in_the_configuration_names_the_line_and_what_was_meant() {
    let home = Home::new();
    let cli = Cli::new(home.write(
        "troupe.toml",
        "metadata_dir = \"/nowhere\"\nreplication_facto = 1\n",
    ));
    let (code, said) = fail(&cli, &["server"]);
    assert_eq!(code, 2);
    assert!(
        said.contains(
            "troupe.toml:2: unknown key `replication_facto`, did you mean `replication_factor`?"
        ),
        "{said}"
    );
}

#[test]
fn under_journald_a_line_carries_its_priority_and_no_time() {
    let home = Home::new();
    let file = home.write("stderr.log", "");
    let status = std::fs::metadata(file).unwrap();
    let stream = format!("{}:{}", status.dev(), status.ino());
    let node = Node::dev_in(home, &[("JOURNAL_STREAM", &stream)]);
    for line in node.log().lines() {
        assert!(
            line.starts_with(if line.contains(BUILD_WARNING) {
                "<4>troupe"
            } else {
                "<6>troupe"
            }),
            "{line}"
        );
    }
    // The variable is inherited by processes whose output goes elsewhere.
    let node = Node::dev_in(node.kill(), &[("JOURNAL_STREAM", "1:1")]);
    assert!(
        node.log().lines().last().unwrap().starts_with('['),
        "{}",
        node.log()
    );
}

#[test]
fn accepting_data_loss_on_all_nodes_at_once_is_refused_with_advice() {
    let node = Node::dev();
    let (code, said) = fail(&node.cli, &["repair", "-a", "accept-data-loss", "--yes"]);
    assert_eq!(code, 2);
    assert!(
        said.contains("takes no --all-nodes: run it on each node that waits"),
        "{said}"
    );
}
