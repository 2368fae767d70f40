//! Plain reads, writes, listings and polls of a few items, on which all clients collide.

use super::{Client, Served, sort_key};
use crate::node::id_of;
use crate::oracle::{Key, numbers};
use crate::plan::Condition;
use crate::replica::stored;
use crate::run::{Phase, Promise, Run};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::TimeUnknown;
use troupe_base::ids::{ItemKey, NodeId};
use troupe_base::process::PauseGuard;
use troupe_causality::{Expiry, Item, Value};
use troupe_control::layout::Layout;
use troupe_polls::poll::core::Event;
use troupe_quorum::index::IndexEntry;
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageLimits, Selection};
use troupe_shard::{ItemWrite, Watched};
use troupe_store::range::KeyRange;
use troupe_test_engines::{BUCKET, partition};

pub(crate) const NOTES: &str = "app/notes";

/// Its values expire.
pub(crate) const SESSIONS: &str = "app/sessions";

pub(crate) const PARTITIONS: [&str; 2] = [NOTES, SESSIONS];
const SORT_KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// It is deleted after the last episode, and then left alone so that its tombstone is collected.
pub(crate) const LAST_DELETED: Key = (NOTES, "e");

/// How long a settled cluster may take to tell a poll or a watch of a write.
pub(super) const LAG_MAX: Duration = Duration::from_secs(1);

pub(crate) fn keys_of(name: &'static str) -> [Key; 5] {
    SORT_KEYS.map(|sort_key| (name, sort_key))
}

pub(super) fn any_key(run: &Run, name: &'static str) -> Key {
    let key = (name, run.pick(&SORT_KEYS));
    let is_left_alone = key == LAST_DELETED && run.phase.get() != Phase::Eventful;
    if is_left_alone {
        (name, SORT_KEYS[0])
    } else {
        key
    }
}

/// Also returns the replicas that were read.
pub(super) async fn read(client: &Client, key: Key) -> Served<(Item<'static>, Vec<NodeId>)> {
    let Client { run, engine, .. } = client;
    let began = run.oracles.items.borrow().now(run);
    let own = |item: &Item<'_>| {
        check_hidden(run, engine.replicas.time().now().earliest, key, item);
        item.clone().into_owned()
    };
    let (item, readers) = engine
        .replicas
        .read_item(&partition(key.0), &item_key(key), usize::MAX, own)
        .await?;

    run.note(format_args!("reads {key:?}: {:?}", numbers(&item)));
    run.oracles
        .items
        .borrow_mut()
        .check_read(run, began, key, &item);
    Ok((item, readers))
}

/// Sets or deletes an item, mostly with the token of a read.
pub(super) async fn write(client: &Client, key: Key) -> Served {
    let run = &client.run;
    let seen = match run.draw(4) {
        0 => return delete(client, key).await,
        1 => Item::empty(),
        _ => read(client, key).await?.0,
    };
    let ttl_ms = (key.0 == SESSIONS).then(|| run.pick(&[500, 4000, 30_000, 3_600_000]));
    send(client, key, &seen, Change::Set { ttl_ms })
        .await
        .map(drop)
}

pub(super) async fn delete(client: &Client, key: Key) -> Served {
    let (seen, _) = read(client, key).await?;
    send(client, key, &seen, Change::Delete).await.map(drop)
}

/// Writes a session, and looks for it when it has expired but is probably still stored.
pub(super) async fn outlive(client: &Client) -> Served {
    let Client { run, engine, .. } = client;
    let key = any_key(run, SESSIONS);
    let expiry = send(
        client,
        key,
        &Item::empty(),
        Change::Set { ttl_ms: Some(500) },
    )
    .await?;
    let left_ms = expiry.map_or(0, |it| it.left_ms(engine.replicas.time().now()));
    sleep(Duration::from_millis(left_ms.min(1000))).await;

    match run.draw(3) {
        0 => read(client, key).await.map(drop),
        1 => list(client, SESSIONS).await,
        _ => count(client).await,
    }
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Set { ttl_ms: Option<u64> },
    Delete,
}

/// Writes with the token of `seen`, and returns when the value expires.
async fn send(
    client: &Client,
    key: Key,
    seen: &Item<'_>,
    change: Change,
) -> Served<Option<Expiry>> {
    let Client { run, engine, .. } = client;
    let overwrites = numbers(seen);
    let (is_deletion, ttl_ms) = match change {
        Change::Set { ttl_ms } => (false, ttl_ms),
        Change::Delete => (true, None),
    };
    let pause_guard = PauseGuard::begin();
    let expiry = ttl_ms
        .map(|ms| Expiry::after(engine.replicas.time().now(), ms).ok_or(TimeUnknown))
        .transpose()?;
    let expires_ms = ttl_ms.map(|ms| run.now_ms() + ms);
    let number = run.oracles.items.borrow_mut().begin(
        key,
        overwrites.clone(),
        is_deletion,
        expires_ms,
        expiry,
    );
    run.note(format_args!(
        "write {number} of {key:?} over {overwrites:?}: {change:?}"
    ));

    // The long values get rows of their own, and fit through no narrow link.
    let padding = vec![0; run.pick(&[0, 0, 0, 0, 100, 5000])];
    let bytes = [&number.to_le_bytes(), padding.as_slice()].concat();
    let write = ItemWrite {
        partition: partition(key.0),
        sort_key: sort_key(key.1),
        context: seen.token_context(),
        value: if is_deletion {
            Value::Tombstone
        } else {
            Value::until(bytes.into(), expiry)
        },
    };
    let layout = engine.replicas.layout();
    let outcome = engine
        .replicas
        .write(&layout, write.partition.shard(), Arc::new(vec![write]))
        .await;

    pause_guard.check(&outcome)?;
    match &outcome {
        Ok(_) => acknowledge(client, &layout, key, number),
        Err(error) if error.is_certainly_not_stored() => {
            run.oracles.items.borrow_mut().refuse(run, key, number);
        }
        Err(_) => {}
    }
    outcome?;
    Ok(expiry)
}

fn acknowledge(client: &Client, layout: &Layout, key: Key, number: usize) {
    let Client { run, engine, .. } = client;
    run.note(format_args!("write {number} of {key:?} is acknowledged"));
    let mut oracle = run.oracles.items.borrow_mut();
    oracle.promise(key, number);
    oracle.check_date(run, key, number);
    if !oracle.is_owed(run, key, number) {
        return;
    }

    // The versions before these two may have retired, and dropped the shard.
    let shard = partition(key.0).shard();
    let current = engine.replicas.layout();
    let newest = layout.write_sets(shard).last().expect("it has replicas");
    for set in [current.read_set(shard), newest] {
        let mut holders = 0;
        for (machine, store) in run.stores.borrow().iter() {
            // A disk may be lost while the answer is on its way.
            let is_excused = *machine == run.plan.unlucky && run.plan.loses_data();
            let holds = is_excused || numbers(&stored(store, key)).contains(&number);
            holders += usize::from(holds && set.nodes.contains(&id_of(*machine)));
        }
        if holders <= set.nodes.len() / 2 {
            run.fail(
                Promise::WritesAreDurable,
                format_args!("{key:?}: {holders} disks have {number}"),
            );
        }
    }
}

/// The time by which the node hid values when a call began.
#[derive(Clone, Copy)]
struct HidingTime {
    time: WallMs,
    at: tokio::time::Instant,
}

impl HidingTime {
    fn now(client: &Client) -> HidingTime {
        HidingTime {
            time: client.engine.replicas.time().now().earliest,
            at: tokio::time::Instant::now(),
        }
    }

    /// The lowest that it has been since. Gossip may have set it back right after the call began.
    fn lowest(self, client: &Client) -> WallMs {
        let passed_ms = self.at.elapsed().as_millis() as u64;
        let now = HidingTime::now(client).time;
        self.time.min(WallMs(now.0.saturating_sub(passed_ms)))
    }
}

/// The oracle has to allow for the clocks' errors. By the node's own time, the check is exact. So
/// `due` must be read when the node hands out the item: gossip moves that time back and forth.
fn check_hidden(run: &Run, due: WallMs, key: (&str, &str), item: &Item<'_>) {
    if item.next_expiry().is_some_and(|it| it.is_due(due)) {
        run.fail(
            Promise::DeadValuesStayDead,
            format_args!("{key:?}: an expired value is shown"),
        );
    }
}

/// Reads the index.
pub(super) async fn count(client: &Client) -> Served {
    let Client { run, engine, .. } = client;
    let began = run.oracles.items.borrow().now(run);
    let time = HidingTime::now(client);
    let mut pages = engine
        .replicas
        .index(BUCKET, KeyRange::prefix("app/"), None);
    let mut counts = BTreeMap::new();
    while let IndexEntry::Partition(name, counters, _) = pages.next().await? {
        counts.insert(name, counters.values);
    }
    run.note(format_args!("counts {counts:?}"));

    // Other replicas count by their own time.
    let due = if run.plan.nodes == 1 {
        time.lowest(client)
    } else {
        WallMs(0)
    };
    for name in PARTITIONS {
        let possible = run
            .oracles
            .items
            .borrow()
            .value_counts(run, began, name, due);
        if !possible.contains(counts.get(name).unwrap_or(&0)) {
            run.fail(
                Promise::CountsAreExact,
                format_args!("{name} has {possible:?} values"),
            );
        }
    }
    Ok(())
}

pub(super) async fn list(client: &Client, name: &'static str) -> Served {
    let run = &client.run;
    let began = run.oracles.items.borrow().now(run);
    let mut items = read_partition(client, name, 2).await?;

    for key in keys_of(name) {
        let item = items.remove(key.1).unwrap_or_default();
        run.note(format_args!("lists {key:?}: {:?}", numbers(&item)));
        run.oracles
            .items
            .borrow_mut()
            .check_read(run, began, key, &item);
    }
    Ok(())
}

/// Reads all items that have a value, in pages of `items_max`.
pub(super) async fn read_partition(
    client: &Client,
    name: &str,
    items_max: usize,
) -> Served<BTreeMap<String, Item<'static>>> {
    let limits = PageLimits {
        items_max,
        ..PageLimits::default()
    };
    let filter = ItemFilter {
        with_tombstones: false,
        ..ItemFilter::default()
    };
    let descending = client.run.draw(2) == 0;
    let range = KeyRange {
        descending,
        ..KeyRange::all()
    };

    let mut reader = ItemsReader::new(Selection::Range(range), filter, None);
    let clock = client.engine.replicas.time();
    let mut items = Vec::new();
    let mut emitted_at = Vec::new();
    let mut progress = ReadProgress::More;
    while progress == ReadProgress::More {
        let mut emit = |key: &str, item: &Item<'_>| {
            items.push((key.to_owned(), item.clone().into_owned()));
            emitted_at.push(clock.now().earliest);
        };
        progress = client
            .engine
            .replicas
            .read_page(&partition(name), &mut reader, limits, &mut emit)
            .await?;
        if !items.is_sorted_by(|a, b| if descending { a.0 > b.0 } else { a.0 < b.0 }) {
            client.run.fail(Promise::PagesAreOrdered, name);
            break;
        }
    }

    for ((key, item), due) in items.iter().zip(emitted_at) {
        check_hidden(&client.run, due, (name, key), item);
    }
    Ok(items.into_iter().collect())
}

/// Polls an item while it is written. Soon afterwards, what the poll has read must be current.
pub(super) async fn poll(client: &Client) -> Served {
    let run = &client.run;
    let was_settled = run.is_settled();
    let was_moving = run.is_moving.get();
    let key = any_key(run, NOTES);
    let change = async {
        run.pause(300).await;
        write(client, key).await?;
        let due = run.oracles.items.borrow().now(run);
        sleep(LAG_MAX).await;
        Served::Ok(due)
    };

    let mut copy = Item::empty();
    let due = tokio::select! {
        biased;
        due = change => due?,
        failure = keep_polling(client, key, &mut copy) => return failure,
    };

    // Shards that move fill a thin uplink, and a read alone may then take as long.
    let is_thin = run.plan.condition == Some(Condition::ThinUplink);
    let is_congested = is_thin && (was_moving || run.is_moving.get());
    if was_settled && !is_congested {
        run.note(format_args!("ends the poll of {key:?}"));
        run.oracles
            .items
            .borrow_mut()
            .check_copy(run, due, key, &copy);
    }
    Ok(())
}

/// Reads the item whenever a replica signals, until that fails.
pub(super) async fn keep_polling(client: &Client, key: Key, copy: &mut Item<'static>) -> Served {
    let engine = &client.engine;
    let watched = Watched::Item(item_key(key));
    loop {
        let reads_by = engine.replicas.layout().reads_by();
        let layouts = engine.control.layout_changes();
        let mut subscription = engine
            .replicas
            .subscribe_at_read_set(layouts, &watched)
            .await?;
        loop {
            let (item, readers) = read(client, key).await?;
            *copy = item;
            if subscription.next_event(&watched, &readers).await == Event::Lost {
                break;
            }
        }

        // A poll follows the reads to a new layout version.
        if engine.replicas.layout().reads_by() == reads_by {
            return Err("the subscription has ended".into());
        }
    }
}

fn item_key(key: Key) -> ItemKey {
    ItemKey {
        partition: partition(key.0).hash,
        sort_key: sort_key(key.1),
    }
}
