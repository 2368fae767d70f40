"""Scenarios in which tabs or application versions share a local copy, but differ in `merge` or their credentials."""

from troupe_k2v import Write

from .catalogue import for_each_kind
from .devices import Device
from .store import WAIT_SECONDS_MAX, User, wait_until


def reopen(device: Device, merge: str | None) -> None:
    device.call("close")
    device.merge = merge
    device.open_copy()


@for_each_kind
def a_conflict_keeps_its_base_until_a_tab_can_merge_it(user: User, kind) -> None:
    keys = ["reverted", "undone", "set", "deleted"]
    user.partition.set_many({"count": "100", **dict.fromkeys(keys, "old")})
    device = kind()
    device.sync()
    device.link.set_up(False)
    device.call("count")
    device.call("set", dict.fromkeys([*keys, "calm"], "old here"))
    user.partition.set_many({"count": "101", **dict.fromkeys(keys, "there")})

    reopen(device, merge=None)
    device.link.set_up(True)
    device.sync()
    assert device.call("status")["refused"] == dict.fromkeys(["count", *keys], "NeedsMerge")
    assert user.items() == {"count": ["101"], "calm": ["old here"], **{key: ["there"] for key in keys}}

    # Both sides go on while the conflicts wait.
    user.partition.set("count", "110")
    user.partition.delete("deleted")
    device.call("count", 1000)
    device.call("revert", "reverted")
    device.call("replace", "undone", "old")
    device.call("set", {"set": "anew"})
    decided = {"reverted": ["there"], "undone": ["there"], "set": ["anew", "there"], "calm": ["old here"]}
    assert device.sync() == decided | {"count": ["1101"], "deleted": ["old here"]}
    assert user.items() == decided | {"count": ["110"]}

    reopen(device, merge="words")
    assert device.sync() == user.items() == decided | {"count": ["1111"], "deleted": ["here"], "set": ["anew there"]}
    assert device.call("status")["refused"] == {}


@for_each_kind
def a_conflict_that_waits_is_forgotten_if_the_store_loses_its_side(user: User, kind) -> None:
    device = kind()
    device.sync()
    device.link.set_up(False)
    device.call("count")
    user.store.take_images()
    user.partition.set("count", "10")
    reopen(device, merge=None)
    device.link.set_up(True)
    device.sync()
    assert device.call("status")["refused"] == {"count": "NeedsMerge"}

    user.store.roll_back()
    assert device.sync() == user.items() == {"count": ["1"]}


@for_each_kind
def a_backup_with_a_conflict_that_waits_does_not_retry_its_edit(user: User, kind) -> None:
    device = kind()
    device.sync()
    device.link.set_up(False)
    device.call("count")
    user.partition.set("count", "10")
    reopen(device, merge=None)
    device.link.set_up(True)
    device.sync()
    backup = device.back_up()

    reopen(device, merge="words")
    assert device.sync() == user.items() == {"count": ["11"]}
    device.restart(backup)
    assert device.sync() == user.items() == {"count": ["11"]}


@for_each_kind
def a_merge_that_a_later_release_adds_gets_the_old_siblings_once(user: User, kind) -> None:
    keys = [f"{number:03}" for number in range(210)]
    for value in "12":
        user.store.bucket.write(Write(user.partition.key, key, value) for key in [*keys, "count", "unmergeable"])
    devices = [kind(merge=None), kind(merge=None)]
    for device in devices:
        assert device.sync()["count"] == ["1", "2"]

    for device in devices:
        reopen(device, merge="words")
    merged = {"count": ["1", "2"], "unmergeable": ["1", "2"], **{key: ["1 2"] for key in keys}}
    for device in devices:
        assert device.sync() == user.items() == merged


@for_each_kind
def old_siblings_are_merged_with_their_base_or_known_to_have_none(user: User, kind) -> None:
    user.partition.set_many({"count": "100", "exact": "100"})
    device = kind(merge=None)
    device.sync()
    device.link.set_up(False)
    device.call("set", {"count": "101", "exact": "101", "exact, new": "1"})
    user.partition.set_many({"count": "110", "exact": "110", "exact, new": "10"})
    device.link.set_up(True)
    assert device.sync() == {"count": ["101", "110"], "exact": ["101", "110"], "exact, new": ["1", "10"]}

    reopen(device, merge="words")
    assert device.sync() == user.items() == {"count": ["111"], "exact": ["111"], "exact, new": ["11"]}

    user.partition.insert("exact", "120")
    assert device.sync()["exact"] == ["no base"]


@for_each_kind
def a_merge_is_told_that_the_store_has_lost_its_base(user: User, kind) -> None:
    user.partition.set("exact", "100")
    user.store.take_images()
    device = kind()
    user.partition.set("exact", "110")
    device.sync()
    user.store.roll_back()
    assert device.sync() == user.items() == {"exact": ["no base"]}


@for_each_kind
def a_tab_with_a_merge_leads_whether_it_was_opened_first_or_last(user: User, kind) -> None:
    user.partition.set("count", "100")
    device = kind(merge=None)
    device.sync()
    device.merge = "words"
    device.open()
    device.link.set_up(False)
    device.call("count")
    user.partition.set("count", "110")

    device.open(is_viewer=True)
    device.link.set_up(True)
    wait_until("the edit is sent", lambda: user.items() != {"count": ["110"]})
    assert device.sync() == user.items() == {"count": ["111"]}

    device.kill(device.tabs.pop(1))
    for value in "12":
        user.partition.insert("words", value)
    assert device.sync()["words"] == ["1", "2"]
    device.open()
    assert device.sync() == user.items() == {"count": ["111"], "words": ["1 2"]}


@for_each_kind
def a_tab_whose_credentials_fail_stops_no_other(user: User, kind) -> None:
    faults = {
        "denied": lambda: user.credentials(prefix="u/another/"),
        "read-only": lambda: user.credentials(write=False),
        "signed out": lambda: {},
    }
    for fault, credentials in faults.items():
        # The first process would lead, and the last tab. Both also have the `merge` that the sound one lacks.
        device = kind()
        device.call("close")
        device.open_copy(credentials)
        device.open(is_viewer=True)
        device.open(credentials=credentials)

        device.call("set", {fault: "awaited"}, tab=1)
        assert device.call("sync", WAIT_SECONDS_MAX, tab=1) is True
        assert user.items()[fault] == ["awaited"]
        wait_until("it is live", lambda device=device: device.call("status", tab=1)["live"])
        while device.tabs:
            device.kill(device.tabs.pop())


@for_each_kind
def a_tab_that_signs_in_again_takes_over_by_itself(user: User, kind) -> None:
    limits = {"prefix": "u/another/"}
    device = kind(limits={**limits})
    device.open(credentials=lambda: user.credentials(**limits))
    device.call("count")
    for tab in (1, 0):
        assert device.call("sync", WAIT_SECONDS_MAX, tab=tab) == "AccessDenied"

    limits.clear()
    wait_until("the edit is sent", lambda: user.items() == {"count": ["1"]})


@for_each_kind
def an_edit_that_needs_no_sending_any_more_leaves_no_trace_in_the_next_conflict(user: User, kind) -> None:
    keys = ["sent", "undone", "alike", "untouched"]
    user.partition.set_many(dict.fromkeys(keys, "old"))
    device = kind()
    device.sync()
    device.call("set", {"sent": "new"})
    user.partition.set("untouched", "new")
    device.sync()
    device.link.set_up(False)
    device.restart()
    device.call("set", {"undone": "new", "alike": "old"})
    device.call("set", {"undone": "old"})

    # No tab with a `merge` has made these edits, so they do not wait for one.
    reopen(device, merge=None)
    for key in keys:
        device.call("replace", key, "mine")
    user.partition.set_many(dict.fromkeys(keys, "theirs"))
    device.link.set_up(True)
    assert device.sync() == user.items() == dict.fromkeys(keys, ["mine", "theirs"])
