//! Tests of users' revocations and of the nodes' revocation caches, in scripted scenarios and under
//! seeded faults. `src/gateway/http/tests/revocations/` tests which credentials a revocation
//! covers.

use futures_util::future::{join, join_all};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::clock::wall_now;
use troupe_base::ids::PartitionKey;
use troupe_base::limits::{CUT_OFF_AFTER_MS, REVOCATION_REFRESH_MS};
use troupe_control::{ClockCorrections, Command, KeyId, Limits, Revocation, SecretKey, User};
use troupe_data_plane::UserRevocations;
use troupe_in_memory_cluster::{BUCKET, Cluster, until, with_cluster, with_paused_time};
use troupe_test_fakes::effort::seeds;

const KEY: KeyId = KeyId::from_random([7; 12]);
const CUT_OFF_AFTER: Duration = Duration::from_millis(CUT_OFF_AFTER_MS);
const NODES: usize = 4;
/// Their items have the same partition key.
const USERS: [&str; 3] = ["", "/", "@/"];

/// All partitions for an empty text, a subject after `@`, and otherwise a prefix.
fn named(user: &str) -> User {
    match user.strip_prefix('@') {
        Some(subject) => User::Subject(subject.parse().expect("it is a valid subject")),
        None => User::of_prefix(PartitionKey::new(user).ok()),
    }
}

async fn revoke(cluster: &Cluster, at: usize, user: &str, up_to_ms: u64) -> bool {
    let revocation = Revocation {
        key: KEY,
        user: named(user),
        bucket: BUCKET,
        aliases: [].into(),
        date: ClockCorrections::default().date(up_to_ms),
    };
    cluster.nodes[at]
        .replicas
        .revoke(revocation, wall_now(), None)
        .await
        .is_ok()
}

/// A subject's credentials are for the prefix `group/`.
async fn begin_request(cluster: &Cluster, at: usize, user: &str) -> UserRevocations {
    let (prefix, subject) = match named(user) {
        User::AllPartitions => (None, None),
        User::Prefix(prefix) => (Some(prefix), None),
        User::Subject(subject) => (PartitionKey::new("group/").ok(), Some(subject)),
    };
    cluster.nodes[at]
        .replicas
        .revocations(KEY, prefix, subject)
        .await
}

/// `None` if the node cannot tell.
fn is_revoked(request: &UserRevocations, issued_ms: u64) -> Option<bool> {
    request
        .any(|revocation| issued_ms <= revocation.date.unix_ms)
        .ok()
}

#[test]
fn a_node_admits_a_subject_only_if_it_knows_the_revocations_of_its_prefix_too() {
    with_cluster(async |cluster| {
        let replicas = &cluster.nodes[3].replicas;
        let begin = |prefix, subject: &str| {
            replicas.revocations(KEY, PartitionKey::new(prefix).ok(), subject.parse().ok())
        };
        assert!(revoke(&cluster, 0, "@eve", 5).await && revoke(&cluster, 0, "closed/", 5).await);
        begin("open/", "ann").await;
        begin("closed/", "eve").await;

        cluster.sever(3);
        for (prefix, subject, expected) in [
            ("open/", "ann", Some(false)),
            ("open/", "unread", None),
            ("unread/", "ann", None),
            ("closed/", "unread", Some(true)),
            ("unread/", "eve", Some(true)),
        ] {
            let request = begin(prefix, subject).await;
            assert_eq!(is_revoked(&request, 5), expected, "{prefix} {subject}");
        }
    });
}

#[test]
fn a_node_reads_for_the_users_whose_requests_are_in_progress_and_for_no_others() {
    with_cluster(async |cluster| {
        let waiting = begin_request(&cluster, 3, "@waiting").await;
        drop(begin_request(&cluster, 3, "idle/").await);
        cluster.sever(3);
        assert!(revoke(&cluster, 0, "@waiting", 5).await);
        assert_eq!(
            is_revoked(&begin_request(&cluster, 3, "idle/").await, 0),
            Some(false),
            "it is cached"
        );
        assert_eq!(
            is_revoked(&begin_request(&cluster, 3, "new/").await, 0),
            None
        );
        cluster.reconnect(3);
        sleep(Duration::from_millis(REVOCATION_REFRESH_MS + 1000)).await;
        assert_eq!(
            [5, 6].map(|issued_ms| is_revoked(&waiting, issued_ms)),
            [Some(true), Some(false)]
        );
        cluster.sever(3);
        assert_eq!(
            is_revoked(&begin_request(&cluster, 3, "idle/").await, 0),
            None,
            "it was not read again"
        );
    });
}

#[test]
fn a_read_that_a_revocation_overtakes_does_not_lift_it() {
    with_cluster(async |cluster| {
        let [near, far, farther, gateway] = [0, 1, 2, 3].map(|at| cluster.nodes[at].id);
        cluster
            .network
            .delay(far, gateway, Duration::from_millis(500));
        cluster
            .network
            .delay(farther, gateway, Duration::from_millis(500));
        cluster
            .network
            .delay(near, gateway, Duration::from_millis(500));
        let reordering = async {
            sleep(Duration::from_millis(300)).await;
            cluster.network.delay(near, gateway, Duration::ZERO);
            assert!(revoke(&cluster, 0, "/", 5).await);
        };
        let (request, ()) = join(begin_request(&cluster, 3, "/"), reordering).await;
        assert_eq!(is_revoked(&request, 5), Some(true));
    });
}

#[test]
fn an_accepted_loss_of_data_revokes_all_credentials_also_without_a_majority() {
    with_cluster(async |cluster| {
        let create = Command::CreateKey {
            id: KEY,
            secret: SecretKey::from_random([1; 32]),
            name: "app".parse().unwrap(),
            expires_ms: None,
            may_create_buckets: false,
            limits: Limits::default(),
        };
        cluster.nodes[0].control.change(create).await.unwrap();
        let issued_ms = wall_now().0;
        let refuses = |at: usize| {
            let control = cluster.nodes[at].control.snapshot();
            control
                .key_by_id(KEY)
                .is_some_and(|key| control.all_revoked_up_to_ms(key, wall_now()) >= Some(issued_ms))
        };
        cluster.sever(0);
        assert!(!refuses(0));
        cluster.nodes[0]
            .engine
            .data_loss
            .accept(troupe_base::clock::wall_now())
            .await
            .unwrap();
        assert!(refuses(0));
        cluster.reconnect(0);
        until(|| (0..NODES).all(refuses)).await;
    });
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn no_node_admits_a_user_a_minute_after_the_revocation() {
    for seed in 0..seeds(6) {
        assert_eq!(simulate(seed), Ok(()), "seed {seed}");
    }
}

/// What the nodes were told about one user. Each revocation reaches further than the one before.
#[derive(Default)]
struct Oracle {
    asked_ms: u64,
    acknowledged: Vec<(Instant, u64)>,
}

impl Oracle {
    fn check(&self, request: &UserRevocations) -> Result<(), String> {
        let due = self
            .acknowledged
            .iter()
            .filter(|(at, _)| at.elapsed() >= CUT_OFF_AFTER);
        match due.map(|(_, up_to_ms)| *up_to_ms).max() {
            Some(issued_ms) if is_revoked(request, issued_ms) == Some(false) => {
                Err(format!("admits {issued_ms}"))
            }
            _ if is_revoked(request, self.asked_ms + 1) == Some(true) => {
                Err("refuses new credentials".to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// Backends revoke at random nodes, while nodes are cut off and messages are late or lost. Each
/// node holds requests of each user, for short and long times.
fn simulate(seed: u64) -> Result<(), String> {
    let scenario = async move {
        let cluster = &Cluster::start(3, NODES as u8).await;
        let random = RefCell::new(StdRng::seed_from_u64(seed));
        let draw = &|bound: usize| random.borrow_mut().random_range(0..bound);
        let pause = |ms_max: usize| sleep(Duration::from_millis(draw(ms_max) as u64));
        let oracles = &USERS.map(|_| RefCell::new(Oracle::default()));
        let end = Instant::now() + 4 * CUT_OFF_AFTER;
        let backends = join_all((0..2).map(async |_| {
            while Instant::now() < end {
                pause(4000).await;
                let user = draw(USERS.len());
                oracles[user].borrow_mut().asked_ms += 1;
                let up_to_ms = oracles[user].borrow().asked_ms;
                if revoke(cluster, draw(NODES), USERS[user], up_to_ms).await {
                    oracles[user]
                        .borrow_mut()
                        .acknowledged
                        .push((Instant::now(), up_to_ms));
                }
            }
        }));
        let faults = async {
            while Instant::now() < end {
                let at = draw(NODES);
                let [node, other] =
                    [at, (at + 1 + draw(NODES - 1)) % NODES].map(|at| cluster.nodes[at].id);
                cluster
                    .network
                    .delay(other, node, Duration::from_millis(draw(3000) as u64));
                match draw(4) {
                    0 => cluster.network.lose(other, node),
                    1 => cluster.network.lose_next(other, node, draw(50)),
                    _ => cluster.sever(at),
                }
                pause(120_000).await;
                cluster.reconnect(at);
            }
        };
        let requests = join_all((0..NODES * USERS.len()).map(async |number| {
            let user = number / NODES;
            while Instant::now() < end {
                let request = begin_request(cluster, number % NODES, USERS[user]).await;
                for _ in 0..=draw(2) * draw(150) {
                    oracles[user]
                        .borrow()
                        .check(&request)
                        .map_err(|why| format!("request {number} {why}"))?;
                    sleep(Duration::from_secs(1)).await;
                }
            }
            Ok::<_, String>(())
        }));
        join(requests, join(backends, faults))
            .await
            .0
            .into_iter()
            .collect::<Result<(), String>>()?;
        sleep(Duration::from_millis(2 * REVOCATION_REFRESH_MS)).await;
        for (user, oracle) in USERS.iter().zip(oracles) {
            let last_ms = oracle
                .borrow()
                .acknowledged
                .iter()
                .map(|(_, up_to_ms)| *up_to_ms)
                .max()
                .expect("there is one");
            for at in 0..NODES {
                assert_eq!(
                    is_revoked(&begin_request(cluster, at, user).await, last_ms),
                    Some(true)
                );
            }
        }
        Ok(())
    };
    with_paused_time(scenario)
}
