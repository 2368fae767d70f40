"""Scenarios for sending edits: which values a batch replaces, batches that fail, and receipts.

A receipt is an item in which a device records the batches that it has sent.
"""

import time

from .catalogue import for_each_kind, with_both_kinds
from .devices import Device
from .store import User, wait_until
from .scenarios import interrupt

DAY = 86_400


def await_entry(device: Device, key: str, *values: str) -> None:
    wait_until(f"{key} is {values}", lambda: device.call("entries").get(key, []) == [*values])


def age_receipts(user: User, days: int) -> None:
    for key in user.partition.keys(prefix="~copy/"):
        user.partition.update(key, lambda item: item.json() | {"time": item.json()["time"] - days * DAY})


@for_each_kind
def a_replaced_or_deleted_value_stays_gone_beside_that_of_another(user: User, kind) -> None:
    device = kind(merge=None)
    device.call("set", {"edited": "tea and mi", "deleted": "tea"})
    device.sync()
    device.link.set_up(False)
    device.call("set", {"edited": "tea and milk", "deleted": None})
    versions = {key: user.partition.insert(key, "coffee") for key in ("edited", "deleted")}

    device.link.set_up(True)
    assert device.sync() == user.items() == {"edited": ["coffee", "tea and milk"], "deleted": ["coffee"]}

    # The other writer's token still covers its value.
    for key, version in versions.items():
        user.partition.insert(key, "mocha", token=version.token)
    assert device.sync() == {"edited": ["mocha", "tea and milk"], "deleted": ["mocha"]}


@for_each_kind
def a_value_whose_answer_was_lost_is_replaced_among_siblings(user: User, kind) -> None:
    device = kind(merge=None)
    for key, others in {"two": ["coffee"], "three": ["cocoa", "coffee"]}.items():
        interrupt(device, "lose", "set", {key: "tea and mi"})
        wait_until("the batch is applied", lambda key=key: key in user.items())
        device.call("set", {key: "tea and milk"})
        for value in others:
            user.partition.insert(key, value)

        device.link.set_up(True)
        assert device.sync()[key] == user.items()[key] == [*others, "tea and milk"]


@for_each_kind
def a_sibling_that_is_replaced_while_a_device_makes_up_for_a_lost_answer_stays_gone(user: User, kind) -> None:
    def replace_cocoa(body: bytes) -> None:
        if b'"drink"' in body and "cocoa" in versions:
            user.partition.insert("drink", "juice", token=versions.pop("cocoa").token)

    device = kind(merge=None)
    interrupt(device, "lose", "set", {"drink": "tea and mi"})
    wait_until("the batch is applied", lambda: "drink" in user.items())
    device.call("set", {"drink": "tea and milk"})
    versions = {value: user.partition.insert("drink", value) for value in ("cocoa", "coffee")}
    # Equal values are shown once, and have one token at a time.
    user.partition.insert("drink", "tea and mi")

    device.link.write_fault = replace_cocoa
    device.link.set_up(True)
    assert device.sync() == user.items() == {"drink": ["coffee", "juice", "tea and milk"]}
    user.partition.insert("drink", "mocha", token=versions["coffee"].token)
    assert device.sync() == {"drink": ["juice", "mocha", "tea and milk"]}


@for_each_kind
def update_keeps_an_expiry_and_set_ends_it(user: User, kind) -> None:
    device = kind()
    end = int(time.time()) + DAY
    user.partition.set_many(dict.fromkeys(["updated", "extended", "set", "set alike"], "old"), expires_at=end)
    device.sync()
    device.link.set_up(False)
    device.call("replace", "updated", "new")
    device.call("replace", "extended", "new")
    device.call("set", {"set": "new", "set alike": "old"})
    user.partition.touch("extended", expires_at=end + DAY)

    device.link.set_up(True)
    device.sync()
    for key, expires in {"updated": end, "extended": end + DAY, "set": None, "set alike": None}.items():
        assert device.call("expires", key) == [*user.partition.get(key).expires] == [expires], key


@for_each_kind
def an_offline_copy_hides_what_has_expired_and_leaves_its_removal_to_the_store(user: User, kind) -> None:
    device = kind()
    device.sync()
    end = int(time.time()) + 15
    user.partition.set_many({"count": "5", "ended": "old", "extended": "old", "alike": "old"}, expires_at=end)
    assert len(device.sync()) == 4
    device.link.set_up(False)
    user.partition.touch("extended", expires_at=end + DAY)
    wait_until("all are hidden", lambda: device.call("entries") == {})

    device.call("count")
    device.call("set", {"extended": None, "alike": "old"})
    assert device.call("entries") == {"count": ["1"], "alike": ["old"]}
    device.link.set_up(True)
    await_entry(device, "extended", "old")
    expected = {"count": ["1"], "extended": ["old"], "alike": ["old"]}
    wait_until("both agree", lambda: device.sync() == user.items() == expected)


@with_both_kinds
def a_silent_link_is_noticed_by_its_first_missing_comment(user: User, *kinds) -> None:
    devices = [kind() for kind in kinds]
    for device in devices:
        device.sync()
        device.link.is_silent = True
    for device in devices:
        wait_until("it is offline", lambda device=device: device.call("status")["offline"])
        assert device.call("status")["message"] == "the watch has fallen silent"
        device.restart()

    for device in devices:
        wait_until("a new tab is offline", lambda device=device: device.call("status")["offline"])
        device.link.is_silent = False
        wait_until("it is live", lambda device=device: device.call("status")["live"])


@for_each_kind
def a_merge_that_is_slower_than_the_typing_of_another_shows_and_gets_its_turn(user: User, kind) -> None:
    def types_on() -> bool:
        fast.call("count")
        return user.partition.get("count").json() > 1_000_000

    def overtake_once(_: bytes) -> None:
        slow.link.write_fault = lambda _: None
        user.partition.incr("count")

    slow = kind()
    fast = kind()
    slow.sync()
    slow.call("holdMerges")
    slow.link.write_fault = overtake_once
    slow.call("count", 1_000_000)
    wait_until("merge has begun", lambda: slow.call("observed")["merges"])
    wait_until("the status tells", lambda: not slow.call("status")["live"])

    slow.call("releaseMerges", 2)
    wait_until("the slow edit is stored", types_on)
    assert fast.sync() == slow.sync() == user.items()
    assert user.partition.get("count").json() < 2_000_000
    wait_until("it is live", lambda: slow.call("status")["live"])


@for_each_kind
def a_device_that_cannot_cancel_its_batch_receives_and_reverts(user: User, kind) -> None:
    user.partition.set("filler", "v" * 6000)
    for limits in ({"write": False}, {"stored_bytes": 5000}):
        user.partition.set_many({"milk": "wanted", "tea": "wanted"})
        device = kind(limits=limits)
        interrupt(device, "late", "set", {"milk": "bought, two litres"})
        device.restart()
        device.link.set_up(True)

        user.partition.set("tea", "bought")
        await_entry(device, "tea", "bought")
        assert device.call("revert", "milk") is None
        user.partition.set("milk", "oat")
        assert device.sync() == user.items()
        assert device.call("status")["unsent"] == 0


@for_each_kind
def a_late_batch_that_could_not_be_cancelled_counts_once(user: User, kind) -> None:
    device = kind()
    interrupt(device, "late", "count")
    device.limits = {"write": False}
    device.restart()
    device.link.set_up(True)
    device.sync()
    assert device.call("status")["refused"] == {"count": "AccessDenied"}

    # By the device's clock, the batch has now expired. An event makes the device think about that.
    device.call("setClockAhead", 2000)
    user.partition.set("tea", "wanted")
    await_entry(device, "tea", "wanted")

    device.link.release()
    assert device.sync() == user.items() == {"count": ["1"], "tea": ["wanted"]}
    assert device.call("status")["unsent"] == 0


@for_each_kind
def a_device_whose_writes_fail_receives_and_is_not_live(user: User, kind) -> None:
    device = kind()
    device.sync()
    device.link.write_fault = lambda _: "lose"
    device.call("set", {"regretted": "x"})
    wait_until("the status tells", lambda: not device.call("status")["live"])
    user.partition.set("tea", "wanted")
    await_entry(device, "tea", "wanted")

    assert "regretted" in user.items()
    assert device.call("revert", "regretted") is None
    device.link.write_fault = lambda _: None
    assert device.sync() == user.items() == {"tea": ["wanted"]}


@for_each_kind
def access_that_was_just_granted_is_used(user: User, kind) -> None:
    device = kind(limits={"write": False})
    device.call("set", {"milk": "bought"})
    device.sync()
    assert user.items() == {}
    device.limits = {}
    wait_until("the edit is sent", lambda: user.items() == {"milk": ["bought"]})


@for_each_kind
def a_full_account_refuses_many_items_in_few_requests(user: User, kind) -> None:
    user.partition.set_many({"filler": "v" * 6000, "shortened": "v" * 1000})
    device = kind(limits={"stored_bytes": 5000})
    device.sync()
    device.link.set_up(False)
    device.call("set", {**{f"new{n}": "v" * (1000 - n) for n in range(500)}, "shortened": "v"})

    device.link.requests = 0
    device.link.set_up(True)
    device.sync()
    assert device.link.requests < 100
    assert len(device.call("status")["refused"]) == 500
    assert user.items()["shortened"] == ["v"]


@for_each_kind
def a_photo_that_a_proxy_refuses_holds_up_no_other_item(user: User, kind) -> None:
    device = kind()
    for fault in ("too-large", "reset"):
        device.link.write_fault = lambda body, fault=fault: len(body) > 100_000 and fault
        device.link.bytes_sent = 0
        device.call("set", {"photo": fault.ljust(150_000), fault: "small"})
        device.sync()
        assert fault in user.items()
        assert device.call("status")["refused"]["photo"] in ("EntityTooLarge", "Undeliverable")
        # A browser repeats a request by itself on each idle connection that is reset.
        assert fault == "reset" or device.link.bytes_sent < 4 * 200_000

    device.link.write_fault = lambda _: None
    assert device.sync() == user.items()


@with_both_kinds
def a_distant_device_gets_its_turn_at_an_item_that_a_near_one_keeps_changing(user: User, *kinds) -> None:
    devices = [kind() for kind in kinds]
    for near, far in (devices, devices[::-1]):
        near.link.delay = 0
        far.link.delay = 1
        far.call("count", 1_000_000)
        millions = user.partition.get("count").json(0) // 1_000_000

        def types_on(near=near, millions=millions) -> bool:
            near.call("count")
            return user.partition.get("count").json(0) // 1_000_000 > millions

        wait_until("the distant edit is stored", types_on)
        far.link.delay = 0
        assert near.sync() == far.sync() == user.items()
    assert user.partition.get("count").json() // 1_000_000 == 2


@for_each_kind
def status_tells_if_a_back_end_keeps_overtaking_an_edit(user: User, kind) -> None:
    def overtake(_: bytes) -> None:
        user.partition.incr("count")

    device = kind()
    device.link.write_fault = overtake
    device.call("count", 1000)
    device.call("set", {"other": "x"})
    wait_until("the status tells", lambda: device.call("status")["error"] == "Contended")
    assert not device.call("status")["live"]
    assert "other" in user.items()

    device.link.write_fault = lambda _: None
    assert device.sync() == user.items()
    wait_until("it is live", lambda: device.call("status")["live"])


@for_each_kind
def a_device_from_its_own_backup_retries_no_edit_and_loses_none(user: User, kind) -> None:
    photo = "v" * (2**20 + 1)
    device = kind()
    device.call("count", 100)
    device.sync()
    device.link.set_up(False)
    device.call("count", -30)
    device.call("set", {"never sent": photo, "deleted later": "x"})
    backup = device.back_up()

    device.link.set_up(True)
    device.sync()
    device.restart()
    device.call("count", -10)
    device.call("set", {"deleted later": None})
    device.sync()
    user.partition.set("never sent", "theirs")

    device.link.set_up(False)
    device.restart(backup)
    device.call("count", -5)
    device.restart()
    device.link.set_up(True)
    entries = device.sync()
    assert entries.pop("never sent") == [f"theirs {photo}"]
    assert entries == {"count": ["55"]}, entries
    assert user.items()["count"] == ["55"]


@for_each_kind
def a_device_from_a_backup_that_its_receipt_has_forgotten_holds_back_what_it_may_have_sent(user: User, kind) -> None:
    device = kind()
    device.call("count", 100)
    device.sync()
    device.link.set_up(False)
    device.call("count", -30)
    device.call("set", {"as sent": "x", "changed": "x"})
    backup = device.back_up()

    for _ in range(40):
        device.call("close")
        device.open_copy()
        device.call("count", -1)
    device.call("set", {"changed": "y"})
    device.link.set_up(True)
    stored = device.sync()

    device.restart(backup)
    device.sync()
    device.call("count", -5)
    device.restart()
    device.sync()
    assert device.call("status")["refused"] == {"count": "MaybeSent", "changed": "MaybeSent"}
    assert user.items() == stored

    device.call("revert", "count")
    device.call("set", {"changed": "x y"})
    assert device.sync() == user.items() == {"count": ["30"], "as sent": ["x"], "changed": ["x y"]}


@for_each_kind
def an_unanswered_edit_is_held_back_if_its_receipt_is_gone_and_its_item_has_changed(user: User, kind) -> None:
    device = kind()
    device.call("count")
    interrupt(device, "lose", "count")
    wait_until("the batch is applied", lambda: user.items() == {"count": ["2"]})
    user.partition.delete_range(prefix="~copy/")
    user.partition.incr("count")

    device.link.set_up(True)
    device.sync()
    assert device.call("status")["refused"] == {"count": "MaybeSent"}
    assert user.items() == {"count": ["3"]}

    # The doubt ends with an edit that makes the item equal to the store's.
    device.call("replace", "count", "3")
    device.call("count")
    assert device.sync() == user.items() == {"count": ["4"]}


@for_each_kind
def only_old_receipts_are_removed_and_their_device_may_return(user: User, kind) -> None:
    discarded = kind()
    discarded.call("count")
    interrupt(discarded, "lose", "count")
    wait_until("the batch is applied", lambda: user.items() == {"count": ["2"]})
    age_receipts(user, 100)

    active = kind()
    active.call("set", {"milk": "bought"})
    active.sync()
    assert active.call("removeReceipts", 60) == "InvalidRequest"
    assert active.call("removeReceipts", 90 * DAY) == 1
    assert len([*user.partition.keys(prefix="~copy/")]) == 1

    # Its own batch and another device's edit would have left the same count.
    discarded.link.set_up(True)
    discarded.sync()
    assert discarded.call("status")["refused"] == {"count": "MaybeSent"}
    discarded.call("revert", "count")
    discarded.call("count")
    assert discarded.sync() == user.items() == {"count": ["3"], "milk": ["bought"]}
