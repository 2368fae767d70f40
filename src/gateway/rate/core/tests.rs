use super::*;

const KEY: Tenant = Tenant::of_key([1; 12]);

/// Requests and bytes a second; 0 for no limit.
type Rates = (u64, u64);

/// User 0 stands for the key's own credentials.
fn caller(user: u64, of_key: Rates, of_user: Rates) -> Allowance {
    let limits = |(requests, bytes)| Limits {
        requests_per_second: NonZeroU64::new(requests),
        bytes_per_second: NonZeroU64::new(bytes),
        stored_bytes: None,
    };
    let tenant = if user == 0 {
        KEY
    } else {
        KEY.user("app", &user.to_string())
    };
    Allowance {
        tenant,
        key: limits(of_key),
        user: limits(of_user),
        traffic: Traffic::Calls,
    }
}

/// The error is the value of `Retry-After`.
fn send(core: &mut RateCore, ms: u64, caller: &Allowance, bytes: u64) -> Result<(), u64> {
    core.admit(
        Duration::from_millis(ms),
        caller,
        Usage::Request(Some(bytes)),
    )
    .map_err(|exceeded| exceeded.retry_after_s())
}

#[test]
fn a_caller_that_ignores_refusals_gets_one_burst_and_then_exactly_its_rate() {
    for caller in [
        caller(0, (5, 0), (0, 0)),
        caller(1, (5, 0), (9, 0)),
        caller(1, (9, 0), (5, 0)),
    ] {
        let core = &mut RateCore::default();
        assert_eq!(
            (0..=10_000)
                .filter(|ms| send(core, *ms, &caller, 0).is_ok())
                .count(),
            5 + 50
        );
        assert_eq!(
            (0..100)
                .filter(|_| send(core, 3_600_000, &caller, 0).is_ok())
                .count(),
            5
        );
    }
}

#[test]
fn a_request_beyond_a_seconds_bytes_passes_and_only_its_sender_waits() {
    let core = &mut RateCore::default();
    let [own, ann, bob] = [0, 1, 2].map(|user| caller(user, (0, 1000), (0, 0)));
    assert_eq!(send(core, 0, &ann, 20_000), Ok(()));
    assert_eq!(
        [ann, own, bob].map(|caller| send(core, 0, &caller, 300)),
        [Err(20), Ok(()), Ok(())]
    );
    assert_eq!(
        [19_000, 20_000].map(|ms| send(core, ms, &ann, 300)),
        [Err(1), Ok(())]
    );
}

#[test]
fn polls_have_twice_the_rates_and_debts_of_their_own() {
    for calls in [
        caller(0, (5, 1000), (0, 0)),
        caller(1, (5, 1000), (0, 0)),
        caller(1, (0, 0), (5, 1000)),
    ] {
        let polls = Allowance {
            traffic: Traffic::Polls,
            ..calls
        };
        let core = &mut RateCore::default();
        let mut burst = |caller| (0..99).filter(|_| send(core, 0, caller, 0).is_ok()).count();
        assert_eq!([&polls, &calls].map(&mut burst), [10, 5]);

        assert_eq!(send(core, 1000, &polls, 20_000), Ok(()));
        assert_eq!(send(core, 1000, &polls, 5000), Err(10));
        assert_eq!(send(core, 1000, &calls, 5000), Ok(()));
    }
}

/// Like [`send`], for a request that may rewrite stored values.
fn send_rewrite(core: &mut RateCore, ms: u64, caller: &Allowance, bytes: u64) -> Result<(), u64> {
    let admission = core.check_rewrite(Duration::from_millis(ms), caller, bytes);
    send(core, ms, caller, bytes)?;
    admission.map_err(|exceeded| exceeded.retry_after_s())
}

/// A caller sends `together` writes of 100 bytes whenever it may, each of which rewrites `bytes`.
/// Returns the milliseconds at which they ran.
fn flood(writer: &Allowance, together: usize, bytes: u64, seconds: u64) -> Vec<u64> {
    let core = &mut RateCore::default();
    let mut writes = Vec::new();
    for ms in (0..seconds * 1000).step_by(100) {
        let admitted = (0..together).take_while(|_| send_rewrite(core, ms, writer, 100).is_ok());
        for _ in 0..admitted.count() {
            let now = Duration::from_millis(ms);
            core.admit(now, writer, Usage::Rewritten(bytes)).unwrap();
            writes.push(ms);
        }
    }
    writes
}

#[test]
fn small_writes_that_rewrite_much_stay_within_the_rate_also_in_bursts() {
    const RATE: u64 = 1_000_000;
    const SECONDS: u64 = 2000;
    for writer in [caller(0, (0, RATE), (0, 0)), caller(1, (0, 0), (0, RATE))] {
        for (together, bytes) in [
            (1, 200_000),
            (1, 1_800_000),
            (1, 90_000_000),
            (200, 900_000),
        ] {
            let rewritten = flood(&writer, together, bytes, SECONDS).len() as u64 * bytes;

            // The last two bursts, one within the rate and one from the reserve, are not paid yet.
            let unpaid = 2 * together as u64 * bytes;
            let paid = RATE * SECONDS;
            assert!(
                (paid * 9 / 10..=paid + RATE + unpaid).contains(&rewritten),
                "{together} of {bytes}: {rewritten}"
            );
        }
    }
}

#[test]
fn a_rewrite_during_a_debt_holds_up_only_further_rewrites() {
    let core = &mut RateCore::default();
    let bob = caller(1, (0, 0), (0, 100_000));
    let rewritten = Usage::Rewritten(1_000_000);
    core.admit(Duration::ZERO, &bob, rewritten).unwrap();
    assert_eq!(send_rewrite(core, 0, &bob, 0), Ok(()));

    core.admit(Duration::ZERO, &bob, rewritten).unwrap();
    assert_eq!(send_rewrite(core, 0, &bob, 0), Err(20));
    assert_eq!(core.admit(Duration::ZERO, &bob, Usage::Body(300)), Ok(()));

    // Other small requests get what is left of the reserve's 25,000 bytes, and no more.
    let passed = (0..100).filter(|_| send(core, 0, &bob, 1000).is_ok());
    assert_eq!(passed.count(), 25);

    // Once the debt is paid, a large write is not refused for the debt that its own body causes.
    assert_eq!(send_rewrite(core, 21_000, &bob, 1_000_000), Ok(()));
}

#[test]
fn a_users_long_debt_for_rewrites_takes_no_long_share_of_its_key() {
    let core = &mut RateCore::default();
    let bob = caller(1, (0, 10_000), (0, 10_000));
    let rewritten = Usage::Rewritten(10_000_000);
    core.admit(Duration::ZERO, &bob, rewritten).unwrap();
    assert_eq!(send(core, 30_000, &bob, 5000), Err(970));

    let with_only_the_keys_rate = caller(1, (0, 10_000), (0, 0));
    assert_eq!(send(core, 30_000, &with_only_the_keys_rate, 5000), Ok(()));
}

#[test]
fn a_watch_keeps_up_with_a_writer_who_floods_at_the_rate_of_its_reader() {
    const BYTES: u64 = 1_800_000;
    let [bob, ann] = [1, 2].map(|user| caller(user, (0, 0), (0, 1_000_000)));
    let watch = Allowance {
        traffic: Traffic::Polls,
        ..ann
    };

    let core = &mut RateCore::default();
    let mut ms = 0;
    for written_ms in flood(&bob, 1, BYTES, 600) {
        ms = written_ms.max(ms);
        while send(core, ms, &watch, BYTES * 4 / 3).is_err() {
            ms += 10;
        }
        assert!(ms - written_ms < 1000, "{written_ms} is sent at {ms}");
    }
}

#[test]
fn of_long_batches_that_were_admitted_together_one_runs_and_only_its_sender_waits() {
    for rate in [1, 20] {
        let core = &mut RateCore::default();
        let [ann, bob] = [1, 2].map(|user| caller(user, (2000, 0), (rate, 0)));
        (0..rate).for_each(|_| send(core, 0, &ann, 0).unwrap());
        let results = [(); 3].map(|()| {
            core.admit(Duration::ZERO, &ann, Usage::Queries(20 * rate))
                .is_ok()
        });
        assert_eq!(results, [true, false, false]);
        assert_eq!(
            [ann, bob].map(|caller| send(core, 1000, &caller, 0)),
            [Err(20), Ok(())]
        );
        assert_eq!(send(core, 21_000, &ann, 0), Ok(()));
    }
}

#[test]
fn a_debt_outlasts_a_change_of_the_limit_and_is_paid_at_the_new_rate() {
    let core = &mut RateCore::default();
    let answers = [40_000, 40_000, 100_000]
        .map(|rate| send(core, 0, &caller(1, (0, 0), (0, rate)), 1_000_000));
    assert_eq!(answers, [Ok(()), Err(25), Err(10)]);
}

#[test]
fn a_request_and_its_answer_leave_a_short_debt_however_low_the_rate() {
    for caller in [
        caller(0, (0, 10), (0, 0)),
        caller(1, (0, 10), (0, 0)),
        caller(1, (0, 0), (0, 10)),
    ] {
        let core = &mut RateCore::default();
        send(core, 0, &caller, 1_000_000).unwrap();
        core.admit(Duration::ZERO, &caller, Usage::Admitted(1_000_000))
            .unwrap();
        assert_eq!(
            [0, 30_000].map(|ms| send(core, ms, &caller, 5000)),
            [Err(30), Ok(())]
        );
    }
}

#[test]
fn credentials_with_a_lower_rate_erase_no_debt() {
    let core = &mut RateCore::default();
    let [fast, slow] = [1000, 1].map(|rate| caller(1, (0, 0), (0, rate)));
    send(core, 0, &fast, 20_000).unwrap();
    core.admit(Duration::ZERO, &slow, Usage::Admitted(1))
        .unwrap();
    assert_eq!(send(core, 0, &fast, 5000), Err(20));
}

#[test]
fn greedy_users_divide_what_the_key_and_a_modest_user_leave() {
    let core = &mut RateCore::default();
    let [own, modest, greedy @ ..] = [0, 1, 2, 3].map(|user| caller(user, (100, 0), (0, 0)));
    let mut served = [0; 2];
    for ms in 0..20_000 {
        for (count, greedy) in served.iter_mut().zip(&greedy) {
            *count += u32::from(send(core, ms, greedy, 0).is_ok() && ms >= 10_000);
        }
        assert!(ms % 25 != 0 || send(core, ms, &own, 0).is_ok(), "{ms}");
        assert!(ms % 100 != 0 || send(core, ms, &modest, 0).is_ok(), "{ms}");
    }
    assert!(
        served.iter().all(|count| (249..=251).contains(count)),
        "{served:?}"
    );
}

#[test]
fn ever_new_users_neither_exceed_the_keys_rate_nor_take_its_own_half() {
    let core = &mut RateCore::default();
    let mut served = 0;
    for ms in 1..=10_000 {
        served += u32::from(send(core, ms, &caller(ms, (10, 0), (0, 0)), 0).is_ok());
        assert!(
            ms % 200 != 1 || send(core, ms, &caller(0, (10, 0), (0, 0)), 0).is_ok(),
            "{ms}"
        );
    }
    assert!((50..=60).contains(&served), "{served}");
}

#[test]
fn a_flood_of_users_fills_no_memory_locks_nobody_out_and_erases_no_large_debt() {
    for (of_key, of_user) in [((0, 100_000), (0, 0)), ((0, 0), (0, 1000))] {
        let core = &mut RateCore::default();
        for user in 1..1000 {
            let bytes = if user == 1 { 5000 } else { 1000 };
            assert_eq!(send(core, 0, &caller(user, of_key, of_user), bytes), Ok(()));
        }
        let backlog_ns: u128 = core.buckets.values().map(LeakyBucket::backlog_ns).sum();
        assert!(
            backlog_ns * u128::from(of_key.1 + of_user.1) / 1_000_000_000_000
                <= DEBTORS_MAX as u128 + 4
                && core.buckets.len() <= DEBTORS_MAX
        );
        assert!(send(core, 0, &caller(1, of_key, of_user), 5000).is_err());
    }
}

#[test]
fn fresh_users_with_large_bodies_neither_defeat_the_keys_rate_nor_stop_another_user() {
    for usage in [
        Usage::Request(Some(200_000)),
        Usage::Admitted(200_000),
        Usage::Body(200_000),
    ] {
        let core = &mut RateCore::default();
        let user = |user| caller(user, (0, 10_000), (0, 0));
        assert_eq!(
            (2..42)
                .filter(|n| core.admit(Duration::ZERO, &user(*n), usage).is_ok())
                .count(),
            3
        );
        assert!((0..20).all(|n| send(core, n * 2000, &user(1), 5000).is_ok()));
        let later = (100..2100)
            .filter(|s| {
                core.admit(Duration::from_secs(*s), &user(*s), usage)
                    .is_ok()
            })
            .count();
        assert!((100..=106).contains(&later), "{later}");
    }
}

#[test]
fn small_requests_pass_a_large_debt_at_a_quarter_of_the_rate_and_add_to_it() {
    for ann in [
        caller(1, (0, 10_000), (0, 0)),
        caller(1, (0, 0), (0, 10_000)),
    ] {
        let core = &mut RateCore::default();
        assert_eq!(send(core, 0, &ann, 205_000), Ok(()));
        assert!(
            core.admit(Duration::ZERO, &ann, Usage::Request(None))
                .is_err()
        );
        assert_eq!(
            (0..7000)
                .filter(|ms| send(core, *ms, &ann, 250).is_ok())
                .count(),
            10 + 70
        );
        assert_eq!(send(core, 7000, &ann, 5000), Err(15));
    }
}

#[test]
fn a_stream_takes_the_rate_that_the_requests_of_its_tenant_leave() {
    let core = &mut RateCore::default();
    let ann = caller(1, (0, 0), (0, 10_000));
    let mut chunks = 0;
    for ms in 1..=20_000 {
        let chunk = Usage::Chunk {
            bytes: 2500,
            headroom: 2500,
        };
        chunks += u32::from(core.admit(Duration::from_millis(ms), &ann, chunk).is_ok());
        assert!(ms % 1000 != 0 || send(core, ms, &ann, 5000).is_ok(), "{ms}");
    }
    assert!((40..=46).contains(&chunks), "{chunks}");
}

#[test]
fn only_a_usage_that_some_rate_counts_is_restricted() {
    let usages = [
        Usage::Request(None),
        Usage::Body(0),
        Usage::Body(1),
        Usage::Admitted(0),
    ];
    for (rates, expected) in [
        ((0, 0), [false, false, false, false]),
        ((5, 0), [true, false, false, false]),
        ((0, 5), [true, false, true, false]),
    ] {
        assert_eq!(
            usages.map(|usage| caller(0, rates, (0, 0)).restricts(usage)),
            expected,
            "{rates:?}"
        );
    }
}

#[test]
fn a_small_request_of_a_debtor_is_told_to_wait_only_for_the_reserve() {
    let core = &mut RateCore::default();
    let debtor = caller(0, (0, 1000), (0, 0));
    assert_eq!(send(core, 0, &debtor, 60_000), Ok(()));
    assert_eq!(
        core.buckets.len(),
        1,
        "the reserve has no bucket until it is used"
    );
    assert_eq!(send(core, 0, &debtor, 250), Ok(()));
    assert_eq!(
        core.admit(Duration::ZERO, &debtor, Usage::Request(Some(250)))
            .unwrap_err()
            .to_string(),
        "the limit of 1000 bytes per second for this access key is reached: nothing was done, try again in 1 s"
    );
}

#[test]
fn a_sweep_drops_paid_buckets_and_forgives_only_the_debts_of_users() {
    let core = &mut RateCore::default();
    let user = |user| caller(user, (0, 0), (0, 1000));
    send(core, 0, &caller(0, (0, 1000), (0, 0)), 1).unwrap();
    (1..=40).for_each(|number| send(core, 0, &user(number), 500).unwrap());
    core.sweep(Duration::ZERO);
    assert_eq!(
        (core.buckets.len(), core.sweep_at),
        (1 + DEBTORS_MAX / 2, 1 + DEBTORS_MAX)
    );
    let of_key = (KEY, Traffic::Calls, Measure::Bytes);
    assert!(core.buckets.contains_key(&of_key));

    core.sweep_at = 0;
    send(core, 9_000, &caller(0, (0, 1000), (0, 0)), 0).unwrap();
    assert_eq!(
        core.buckets.len(),
        1 + DEBTORS_MAX / 2,
        "only a new bucket starts a sweep"
    );
    send(core, 9_000, &user(99), 0).unwrap();
    assert_eq!((core.buckets.len(), core.sweep_at), (1, DEBTORS_MAX / 64));
}
