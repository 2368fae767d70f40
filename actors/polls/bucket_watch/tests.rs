use super::core::{WatchPlan, WatchTable, WatcherId};
use troupe_base::ids::{NodeId, PartitionKey, SortKey};
use troupe_shard::{LogId, LogPage, LogPosition};

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn at(log: u64, offset: u64) -> LogPosition {
    LogPosition {
        log: LogId(log),
        offset,
    }
}

fn page(reached: LogPosition, keys: &[&str]) -> LogPage {
    let change = |key: &&str| (PartitionKey::new(key).unwrap(), SortKey::new("s").unwrap());
    LogPage {
        is_continuous: true,
        changes: keys.iter().map(change).collect(),
        reached,
        is_end: true,
    }
}

fn gap(reached: LogPosition) -> LogPage {
    LogPage {
        is_continuous: false,
        ..page(reached, &[])
    }
}

/// Three replicas with a read quorum of two. Node `n` has the log `n`, with ten changes.
fn table() -> WatchTable {
    let mut table = WatchTable::default();
    table.set_read_sets(vec![(vec![node(1), node(2), node(3)], 2)]);
    for number in 1..=3 {
        table.advance_head(node(number), &gap(at(number.into(), 10)));
    }
    table
}

/// Reads the logs of the next plan up to their heads.
fn read(table: &mut WatchTable, id: WatcherId) {
    let WatchPlan::Read(logs) = table.plan(id) else {
        panic!("nothing to read")
    };
    for (node, from) in logs {
        let head = table.head(node).unwrap();
        table.delivered(id, node, from, &page(head, &[]));
    }
}

fn idle_watcher(table: &mut WatchTable, prefix: &str) -> WatcherId {
    let id = table.add(prefix.to_owned(), &[]);
    assert_eq!(table.plan(id), WatchPlan::Reset);
    read(table, id);
    assert_eq!(table.plan(id), WatchPlan::Idle);
    id
}

#[test]
fn a_change_wakes_only_the_watchers_of_its_prefixes_and_the_others_move_along() {
    let mut table = table();
    let [all, ann, bob] = ["", "u/änn/", "u/bob/"].map(|prefix| idle_watcher(&mut table, prefix));
    assert_eq!(table.advance_head(node(1), &page(at(1, 11), &["v"])), [all]);
    assert_eq!(
        table.advance_head(node(1), &page(at(1, 12), &["u/änn/x"])),
        [all, ann]
    );
    assert_eq!(table.plan(all), WatchPlan::Read(vec![(node(1), at(1, 10))]));
    assert_eq!(table.plan(ann), WatchPlan::Read(vec![(node(1), at(1, 11))]));
    assert_eq!(table.plan(bob), WatchPlan::Idle);
    assert_eq!(table.positions(ann), [at(1, 11), at(2, 10), at(3, 10)]);
    assert_eq!(table.positions(bob), [at(1, 12), at(2, 10), at(3, 10)]);
}

#[test]
fn a_watcher_that_is_behind_in_every_log_is_not_woken_until_it_has_caught_up() {
    let mut table = table();
    let id = idle_watcher(&mut table, "");
    for number in 1..=3 {
        assert_eq!(
            table.advance_head(node(number), &page(at(number.into(), 11), &["a"])),
            [id]
        );
    }
    assert_eq!(table.advance_head(node(1), &page(at(1, 12), &["a"])), []);
    assert_eq!(table.positions(id), [at(1, 10), at(2, 10), at(3, 10)]);
    read(&mut table, id);
    assert_eq!(table.advance_head(node(1), &page(at(1, 13), &["a"])), [id]);
    assert_eq!(table.plan(id), WatchPlan::Read(vec![(node(1), at(1, 12))]));
}

#[test]
fn a_change_that_arrives_during_a_delivery_is_read_next() {
    let mut table = table();
    let id = idle_watcher(&mut table, "");
    table.advance_head(node(1), &page(at(1, 11), &["a"]));
    table.advance_head(node(1), &page(at(1, 12), &["b"]));
    table.delivered(id, node(1), at(1, 10), &page(at(1, 11), &["a"]));
    assert_eq!(table.plan(id), WatchPlan::Read(vec![(node(1), at(1, 11))]));
}

#[test]
fn positions_in_the_logs_of_a_read_quorum_resume_and_fewer_do_not() {
    let mut table = table();
    let resumed = table.add(String::new(), &[at(1, 4), at(2, 5), at(9, 6)]);
    assert_eq!(
        table.plan(resumed),
        WatchPlan::Read(vec![(node(1), at(1, 4)), (node(2), at(2, 5))])
    );
    assert!(!table.is_caught_up(resumed));
    table.delivered(resumed, node(2), at(2, 5), &gap(at(2, 10)));
    assert_eq!(
        table.plan(resumed),
        WatchPlan::Reset,
        "the second log no longer reaches back that far"
    );
}

#[test]
fn the_log_of_a_restarted_node_counts_once_it_was_compared_and_the_others_were_then_read() {
    for (is_compared, is_drained) in [(false, false), (true, false), (true, true)] {
        let mut table = table();
        let id = idle_watcher(&mut table, "");
        table.advance_head(node(3), &gap(at(30, 0)));
        assert_eq!(table.plan(id), WatchPlan::Idle);
        assert_eq!(table.uncompared(id), [(node(3), at(30, 0))].into());
        if is_compared {
            table.compared(id, at(30, 0));
            assert_eq!(
                table.plan(id),
                WatchPlan::Read(vec![(node(1), at(1, 10)), (node(2), at(2, 10))])
            );
        }
        if is_drained {
            read(&mut table, id);
            read(&mut table, id);
        }
        table.unreachable(node(1));
        assert_eq!(
            table.plan(id),
            if is_drained {
                WatchPlan::Idle
            } else {
                WatchPlan::Reset
            }
        );
    }
}

#[test]
fn a_watcher_keeps_its_place_while_too_few_nodes_answer() {
    let mut table = table();
    let id = idle_watcher(&mut table, "");
    assert_eq!(
        [1, 2, 2].map(|number| table.unreachable(node(number)).len()),
        [1, 1, 0]
    );
    assert_eq!(table.plan(id), WatchPlan::Unavailable);
    assert_eq!(table.advance_head(node(2), &page(at(2, 11), &["a"])), [id]);
    assert_eq!(table.plan(id), WatchPlan::Read(vec![(node(2), at(2, 10))]));
}

#[test]
fn changes_that_the_node_skipped_are_read_by_each_watcher_itself() {
    let mut table = table();
    let id = idle_watcher(&mut table, "u/");
    table.advance_head(node(1), &page(at(1, 20), &["v"]));
    assert_eq!(table.advance_head(node(1), &gap(at(1, 90))), [id]);
    assert_eq!(table.plan(id), WatchPlan::Read(vec![(node(1), at(1, 20))]));
}

#[test]
fn a_layout_that_replaces_most_replicas_resets_its_watchers() {
    let mut table = table();
    let id = idle_watcher(&mut table, "");
    table.set_read_sets(vec![(vec![node(1), node(4), node(5)], 2)]);
    assert_eq!(table.plan(id), WatchPlan::Wait);
    table.advance_head(node(4), &gap(at(4, 0)));
    table.advance_head(node(5), &gap(at(5, 0)));
    assert_eq!(table.plan(id), WatchPlan::Reset);
}

#[test]
fn a_cursor_at_a_node_that_cannot_be_reached_is_kept_until_that_node_shows_another_log() {
    let mut table = table();
    table.unreachable(node(3));
    let id = table.add(String::new(), &[at(1, 10), at(2, 10), at(30, 6), at(40, 7)]);
    read(&mut table, id);
    assert_eq!(
        table.positions(id),
        [at(1, 10), at(2, 10), at(30, 6), at(40, 7)],
        "either of the unknown logs may be that node's"
    );
    table.advance_head(node(3), &gap(at(50, 0)));
    assert_eq!(table.plan(id), WatchPlan::Idle);
    assert_eq!(table.positions(id), [at(1, 10), at(2, 10)]);
}

#[test]
fn a_watcher_with_more_unknown_logs_than_nodes_starts_over_instead_of_dropping_one() {
    let mut table = table();
    table.unreachable(node(3));
    let logs = [1, 2, 30, 40, 50, 60].map(|log| at(log, 10));
    let id = table.add(String::new(), &logs);
    assert_eq!(table.plan(id), WatchPlan::Reset);
    assert_eq!(table.positions(id), [at(1, 10), at(2, 10)]);
}

#[test]
fn a_replica_that_does_not_return_what_it_logged_holds_no_watcher_up() {
    let mut table = table();
    let id = idle_watcher(&mut table, "");
    let third = || WatchPlan::Read(vec![(node(3), at(3, 10))]);
    table.advance_head(node(3), &page(at(3, 11), &["a"]));
    table.advance_head(node(1), &page(at(1, 11), &["b"]));
    table.failed(id, LogId(3));
    assert_eq!(table.plan(id), WatchPlan::Read(vec![(node(1), at(1, 10))]));
    read(&mut table, id);

    // The watcher tries the replica again after each step, and never skips the unread entry.
    for _ in 0..3 {
        assert_eq!(table.plan(id), third());
        table.failed(id, LogId(3));
        assert_eq!(table.plan(id), WatchPlan::Idle);
        assert_eq!(table.positions(id), [at(1, 11), at(2, 10), at(3, 10)]);
    }
}

#[test]
fn a_watcher_starts_over_if_a_replica_that_it_needs_fails_twice() {
    let mut table = table();
    let id = idle_watcher(&mut table, "");
    assert_eq!(overrun(&mut table, id, 1), WatchPlan::Idle);
    table.advance_head(node(3), &page(at(3, 11), &["a"]));
    for _ in 0..2 {
        table.failed(id, LogId(3));
        table.unreachable(node(3));
        table.advance_head(node(3), &page(at(3, 11), &[]));
    }
    table.failed(id, LogId(3));
    assert_eq!(
        table.plan(id),
        WatchPlan::Read(vec![(node(3), at(3, 10))]),
        "lost links do not count"
    );
    table.failed(id, LogId(3));
    assert_eq!(table.plan(id), WatchPlan::Reset);
}

/// Lets the log of node `number` drop the entries after the watcher's cursor. Then runs the watcher
/// until it is idle or is reset, and returns that plan.
fn overrun(table: &mut WatchTable, id: WatcherId, number: u8) -> WatchPlan {
    table.advance_head(node(number), &gap(at(number.into(), 90)));
    loop {
        let logs = match table.plan(id) {
            WatchPlan::Read(logs) => logs,
            plan => return plan,
        };
        for (node, from) in logs {
            let head = table.head(node).unwrap();
            let is_continuous = from == head;
            let page = LogPage {
                is_continuous,
                ..gap(head)
            };
            table.delivered(id, node, from, &page);
        }
    }
}

/// Both gaps may contain the same acknowledged write, although the watcher has read the second log
/// to its end in between.
#[test]
fn gaps_in_two_logs_reset_a_watcher_even_if_they_occur_in_turn() {
    for resumes in [false, true] {
        let mut table = table();
        let mut id = idle_watcher(&mut table, "");
        assert_eq!(overrun(&mut table, id, 1), WatchPlan::Idle);
        if resumes {
            id = table.add(String::new(), &table.positions(id));
            assert_eq!(overrun(&mut table, id, 1), WatchPlan::Idle);
            assert!(table.is_caught_up(id));
        }
        assert_eq!(overrun(&mut table, id, 2), WatchPlan::Reset);
        assert_eq!(table.positions(id), [at(1, 90), at(2, 90), at(3, 10)]);
        assert_eq!(overrun(&mut table, id, 3), WatchPlan::Idle);
    }
}

#[test]
fn a_removed_watcher_is_not_woken_and_others_of_its_prefix_are() {
    let mut table = table();
    let [gone, stays] = [(); 2].map(|()| idle_watcher(&mut table, "u/"));
    assert!(table.is_caught_up(gone));
    table.remove(gone);
    assert_eq!(
        table.advance_head(node(1), &page(at(1, 11), &["u/x"])),
        [stays]
    );
}

#[test]
fn a_watcher_that_has_read_ahead_of_this_node_is_not_behind_when_the_head_reaches_it() {
    let mut table = table();
    let id = idle_watcher(&mut table, "");
    table.advance_head(node(1), &page(at(1, 11), &["a"]));
    table.delivered(id, node(1), at(1, 10), &page(at(1, 12), &["a", "b"]));
    table.advance_head(node(1), &page(at(1, 12), &["b"]));
    assert_eq!(table.plan(id), WatchPlan::Idle);
}
