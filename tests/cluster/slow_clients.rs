//! Tests that a layout change waits for requests that were routed by the old layout, but never for
//! a slow client.

use serde_json::json;
use std::io::Read;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use troupe_harness::{Cluster, Connection, wait_until};

/// With [`PAUSE`], fast enough for the node's deadlines.
const PIECE_BYTES: usize = 32 << 10;
const PAUSE: Duration = Duration::from_millis(250);

#[test]
fn a_hand_over_ends_while_a_body_arrives_and_an_answer_is_read() {
    let mut cluster = Cluster::start(3);
    let new = cluster.add_node();
    let client = cluster.client(0);
    client.put("pk", "sk", None, vec![0; 500_000]).expect(204);

    let queries = json!(vec![json!({ "partitionKey": "pk" }); 500]).to_string();
    let search = client.request("SEARCH", None, &[]).with_body(queries);
    let mut download = Connection::open_narrow(cluster.node(0).addr).unwrap();
    download
        .send(&client.credentials.sign(search).to_bytes())
        .unwrap();
    let mut download = download.into_stream();
    // At this pace, the body lasts longer than the wait below.
    let batch = client
        .request("POST", None, &[])
        .with_body(vec![b' '; 32 << 20]);
    let mut upload = Connection::open_at(cluster.node(0).addr).unwrap();
    upload.send(&client.credentials.sign(batch).head()).unwrap();
    let mut trickle = move || {
        upload.send(&[b' '; PIECE_BYTES]).unwrap();
        download.read_exact(&mut [0; PIECE_BYTES]).unwrap();
    };
    trickle();

    std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                trickle();
            }
        });
        cluster.assign(&[new]);
        wait_until("the old version is historical", || {
            let history = cluster
                .admin(0)
                .get("/v2/GetClusterLayoutHistory", &[])
                .expect(200);
            if history.json()["versions"][1]["status"] == "Historical" {
                Ok(())
            } else {
                Err(history.to_string())
            }
        });
    });
}
