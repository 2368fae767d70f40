//! Tests `troupe backup restore` on a repository with a flipped bit.

use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use troupe_harness::{Home, Node, run};

/// The values are so large that the backup has several chunks.
const PARTITIONS: usize = 12;
const VALUE_BYTES: usize = 200_000;

fn largest_chunk(repository: &Path) -> PathBuf {
    let children = |folder| fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
    let objects = children(repository.join("items")).flat_map(children);
    objects
        .max_by_key(|path| path.metadata().unwrap().len())
        .unwrap()
}

#[test]
fn skip_damaged_restores_the_rest_lists_the_gap_keeps_live_items_and_exits_with_4() {
    let node = Node::dev();
    let client = node.client();
    let home = Home::new();
    let repository = home.path().join("backups");
    let backup = |line: &str| {
        let mut command = node.cli.command(&["backup"]);
        command.args(line.split_whitespace()).arg(&repository);
        run(command)
    };
    let restore = |options: &str| {
        backup(&format!(
            "restore --bucket {} --mode exact {options}",
            node.bucket
        ))
    };

    let partitions: Vec<String> = (0..PARTITIONS).map(|at| format!("p{at:02}")).collect();
    let value = "v".repeat(VALUE_BYTES);
    for partition in &partitions {
        client.put(partition, "a", None, &value).expect(204);
    }
    assert!(backup("create").is_success());
    let complete = restore("--skip-damaged --yes -o json");
    assert_eq!(
        (complete.code, &complete.json()["missing"]),
        (0, &json!([]))
    );

    // After the backup, the item `b` replaces the item `a` in each partition.
    for partition in &partitions {
        let all = json!([{ "partitionKey": partition }]);
        client.delete_batch(&all).expect(200);
        client.put(partition, "b", None, "live").expect(204);
    }
    let chunk = largest_chunk(&repository);
    let object = chunk.strip_prefix(&repository).unwrap().to_str().unwrap();
    let mut bytes = fs::read(&chunk).unwrap();
    bytes[60] ^= 4;
    fs::write(&chunk, bytes).unwrap();

    let refused = restore("--yes");
    assert_eq!(refused.code, 1);
    assert!(refused.err.contains(object) && refused.err.contains("--skip-damaged"));
    let planned = restore("--skip-damaged --dry-run");
    assert_eq!(planned.code, 4);
    assert!(planned.text().contains(object), "{}", planned.text());

    let done = restore("--skip-damaged --yes -o json");
    assert_eq!(done.code, 4, "{done:?}");
    let missing = done.json()["missing"][0].clone();
    assert_eq!(missing["bucket"], node.bucket.as_str());
    assert_eq!(missing["kind"], "items");
    assert_eq!(missing["objects"], json!([object]));

    let key_of = |bound: &Value| {
        let text = |field| bound[field].as_str().map(str::to_owned);
        text("partitionKey").zip(text("sortKey"))
    };
    let is_in_gap = |partition: &str, sort_key: &str| {
        let key = (partition.to_owned(), sort_key.to_owned());
        key_of(&missing["after"]).is_none_or(|after| after < key)
            && key_of(&missing["before"]).is_none_or(|before| key < before)
    };
    let mut restored = 0;
    for partition in &partitions {
        let has = |sort_key| {
            let item = json!({ "partitionKey": partition, "start": sort_key, "singleItem": true });
            !client.list(&item).is_empty()
        };
        assert_eq!(has("a"), !is_in_gap(partition, "a"), "{partition}");
        assert_eq!(has("b"), is_in_gap(partition, "b"), "{partition}");
        restored += usize::from(has("a"));
    }
    assert!((1..PARTITIONS).contains(&restored), "{missing}");

    // The restore is still incomplete when nothing is left to write.
    assert_eq!(restore("--skip-damaged --yes").code, 4);
}
