//! `profile add`, `ls` and `use`.

use crate::binary::Binary;
use std::fs;
use troupe_harness::{Home, shared_node, unique};

#[test]
fn a_profile_keeps_what_dev_prints_and_is_used_without_a_variable() {
    let node = shared_node();
    let home = Home::new();
    let here = Binary::at(&node, &unique("profile"))
        .with("XDG_CONFIG_HOME", home.path().to_str().unwrap());
    here.ok("put pk sk value");
    let added = here.ok("profile add home");
    assert!(
        added.err.contains("home is in ") && added.err.contains("it is the default one"),
        "{added:?}"
    );
    let file = home.path().join("k2v/config.toml");
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        assert_eq!(
            fs::metadata(&file).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }

    let nowhere = Binary::nowhere().with("XDG_CONFIG_HOME", home.path().to_str().unwrap());
    assert_eq!(nowhere.ok("get pk sk").text(), "value");

    let again = here.run("profile add home");
    assert!(
        again.code == 2 && again.err.contains("--replace"),
        "{again:?}"
    );
    here.ok("profile add home --replace --bucket elsewhere");
    assert_eq!(
        nowhere.run("get pk sk").code,
        3,
        "the options win when it is added, too"
    );
    let secret = &node.credentials.secret;
    let arguments = [
        "profile",
        "add",
        "work",
        "--secret-file",
        "-",
        "--bucket",
        here.bucket(),
    ];
    assert_eq!(
        here.with("AWS_SECRET_ACCESS_KEY", "")
            .run_with_input(&arguments, secret.as_bytes())
            .code,
        0
    );
    assert_eq!(nowhere.ok("--profile work get pk sk").text(), "value");

    let listed = nowhere.ok("profile ls -o json");
    assert!(
        !listed.text().contains(secret.as_str())
            && !nowhere.ok("profile ls").text().contains(secret.as_str())
    );
    let names: Vec<_> = listed
        .json()
        .as_array()
        .unwrap()
        .iter()
        .map(|row| row["name"].clone())
        .collect();
    assert_eq!(names, ["home", "work"]);
    assert_eq!(
        (&listed.json()[0]["default"], &listed.json()[1]["default"]),
        (&true.into(), &false.into())
    );
    nowhere.ok("profile use work");
    assert_eq!(nowhere.ok("get pk sk").text(), "value");
    assert_eq!(nowhere.ok("profile ls -o raw").text(), "home\nwork\n");

    let unknown = nowhere.run("profile use nobody");
    assert!(
        unknown.code == 2 && unknown.err.contains("it has home, work"),
        "{unknown:?}"
    );
    let incomplete = nowhere.run("profile add other");
    assert!(
        incomplete.code == 2 && incomplete.err.contains("--secret-file FILE"),
        "{incomplete:?}"
    );
    assert!(
        fs::read_to_string(&file)
            .unwrap()
            .starts_with("default = \"work\"\n")
    );
    let help = nowhere.ok("profile ls --help").text();
    assert!(
        !help.contains("--endpoint")
            && nowhere
                .ok("profile add --help")
                .text()
                .contains("--endpoint")
    );
}

#[test]
fn settings_are_cleaned_alike_wherever_they_come_from() {
    let node = shared_node();
    let home = Home::new();
    let binary = Binary::at(&node, &unique("untidy"));
    binary.ok("put pk sk value");
    let untidy = |text: &str| {
        [
            format!("{text}\n"),
            format!(" {text}\r\n"),
            format!("\"{text}\""),
        ]
    };
    let secret = &node.credentials.secret;
    for (name, text) in [
        ("K2V_ENDPOINT", format!("http://{}", node.addr)),
        ("AWS_REGION", node.credentials.region.clone()),
        ("AWS_ACCESS_KEY_ID", node.credentials.key_id.clone()),
        ("AWS_SECRET_ACCESS_KEY", secret.clone()),
        ("K2V_BUCKET", binary.bucket().to_owned()),
    ] {
        for text in untidy(&text) {
            assert_eq!(
                binary.with(name, &text).ok("get pk sk").text(),
                "value",
                "{name}={text:?}"
            );
        }
    }
    assert_eq!(
        binary.with("AWS_REGION", "\n").ok("get pk sk").text(),
        "value",
        "that is no region"
    );
    let without = binary
        .with("AWS_SECRET_ACCESS_KEY", "")
        .with("XDG_CONFIG_HOME", home.path().to_str().unwrap());
    for secret in untidy(secret)
        .into_iter()
        .chain([format!("\u{feff}{secret}\r\n")])
    {
        assert_eq!(
            without
                .ok_args(&["--secret", &secret, "get", "pk", "sk"])
                .text(),
            "value"
        );
        let file = home.write("secret", &secret);
        let added = [
            "profile",
            "add",
            "untidy",
            "--replace",
            "--secret-file",
            file.to_str().unwrap(),
        ];
        without.ok_args(&added);
        assert_eq!(
            without.ok("--profile untidy get pk sk").text(),
            "value",
            "{secret:?}"
        );
    }
    // What cannot be cleaned is named, not sent.
    let two_lines = binary.with(
        "AWS_SECRET_ACCESS_KEY",
        &format!("{}\n{secret}", node.credentials.key_id),
    );
    let refused = two_lines.run("get pk sk");
    assert!(
        refused.code == 2
            && refused
                .err
                .contains("the secret of the access key contains a line end"),
        "{refused:?}"
    );
    let utf_16: Vec<u8> = secret.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(home.path().join("secret"), utf_16).unwrap();
    let refused = without.run("--profile untidy get pk sk");
    assert!(
        refused.code == 2 && refused.err.contains("UTF-16"),
        "{refused:?}"
    );
}
