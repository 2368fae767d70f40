//! Tests `--version`. The tests against a node are in `tests/rust_client`. Because this test needs
//! the binary, Cargo builds it, and those tests can then use it too.

use std::process::Command;

#[test]
fn the_binary_prints_its_name_its_version_and_the_commit_of_its_clone() {
    let ran = Command::new(env!("CARGO_BIN_EXE_k2v-cli"))
        .arg("--version")
        .output()
        .expect("it starts");
    assert!(ran.status.success(), "{ran:?}");
    let head = Command::new("git")
        .args(["rev-parse", "--short=12", "HEAD"])
        .output();
    let head = head
        .ok()
        .filter(|git| git.status.success())
        .map(|git| git.stdout);
    let head = head.map(|head| String::from_utf8(head).expect("a commit is hexadecimal"));
    let commit = option_env!("TROUPE_COMMIT")
        .or(head.as_deref())
        .unwrap_or("unknown")
        .trim();
    let printed = String::from_utf8_lossy(&ran.stdout).replace("-modified", "");
    assert_eq!(
        printed,
        format!("k2v-cli {} (commit {commit})\n", env!("CARGO_PKG_VERSION"))
    );
}
