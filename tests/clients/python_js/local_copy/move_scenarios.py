"""Scenarios for `move`, which must never lose its record."""

import itertools
from base64 import b64encode

from troupe_k2v import Partition

from .catalogue import for_each_kind
from .devices import Device
from .store import WAIT_SECONDS_MAX, User, wait_until

LONG_KEY = "k" * 1025


def holders(user: User, value: str) -> list[list[str]]:
    """Returns the keys of the server's items that have `value`."""
    everything = user.everything()
    return sorted([pk, sk] for pk, items in everything.items() for sk, values in items.items() if value in values)


def sync_offline_devices(*devices: Device) -> None:
    for device in devices:
        device.link.set_up(True)
        device.sync()


@for_each_kind
def a_move_within_a_partition_takes_all_siblings_along(user: User, kind) -> None:
    user.partition.insert("inbox/1", "tea")
    user.partition.insert("inbox/1", "milk")
    user.partition.set("inbox/2", "rice")
    device = kind(merge=None)
    device.sync()
    device.link.set_up(False)
    device.call("move", "inbox/1", "archive/1")
    device.call("move", "inbox/2", "inbox/2")
    assert device.call("move", "missing", "inbox/2") == "NoSuchKey"
    assert device.call("move", "inbox/2", "~copy/2") == "InvalidRequest"
    moved = {"archive/1": ["milk", "tea"], "inbox/2": ["rice"]}
    assert device.call("entries") == moved

    device.link.set_up(True)
    assert device.sync() == user.items() == moved


@for_each_kind
def a_move_between_partitions_outlasts_a_fault_and_a_kill_at_each_write(user: User, kind) -> None:
    source, target = user.album("source"), user.album("target")
    device = kind(prefix=user.prefix)
    for fault, faulty_write in itertools.product(["reset", "lose", "late"], [0, 1]):
        value = f"{fault}{faulty_write}"
        source.set(value, value)
        device.sync()
        writes = itertools.count()

        def inject(_: bytes, fault=fault, faulty_write=faulty_write, writes=writes) -> str | None:
            if next(writes) != faulty_write:
                return None
            device.link.set_up(False)
            return fault

        device.link.write_fault = inject
        device.call("move", [source.key, value], [target.key, value])
        wait_until("the fault is injected", lambda: not device.link.is_up)
        device.restart()
        assert holders(user, value)
        assert value not in device.call("everything").get(source.key, {})

        device.link.releases_after_cancelling = True
        device.link.set_up(True)
        assert device.sync() == user.everything()
        assert holders(user, value) == [[target.key, value]]


@for_each_kind
def the_source_of_a_move_stays_while_its_target_is_rejected(user: User, kind) -> None:
    source, target = user.album("source"), user.album("target")
    source.set_many({"1": "cake", "2": "tea"})
    device = kind(prefix=user.prefix)
    device.sync()
    device.call("move", [source.key, "1"], [target.key, LONG_KEY])
    device.call("move", [source.key, "2"], [target.key, f"{LONG_KEY}2"])
    device.call_in(source, "set", {"3": "unrelated"})
    device.sync()
    device.restart()
    device.sync()
    assert user.everything() == {source.key: {"1": ["cake"], "2": ["tea"], "3": ["unrelated"]}}
    assert [target.key, LONG_KEY, "KeyTooLong"] in device.call("refused")

    # Reverting the target cancels the move, and a second move completes it.
    device.call_in(target, "revert", LONG_KEY)
    device.call("move", [target.key, f"{LONG_KEY}2"], [target.key, "2"])
    final = {source.key: {"1": ["cake"], "3": ["unrelated"]}, target.key: {"2": ["tea"]}}
    assert device.sync() == user.everything() == final


@for_each_kind
def a_chain_of_unsent_moves_deletes_its_source_last(user: User, kind) -> None:
    first, second, third = map(user.album, "abc")
    first.set_many({"rejected": "cake", "round trip": "tea", "swap": "rice", "deleted": "beans"})
    second.set("swap", "bread")
    device = kind(prefix=user.prefix, merge=None)
    device.sync()
    device.link.set_up(False)
    for route in (
        [(first, "rejected"), (second, "1"), (third, LONG_KEY)],
        [(first, "round trip"), (second, "2"), (first, "round trip")],
        [(first, "swap"), (third, "spare")],
        [(second, "swap"), (first, "swap")],
        [(third, "spare"), (second, "swap")],
        [(first, "deleted"), (third, "deleted")],
    ):
        for (source, source_key), (target, target_key) in itertools.pairwise(route):
            assert device.call("move", [source.key, source_key], [target.key, target_key]) is None
    device.call_in(third, "delete", "deleted")
    device.restart()

    device.link.set_up(True)
    device.sync()
    assert user.everything() == {
        first.key: {"rejected": ["cake"], "round trip": ["tea"], "swap": ["bread"]},
        second.key: {"swap": ["rice"]},
    }


@for_each_kind
def reusing_the_source_of_a_rejected_move_does_not_lose_its_record(user: User, kind) -> None:
    source, target = user.album("source"), user.album("target")
    source.set("1", "cake")
    device = kind(prefix=user.prefix, merge=None)
    device.sync()
    device.link.set_up(False)
    device.call("move", [source.key, "1"], [target.key, LONG_KEY])
    device.call_in(source, "set", {"1": "tea"})
    device.link.set_up(True)
    assert device.sync() == {source.key: {"1": ["tea"]}, target.key: {LONG_KEY: ["cake"]}}

    device.call("move", [target.key, LONG_KEY], [target.key, "1"])
    assert device.sync() == user.everything() == {source.key: {"1": ["tea"]}, target.key: {"1": ["cake"]}}


@for_each_kind
def a_move_keeps_a_value_that_arrived_at_its_target_after_the_read(user: User, kind) -> None:
    source, target = user.album("source"), user.album("target")
    source.set_many({"1": "cake", "2": "rice"})
    target.set("seen", "old")
    device = kind(prefix=user.prefix, merge=None)
    device.sync()
    assert device.call_in(target, "read", "free", "form") == []

    target.set("free", "tea")
    assert device.call("sync", WAIT_SECONDS_MAX) is True
    device.call("move", [source.key, "1"], [target.key, "free"])
    device.call("move", [source.key, "2"], [target.key, "seen"])
    assert device.sync() == user.everything() == {target.key: {"free": ["cake", "tea"], "seen": ["rice"]}}


@for_each_kind
def a_concurrent_edit_or_move_of_a_moved_record_survives(user: User, kind) -> None:
    source, left, right = map(user.album, ("source", "left", "right"))
    for merge in (None, "fields"):
        mover, other = kind(prefix=user.prefix, merge=merge), kind(prefix=user.prefix, merge=merge)
        for order in ((mover, other), (other, mover)):
            for album in (source, left, right):
                album.delete_range(all=True)
            source.set_many({"edited": '{"v":1}', "moved twice": '{"v":2}', "taken": '{"v":3}'})
            source.set("deleted", '{"v":6}')
            for device in order:
                device.sync()
                device.link.set_up(False)

            for key in ("edited", "moved twice", "taken", "deleted"):
                mover.call("move", [source.key, key], [left.key, key])
            other.call_in(source, "replace", "edited", '{"v":4}')
            other.call_in(source, "delete", "deleted")
            other.call("move", [source.key, "moved twice"], [right.key, "moved twice"])
            other.call_in(left, "replace", "taken", '{"v":5}')
            sync_offline_devices(*order)
            assert mover.sync() == other.sync() == user.everything()
            assert user.everything() == {
                source.key: {"edited": ['{"v":4}']},
                left.key: {
                    "deleted": ['{"v":6}'],
                    "edited": ['{"v":1}'],
                    "moved twice": ['{"v":2}'],
                    "taken": ['{"v":3}', '{"v":5}'],
                },
                right.key: {"moved twice": ['{"v":2}']},
            }


def move_until_the_target_is_confirmed(user: User, device: Device, source: list[str], target: list[str]) -> None:
    """Leaves the device offline, before the server has received the deletion of the source."""
    device.link.write_fault = lambda body: "reset" if f'"{source[0]}"'.encode() in body else None
    device.call("move", source, target)
    wait_until("only the deletion is unsent", lambda: device.call("status")["unsent"] == 1)
    device.link.set_up(False)
    device.link.write_fault = lambda _: None
    assert holders(user, "cake") == sorted([source, target])


@for_each_kind
def a_move_back_to_a_source_that_is_not_deleted_yet_keeps_the_record(user: User, kind) -> None:
    here, there = user.album("here"), user.album("there")
    cases = itertools.product((None, "fields"), (False, True), (["cake"], ["cake", "tea"]))
    for merge, is_first_early, values in cases:
        first, second = (kind(prefix=user.prefix, merge=merge) for _ in range(2))
        for album in (here, there):
            album.delete("1")
        for value in values:
            here.insert("1", value)
        first.sync()
        move_until_the_target_is_confirmed(user, first, [here.key, "1"], [there.key, "1"])

        second.sync()
        second.link.set_up(False)
        second.call("move", [there.key, "1"], [here.key, "1"])
        sync_offline_devices(*([first, second] if is_first_early else [second, first]))
        assert first.sync() == second.sync() == user.everything() == {here.key: {"1": values}}
        for device in (first, second):
            device.link.set_up(False)


def write_without_echo(user: User, device: Device, album: Partition, is_answered: bool) -> None:
    """Writes the item "1". The device learns no ETag for it, and the server gets no later write to `album`."""
    faults = iter(["pass" if is_answered else "lose"])
    name = f'"{album.key}"'.encode()
    device.link.write_fault = lambda body: next(faults, "reset") if name in body else None
    device.link.filter_events = lambda chunk: b"" if name in chunk and b64encode(b"cake") in chunk else chunk
    device.call_in(album, "set", {"1": "cake"})
    wait_until("the write is applied", lambda: holders(user, "cake"))
    if is_answered:
        wait_until("the write is confirmed", lambda: device.call("status")["unsent"] == 0)


@for_each_kind
def a_move_back_keeps_a_record_that_was_moved_before_the_echo_of_its_write(user: User, kind) -> None:
    here, there = user.album("here"), user.album("there")
    name = f'"{here.key}"'.encode()
    for is_answered in (False, True):
        here.delete("1")
        first, second = (kind(prefix=user.prefix, merge=None) for _ in range(2))
        first.sync()
        write_without_echo(user, first, here, is_answered)
        first.call("move", [here.key, "1"], [there.key, "1"])
        first.call("sync", 3)
        assert first.call("refused") == []
        first.link.set_up(False)
        first.restart()

        if len(holders(user, "cake")) == 1:
            # The target waits for the echo. From now on, only the deletion fails.
            first.link.filter_events = lambda chunk: chunk
            first.link.write_fault = lambda body: "reset" if name in body and body.count(b'"sk"') > 1 else None
            first.link.set_up(True)
            wait_until("only the deletion is unsent", lambda first=first: first.call("status")["unsent"] == 1)
            first.link.set_up(False)
        first.link.filter_events = lambda chunk: chunk
        first.link.write_fault = lambda _: None

        second.sync()
        assert second.call("move", [there.key, "1"], [here.key, "1"]) is None
        sync_offline_devices(second, first)
        assert first.sync() == second.sync() == user.everything() == {here.key: {"1": ["cake"]}}
        for device in (first, second):
            device.link.set_up(False)


@for_each_kind
def moves_that_wait_for_an_echo_end_in_one_sync(user: User, kind) -> None:
    source, other = user.album("source"), user.album("other")
    spare = [user.album("spare").key, "1"]
    routes = [
        ([([source.key, "1"], spare), (spare, [other.key, "2"])], {other.key: {"1": ["tea"], "2": ["cake"]}}),
        (
            [([source.key, "1"], spare), ([other.key, "1"], [source.key, "1"]), (spare, [other.key, "1"])],
            {source.key: {"1": ["tea"]}, other.key: {"1": ["cake"]}},
        ),
    ]
    device = kind(prefix=user.prefix, merge=None)
    for is_answered, (moves, final) in itertools.product((False, True), routes):
        for album in (source, other):
            album.delete_range(all=True)
        other.set("1", "tea")
        device.sync()
        write_without_echo(user, device, source, is_answered)
        for move in moves:
            assert device.call("move", *move) is None
            device.call("sync", 1)

        device.link.filter_events = lambda chunk: chunk
        device.link.write_fault = lambda _: None
        assert device.sync() == user.everything() == final


@for_each_kind
def a_move_right_after_a_write_leaves_no_duplicate(user: User, kind) -> None:
    source, target = user.album("source"), user.album("target")
    device = kind(prefix=user.prefix)
    device.sync()
    device.link.trap = "lose"
    device.call_in(source, "set", {"1": "cake"})
    wait_until("the write is applied", lambda: holders(user, "cake"))
    device.call("move", [source.key, "1"], [target.key, "1"])
    device.link.set_up(True)
    assert device.sync() == user.everything() == {target.key: {"1": ["cake"]}}


@for_each_kind
def a_new_sibling_does_not_release_the_source_of_a_rejected_move(user: User, kind) -> None:
    source, target = user.album("source"), user.album("target")
    source.set("1", "cake")
    device = kind(prefix=user.prefix, merge=None)
    device.sync()
    device.call("move", [source.key, "1"], [target.key, LONG_KEY])
    source.insert("1", "milk")
    device.sync()
    assert user.everything() == {source.key: {"1": ["cake", "milk"]}}

    device.call_in(target, "revert", LONG_KEY)
    assert device.sync() == user.everything() == {source.key: {"1": ["cake", "milk"]}}


@for_each_kind
def a_rollback_does_not_release_the_source_of_a_rejected_move(user: User, kind) -> None:
    source, target = user.album("source"), user.album("target")
    source.set("1", "cake")
    user.store.snapshot()
    source.set("later", "tea")
    device = kind(prefix=user.prefix, merge=None)
    device.sync()
    device.call("move", [source.key, "1"], [target.key, LONG_KEY])
    device.sync()

    device.link.set_up(False)
    user.store.restore()
    sync_offline_devices(device)
    device.sync()
    assert user.everything() == {source.key: {"1": ["cake"], "later": ["tea"]}}

    device.call("move", [target.key, LONG_KEY], [target.key, "1"])
    assert device.sync() == user.everything() == {source.key: {"later": ["tea"]}, target.key: {"1": ["cake"]}}


@for_each_kind
def reverting_a_move_returns_its_record_to_a_source_that_was_reused(user: User, kind) -> None:
    first, second, third = map(user.album, "abc")
    first.set("1", "tea")
    second.set_many({"moved over": "cake", "set": "rice", "near": "beans"})
    device = kind(prefix=user.prefix, merge=None)
    device.sync()
    device.link.set_up(False)
    targets = {"moved over": (third, LONG_KEY), "set": (first, LONG_KEY), "near": (second, LONG_KEY)}
    for key, (album, target_key) in targets.items():
        device.call("move", [second.key, key], [album.key, target_key])
    device.call("move", [first.key, "1"], [second.key, "moved over"])
    device.call_in(second, "set", {"set": "milk", "near": "soup"})
    device.restart()
    sync_offline_devices(device)

    for album, target_key in targets.values():
        device.call_in(album, "revert", target_key)
    final = {"moved over": ["cake", "tea"], "set": ["milk", "rice"], "near": ["beans", "soup"]}
    assert device.sync() == user.everything() == {second.key: final}
