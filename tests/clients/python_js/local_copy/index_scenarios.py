"""Scenarios for the indexes of a local copy. The index `by` of version 1 takes its keys from a value's field `by1`."""

import json
import random

from .catalogue import for_each_kind
from .devices import Device
from .store import User, wait_until

PARTS = [None, False, True, -1e300, -2, -1.5, 0, 2, 10, "", "\0", "10", "2", "A", "a", "ab", "é", "\uffff", "😀"]
"""Parts of index keys, in ascending order."""


def value_with(*keys: list, **fields) -> str:
    return json.dumps({"by1": keys, **fields})


def rank(key: list) -> tuple:
    """Returns a value that Python orders as a local copy must order `key`."""
    kinds = {type(None): 0, bool: 1, int: 2, float: 2, str: 3}
    return tuple((kinds[type(part)], part) for part in key)


def scan(everything: dict, keys_of, prefix=(), start=None, end=None, reverse=False, limit=None) -> list[list]:
    """Computes the entries of a query from all items. Each has its index key, partition key, sort key and values."""

    def is_before(first: list, second: list) -> bool:
        return rank(first) > rank(second) if reverse else rank(first) < rank(second)

    entries = {
        (rank(key), partition_key, sort_key): [key, partition_key, sort_key, values]
        for partition_key, items in everything.items()
        for sort_key, values in items.items()
        for value in values
        for key in keys_of(value)
        if rank(key[: len(prefix)]) == rank(prefix)
        if start is None or not is_before(key, start)
        if end is None or is_before(key, end)
    }
    return [entries[place] for place in sorted(entries, reverse=reverse)][:limit]


def check_query(device: Device, index: str, keys_of, everything: dict, bounds: dict, tab: int = -1) -> None:
    found = [entry[:4] for entry in device.call("query", index, bounds, tab=tab)]
    expected = scan(everything, keys_of, **bounds)
    # Python takes `True` for 1, so the keys are also compared by their ranks.
    assert [(rank(key), rest) for key, *rest in found] == [(rank(key), rest) for key, *rest in expected], (
        bounds,
        found,
    )
    if not {"reverse", "limit"} & {*bounds}:
        assert device.call("countIndex", index, bounds, tab=tab) == len(expected), bounds


def places(device: Device, index: str = "by", tab: int = -1) -> list[tuple]:
    return [(*key, sort_key) for key, _, sort_key, *_ in device.call("query", index, {}, tab=tab)]


@for_each_kind
def index_queries_and_their_pages_equal_a_scan(user: User, kind) -> None:
    def key() -> list:
        return rng.choices(PARTS, k=rng.choice([0, 1, 1, 2, 2, 3]))

    def keys_of(value: str) -> list:
        return json.loads(value)["by1"]

    rng = random.Random(1)
    for name in ("a", "ab", "\uffff", "😀"):
        sort_keys = ["\uffff", "😀", *map(str, range(12))]
        user.album(name).set_many({each: value_with(*(key() for _ in range(rng.randrange(5)))) for each in sort_keys})
    device = kind(prefix=user.prefix, indexes={"by": 1})
    everything = device.sync()

    for _ in range(60):
        bounds = {"prefix": key()[:1], "start": key(), "end": key(), "reverse": True, "limit": rng.randrange(1, 20)}
        check_query(device, "by", keys_of, everything, {name: bounds[name] for name in bounds if rng.random() < 0.4})

    for bounds in ({}, {"reverse": True}, {"prefix": ["a"]}, {"start": ["a"], "end": [2], "reverse": True}):
        paged = page = device.call("query", "by", {**bounds, "limit": 7})
        while page:
            page = device.call("queryNext", "by", {**bounds, "limit": 7})
            paged = paged + page
        assert [entry[:4] for entry in paged] == scan(everything, keys_of, **bounds), bounds

    # The index is stored, so that the first screen needs no scan.
    device.restart()
    check_query(device, "by", keys_of, everything, {"limit": 50})
    assert device.call("keyCalls") == 0


@for_each_kind
def an_index_shows_unsent_edits_and_each_sibling(user: User, kind) -> None:
    user.partition.set_many({name: value_with(["old"]) for name in ("deleted", "edited", "reverted")})
    device = kind(merge=None, indexes={"by": 1})
    device.sync()
    device.link.set_up(False)
    device.call("set", {"deleted": None, "edited": value_with(["mine"], ["both"], ["both"]), "reverted": value_with()})
    assert places(device) == [("both", "edited"), ("mine", "edited")]
    assert [entry[4] for entry in device.call("query", "by", {})] == [True, True]
    device.call("revert", "reverted")

    user.partition.set("edited", value_with(["theirs"], ["both"]))
    device.link.set_up(True)
    assert len(device.sync()["edited"]) == 2
    assert places(device) == [("both", "edited"), ("mine", "edited"), ("old", "reverted"), ("theirs", "edited")]
    assert not any(entry[4] for entry in device.call("query", "by", {}))

    device.call("replace", "edited", value_with(["chosen"]))
    assert places(device) == [("chosen", "edited"), ("old", "reverted")]


@for_each_kind
def a_page_continues_after_an_entry_that_has_gone(user: User, kind) -> None:
    device = kind(indexes={"by": 1})
    device.call("set", {name: value_with(["same"]) for name in "abcd"})
    assert [entry[2] for entry in device.call("query", "by", {"limit": 2})] == ["a", "b"]
    device.call("set", {"a": None, "b": value_with(["zebra"])})
    assert [entry[2] for entry in device.call("queryNext", "by", {})] == ["c", "d", "b"]


@for_each_kind
def an_item_whose_index_function_fails_is_stored_and_reported(user: User, kind) -> None:
    user.partition.set_many({"good": value_with(["a"]), "received": "no JSON", "bad key": value_with([{"a": 1}])})
    device = kind(indexes={"by": 1, "words": 1})
    device.sync()
    device.call("set", {"edited": value_with(["b"])})
    assert device.call("set", {"edited": "broken"}) is None
    assert device.sync() == user.items() and len(user.items()) == 4
    assert places(device) == [("a", "good")]
    assert ("broken", "edited") in places(device, "words")
    assert device.call("indexErrors") >= 3

    user.partition.set("received", value_with(["c"]))
    device.sync()
    assert places(device) == [("a", "good"), ("c", "received")]
    assert device.call("query", "unknown", {}) == "InvalidRequest"


@for_each_kind
def a_new_version_of_an_index_is_rebuilt_across_kills_and_edits(user: User, kind) -> None:
    def value(number: int) -> str:
        return value_with([number], by2=[[-number]])

    for name in "ab":
        user.album(name).set_many({f"{number:03}": value(number) for number in range(300)})
    device = kind(prefix=user.prefix)
    device.sync()
    for version in (1, 2, 1):
        device.options["indexes"] = {"by": version}
        for number in (0, 299):
            device.restart()
            device.call_in(user.album("a"), "set", {f"{number:03}": value(1000 * version + number)})
        everything = device.call("everything")
        check_query(device, "by", lambda text, version=version: json.loads(text)[f"by{version}"], everything, {})


@for_each_kind
def a_tab_without_an_index_or_with_another_version_leaves_it_right(user: User, kind) -> None:
    def value(word: str) -> str:
        return value_with([word], by2=[[word.upper()]])

    for number, other_indexes in enumerate([{}, {"by": 2}]):
        user.partition.set_many({"edited": value("old"), "deleted": value("old")})
        user.partition.delete("received")
        device = kind(indexes={"by": 1})
        device.sync()
        assert len(places(device)) == 2
        device.options["indexes"] = other_indexes
        device.open()
        device.call("set", {"edited": value(f"new{number}"), "deleted": None})
        assert places(device, tab=0) == [(f"new{number}", "edited")]
        if other_indexes:
            assert places(device, tab=1) == [(f"NEW{number}", "edited")]

        # Only the other tab is open while a change arrives.
        device.kill(device.tabs.pop(0))
        user.partition.set("received", value("theirs"))
        wait_until("the change arrives", lambda device=device: "received" in device.sync())
        device.options["indexes"] = {"by": 1}
        device.restart()
        assert places(device) == [(f"new{number}", "edited"), ("theirs", "received")]


@for_each_kind
def an_index_follows_moves_and_the_included_partitions(user: User, kind) -> None:
    old, new = user.album("2025"), user.album("2026")
    old.set_many({"1": "x", "2": "x"})
    device = kind(prefix=user.prefix, indexes={"place": 1})
    device.sync()
    device.link.set_up(False)
    device.call("move", [old.key, "1"], [new.key, "3"])
    assert places(device, "place") == [("2", old.key, "2"), ("3", new.key, "3")]

    device.link.set_up(True)
    device.call("setInclude", ["2026"])
    device.sync()
    wait_until("the entries are dropped", lambda: places(device, "place") == [("3", new.key, "3")])
    assert device.call("countIndex", "place", {}) == 1
