"""Scenarios for polls and watches."""

from remote import write
from stage import CLIENT, KEY, SURVIVORS, Proxy, changes_until, equal, fails, until_item, until_ready


def cursor_after(watch, is_due) -> str:
    """Ends a watch at the first change that is due. In Rust, the cursor of that change is the next event."""
    change = next(change for change in watch if is_due(change))
    cursor = changes_until(watch, "cursor")[-1].cursor if CLIENT == "Rust" else change.cursor
    watch.close()
    return cursor


def poll_waits_for_a_change(items) -> None:
    missing = items.get("a")
    equal(items.poll("a", missing.token, timeout=1), None)

    polling = items.poll.start("a", missing.token)
    written = items.set("a", "1")
    equal(polling.result().text(), "1")
    polling = items.poll.start("a", written.token)
    items.delete("a")
    assert not polling.result().exists


def poll_outlasts_a_stopping_node(stage, items) -> None:
    old = items.set("a", "old")
    items.set("a", "new")
    equal(stage.behind("all:early,early").poll("a", old.token).text(), "new")
    fails("Unavailable", stage.behind("all:early,refuse+").poll, "a", old.token)


def watch_yields_content_then_changes(stage, key, items) -> None:
    items.set("a", "1")
    watch = stage.closing(items.watch())
    equal(watch.next().kind, "reset")
    equal(until_ready(watch), {(key, "a"): "1"})

    items.set("b", "2")
    items.replace("b", "3", etag=until_item(watch, "b", "2").etag)
    items.delete("a")
    until_item(watch, "a", None)


def watch_is_compressed_and_delays_no_event(stage, key, items) -> None:
    proxy = Proxy("all:compress+")
    watch = stage.closing(stage.behind(proxy).watch())
    until_ready(watch)
    # A node compresses neither the shortest nor the longest of these values.
    for length in (1, 2000, 24_500, 500_000, 1 << 20):
        items.set("a", "x" * length)
        until_item(watch, "a", "x" * length)

    # The proxy compresses the rejection.
    stranger = stage.open([proxy.url], KEY | {"secret_access_key": "wrong"})
    equal(fails("Denied", stranger[key].watch().next).code, "AccessDenied")


def watch_says_why_it_resets(kv, key, items) -> None:
    for options, reason in (({}, "new"), ({"since": "of-another-cluster"}, "lost")):
        for watch in (items.watch(**options), kv.watch([key], **options), kv.watch(prefix=key, **options)):
            change = watch.next()
            watch.close()
            equal((change.kind, change.reason), ("reset", reason))


def watch_resumes_a_listing(stage, kv, key, items) -> None:
    def rest_after_h(watch, *scope, **options):
        cursor = cursor_after(watch(*scope, **options), lambda c: c.kind == "item" and c.item.sort_key == "h")
        rest = changes_until(stage.closing(watch(*scope, since=cursor, **options)), "ready")
        assert "reset" not in [change.kind for change in rest]
        return [change.item.sort_key for change in rest if change.kind == "item"]

    kv.write([write(key, letter, "x" * 20_000) for letter in "abcdefghijkl"])
    equal(rest_after_h(items.watch)[:4], [*"ijkl"])
    equal(rest_after_h(kv.watch, [key])[:4], [*"ijkl"])
    # A prefix's watch repeats an item, at any place, when the slowest replica logs it.
    equal(sorted(set(rest_after_h(kv.watch, prefix=key)))[-4:], [*"ijkl"])


def watch_prunes_deleted_items(stage, kv, key, items) -> None:
    kept = ["b", "\uff5e", "\uff5e\uff5e", "\U0001f600"]
    deleted = ["a", "bb", "\uff5f", "\U0001f601"]
    kv.write([write(key, sort_key, "x" * 150_000) for sort_key in kept])
    cursor = cursor_after(items.watch(), lambda change: change.kind == "ready")

    # The suffix makes it the cursor of a watch that has found its marker expired.
    watch = stage.closing(items.watch(since=f"{cursor}~p~", prune=True))
    prunes = [change for change in changes_until(watch, "ready") if change.kind == "prune"]
    assert len(prunes) > 1
    equal([sort_key for prune in prunes for sort_key in kept + deleted if prune.is_deleted(sort_key)], deleted)


def watch_follows_several_partitions(stage, kv, key) -> None:
    a, b, c = (f"{key}/{letter}" for letter in "abc")
    kv.write([write(a, "x", "1"), write(c, "x", "3")])
    some = stage.closing(kv.watch([a, b]))
    every = stage.closing(kv.watch(prefix=key))
    equal(until_ready(some), {(a, "x"): "1"})
    equal(until_ready(every), {(a, "x"): "1", (c, "x"): "3"})

    for partition, watches in ((c, [every]), (b, [some, every])):
        kv[partition].set("x", "2")
        for watch in watches:
            equal(until_item(watch, "x", "2").partition_key, partition)


def watch_of_many_partitions_resumes(stage, kv, key) -> None:
    # Encoded, these keys are longer than a URL can be.
    keys = [f"{key}/{number}{'é' * 200}" for number in range(64)]
    kv.write([write(partition, "old", "1") for partition in keys])
    proxy = Proxy("all:limit+")
    watch = stage.closing(stage.open([proxy.url]).watch(keys))
    equal(len(until_ready(watch)), 64)

    proxy.cut_watches()
    kv[keys[63]].set("new", "2")
    equal(until_item(watch, "new", "2").partition_key, keys[63])


def watches_do_not_block_other_calls(stage, key) -> None:
    items = stage.open(SURVIVORS[:1])[key]
    watches = [stage.closing(items.watch()) for _ in range(4 if CLIENT == "Chromium" else 120)]
    for watch in watches:
        until_ready(watch)
    if CLIENT == "Chromium":
        equal(fails("Unavailable", items.watch().next).code, "TooManyWaits")

    items.set("a", "1")
    equal(items.get("a").text(), "1")
    for watch in watches:
        until_item(watch, "a", "1")
