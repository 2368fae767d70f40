//! The limits on a request, and the cost of checking them.

use super::writes::{batch, item_write};
use super::*;
use troupe_base::limits::{BATCH_BYTES_MAX, SHARD_BYTES_IN_FLIGHT_MAX, SHARD_POLLERS_MAX};

const MIB: usize = 1 << 20;
static LARGE: [u8; MIB] = [7; MIB];

/// A shard with this limit on the bytes of one item.
fn shard_with(item_bytes_max: usize) -> ShardCore {
    let limits = ShardLimits {
        item_bytes_max,
        ..ShardLimits::default()
    };
    ShardCore::open(index(), NODE, None, Epoch(1), limits, FENCE, [7; 32])
}

/// The result of staging, and the keys that it read.
fn stage(shard: &mut ShardCore, request: Request) -> (Result<Staged, WriteError>, Vec<String>) {
    let mut read = Vec::new();
    let Request {
        writes,
        stored,
        plan,
        ..
    } = request;
    let staged = shard.stage(NOW, &writes, plan, &mut |key| {
        read.push(key.sort_key.as_str().to_owned());
        Ok(stored.clone())
    });
    (staged, read)
}

fn refusal(request: u64, error: WriteError) -> Vec<Effect> {
    vec![Effect::Answer {
        request: RequestId(request),
        result: Err(error),
    }]
}

/// Regression: a request of 200 kB that named one item of 1 MiB 10,000 times loaded it 10,000 times
/// before any limit was checked.
#[test]
fn an_item_is_read_once_however_often_a_request_names_it() {
    let mut shard = shard_with(MIB);
    let none = Context::empty();
    let names = [
        ("a", &none, b"1".as_slice()),
        ("b", &none, b"2"),
        ("a", &none, b"3"),
        ("b", &none, b"4"),
    ];
    let (staged, read) = stage(&mut shard, batch(1, &names));
    assert!(staged.is_ok());
    assert_eq!(read, ["a", "b"]);
}

#[test]
fn nothing_is_read_after_the_first_refusal() {
    let mut shard = shard();
    let none = Context::empty();
    let names: Vec<_> = ["a", "b", "b", "b", "c"]
        .map(|key| (key, &none, b"v".as_slice()))
        .to_vec();
    let (staged, read) = stage(&mut shard, batch(1, &names));
    assert_eq!(
        staged.err(),
        Some(WriteError::TooManyConcurrentValues { max: 2 })
    );
    assert_eq!(read, ["a", "b"]);
}

#[test]
fn an_item_is_not_read_while_a_batch_of_it_is_in_flight() {
    let mut shard = shard();
    let none = Context::empty();
    let reads = |shard: &mut ShardCore| stage(shard, write(9, "k", &none, b"c", None)).1.len();
    shard.feed(NOW, write(1, "k", &none, b"a", None));
    shard.feed(NOW, write(2, "k", &none, b"b", None));
    shard.feed(NOW, persisted(0));
    assert_eq!(reads(&mut shard), 0, "the second batch is not stored yet");
    shard.feed(NOW, persisted(1));
    assert_eq!(reads(&mut shard), 1);
}

#[test]
fn a_batch_is_checked_as_it_would_be_written() {
    let mut shard = shard();
    let none = Context::empty();
    let check = |shard: &mut ShardCore, writes: &[ItemWrite]| {
        shard
            .check(NOW, writes, &sole_plan(), &mut |_| Ok(None))
            .map(drop)
    };
    let adding = |count: usize| vec![item_write("k", &none, b"v"); count];
    assert_eq!(check(&mut shard, &adding(2)), Ok(()));
    assert_eq!(
        check(&mut shard, &adding(3)),
        Err(WriteError::TooManyConcurrentValues { max: 2 })
    );
    shard.feed(NOW, write(1, "k", &none, b"a", None));
    let full = stored_item(&shard.feed(NOW, write(2, "k", &none, b"b", None)));
    assert_eq!(
        check(&mut shard, &adding(1)),
        Err(WriteError::TooManyConcurrentValues { max: 2 })
    );

    // The first write covers both values, so the second one fits.
    let covering = [
        item_write("k", &full.token_context(), b"c"),
        item_write("k", &none, b"d"),
    ];
    assert_eq!(check(&mut shard, &covering), Ok(()));
    let request = Request {
        writes: covering.to_vec(),
        ..write(3, "k", &none, b"", None)
    };
    assert_eq!(
        values(&stored_item(&shard.feed(NOW, request))),
        [b"c", b"d"]
    );
}

#[test]
fn concurrent_values_of_too_many_bytes_are_refused_and_a_single_one_never_is() {
    let mut shard = shard_with(8);
    let none = Context::empty();
    let one = stored_item(&shard.feed(NOW, write(1, "k", &none, b"more than eight", None)));
    let too_many = WriteError::TooManyConcurrentBytes { bytes_max: 8 };
    assert_eq!(
        shard.feed(NOW, write(2, "k", &none, b"2", None)),
        refusal(2, too_many.clone())
    );
    let small = stored_item(&shard.feed(NOW, write(3, "k", &one.token_context(), b"four", None)));
    shard.feed(NOW, write(4, "k", &none, b"more", None));
    assert_eq!(
        shard.feed(NOW, write(5, "k", &none, b"x", None)),
        refusal(5, too_many)
    );
    let merged =
        stored_item(&shard.feed(NOW, write(6, "k", &small.token_context(), b"1234", None)));
    assert_eq!(
        values(&merged),
        [b"more", b"1234"],
        "covered values do not count"
    );
}

#[test]
fn a_batch_of_more_bytes_than_are_held_at_once_is_refused_and_one_item_is_not() {
    let mut shard = shard_with(2 * BATCH_BYTES_MAX);
    let none = Context::empty();
    let count = BATCH_BYTES_MAX / MIB;
    let keys: Vec<_> = (0..=count).map(|number| format!("{number:04}")).collect();
    let writes: Vec<_> = keys
        .iter()
        .map(|key| (key.as_str(), &none, LARGE.as_slice()))
        .collect();
    let (staged, read) = stage(&mut shard, batch(1, &writes));
    assert_eq!(
        staged.err(),
        Some(WriteError::BatchTooLarge {
            bytes_max: BATCH_BYTES_MAX
        })
    );
    assert_eq!(read.len(), count);
    let (staged, _) = stage(
        &mut shard,
        batch(2, &vec![("k", &none, LARGE.as_slice()); count + 1]),
    );
    assert!(staged.is_ok_and(|staged| staged.bytes() > BATCH_BYTES_MAX));
}

#[test]
fn the_bytes_that_a_shard_has_in_flight_are_bounded() {
    let mut shard = shard_with(MIB);
    let none = Context::empty();
    let put = |shard: &mut ShardCore, number: usize| {
        shard.feed(
            NOW,
            write(number as u64, &number.to_string(), &none, &LARGE, None),
        )
    };
    let fits = (SHARD_BYTES_IN_FLIGHT_MAX - 1) / MIB;
    for number in 0..fits {
        assert!(
            matches!(put(&mut shard, number)[0], Effect::Persist { .. }),
            "{number}"
        );
    }
    assert_eq!(
        put(&mut shard, fits),
        refusal(fits as u64, WriteError::Overloaded)
    );
    shard.feed(NOW, persisted(0));
    assert!(matches!(put(&mut shard, fits)[0], Effect::Persist { .. }));
    for batch in 1..=fits as u64 {
        shard.feed(NOW, persisted(batch));
    }

    let keys: Vec<_> = (0..=fits).map(|number| format!("{number:04}")).collect();
    let larger: Vec<_> = keys
        .iter()
        .map(|key| (key.as_str(), &none, LARGE.as_slice()))
        .collect();
    let covered = shard.feed(NOW, batch(90, &larger));
    assert!(
        matches!(covered[0], Effect::Persist { .. }),
        "it is admitted if nothing else is in flight"
    );
    assert_eq!(
        shard.feed(NOW, write(91, "k", &none, b"v", None)),
        refusal(91, WriteError::Overloaded)
    );
}

/// Regression: a new state was copied for the overlay, for the committer, and for each other
/// replica.
#[test]
fn a_new_state_is_encoded_once_for_the_committer_and_all_peers() {
    let mut shard = shard();
    let plan = replicated_plan();
    let effects = shard.feed(
        NOW,
        Request {
            plan,
            ..write(1, "k", &Context::empty(), &LARGE, None)
        },
    );
    let bytes = |writes: &[Write]| match &writes[0] {
        Write::PutItem { row, .. } => row.item().as_ptr(),
        other @ (Write::RemoveItem { .. }
        | Write::PutShardMeta { .. }
        | Write::PutRegister { .. }
        | Write::IdempotencyRecords { .. }
        | Write::PutControl { .. }
        | Write::EmptyChange
        | Write::PutAdoptedHistory(_)
        | Write::RaiseFormat(_)
        | Write::Recount { .. }) => {
            panic!("{other:?}")
        }
    };
    let [
        Effect::Persist { writes, .. },
        Effect::SendMerge { peers, states, .. },
        Effect::ScheduleTick,
    ] = effects.as_slice()
    else {
        panic!("{effects:?}")
    };
    assert_eq!(peers.len(), 2);
    assert_eq!(states.items[0].encoded().as_ptr(), bytes(writes));
}

#[test]
fn one_poller_too_many_is_refused() {
    let mut shard = shard();
    let watched = Watched::Item(item_write("k", &Context::empty(), b"").key());
    for poll in 0..SHARD_POLLERS_MAX {
        assert_eq!((shard.poller_count(), shard.admit_poller()), (poll, Ok(())));
        shard.step(Event::Subscribe {
            poll: PollId(poll as u64),
            watched: watched.clone(),
        });
    }
    assert_eq!(shard.admit_poller(), Err(PollError::TooMany));
}
