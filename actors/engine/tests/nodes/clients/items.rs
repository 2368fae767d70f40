//! Plain reads, writes, listings and polls of a few items, on which all clients collide.

use super::{Client, Served, sort_key};
use crate::oracle::{Key, numbers};
use crate::rest::stored;
use crate::run::{Promise, Run};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use troupe_base::cluster_time::TimeUnknown;
use troupe_base::ids::{ItemKey, NodeId};
use troupe_causality::{Expiry, Item, Value};
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageLimits, Selection};
use troupe_shard::{ItemWrite, Watched};
use troupe_store::range::KeyRange;
use troupe_test_engines::partition;

pub(super) const NOTES: &str = "app/notes";

/// Its values expire.
const SESSIONS: &str = "app/sessions";

pub(crate) const PARTITIONS: [&str; 2] = [NOTES, SESSIONS];
const SORT_KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// How long a settled cluster may take to tell a poll or a watch of a write.
pub(super) const LAG_MAX: Duration = Duration::from_secs(1);

pub(crate) fn keys_of(name: &'static str) -> [Key; 5] {
    SORT_KEYS.map(|sort_key| (name, sort_key))
}

pub(super) fn any_key(run: &Run) -> Key {
    (run.pick(&[NOTES, NOTES, SESSIONS]), run.pick(&SORT_KEYS))
}

/// Also returns the replicas that were read.
pub(super) async fn read(client: &Client, key: Key) -> Served<(Item<'static>, Vec<NodeId>)> {
    let Client { run, engine, .. } = client;
    let began = run.oracles.items.borrow().now(run);
    let own = |item: &Item<'_>| item.clone().into_owned();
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
pub(super) async fn write(client: &Client) -> Served {
    let Client { run, engine, .. } = client;
    let key = any_key(run);
    // The last item is deleted and left alone for 40 s of each minute, so that its tombstone can
    // be collected.
    let is_unused = key.1 == "e" && run.now_ms() % 60_000 > 20_000;
    let is_deletion = is_unused || run.draw(4) == 0;
    let seen = if is_deletion || run.draw(3) > 0 {
        read(client, key).await?.0
    } else {
        Item::empty()
    };
    let overwrites = numbers(&seen);
    if is_deletion && overwrites.is_empty() {
        return Ok(());
    }

    let ttl_ms = (key.0 == SESSIONS).then(|| run.pick(&[500, 4000, 3_600_000]));
    let expiry = ttl_ms
        .map(|ms| Expiry::after(engine.replicas.time().now(), ms).ok_or(TimeUnknown))
        .transpose()?;
    let expires_ms = ttl_ms.map(|ms| run.now_ms() + ms);
    let number =
        run.oracles
            .items
            .borrow_mut()
            .begin(key, overwrites.clone(), is_deletion, expires_ms);
    let verb = if is_deletion { "deletes" } else { "replaces" };
    run.note(format_args!(
        "write {number} of {key:?} {verb} {overwrites:?}"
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

    match &outcome {
        Ok(_) => acknowledge(run, key, number),
        Err(error) if error.is_certainly_not_stored() => {
            run.oracles.items.borrow_mut().refuse(run, key, number);
        }
        Err(_) => {}
    }
    Ok(outcome.map(drop)?)
}

fn acknowledge(run: &Run, key: Key, number: usize) {
    run.note(format_args!("write {number} of {key:?} is acknowledged"));
    let mut oracle = run.oracles.items.borrow_mut();
    oracle.promise(key, number);

    let stores = run.stores.borrow();
    let holders = stores
        .values()
        .filter(|store| numbers(&stored(store, key)).contains(&number))
        .count();
    // A disk may be lost while the answer is on its way.
    let needed = run.plan.copies() / 2 + 1 - usize::from(run.plan.loses_data());
    if holders < needed && oracle.must_exist(run, key, number) {
        run.fail(
            Promise::WritesAreDurable,
            format_args!("{key:?}: {holders} disks have {number}"),
        );
    }
}

pub(super) async fn list(client: &Client) -> Served {
    let run = &client.run;
    let name = run.pick(&PARTITIONS);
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
    let mut reader = ItemsReader::new(Selection::Range(KeyRange::all()), filter, None);
    let mut items = Vec::new();
    let mut progress = ReadProgress::More;
    while progress == ReadProgress::More {
        let mut emit =
            |key: &str, item: &Item<'_>| items.push((key.to_owned(), item.clone().into_owned()));
        progress = client
            .engine
            .replicas
            .read_page(&partition(name), &mut reader, limits, &mut emit)
            .await?;
        if !items.is_sorted_by(|a, b| a.0 < b.0) {
            client.run.fail(Promise::PagesAreOrdered, name);
            break;
        }
    }
    Ok(items.into_iter().collect())
}

/// Waits for an item to change. If nothing wakes the poll, what it has read must still be current.
pub(super) async fn poll(client: &Client) -> Served {
    let Client { run, engine, .. } = client;
    let was_settled = run.is_settled();
    let key = any_key(run);
    let watched = Watched::Item(item_key(key));
    let layouts = engine.control.layout_changes();
    let mut subscription = engine
        .replicas
        .subscribe_at_read_set(layouts, &watched)
        .await?;
    let (item, readers) = read(client, key).await?;

    sleep(LAG_MAX).await;
    let due = run.oracles.items.borrow().now(run);
    let woken = timeout(LAG_MAX, subscription.next_event(&watched, &readers)).await;
    run.note(format_args!("polls {key:?}: {woken:?}"));
    if woken.is_err() && was_settled {
        run.oracles
            .items
            .borrow_mut()
            .check_copy(run, due, key, &item);
    }
    Ok(())
}

fn item_key(key: Key) -> ItemKey {
    ItemKey {
        partition: partition(key.0).hash,
        sort_key: sort_key(key.1),
    }
}
