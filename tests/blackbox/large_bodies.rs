//! A large body is hashed and parsed off the HTTP workers, which meanwhile serve their other
//! connections.

use std::fs;
use std::path::Path;
use troupe_harness::{Node, Signing};

/// The minimum CPU time to measure, in clock ticks, so that the sampling error is negligible.
const TICKS_MIN: u64 = 50;

/// Returns the name of a process or thread, and its CPU time in user mode, in clock ticks.
fn user_time(folder: &Path) -> Option<(String, u64)> {
    let stat = fs::read_to_string(folder.join("stat")).ok()?;
    let (name, fields) = stat.split_once('(')?.1.rsplit_once(") ")?;
    Some((name.to_owned(), fields.split(' ').nth(11)?.parse().ok()?))
}

/// The ticks of the whole process, and those of its threads that serve.
fn ticks(node: &Node) -> (u64, u64) {
    let process = Path::new("/proc").join(node.pid().to_string());
    let threads = fs::read_dir(process.join("task"))
        .unwrap()
        .filter_map(|task| user_time(&task.ok()?.path()));
    let serving = threads
        .filter(|(name, _)| name != "blocking")
        .map(|(_, ticks)| ticks)
        .sum();
    (user_time(&process).unwrap().1, serving)
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn most_of_the_time_for_a_large_body_is_not_that_of_a_worker() {
    let node = Node::dev();
    let client = node.client();
    let padding = r#""etag":null,"#.repeat(200_000);
    let list = |fields| format!("[{{{padding}{fields}}}]");
    for (pk, keyword, body) in [
        (None, "tokens", list(r#""pk":"p","sk":"a","ct":"forged""#)),
        (None, "search", list(r#""partitionKey":"""#)),
        (None, "delete", list(r#""partitionKey":"""#)),
        (
            Some("p"),
            "poll_range",
            format!(r#"{{{padding}"seenMarker":"forged"}}"#),
        ),
    ] {
        let request = client.request("POST", pk, &[(keyword, "")]).with_body(body);
        let request = client.credentials.sign_as(
            request,
            &Signing {
                covers_body: false,
                ..Signing::default()
            },
        );
        let (all_before, serving_before) = ticks(&node);
        while ticks(&node).0 < all_before + TICKS_MIN {
            client.exchange(&request).expect(400);
        }
        let (all, serving) = ticks(&node);
        let all = all - all_before;
        let serving = serving - serving_before;
        assert!(serving < all / 2, "?{keyword}: {serving} of {all} ticks");
    }
}
