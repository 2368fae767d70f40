//! Checks that the gateway obtains partitions only from a request's grant, which verifies their
//! prefix.

use crate::source::Source;

pub(crate) fn rule(source: &Source) -> Vec<String> {
    let is_gateway =
        source.path.starts_with("src/gateway/http/") && source.is_rust() && !source.is_test();
    if !is_gateway || source.path == "src/gateway/http/grant.rs" {
        return Vec::new();
    }
    let complaint = "this skips the check of the key's prefix: use `Grant::partition`";
    let needles = [
        "Partition::new",
        "PartitionHash::of",
        "PartitionHash::of_bytes",
    ];
    needles
        .iter()
        .flat_map(|needle| source.complaints_at(source.production_code(), needle, complaint))
        .collect()
}

#[test]
fn a_partition_that_bypasses_the_grant_is_found() {
    use crate::check;
    check(
        rule,
        "src/gateway/http/k2v/read_item.rs",
        "let partition = Partition::new(bucket, key);",
        1,
    );
    check(
        rule,
        "src/gateway/http/grant.rs",
        "let partition = Partition::new(bucket, key);",
        0,
    );
}
