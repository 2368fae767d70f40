//! The tests against a node are in `tests/rust_client`. Cargo builds the program for them because this test needs it.

use std::process::Command;

#[test]
fn the_program_prints_its_name_and_version() {
    let ran = Command::new(env!("CARGO_BIN_EXE_k2v-cli")).arg("--version").output().expect("it starts");
    assert!(ran.status.success(), "{ran:?}");
    assert_eq!(ran.stdout, concat!("k2v-cli ", env!("CARGO_PKG_VERSION"), " (commit unknown)\n").as_bytes());
}
