//! Describes in words what a replication factor and a consistency mode guarantee.

use troupe_control::layout::{Consistency, LayoutParameters};

/// The number of copies of each item, and which operations continue while nodes are down.
pub fn in_words(parameters: LayoutParameters) -> String {
    let LayoutParameters { replication_factor, consistency, .. } = parameters;
    let copies = usize::from(replication_factor);
    let reads = copies.saturating_sub(consistency.read_quorum(copies));
    let writes = copies.saturating_sub(consistency.write_quorum(copies));
    let goes_on = match (reads, writes) {
        _ if copies <= 1 => "while its node is down, it can be neither read nor written".to_owned(),
        (reads, 0) => format!("reads go on without {reads} of them, writes need all"),
        (reads, writes) if reads == writes => format!("reads and writes go on without {reads} of them"),
        (reads, writes) => format!("reads go on without {reads} of them, writes without {writes}"),
    };
    let misses = match consistency {
        _ if copies <= 1 => "",
        Consistency::Consistent => "",
        Consistency::Degraded => "; a read may miss a write that was acknowledged",
        Consistency::Dangerous => "; a write that was acknowledged may be missed, and is lost with one disk",
    };
    let noun = if copies == 1 { "copy" } else { "copies" };
    format!("{copies} {noun} of each item ({consistency}): {goes_on}{misses}")
}

/// Whether `after` gives less durability or weaker consistency than `before`.
pub fn are_weaker(before: LayoutParameters, after: LayoutParameters) -> bool {
    after.replication_factor < before.replication_factor || after.consistency > before.consistency
}

/// What an operator has to consider when `node` loses its role.
pub fn rotation_advice(node: &str) -> String {
    format!(
        "Node {node} still knows `rpc_secret` and the present access keys. Unless you erase its disk and its configuration, rotate \
         them once it has handed over its shards: see docs/how-to/rotate-secrets.md."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(replication_factor: u8, consistency: Consistency) -> LayoutParameters {
        LayoutParameters { consistency, ..LayoutParameters::replicated(replication_factor) }
    }

    #[test]
    fn availability_is_described_for_each_number_of_copies_and_mode() {
        let check = |copies, mode, expected: &str| assert_eq!(in_words(of(copies, mode)), expected);
        let consistent = Consistency::Consistent;
        check(
            1,
            consistent,
            "1 copy of each item (consistent): while its node is down, it can be neither read nor written",
        );
        check(
            2,
            consistent,
            "2 copies of each item (consistent): reads go on without 1 of them, writes need all",
        );
        check(3, consistent, "3 copies of each item (consistent): reads and writes go on without 1 of them");
        check(
            4,
            consistent,
            "4 copies of each item (consistent): reads go on without 2 of them, writes without 1",
        );
        check(
            3,
            Consistency::Degraded,
            "3 copies of each item (degraded): reads go on without 2 of them, writes without 1; a read may miss a write that was \
             acknowledged",
        );
        check(
            3,
            Consistency::Dangerous,
            "3 copies of each item (dangerous): reads and writes go on without 2 of them; a write that was acknowledged may be \
             missed, and is lost with one disk",
        );
    }

    #[test]
    fn fewer_copies_and_weaker_modes_are_recognised() {
        let now = of(3, Consistency::Degraded);
        assert!(
            are_weaker(now, of(2, Consistency::Degraded)) && are_weaker(now, of(5, Consistency::Dangerous))
        );
        assert!(!are_weaker(now, now) && !are_weaker(now, of(4, Consistency::Consistent)));
    }
}
