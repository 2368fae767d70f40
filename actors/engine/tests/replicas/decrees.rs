//! Tests that nodes keep serving during a continuous stream of control-plane decrees, and of
//! serving after a clock jump.

use futures_util::future::join;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::clock::{WallMs, simulate_clocks, wall_now};
use troupe_base::limits::{CONTROL_QUIET_MS, CUT_OFF_AFTER_MS};
use troupe_control::{Command, Quotas};
use troupe_in_memory_cluster::{BUCKET, Cluster, with_nodes};

/// Two neighbours take turns to change one row, so the third node never has their digest.
async fn serves_throughout_a_stream(cluster: Cluster, far_flush: Duration) {
    let [first, second, far] = &cluster.nodes[..] else {
        panic!("three nodes")
    };
    let create = Command::CreateBucket {
        id: BUCKET,
        global_alias: None,
        local_alias: None,
    };
    first
        .control
        .change(create)
        .await
        .expect("the control plane decides");
    for (near, delay_ms) in [(first, 200), (second, 350)] {
        cluster
            .network
            .delay(near.id, far.id, Duration::from_millis(delay_ms));
        cluster
            .network
            .delay(far.id, near.id, Duration::from_millis(delay_ms));
    }
    far.disk.set_flush(far_flush);
    let end = Instant::now() + Duration::from_millis(CUT_OFF_AFTER_MS * 3 / 2);
    let stream = async {
        for number in (1..).take_while(|_| Instant::now() < end) {
            let quotas = Quotas {
                bytes_max: Some(number),
                items_max: None,
            };
            let near = if number % 2 == 0 { first } else { second };
            near.control
                .change(Command::SetQuotas { id: BUCKET, quotas })
                .await
                .expect("a majority");
            sleep(Duration::from_millis(50)).await;
        }
    };
    let probes = async {
        while Instant::now() < end {
            assert!(
                far.control.is_current(),
                "{:?} before the end",
                end - Instant::now()
            );
            sleep(Duration::from_secs(1)).await;
        }
    };
    join(stream, probes).await;
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn a_distant_node_serves_during_a_stream_of_decrees_also_if_its_disk_cannot_keep_up() {
    for flush_ms in [0, 400] {
        with_nodes(3, 3, async |cluster| {
            serves_throughout_a_stream(cluster, Duration::from_millis(flush_ms)).await;
        });
    }
}

#[test]
fn after_a_leap_of_the_clock_requests_wait_for_the_peers_and_fail_only_without_them() {
    with_nodes(3, 3, async |cluster| {
        sleep(Duration::from_millis(2 * CONTROL_QUIET_MS)).await;
        cluster.sever(2);
        simulate_clocks(WallMs(wall_now().0 + 2 * CUT_OFF_AFTER_MS));

        for (at, serves) in [(0, true), (2, false)] {
            let control = &cluster.nodes[at].control;
            assert!(!control.serves(), "it may have slept through a deletion");
            control.until_awake().await;
            assert_eq!(control.serves(), serves);
        }
    });
}
