//! Configuration errors are found before anything starts, and are reported with their location.

use troupe_harness::{
    Cli, Config, Credentials, Home, KEY, Node, PROVISIONED, check_error, dev_command, run, troupe,
};

#[track_caller]
fn check_refused(text: &str, expected: &[&str]) {
    let home = Home::new();
    let said = Cli::new(home.write("troupe.toml", text))
        .fail(&["server"])
        .err;
    for part in expected {
        assert!(said.contains(part), "{part:?} is not in: {said}");
    }
}

#[test]
fn a_mistake_is_named_with_its_file_its_line_and_what_was_meant() {
    let text = "metadata_dir = \"/tmp/never\"\nreplication_facto = 1\n";
    check_refused(
        text,
        &["replication_facto", "troupe.toml:2", "replication_factor"],
    );
    check_refused("metadata_dir = \"/tmp/never\"\n", &["replication_factor"]);
    check_refused("metadata_dir = ", &["troupe.toml:1"]);
    let text = "metadata_dir = \"/tmp/never\"\nreplication_factor = 1\n[k2v_api]\napi_bind_addr = \"nowhere\"\n";
    check_refused(text, &["api_bind_addr", "troupe.toml:4"]);
}

#[test]
fn a_file_that_is_not_there_is_named() {
    let said = Cli::new("/nowhere/troupe.toml".into())
        .fail(&["server"])
        .err;
    assert!(said.contains("/nowhere/troupe.toml"), "{said}");
}

#[test]
fn an_endless_file_is_refused() {
    let said = Cli::new("/dev/zero".into()).fail(&["server"]).err;
    assert!(said.contains("larger than 1 MiB"), "{said}");
}

#[test]
fn a_number_that_the_node_cannot_use_is_refused() {
    let most = i64::MAX;
    for (key, value) in [("http_workers", 513), ("concurrent_values_max", most)] {
        let text = format!(
            "metadata_dir = \"/tmp/never\"\nreplication_factor = 1\n[troupe]\n{key} = {value}"
        );
        check_refused(&text, &[key, "troupe.toml:4"]);
    }
}

#[test]
fn a_huge_duration_means_never() {
    let most = i64::MAX.to_string();
    let names = [
        "TROUPE_TOMBSTONE_DELAY_SECONDS",
        "TROUPE_CLOCK_SKEW_SECONDS_MAX",
        "TROUPE_SLOW_REQUEST_MS",
    ];
    let node = Node::dev_in(Home::new(), &names.map(|name| (name, most.as_str())));
    node.client().put("pk", "sk", None, *b"v").expect(204);
}

#[test]
fn a_relative_directory_never_becomes_a_second_node() {
    let [home, elsewhere] = [Home::new(), Home::new()];
    let file = home.write(
        "troupe.toml",
        "metadata_dir = \"data\"\nreplication_factor = 1\n",
    );
    let id_from = |place: &Home| {
        let mut command = troupe();
        command.current_dir(place.path()).arg("-c").arg(&file);
        command.args(["node", "id", "-q"]);
        run(command)
    };
    assert!(id_from(&home).is_success());
    let refused = id_from(&elsewhere);
    assert!(
        refused.err.contains("`metadata_dir` is relative"),
        "{refused:?}"
    );
    assert!(!elsewhere.path().join("data").exists());

    // A node that already exists in the other place is still found.
    std::fs::rename(home.path().join("data"), elsewhere.path().join("data")).unwrap();
    assert!(id_from(&elsewhere).is_success());
}

#[test]
fn an_address_that_is_taken_is_named() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap();
    let ran = run(dev_command(troupe(), &Home::new(), &addr.to_string()));
    assert!(
        !ran.is_success() && ran.err.contains(&addr.to_string()),
        "{ran:?}"
    );
}

#[test]
fn the_region_of_the_s3_section_is_the_one_to_sign_for() {
    let config = Config::new(1).with("[s3_api]\ns3_region = \"elsewhere\"");
    let node = Node::server(Home::new(), &config, PROVISIONED);
    let elsewhere = Credentials {
        region: "elsewhere".to_owned(),
        ..Credentials::of(KEY)
    };
    node.client()
        .with_key(&elsewhere)
        .put("pk", "sk", None, "x")
        .expect(204);
    let answer = node.client().get("pk", "sk");
    let message = check_error(&answer, 400, "AuthorizationHeaderMalformed");
    assert!(message.contains("elsewhere"), "{message}");
    assert_eq!(answer.json()["region"], "elsewhere");
}
