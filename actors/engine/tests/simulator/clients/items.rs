//! Plain reads, writes, listings and polls of a few items, on which all clients collide.

use super::{Client, Served, sort_key};
use crate::node::id_of;
use crate::oracle::{Key, numbers};
use crate::plan::Condition;
use crate::replica::stored;
use crate::run::{Phase, Promise, Run};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::TimeUnknown;
use troupe_base::ids::{ItemKey, NodeId};
use troupe_base::limits::VALUE_WITH_ITEM_BYTES_MAX;
use troupe_base::process::PauseGuard;
use troupe_causality::{Expiry, Item, Value};
use troupe_control::layout::Layout;
use troupe_in_memory_cluster::{BUCKET, partition};
use troupe_polls::poll::core::Event;
use troupe_quorum::index::IndexEntry;
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageLimits, Selection};
use troupe_shard::{BatchPart, ItemWrite, Watched};
use troupe_store::range::KeyRange;

pub(crate) const NOTES: &str = "app/notes";

/// Its values expire.
pub(crate) const SESSIONS: &str = "app/sessions";

pub(crate) const PARTITIONS: [&str; 2] = [NOTES, SESSIONS];

/// The second is the very next key after the first, which is also the prefix of the third. The last
/// is not ASCII.
const SORT_KEYS: [&str; 5] = ["a", "a\0", "a/b", "e", "é"];

/// Some values outlast the hour for which a clock is untrusted.
const TTL_MS_MAX: u64 = 2 * 3_600_000;

/// The item that is deleted after the last injected fault and never written again, so that its
/// tombstone is collected.
pub(crate) const LAST_DELETED: Key = (NOTES, "e");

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

/// All keys, or those between any two bounds.
pub(super) fn any_range(run: &Run) -> KeyRange {
    let bound = |keys: &[&str]| {
        let key = run.pick(keys).as_bytes().to_vec();
        match run.draw(4) {
            0 => Bound::Included(key),
            1 => Bound::Excluded(key),
            _ => Bound::Unbounded,
        }
    };
    KeyRange {
        low: bound(&SORT_KEYS[..3]),
        high: bound(&SORT_KEYS[2..]),
        descending: false,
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

/// Writes one item of these partitions, or a batch of several.
pub(super) async fn write_some(client: &Client, names: &[&'static str]) -> Served {
    let run = &client.run;
    let mut edits: Vec<Edit> = Vec::new();
    for _ in 0..run.pick(&[1, 1, 1, 1, 2, 4]) {
        let key = any_key(run, run.pick(names));
        if edits.iter().all(|edit| edit.key != key) {
            edits.push(draw_edit(client, key).await?);
        }
    }
    send(client, &edits).await.map(drop)
}

/// Sets or deletes an item, mostly with the token of a read.
async fn draw_edit(client: &Client, key: Key) -> Served<Edit> {
    let run = &client.run;
    let ttl_ms = (key.0 == SESSIONS).then(|| run.draw_magnitude(100..=TTL_MS_MAX));
    let (seen, change) = match run.draw(4) {
        0 => (read(client, key).await?.0, Change::Delete),
        1 => (Item::empty(), Change::Set { ttl_ms }),
        _ => (read(client, key).await?.0, Change::Set { ttl_ms }),
    };
    Ok(Edit { key, seen, change })
}

pub(super) async fn delete(client: &Client, key: Key) -> Served {
    let (seen, _) = read(client, key).await?;
    let change = Change::Delete;
    send(client, &[Edit { key, seen, change }]).await.map(drop)
}

/// Writes a session, and looks for it when it has expired but is probably still stored.
pub(super) async fn outlive(client: &Client) -> Served {
    let Client { run, engine, .. } = client;
    let key = any_key(run, SESSIONS);
    let edit = Edit {
        key,
        seen: Item::empty(),
        change: Change::Set {
            ttl_ms: Some(1 + run.draw(1000)),
        },
    };
    let expiry = send(client, &[edit]).await?;
    let left_ms = expiry.map_or(0, |it| it.left_ms(engine.replicas.time().now()));
    sleep(Duration::from_millis(left_ms.min(1000))).await;

    match run.draw(3) {
        0 => read(client, key).await.map(drop),
        1 => list(client, SESSIONS).await,
        _ => count(client).await,
    }
}

/// Writes two concurrent values of one session. One value expires within seconds, and the other
/// outlasts the run, so followers must learn of an expiry in an item that still has a value.
pub(super) async fn write_siblings(client: &Client) -> Served {
    let run = &client.run;
    let key = any_key(run, SESSIONS);
    for ttl_ms in [TTL_MS_MAX, 2000 + run.draw(6000)] {
        let edit = Edit {
            key,
            seen: Item::empty(),
            change: Change::Set {
                ttl_ms: Some(ttl_ms),
            },
        };
        send(client, &[edit]).await?;
    }
    Ok(())
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Set { ttl_ms: Option<u64> },
    Delete,
}

/// One write of a batch.
struct Edit {
    key: Key,
    /// The write has the token of this state.
    seen: Item<'static>,
    change: Change,
}

/// Writes a batch, and returns when its first value expires. The writes to each partition have one
/// outcome.
async fn send(client: &Client, edits: &[Edit]) -> Served<Option<Expiry>> {
    let Client { run, engine, .. } = client;
    let pause_guard = PauseGuard::begin();
    let mut parts = Vec::new();
    let mut numbered = Vec::new();
    for name in PARTITIONS {
        let of_partition = edits.iter().filter(|edit| edit.key.0 == name);
        let begun = of_partition.map(|edit| begin_write(client, edit));
        let (numbers, writes): (Vec<_>, Vec<_>) = begun.collect::<Served<_>>()?;
        if !writes.is_empty() {
            let shard = partition(name).shard();
            let writes = Arc::new(writes);
            parts.push(BatchPart { shard, writes });
            numbered.push(numbers);
        }
    }
    let writes = parts.iter().flat_map(|part| part.writes.iter());
    let expiry = writes.filter_map(|write| write.value.expiry()).min();

    let layout = engine.replicas.layout();
    let results = if let [_] = edits {
        let BatchPart { shard, writes } = parts.remove(0);
        vec![engine.replicas.write(&layout, shard, writes).await]
    } else {
        let wants_tokens = run.draw(2) == 0;
        engine
            .replicas
            .write_all(&layout, parts, wants_tokens)
            .await
    };

    for (result, numbers) in results.iter().zip(numbered) {
        pause_guard.check(result)?;
        for (key, number) in numbers {
            match result {
                Ok(_) => acknowledge(client, &layout, key, number),
                Err(error) if error.is_certainly_not_stored() => {
                    run.oracles.items.borrow_mut().refuse(run, key, number);
                }
                Err(_) => {}
            }
        }
    }
    results
        .into_iter()
        .try_for_each(|result| result.map(drop))?;
    Ok(expiry)
}

/// Tells the oracle of a write, and returns it with its key and its number.
fn begin_write(client: &Client, edit: &Edit) -> Served<((Key, usize), ItemWrite)> {
    let Client { run, engine, .. } = client;
    let Edit { key, change, .. } = *edit;
    let overwrites = numbers(&edit.seen);
    let (is_deletion, ttl_ms) = match change {
        Change::Set { ttl_ms } => (false, ttl_ms),
        Change::Delete => (true, None),
    };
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

    let mut bytes = number.to_le_bytes().to_vec();
    bytes.resize(any_length(run).max(bytes.len()), 0);
    let write = ItemWrite {
        partition: partition(key.0),
        sort_key: sort_key(key.1),
        context: edit.seen.token_context(),
        value: if is_deletion {
            Value::Tombstone
        } else {
            Value::until(bytes.into(), expiry)
        },
    };
    Ok(((key, number), write))
}

/// Most values are short. The long ones fit through no narrow link, and some lie on either side of
/// the length from which a value gets a row of its own.
fn any_length(run: &Run) -> usize {
    match run.draw(8) {
        0 => VALUE_WITH_ITEM_BYTES_MAX - 1 + run.draw(4) as usize,
        1..=3 => run.draw_magnitude(8..=12_000) as usize,
        _ => 0,
    }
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
        let mut replica_nodes = 0;
        for (machine, store) in run.stores.borrow().iter() {
            // A disk may be lost while the answer is on its way.
            let is_excused = *machine == run.plan.unlucky && run.plan.loses_data();
            let holds = is_excused || numbers(&stored(store, key)).contains(&number);
            replica_nodes += usize::from(holds && set.nodes.contains(&id_of(*machine)));
        }
        if replica_nodes <= set.nodes.len() / 2 {
            run.fail(
                Promise::WritesAreDurable,
                format_args!("{key:?}: {replica_nodes} disks have {number}"),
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
    let range = any_range(run);
    let items_max = run.draw_magnitude(1..=6) as usize;
    let mut items = read_range(client, name, range.clone(), items_max).await?;

    for key in keys_of(name)
        .into_iter()
        .filter(|key| range.contains(key.1))
    {
        let item = items.remove(key.1).unwrap_or_default();
        run.note(format_args!("lists {key:?}: {:?}", numbers(&item)));
        run.oracles
            .items
            .borrow_mut()
            .check_read(run, began, key, &item);
    }
    Ok(())
}

/// Reads the items of a range that have a value, in either direction and in pages of `items_max`.
pub(super) async fn read_range(
    client: &Client,
    name: &str,
    range: KeyRange,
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
        ..range
    };

    let mut reader = ItemsReader::new(Selection::Range(range.clone()), filter, None);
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
        let is_sorted = items.is_sorted_by(|a, b| if descending { a.0 > b.0 } else { a.0 < b.0 });
        if !is_sorted || !items.iter().all(|(key, _)| range.contains(key)) {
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
    let was_converged = run.is_converged();
    let was_moving = run.is_moving();
    let key = any_key(run, NOTES);
    let change = async {
        run.pause(300).await;
        send(client, &[draw_edit(client, key).await?]).await?;
        let due = run.oracles.items.borrow().now(run);
        sleep(run.plan.speeds.lag_max()).await;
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
    let is_congested = is_thin && (was_moving || run.is_moving());
    if was_converged && !is_congested {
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
