//! Tests that any node shows an operator the load and the alarms of the whole cluster.

use serde_json::json;
use troupe_harness::{Cluster, wait_until};

#[test]
fn top_and_the_slow_log_name_the_partition_that_makes_the_load() {
    let mut cluster = Cluster::start_under(3, "", &[("TROUPE_SLOW_REQUEST_MS", "0")]);
    let writer = cluster.client(1);
    let reader = cluster.client(2);
    let item = |pk: &str, sk: &str| json!({ "pk": pk, "sk": sk, "v": "eA==" });
    let batch = |sk: &str| {
        json!([
            item("hot\u{1b}", sk),
            item("hot\u{1b}", &format!("{sk}+")),
            item("warm", sk)
        ])
    };
    writer.insert_batch(&batch("a")).expect(204);
    // New keys each time, because an item takes only so many writes without a token.
    let mut written = 0;
    let mut hash = String::new();
    wait_until("the busiest partition comes first", || {
        let shown = std::thread::scope(|scope| {
            let top = scope.spawn(|| cluster.command(0, &["top", "--seconds", "1"]));
            while !top.is_finished() {
                written += 1;
                writer
                    .insert_batch(&batch(&written.to_string()))
                    .expect(204);
                reader.get("hot\u{1b}", "a").expect(200);
            }
            top.join().unwrap()
        });
        let first: Vec<&str> = shown
            .lines()
            .nth(2)
            .unwrap_or_default()
            .split_whitespace()
            .collect();
        match first[..] {
            [reads, writes, id, r"data/hot\u{1b}"] if reads != "0.0" && writes != "0.0" => {
                id.clone_into(&mut hash);
            }
            _ => return Err(shown),
        }
        assert!(
            shown.contains("data/warm") && shown.contains(&cluster.credentials.key_id),
            "{shown}"
        );
        let (_, disks) = shown.split_once("READS FROM DISKS").unwrap();
        assert!(
            cluster
                .members
                .iter()
                .all(|member| disks.contains(&member.id[..16])),
            "{shown}"
        );
        Ok(())
    });

    // With one replica away, every request needs the other one.
    cluster.kill(2);
    let client = cluster.client(0);
    let peer = format!("peer={}", &cluster.members[1].id[..16]);
    for call in ["ReadItem", "InsertItem"] {
        wait_until("a slow request names its partition and its peer", || {
            match call {
                "ReadItem" => client.get("hot\u{1b}", "a"),
                _ => client.put("hot\u{1b}", "a", None, "x"),
            };
            let log = cluster.node(0).log();
            let is_it = |line: &str| [call, &hash, &peer].iter().all(|part| line.contains(part));
            if log.lines().any(is_it) {
                Ok(())
            } else {
                Err(log)
            }
        });
    }
}

#[test]
fn alarms_lists_what_only_another_node_knows_and_each_alarm_once() {
    let mut cluster = Cluster::start(3);
    let wait_for = |cluster: &Cluster, code: i32, expected: &str| {
        wait_until(expected, || {
            let output = cluster.try_command(0, &["alarms"]);
            let shown = output.text();
            let is_expected = output.code == code && shown.matches(expected).count() == 1;
            // The disk of the machine that runs the tests may really be low.
            if is_expected || (code == 0 && shown.contains("disk_low")) {
                Ok(())
            } else {
                Err(shown)
            }
        });
    };
    wait_for(&cluster, 0, "No alarms");
    let last = cluster.members[2].id[..16].to_owned();
    cluster.stop(2);
    wait_for(&cluster, 1, &format!("Node {last} did not report"));
    cluster.start_node_configured(2, 2);
    wait_for(
        &cluster,
        1,
        &format!("warning, config_mismatch, reported by {last}:"),
    );
    cluster.command(0, &["key", "create", "job", "--expires-in", "2d"]);
    wait_for(&cluster, 1, "key_expires");
}
