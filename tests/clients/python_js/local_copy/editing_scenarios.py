"""Scenarios for what an edit replaces, for edits that belong together, and for a file that is on two devices."""

import itertools

from .catalogue import for_each_kind, in_a_browser
from .devices import Device
from .scenarios import interrupt
from .store import WAIT_SECONDS_MAX, User, wait_until

TOO_LARGE = "v" * (2**20 + 1)


def arrive(device: Device, values: dict) -> None:
    """Another writer's values reach the device, whose application does not read them."""
    for key, value in values.items():
        device.user.partition.delete(key) if value is None else device.user.partition.set(key, value)
    assert device.call("sync", WAIT_SECONDS_MAX) is True


@for_each_kind
def an_edit_keeps_a_value_that_arrived_after_its_read(user: User, kind) -> None:
    device = kind(merge=None)
    keys = ["set", "deleted", "many", "unchanged", "removed", "created"]
    arrive(device, dict.fromkeys([*keys[:-1], "unread"], "draft"))
    for key in keys:
        device.call("read", key)

    arrive(device, dict.fromkeys([*keys, "unread"], "bob") | {"removed": None})
    device.call("save", "set", "an")
    device.call("save", "set", "ann")
    device.call("save", "deleted", None)
    device.call("save", "unchanged", "draft")
    device.call("setMany", dict.fromkeys(["many", "removed", "created", "unread"], "ann"))

    both = dict.fromkeys(["set", "many", "created"], ["ann", "bob"])
    others = {"deleted": ["bob"], "unchanged": ["bob"], "removed": ["ann"], "unread": ["ann"]}
    assert device.sync() == user.items() == both | others

    # The listing has shown both values, and that there is no item "later".
    arrive(device, {"later": "bob"})
    device.call("set", {"set": "chosen", "later": "ann"})
    assert device.sync() == user.items() == both | others | {"set": ["chosen"], "later": ["ann", "bob"]}


@for_each_kind
def an_edit_keeps_a_value_that_arrived_after_the_last_write_of_an_unread_item(user: User, kind) -> None:
    device = kind(merge=None)
    keys = ["set", "deleted", "many", "created"]
    device.call("save", "set", "draft")
    device.call("save", "created", None)
    device.call("setMany", dict.fromkeys(["deleted", "many", "only ann"], "draft"))
    device.call("count", 100)
    assert device.call("sync", WAIT_SECONDS_MAX) is True

    arrive(device, dict.fromkeys([*keys, "count", "untouched"], "bob"))
    device.call("save", "set", "an")
    device.call("save", "set", "ann")
    device.call("save", "deleted", None)
    device.call("setMany", dict.fromkeys(["many", "created", "count", "only ann", "untouched"], "ann"))

    both = dict.fromkeys(["set", "many", "created", "count"], ["ann", "bob"])
    assert device.sync() == user.items() == both | {"deleted": ["bob"], "only ann": ["ann"], "untouched": ["ann"]}


@for_each_kind
def the_last_write_of_an_unread_item_is_the_base_of_its_merge(user: User, kind) -> None:
    device = kind()
    device.call("save", "count", "100")
    assert device.call("sync", WAIT_SECONDS_MAX) is True
    arrive(device, {"count": "110"})
    device.call("save", "count", "101")
    assert device.sync() == user.items() == {"count": ["111"]}
    assert device.call("observed")["merges"] == [["100", "101", "110"]]


@for_each_kind
def an_edit_is_merged_with_what_arrived_after_the_item_that_it_is_based_on(user: User, kind) -> None:
    device = kind()
    arrive(device, {"count": "100", "unmergeable": "draft", "words": "a b"})
    for key in ("count", "unmergeable", "words"):
        device.call("read", key, f"form of {key}")
    arrive(device, {"count": "110", "unmergeable": "bob", "words": "a b c"})
    # As a listener does, which redraws the page.
    device.sync()

    for value in ("101", "102"):
        device.call("save", "count", value, "form of count")
    device.call("setMany", {"unmergeable": "ann"}, ["form of unmergeable"])
    device.call("save", "words", None, "form of words")
    assert device.sync() == user.items() == {"count": ["112"], "unmergeable": ["ann", "bob"], "words": ["c"]}
    assert device.call("observed")["merges"][:2] == [["100", "101", "110"], ["101", "102", "111"]]

    assert device.call("save", "words", "x", "form of count") == "InvalidRequest"
    device.call("use", f"{user.prefix}other")
    assert device.call("save", "count", "1", "form of count") == "InvalidRequest"


@for_each_kind
def an_edit_keeps_the_unsent_edit_of_another_tab(user: User, kind) -> None:
    device = kind(merge=None)
    arrive(device, {"note": "draft"})
    device.open()
    device.link.set_up(False)
    for tab in (0, 1):
        device.call("read", "note", tab=tab)
    for tab in (0, 1):
        device.call("save", "note", f"tab {tab}", tab=tab)

    device.link.set_up(True)
    assert device.sync() == user.items() == {"note": ["tab 0", "tab 1"]}


@for_each_kind
def a_read_or_write_still_counts_after_more_reads_than_a_copy_remembers(user: User, kind) -> None:
    for other_reads in (5_100, 11_000):
        device = kind(merge=None)
        changed, same, listed = (f"{name} {other_reads}" for name in ("changed", "same", "listed"))
        arrive(device, dict.fromkeys([changed, same, listed], "draft"))
        device.call("read", changed)
        device.call("read", same)
        device.call("keys", {"prefix": "listed"})
        written, rewritten = f"written {other_reads}", f"rewritten {other_reads}"
        device.call("set", dict.fromkeys([written, rewritten], "draft"))
        assert device.call("sync", WAIT_SECONDS_MAX) is True

        arrive(device, {changed: "bob", listed: "bob", written: "bob"})
        device.call("readMany", "other", other_reads)
        device.call("set", dict.fromkeys([changed, same, listed, written, rewritten], "ann"))
        entries = device.sync()
        assert [entries[key] for key in (changed, same, listed)] == [["ann", "bob"], ["ann"], ["ann", "bob"]]
        assert [entries[written], entries[rewritten]] == [["ann", "bob"], ["ann"]]


@in_a_browser
def an_async_update_is_atomic_and_holds_up_only_later_edits_of_its_item(user: User, kind) -> None:
    device = kind()
    arrive(device, {"count": "100"})
    device.call("holdMerges")
    device.call("startAsyncCounts")
    device.call("save", "other", "x")
    arrive(device, {"count": "110"})
    assert device.call("entries") == {"count": ["110"], "other": ["x"]}

    device.call("releaseMerges")
    assert device.call("awaitAsyncCounts") == ["fulfilled", "rejected", "fulfilled"]
    assert device.sync() == user.items() == {"count": ["222"], "other": ["x"]}
    assert device.call("observed")["merges"] == []


@in_a_browser
def a_read_while_an_edit_waits_for_its_merge_is_the_base_of_the_next_edit(user: User, kind) -> None:
    device = kind()
    arrive(device, {"count": "100"})
    device.call("read", "count", "count")
    arrive(device, {"count": "110"})
    device.call("holdMerges")
    for is_read_again in (False, True):
        device.call("startSave", is_read_again)

    device.call("releaseMerges")
    device.call("awaitAsyncCounts")
    assert device.sync() == user.items() == {"count": ["112"]}


@in_a_browser
def edits_that_are_not_awaited_follow_each_other_whatever_is_read_in_between(user: User, kind) -> None:
    device = kind(merge=None)
    arrive(device, {"note": "draft"})
    device.call("type", "note", "a long text")
    assert device.sync() == user.items() == {"note": ["a long text"]}


@for_each_kind
def a_move_that_exceeds_a_quota_leaves_its_item_where_it_was(user: User, kind) -> None:
    record = "v" * 2000
    longer = "a longer name".ljust(1000, ".")
    user.partition.set("old", record)
    device = kind(limits={"stored_bytes": 2700})
    device.sync()
    device.link.set_up(False)
    device.call("setMany", {"old": None, longer: record})
    device.call("save", "other", "x")
    device.restart()

    device.link.set_up(True)
    assert device.call("sync", WAIT_SECONDS_MAX) == "Unsent"
    assert "QuotaExceeded" in device.call("lastError")
    assert device.call("status")["refused"] == dict.fromkeys(["old", longer], "QuotaExceeded")
    assert user.items() == {"old": [record], "other": ["x"]}

    device.call("revert", longer)
    assert device.call("sync", WAIT_SECONDS_MAX) is True
    assert device.sync() == user.items() == {"old": [record], "other": ["x"]}


@for_each_kind
def calls_that_share_an_unsent_item_take_effect_together(user: User, kind) -> None:
    device = kind()
    for repair in (("revert", "tied d"), ("save", "tied d", None)):
        device.link.set_up(False)
        device.call("setMany", {"tied a": "1", "tied b": "1"})
        device.call("setMany", {"tied c": "2", "tied d": TOO_LARGE})
        device.call("setMany", {"other a": "3", "other b": "3"})
        device.call("setMany", {"tied b": "4", "tied c": "4"})
        device.link.set_up(True)
        device.sync()
        assert [*user.items()] == ["other a", "other b"]

        device.call(*repair)
        assert [*device.sync()] == [*user.items()] == ["other a", "other b", "tied a", "tied b", "tied c"]
        device.call("setMany", dict.fromkeys(user.items()))
        assert device.sync() == user.items() == {}


@for_each_kind
def edits_wait_for_an_edit_of_their_call_that_is_held_back(user: User, kind) -> None:
    device = kind()
    arrive(device, {"count": "100", "old": "x"})
    device.link.set_up(False)
    device.call("setMany", {"count": "101", "old": None})
    user.partition.set("count", "110")
    device.open(is_viewer=True)
    device.kill(device.tabs.pop(0))

    device.link.set_up(True)
    device.sync()
    assert device.call("status")["refused"] == {"count": "NeedsMerge", "old": "HeldBack"}
    assert user.items() == {"count": ["110"], "old": ["x"]}
    device.restart()
    wait_until("both edits are sent", lambda: user.items() == {"count": ["111"]})


@for_each_kind
def no_deletion_overtakes_a_write_of_a_call_that_exceeds_a_transaction(user: User, kind) -> None:
    old = [f"old{number:03}" for number in range(510)]
    new = [f"new{number:03}" for number in range(510)]
    user.partition.set_many(dict.fromkeys(old, "x"))
    device = kind()
    device.sync()
    device.call("setMany", dict.fromkeys(old) | dict.fromkeys(new, "x") | {new[0]: TOO_LARGE})
    device.sync()
    assert device.call("status")["refused"] == {new[0]: "EntityTooLarge"} | dict.fromkeys(old, "HeldBack")
    assert [*user.items()] == new[1:] + old

    device.call("save", new[0], "x")
    wait_until("the deletions follow by themselves", lambda: not device.call("status")["unsent"])
    assert [*user.items()] == new


@for_each_kind
def a_call_that_exceeds_the_limit_of_a_proxy_is_sent_in_parts(user: User, kind) -> None:
    device = kind()
    device.link.write_fault = lambda body: len(body) > 300_000 and "too-large"
    device.call("setMany", {f"tied{number}": "v" * 30_000 for number in range(10)})
    assert device.sync() == user.items() and len(user.items()) == 10


@for_each_kind
def a_file_on_two_devices_counts_their_interrupted_edits_once(user: User, kind) -> None:
    for faults in itertools.product(["reset", "lose", "late"], repeat=2):
        user.partition.set("count", "100")
        old = kind()
        old.call("set", {"gives it a receipt": old.name})
        old.sync()
        new = old.copy_to(kind())

        for device, fault, by in zip((new, old), faults, (10, 1), strict=True):
            device.link.set_up(True)
            interrupt(device, fault, "count", by)
        for device in (new, old):
            device.link.set_up(True)
            device.sync()
        for device in (new, old):
            device.link.release()
            assert device.sync()["count"] == user.items()["count"] == ["111"], faults
            device.end()


@for_each_kind
def an_unsent_edit_that_is_on_two_devices_counts_once(user: User, kind) -> None:
    for is_original_first in (False, True):
        user.partition.set("count", "100")
        old = kind()
        old.sync()
        old.link.set_up(False)
        old.call("count")
        new = old.copy_to(kind())
        new.call("count", 10)

        for device in (old, new) if is_original_first else (new, old):
            device.link.set_up(True)
            assert device.call("sync", WAIT_SECONDS_MAX) is True
        assert user.items() == {"count": ["111"]}


@for_each_kind
def a_copied_file_holds_back_the_edits_that_it_cannot_account_for(user: User, kind) -> None:
    user.partition.set_many({"count": "100", "exact": "100"})
    old = kind()
    old.sync()
    old.link.set_up(False)
    old.call("set", {"count": "101", "exact": "101"})
    new = old.copy_to(kind())

    # The old device edits one item again. The new device sends that item, and may still send the other.
    old.call("count", 10)
    old.call("set", {"only old": "x"})
    new.link.write_fault = lambda body: b'"exact"' in body and "too-large"
    new.link.set_up(True)
    new.call("sync", 5)
    wait_until("one edit is sent", lambda: user.items()["count"] == ["101"])

    old.link.set_up(True)
    assert old.call("sync", WAIT_SECONDS_MAX) == "Unsent"
    assert old.call("status")["refused"] == {"count": "MaybeSent", "exact": "MaybeSent"}
    assert user.items() == {"count": ["101"], "exact": ["100"], "only old": ["x"]}


@for_each_kind
def an_edit_is_held_back_if_the_old_device_may_have_sent_it_and_signed_out(user: User, kind) -> None:
    old = kind()
    old.call("count", 100)
    old.sync()
    old.link.set_up(False)
    old.call("count")
    new = old.copy_to(kind())
    new.call("set", {"only new": "x"})

    old.link.set_up(True)
    old.sync()
    old.call("erase", False)
    new.link.set_up(True)
    new.sync()
    assert new.call("status")["refused"] == {"count": "MaybeSent"}
    assert user.items() == {"count": ["101"], "only new": ["x"]}
