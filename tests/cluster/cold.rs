//! Tests which threads block on the disk when a node's store is not in the page cache. The tests
//! use the kernel's count of page faults per thread.

use rustix::fs::{Advice, fadvise};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::{self, File};
use troupe_harness::home::find;
use troupe_harness::{Client, Cluster, base64, binary};

const PARTITIONS: usize = 320;

/// The threads that may wait for the disk.
const WAITING_THREADS: [&str; 4] = ["reader", "checkpoint", "anti-entropy", "blocking"];

/// Some lie in a leaf, one has a page of its own, and one has a row of its own.
fn value(item: usize) -> String {
    "v".repeat([900, 900, 900, 900, 900, 900, 3000, 20_000][item])
}

fn fill(client: &Client) {
    for some in (0..PARTITIONS).collect::<Vec<_>>().chunks(16) {
        let item = |(partition, item)| json!({"pk": format!("p{partition}"), "sk": format!("{item}"), "v": base64(value(item))});
        let items = some
            .iter()
            .flat_map(|partition| (0..8).map(move |item| (partition, item)))
            .map(item);
        client.insert_batch(&Value::from_iter(items)).expect(204);
    }
}

/// Drops the pages of `file` that no process has mapped from the page cache.
fn evict(file: &File) {
    fadvise(file, 0, None, Advice::DontNeed).expect("its pages are dropped");
}

/// Makes one call for each partition, so that no earlier call has mapped the partition's pages.
///
/// The `stores` are evicted from the page cache before each call, because a node's background
/// verification of all pages reads them into the cache.
fn call_once_each(client: &Client, stores: &[File]) {
    for partition in 0..PARTITIONS {
        stores.iter().for_each(evict);
        let pk = &format!("p{partition}");
        let item = partition / 8 % 8;
        let sk = &item.to_string();
        let range = json!({"partitionKey": pk, "reverse": item % 2 == 0});
        match partition % 8 {
            0 | 1 => assert!(client.read(pk, sk).holds(&[Some(&value(item))])),
            2 => _ = client.put(pk, sk, None, "sibling").expect(204),
            3 => {
                client
                    .call(
                        client
                            .put_request(pk, sk, None, "new")
                            .with("if-none-match", "*"),
                    )
                    .expect(412);
            }
            4 => assert_eq!(client.list(&range).len(), 8),
            5 => _ = client.poll_range(pk, &json!({})).expect(200),
            6 => {
                _ = client
                    .delete_batch(&json!([{"partitionKey": pk}]))
                    .expect(200)
            }
            _ => {
                let new = |pk: String| json!({"pk": pk, "sk": "new", "v": "dg=="});
                client
                    .insert_batch(&json!([new(pk.clone()), new(format!("{pk}-new"))]))
                    .expect(204);
                client.index(&[("start", pk), ("limit", "3")]).expect(200);
            }
        }
    }
}

/// Major faults by the name of the thread.
fn faults(pid: u32) -> BTreeMap<String, u64> {
    let mut faults = BTreeMap::new();
    for task in fs::read_dir(format!("/proc/{pid}/task"))
        .expect("the node runs")
        .flatten()
    {
        let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        let Some((name, fields)) = stat
            .split_once('(')
            .and_then(|(_, rest)| rest.rsplit_once(") "))
        else {
            continue;
        };
        let count: u64 = fields
            .split(' ')
            .nth(9)
            .and_then(|count| count.parse().ok())
            .expect("a number");
        *faults.entry(name.to_owned()).or_default() += count;
    }
    faults
}

fn only_readers_wait(nodes: usize) {
    let mut cluster = Cluster::start(nodes);
    fill(&cluster.client(0));
    (0..nodes).for_each(|at| cluster.wait_for_gauge(at, "items", 8 * PARTITIONS as u64));
    (0..nodes).for_each(|at| cluster.stop(at));
    // The program's own pages must not fault.
    fs::read(binary()).expect("the program is readable");
    let mut stores = Vec::new();
    for at in 0..nodes {
        let file = File::open(find(cluster.home(at).path(), "data.mdb").expect("a store"))
            .expect("it is readable");
        let kind = rustix::fs::fstatfs(&file).expect("a file system").f_type;
        assert!(
            matches!(kind, 0xEF53 | 0x5846_5342),
            "the temporary directory is neither on ext4 nor on XFS"
        );
        evict(&file);
        stores.push(file);
    }
    (0..nodes).for_each(|at| cluster.start_node(at));
    (0..nodes).for_each(|at| cluster.wait_until_served(at));
    let before: Vec<_> = (0..nodes)
        .map(|at| faults(cluster.node(at).pid()))
        .collect();
    call_once_each(&cluster.client(0), &stores);
    for (at, before) in before.iter().enumerate() {
        let mut after = faults(cluster.node(at).pid());
        assert!(
            at > 0 || after.contains_key("reader"),
            "no read was cold: {after:?}"
        );
        after.iter_mut().for_each(|(name, count)| {
            *count = count.saturating_sub(*before.get(name).unwrap_or(&0))
        });
        let serving = after
            .iter()
            .filter(|(name, _)| !WAITING_THREADS.contains(&name.as_str()));
        // The machine may evict any page at any time. One kind of call that waits in place would
        // cause twice as many.
        assert!(
            serving.map(|(_, count)| count).sum::<u64>() <= PARTITIONS as u64 / 16,
            "node {at}: {after:?}"
        );
    }
}

#[test]
#[ignore = "needs ext4 or XFS"]
fn no_thread_that_serves_others_waits_for_the_disk_of_a_single_node() {
    only_readers_wait(1);
}

#[test]
#[ignore = "needs ext4 or XFS"]
fn no_thread_that_serves_others_waits_for_the_disks_of_a_cluster() {
    only_readers_wait(3);
}
