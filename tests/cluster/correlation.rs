//! Tests that the request id of a response appears in the log of every node that processed the
//! request.

use troupe_harness::{Cluster, Request, wait_until};

#[test]
fn the_id_of_a_request_is_in_the_logs_of_its_gateway_its_coordinator_and_its_replicas() {
    let filter = "info,troupe::request=debug";
    let cluster = Cluster::start_under(4, "", &[("TROUPE_LOG", filter), ("RUST_LOG", filter)]);
    let client = cluster.client(0);
    // A request reaches so many nodes only if the first one holds no replica of its partition, so
    // several are tried.
    let check = |what: &str, nodes: usize, asked: usize, request: &dyn Fn(&str) -> Request| {
        let mut ids = Vec::new();
        wait_until(what, || {
            for _ in 0..4 {
                let answer = client.call(request(&format!("{what} {}", ids.len())));
                ids.push(answer.header("x-amz-request-id").unwrap().to_owned());
            }
            let logs: Vec<String> = (0..4).map(|at| cluster.node(at).log()).collect();
            let nodes_with = |id: &str, text: &str| {
                logs.iter()
                    .filter(|log| {
                        log.lines()
                            .any(|line| line.contains(id) && line.contains(text))
                    })
                    .count()
            };
            let is_followed = |id: &String| {
                nodes_with(id, "answered a") >= nodes
                    && nodes_with(id, "subsystem=Replication") >= asked
            };
            if ids.iter().any(is_followed) {
                Ok(())
            } else {
                Err(format!("{ids:?}: {}", logs.join("\n")))
            }
        });
    };
    check("a write", 4, 1, &|pk| {
        client.put_request(pk, "sk", None, "x")
    });
    check("a read", 3, 2, &|pk| {
        client.request("GET", Some(pk), &[("sort_key", "sk")])
    });
    check("a transaction", 4, 2, &|pk| {
        client
            .put_request(pk, "sk", None, "x")
            .with("if-none-match", "*")
    });
    check("a take", 4, 2, &|pk| {
        client.put(pk, "sk", None, "x");
        client
            .request("POST", Some(pk), &[("take", "")])
            .with_body("{}")
    });
}
