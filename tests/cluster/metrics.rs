//! The metrics of traffic between nodes.

use troupe_harness::{Cluster, wait_until};

#[test]
fn all_traffic_between_nodes_is_counted() {
    let cluster = Cluster::start(3);
    cluster.client(0).put("pk", "sk", None, "value").expect(204);
    cluster.client(0).get("pk", "sk").expect(200);
    cluster.command(0, &["worker", "list", "-a"]);
    wait_until("every part of the node has asked others something", || {
        let metrics = cluster.admin(0).metrics();
        let mut requests = metrics.lines().filter(|line| line.starts_with("rpc_request_counter{"));
        assert_eq!(requests.clone().count(), 6, "{metrics}");
        requests.find(|line| line.ends_with(" 0")).map_or(Ok(()), |line| Err(line.to_owned()))
    });
}
