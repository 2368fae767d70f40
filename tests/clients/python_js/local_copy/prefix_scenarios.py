"""Scenarios for a local copy of a prefix: which partitions it holds, and how it finds those that have changed."""

import json
import time

from .catalogue import for_each_kind
from .devices import Device
from .store import WAIT_SECONDS_MAX, User, wait_until

HEADER_BYTES = 1000
"""An estimate of the headers of one request and its response."""


def restart_nodes(user: User) -> None:
    for index in range(len(user.store.nodes)):
        user.store.restart(index)


def await_everything(user: User, device: Device) -> None:
    """Waits until the device has the server's items, without calling `sync`."""
    wait_until("the device follows by itself", lambda: device.call("everything") == user.everything())


@for_each_kind
def a_copy_of_a_prefix_follows_partitions_that_come_and_go(user: User, kind) -> None:
    old, later, offline, own = (user.album(f"a/{name}") for name in ("old", "later", "offline", "é own/2026"))
    old.set_many({"1": "cake", "2": "tea"})
    user.partition.set("outside", "the prefix")
    device = kind(prefix=f"{user.prefix}a/")
    assert device.sync() == {old.key: {"1": ["cake"], "2": ["tea"]}}

    device.call("takeChanged")
    later.set("1", "bread")
    await_everything(user, device)
    old.delete_range(all=True)
    await_everything(user, device)
    assert device.call("partitions") == [later.key]
    changed = []
    wait_until("all is announced", lambda: changed.extend(device.call("takeChanged")) or len(changed) >= 3)
    assert {*map(tuple, changed)} == {(later.key, "1"), (old.key, "1"), (old.key, "2")}

    device.link.set_up(False)
    device.call_in(own, "set", {"1": "mine", "2": "mine too"})
    later.delete_range(all=True)
    user.store.await_collection(later)
    offline.set("1", "rice")
    old.set("3", "again")
    restart_nodes(user)
    device.restart()
    assert device.call("partitions") == [later.key, own.key]
    assert device.call("status")["unsent"] == 2

    device.link.set_up(True)
    wait_until("it sends by itself", lambda: own.key in user.everything())
    await_everything(user, device)
    assert device.call("partitions") == [offline.key, old.key, own.key]


@for_each_kind
def a_partition_that_returns_to_an_earlier_tag_is_not_skipped(user: User, kind) -> None:
    received, written, emptied = map(user.album, ("received", "written", "emptied"))
    for album in (received, written):
        album.set("old", "stays")
    device = kind(prefix=user.prefix)
    before = device.sync()

    received.set("brief", "x")
    emptied.set("brief", "x")
    device.call_in(written, "set", {"brief": "x"})
    assert sum(map(len, device.sync().values())) == 5

    device.link.set_up(False)
    for album in (received, written, emptied):
        album.delete("brief")
        album.delete_range(prefix="~copy/")
        user.store.await_collection(album)
    restart_nodes(user)
    device.link.set_up(True)
    assert device.sync() == user.everything() == before


@for_each_kind
def resuming_after_a_restart_of_all_nodes_transfers_under_a_hundredth(user: User, kind) -> None:
    """The requests and event ids of a start cost about 12 kB on three nodes, so the data must exceed 1.2 MB."""
    albums = [user.album(f"{number:02}") for number in range(20)]
    for album in albums:
        album.set_many({f"{number:02}": "v" * 4000 for number in range(25)})
    device = kind(prefix=user.prefix)
    device.sync()
    device.call("close")

    restart_nodes(user)
    albums[7].set("03", "changed")
    link = device.link
    link.events, link.bytes_sent, link.requests, link.watched = b"", 0, 0, []
    device.restart()
    assert device.sync() == user.everything()
    assert set().union(*link.watched) == {albums[7].key}
    transferred = len(link.events) + link.bytes_sent + link.requests * HEADER_BYTES
    assert transferred < 20 * 25 * 4000 / 100, (transferred, link.requests)


@for_each_kind
def changing_the_included_partitions_loses_no_unsent_edit(user: User, kind) -> None:
    old, new, unseen = map(user.album, ("2025", "2026", "2024"))
    for album in (old, new, unseen):
        album.set_many({"count": "100", "other": "x"})
    device = kind(prefix=user.prefix, include=["2025"])
    assert [*device.sync()] == [old.key]
    assert set().union(*device.link.watched) == {old.key}

    device.link.set_up(False)
    device.call_in(old, "count")
    device.call("setInclude", ["2026"])
    device.call_in(unseen, "set", {"mine": "x"})
    device.options["include"] = ["2026"]
    device.restart()
    assert device.call("status")["unsent"] == 2

    old.incr("count", 10)
    device.link.set_up(True)
    device.sync()
    assert user.items(old)["count"] == ["111"]
    assert [*user.items(unseen)] == ["count", "mine", "other"]
    wait_until("the excluded partitions are dropped", lambda: device.call("partitions") == [new.key])

    # Dropping a partition deletes nothing on the server, and the partition can be included again.
    device.call("setInclude", None)
    assert device.sync() == user.everything()
    device.call_in(old, "count")
    assert device.sync()[old.key] == user.items(old) == {"count": ["112"], "other": ["x"]}


@for_each_kind
def an_excluded_partition_is_dropped_when_its_last_edit_is_reverted(user: User, kind) -> None:
    old = user.album("2025")
    old.set_many({"count": "100", "other": "x"})
    device = kind(prefix=user.prefix)
    device.sync()

    device.link.set_up(False)
    device.call_in(old, "count")
    device.call("setInclude", ["2026"])
    assert not device.call("sync", 0.3)
    assert device.call("partitions") == [old.key]

    device.call_in(old, "revert", "count")
    wait_until("the partition is dropped", lambda: not device.call("partitions"))


@for_each_kind
def an_edit_is_rejected_if_its_partition_was_dropped_after_the_read(user: User, kind) -> None:
    old = user.album("2025")
    old.set_many({"count": "100", "other": "x"})
    device = kind(prefix=user.prefix)
    device.sync()
    for key in ("count", "other"):
        device.call_in(old, "read", key, key)
    device.call("setInclude", ["2026"])
    wait_until("the partition is dropped", lambda: not device.call("partitions"))

    assert device.call_in(old, "save", "count", "101") == "NotDownloaded"
    assert device.call_in(old, "save", "count", "101", "count") == "NotDownloaded"
    assert device.call_in(old, "save", "other", None) == "NotDownloaded"
    assert device.call_in(old, "save", "new", "y") is None

    device.call("setInclude", None)
    device.sync()
    assert device.call_in(old, "save", "count", "101", "count") is None
    assert device.call_in(old, "save", "other", None, "other") is None
    assert device.sync() == user.everything() == {old.key: {"count": ["101"], "new": ["y"]}}


@for_each_kind
def a_partition_for_which_include_fails_is_held_and_followed(user: User, kind) -> None:
    album = user.album("undecidable")
    album.set("1", "cake")
    device = kind(prefix=user.prefix, include=["2026"])
    assert device.sync() == {album.key: {"1": ["cake"]}}
    album.set("1", "tea")
    await_everything(user, device)


@for_each_kind
def a_change_feed_delivers_an_item_whose_expiry_has_changed(user: User, kind) -> None:
    album = user.album("2026")
    album.set("1", "x", expires_at=int(time.time()) + 3600)
    backend = kind()
    backend.open_feed()
    assert backend.call("feedRead", 100) == [[album.key, "1", ["x"]]]
    backend.call("feedAck")

    album.touch("1", expires_at=int(time.time()) + 7200)
    assert backend.call("feedRead", 100) == [[album.key, "1", ["x"]]]


@for_each_kind
def a_change_feed_delivers_the_items_of_an_excluded_partition_as_deleted(user: User, kind) -> None:
    old, new = user.album("2025"), user.album("2026")
    old.set_many({"early": "x", "late": "x", "stays": "x"})
    new.set("1", "x")
    backend = kind()
    known = {}

    def apply_changes() -> set[str]:
        while changes := backend.call("feedRead", 100):
            known.update({sort_key: values for _, sort_key, values in changes})
            backend.call("feedAck")
        return {sort_key for sort_key, values in known.items() if values}

    backend.open_feed()
    assert apply_changes() == {"early", "late", "stays", "1"}
    old.delete("early")
    assert backend.call("feedRead", 100) == [[old.key, "early", []]]

    backend.open_feed(["2026"])
    wait_until("the excluded items are deleted", lambda: apply_changes() == {"1"})
    old.delete("late")
    backend.open_feed()
    assert apply_changes() == {"stays", "1"}


@for_each_kind
def an_excluded_partition_stays_while_it_has_a_rejected_edit(user: User, kind) -> None:
    old, new, long_key = user.album("2025"), user.album("2026"), "k" * 1025
    device = kind(prefix=user.prefix)
    device.call_in(old, "set", {long_key: "rejected"})
    device.call_in(new, "set", {"1": "sent"})
    device.call("setInclude", ["2026"])
    assert device.sync() == {old.key: {long_key: ["rejected"]}, new.key: {"1": ["sent"]}}
    assert device.call("refused") == [[old.key, long_key, "KeyTooLong"]]
    assert device.call("erase", False) == "Unsent"

    device.call_in(old, "revert", long_key)
    assert device.sync() == user.everything() == {new.key: {"1": ["sent"]}}


@for_each_kind
def a_rollback_of_whole_partitions_is_told_from_their_deletion(user: User, kind) -> None:
    edited, lost, deleted = map(user.album, ("edited", "lost", "deleted"))
    edited.set_many({"1": "old", "2": "old"})
    deleted.set("1", "old")
    device = kind(prefix=user.prefix, merge=None)
    device.sync()
    user.store.snapshot()

    device.call_in(edited, "setMany", {"1": "new", "2": None})
    lost.set("1", "only on the device")
    device.sync()
    device.link.set_up(False)
    user.store.restore()
    deleted.delete("1")

    device.link.set_up(True)
    device.sync()
    assert device.sync() == user.everything() == {edited.key: {"1": ["new"]}, lost.key: {"1": ["only on the device"]}}


@for_each_kind
def a_copy_of_a_prefix_exchanges_no_new_partition_with_another_store(user: User, kind) -> None:
    old, new, foreign = map(user.album, ("old", "new", "foreign"))
    old.set("1", "cake")
    device = kind(prefix=user.prefix)
    device.sync()
    device.link.set_up(False)
    device.call_in(new, "set", {"1": "secret"})
    before = device.call("everything")

    user.store.replace_cluster()
    foreign.set("1", "another user's")
    device.restart()
    device.link.set_up(True)
    assert device.call("sync", WAIT_SECONDS_MAX) == "UnknownStore"
    assert user.everything() == {foreign.key: {"1": ["another user's"]}}
    assert device.call("everything") == before

    device.link.set_up(False)
    user.store.bring_back_cluster()
    device.link.set_up(True)
    assert device.sync() == user.everything() == before

    device.link.set_up(False)
    user.store.replace_cluster()
    device.restart()
    device.link.set_up(True)
    assert device.call("sync", WAIT_SECONDS_MAX) == "UnknownStore"
    device.call("acceptStore")
    device.sync()
    assert device.sync() == user.everything() == before


@for_each_kind
def tabs_share_a_copy_of_a_prefix(user: User, kind) -> None:
    device = kind(prefix=user.prefix)
    device.open()
    for tab in (0, 1):
        album = user.album(f"tab{tab}")
        device.call_in(album, "set", {"1": "x"}, tab=tab)
        assert album.key in device.call("partitions", tab=1 - tab)
        wait_until("it is sent", lambda album=album: album.key in user.everything())

    for first in (0, 1):
        device.kill(device.tabs.pop(first))
        user.album(f"later{first}").set("1", "x")
        await_everything(user, device)
        device.open()
    assert device.call("erase", False) is None
    wait_until("the copy is gone", lambda: not device.call("stored"))
    assert not [key for album in user.albums.values() for key in album.keys(prefix="~copy/")]


@for_each_kind
def the_stock_merge_keeps_edits_of_different_fields_and_both_edits_of_one(user: User, kind) -> None:
    def photo(**fields) -> str:
        return json.dumps({"title": "cake", "stars": 1, **fields}, sort_keys=True, separators=(",", ":"))

    user.partition.set_many({"apart": photo(), "same": photo(), "deleted": photo()})
    first, second = kind(merge="fields"), kind(merge="fields")
    for device in (first, second):
        device.sync()
        device.link.set_up(False)
    first.call("set", {"apart": photo(title="pie"), "same": photo(title="pie"), "deleted": None})
    second.call("set", {"apart": photo(stars=5), "same": photo(title="tart"), "deleted": photo(stars=5)})
    for device in (first, second):
        device.link.set_up(True)
        device.sync()

    merged = {
        "apart": [photo(title="pie", stars=5)],
        "same": [photo(title="pie"), photo(title="tart")],
        "deleted": [photo(stars=5)],
    }
    assert first.sync() == second.sync() == user.items() == merged
    first.call("replace", "same", photo(title="flan"))
    assert first.sync()["same"] == second.sync()["same"] == [photo(title="flan")]
