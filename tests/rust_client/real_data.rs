//! Runs `examples/shell/debian-packages.sh` from docs/how-to/clients.md, and checks that Debian's
//! package list round-trips.

use crate::binary::{Binary, binary};
use std::path::Path;
use troupe_harness::Node;

#[test]
#[ignore = "needs Debian"]
fn the_debian_package_list_comes_back_byte_for_byte() {
    let node = Node::dev();
    // The lists of all installable packages are a hundred times as long, which is too slow for a
    // test.
    let program = Binary::at(&node, "another").with("DEBIAN_INSTALLED_ONLY", "1");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/shell/debian-packages.sh");
    let program = program
        .with("K2V_CLI", binary().to_str().unwrap())
        .with("TROUPE", env!("CARGO_BIN_EXE_troupe"))
        .with("TROUPE_CONFIG_FILE", &node.exports["TROUPE_CONFIG_FILE"]);
    let ran = program.shell(&format!("sh '{}'", script.display()));
    assert_eq!(ran.code, 0, "{ran:?}");
    for line in [
        "every value came back, byte for byte",
        "du agrees",
        "the second bucket has the same content",
    ] {
        assert!(ran.text().contains(line), "{ran:?}");
    }
    let again = program.shell(&format!("sh '{}'", script.display()));
    assert!(
        again.code == 1 && again.err.contains("is not empty: `"),
        "{again:?}"
    );
    assert!(
        include_str!("../../docs/how-to/clients.md").contains("examples/shell/debian-packages.sh")
    );
}
