"""Stories of tabs and releases that share one copy, but differ in their `merge` or their credentials."""

from troupe_k2v import Write

from .devices import Device
from .store import User
from .stories import SAMPLE, for_each_kind

SAMPLE += ["a_conflict_keeps_its_base_until_a_tab_can_merge_it"]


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
def a_merge_that_a_later_release_adds_gets_the_old_siblings_once(user: User, kind) -> None:
    keys = [f"{number:03}" for number in range(210)]
    for value in "12":
        user.store.bucket.write(Write(user.partition.key, key, value) for key in [*keys, "count", "unmergeable"])
    devices = [kind(merge=None), kind(merge=None)]
    for device in devices:
        assert device.sync()["count"] == ["1", "2"]

    for device in devices:
        reopen(device, merge="words")
    merged = {"count": ["3"], "unmergeable": ["1", "2"], **{key: ["1 2"] for key in keys}}
    for device in devices:
        assert device.sync() == user.items() == merged
