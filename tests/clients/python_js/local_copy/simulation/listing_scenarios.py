"""Scenarios for a local copy of a prefix that depend on the order of events, or on long waits."""

import time

from ..catalogue import for_each_kind
from ..move_scenarios import holders
from ..prefix_scenarios import await_everything
from ..store import User, wait_until
from .model import unix_time
from .network import LATENCY_SECONDS


@for_each_kind
def the_newest_partitions_and_keys_can_arrive_first(user: User, kind) -> None:
    albums = [user.album(f"{year}") for year in range(2000, 2030)]
    for album in albums:
        album.set("000", "x")
    newest = albums[-1]
    newest.set_many({f"{number:03}": "x" for number in range(400)})
    device = kind(prefix=user.prefix, newestFirst=True)
    device.link.event_pause = 0.01

    wait_until("the first items arrive", lambda: device.call_in(newest, "keys", {}))
    keys = device.call("keys", {})
    assert keys[-1] == "399" and keys[0] != "000"
    watched = [key for keys in device.link.watched for key in sorted(keys, reverse=True)]
    assert newest.key in watched[:8] and albums[0].key not in watched[:20]

    # The listing resumes, and misses no change on either side of its position.
    device.link.set_up(False)
    newest.set_many({"399": "changed", "398": None, "001": "changed", "002": None, "400": "new"})
    device.restart()
    device.link.events, device.link.event_pause = b"", 0
    device.link.set_up(True)
    assert device.sync() == user.everything()
    assert b'"sk": "397"' not in device.link.events


@for_each_kind
def a_tag_is_right_whenever_its_partition_changes_and_changes_back(user: User, kind) -> None:
    """A write and its undoing fall at each moment of a start. The undoing happens while the device cannot see it."""
    album = user.album("album")
    device = kind(prefix=user.prefix)
    for write_at in range(10):
        for undo_after in (0, 2, 4, 8):
            device.link.set_up(False)
            album.set("round", f"{write_at} {undo_after}")
            device.restart()
            device.link.set_up(True)
            device.call("sync", 0)
            time.sleep(write_at * LATENCY_SECONDS)
            album.set("brief", "x")
            time.sleep(undo_after * LATENCY_SECONDS)

            device.link.set_up(False)
            album.delete("brief")
            album.collect()
            user.store.restart(0)
            device.link.set_up(True)
            assert device.sync() == user.everything(), (write_at, undo_after)


@for_each_kind
def a_tag_is_right_whenever_the_server_is_rolled_back(user: User, kind) -> None:
    """A rollback undoes a deletion at each moment of a start. Repeating the deletion then restores the tag."""
    album = user.album("album")
    album.set("stays", "x")
    device = kind(prefix=user.prefix, merge=None)
    for moment in range(10):
        album.set("deleted", f"{moment}")
        device.sync()
        device.link.set_up(False)
        user.store.take_images()
        album.delete("deleted")
        album.collect()
        device.restart()
        device.link.set_up(True)
        device.call("sync", 0)
        time.sleep(moment * LATENCY_SECONDS)
        user.store.roll_back()
        time.sleep(4 * LATENCY_SECONDS)

        device.link.set_up(False)
        album.delete("deleted")
        album.collect()
        device.restart()
        device.link.set_up(True)
        assert device.sync() == user.everything(), moment


@for_each_kind
def a_move_outlasts_a_kill_at_any_moment(user: User, kind) -> None:
    source, target = user.album("2025"), user.album("2024")
    device = kind(prefix=user.prefix, include=["2025"])
    for moment in range(12):
        value = f"{moment}"
        source.set(value, value)
        device.sync()
        device.call("move", [source.key, value], [target.key, value])
        time.sleep(moment * 0.01)
        device.link.set_up(False)
        device.restart()
        assert holders(user, value)

        device.link.set_up(True)
        device.sync()
        assert holders(user, value) == [[target.key, value]]


@for_each_kind
def a_value_that_expires_during_an_absence_leaves_the_copy_and_its_indexes(user: User, kind) -> None:
    album = user.album("album")
    album.set("stays", "tea")
    album.set("expires", "milk", expires_at=unix_time() + 60)
    device = kind(prefix=user.prefix, indexes={"words": 1})
    device.sync()
    assert device.call("countIndex", "words", {}) == 2
    device.call("close")

    time.sleep(3600)
    device.restart()
    assert device.sync() == {album.key: {"stays": ["tea"]}}
    assert [entry[0] for entry in device.call("query", "words", {})] == [["tea"]]
    assert device.call("countIndex", "words", {}) == 1


@for_each_kind
def an_idle_copy_of_a_prefix_keeps_one_watch_and_makes_no_requests(user: User, kind) -> None:
    user.store.disagreement_odds = 0.5
    for number in range(30):
        user.album(f"{number}").set("1", "x")
    device = kind(prefix=user.prefix)
    device.call_in(user.album("own"), "set", {"1": "x"})
    assert device.sync() == user.everything()

    time.sleep(60)
    requests = device.link.requests
    time.sleep(300)
    assert device.link.open_watches() == [[user.prefix]]
    assert device.link.requests == requests
    assert device.call("status")["live"]

    device.link.set_up(False)
    wait_until("it is offline", lambda: device.call("status")["offline"])
    assert not device.call("status")["live"]
    user.album("7").set("2", "x")
    device.link.set_up(True)
    await_everything(user, device)


@for_each_kind
def a_copy_of_a_prefix_is_not_live_while_one_partition_lags(user: User, kind) -> None:
    slow, other = user.album("slow"), user.album("other")
    slow.set("1", "x")
    device = kind(prefix=user.prefix)
    device.sync()
    assert device.call("status")["live"]

    device.call("holdMerges")
    slow.insert("words", "tea")
    slow.insert("words", "milk")
    wait_until("the merge has begun", lambda: device.call("observed")["merges"])
    other.set("1", "x")
    time.sleep(4)
    assert not device.call("status")["live"]
    assert other.key in device.call("partitions")

    device.call("releaseMerges")
    wait_until("it is live again", lambda: device.call("status")["live"])


@for_each_kind
def a_change_feed_delivers_only_changes_across_restarts_and_a_long_absence(user: User, kind) -> None:
    def start() -> None:
        backend.open_feed(["photos"])

    def read() -> list:
        return sorted(backend.call("feedRead", 1000))

    photos, emptied, thumbnails = map(user.album, ("1/photos", "2/photos", "1/thumbnails"))
    photos.set_many({f"{number:03}": "x" for number in range(200)})
    photos.set("expires", "x", expires_at=unix_time() + 3600)
    emptied.set("1", "x")
    thumbnails.set("1", "x")
    backend = kind(limits={"write": False})

    # Changes are repeated until they are acknowledged.
    start()
    first = read()
    assert len(first) == 202
    start()
    assert read() == first

    # Acknowledging a change does not acknowledge a later change of the same item.
    photos.set("000", "later")
    time.sleep(5)
    backend.call("feedAck")
    assert read() == [[photos.key, "000", ["later"]]]
    backend.call("feedAck")

    backend.link.set_up(False)
    photos.set_many({"001": "changed", "002": None})
    emptied.delete("1")
    thumbnails.set("2", "x")
    backend.restart()
    backend.call("close")
    time.sleep(7 * 86_400)
    for album in (photos, emptied):
        user.store.await_collection(album)
    user.store.restart(0)
    backend.link.set_up(True)
    start()
    deleted = [[photos.key, "002", []], [photos.key, "expires", []], [emptied.key, "1", []]]
    assert read() == [[photos.key, "001", ["changed"]], *deleted]
    backend.call("feedAck")
    start()
    assert read() == []


@for_each_kind
def a_change_feed_follows_a_rollback_and_writes_nothing_back(user: User, kind) -> None:
    album, later = user.album("album"), user.album("later")
    album.set_many({"changed": "old", "deleted": "old", "kept": "old"})
    user.store.take_images()
    album.set_many({"changed": "new", "deleted": None, "created": "new"})
    later.set("created", "new")
    backend = kind()
    backend.open_feed()
    assert len(backend.call("feedRead", 10)) == 4
    backend.call("feedAck")

    user.store.roll_back()
    gone_back = [[album.key, "changed", ["old"]], [album.key, "created", []], [album.key, "deleted", ["old"]]]
    assert sorted(backend.call("feedRead", 10)) == [*gone_back, [later.key, "created", []]]
    assert user.everything() == {album.key: dict.fromkeys(["changed", "deleted", "kept"], ["old"])}


@for_each_kind
def a_suspended_copy_is_silent_and_waking_it_ends_every_backoff(user: User, kind) -> None:
    for options in ({}, {"prefix": user.prefix}):
        device = kind(**options)
        device.sync()
        device.call("suspend")
        time.sleep(1)
        requests = device.link.requests
        device.call("set", {"mine": f"{options}"})
        time.sleep(40)
        assert device.link.requests == requests and not device.link.open_watches()
        assert not device.call("status")["live"]
        device.call("resume")
        wait_until("the edit is sent", lambda options=options: user.items().get("mine") == [f"{options}"])

        for number, calls in enumerate([["networkChanged"], ["suspend", "resume"]] * 2):
            device.link.set_up(False)
            device.call("set", {"mine": f"{number}"})
            time.sleep(40)
            device.link.set_up(True)
            for name in calls:
                device.call(name)
            time.sleep(0.5)
            assert user.items()["mine"] == [f"{number}"], calls
        device.call("close")
