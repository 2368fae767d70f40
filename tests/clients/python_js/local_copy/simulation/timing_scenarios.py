"""Scenarios that inspect a device's requests, or that need minutes of virtual time or exact timing."""

import itertools
import time

from ..catalogue import for_each_kind
from ..devices import Device
from ..history_scenarios import come_back, go_offline
from ..store import User, wait_until
from ..scenarios import interrupt
from . import clock
from .audit import is_batch, is_receipt_read, keys_in, receipt_in
from .model import unix_time
from .network import Exchange

PHOTO = "v" * 60_000
"""More than 64 KiB in base64."""


def batches_of(device: Device) -> list[Exchange]:
    """Those since the last call, without cancellations."""
    batches = [each for each in device.link.exchanges if is_batch(each) and receipt_in(each)["batch"]]
    device.link.exchanges.clear()
    return batches


def refuse(device: Device, key: str, fault: str) -> None:
    """Each batch with this item meets the fault."""
    device.link.any_fault = lambda exchange: is_batch(exchange) and key in keys_in(exchange) and fault


def during_next_batch(device: Device, action, fault: str | None = None) -> None:
    def act(_: bytes) -> str | None:
        device.link.write_fault = lambda _: None
        action()
        time.sleep(0.1)
        return fault

    device.link.write_fault = act


def set_when_calm(device: Device, values: dict) -> None:
    """Sets them when the sender has nothing to do, and forgets the batches before."""
    device.sync()
    time.sleep(1)
    batches_of(device)
    device.call("set", values)


def claim(user: User, batch: str, wants: list[str], wait_ms: int, device: str = "another") -> None:
    fields = {"batch": batch, "number": 1, "time": 1, "instances": [], "left": [], "wants": wants, "waitMs": wait_ms}
    user.partition.set(f"~copy/{device}", fields)
    time.sleep(0.5)


@for_each_kind
def keystrokes_gather_and_a_backlog_goes_oldest_first_without_pauses(user: User, kind) -> None:
    device = kind()
    device.sync()
    for _ in range(40):
        device.call("count")
        time.sleep(0.025)
    assert 3 <= len(batches_of(device)) <= 10

    keys = [f"key{number:03}" for number in range(510, 0, -1)]
    set_when_calm(device, dict.fromkeys(keys, "x"))
    time.sleep(0.095)
    assert [key for batch in batches_of(device) for key in keys_in(batch)] == keys


@for_each_kind
def large_items_go_alone_and_take_turns_with_the_others(user: User, kind) -> None:
    device = kind()
    set_when_calm(device, {"photo1": PHOTO, "photo2": PHOTO, **{f"page{n}": "v" * 45_000 for n in range(9)}})
    assert device.sync() == user.items()
    assert [len(keys_in(batch)) for batch in batches_of(device)] == [4, 1, 4, 1, 1]


@for_each_kind
def refused_items_are_sent_again_after_pauses_that_double(user: User, kind) -> None:
    def pauses(seconds: float) -> list[int]:
        time.sleep(seconds)
        return [round(after.sent_at - before.sent_at) for before, after in itertools.pairwise(batches_of(device))]

    device = kind()
    refuse(device, "item", "full")
    set_when_calm(device, {"item": "x"})
    assert pauses(200) == [5, 10, 20, 40, 60, 60]

    # Once all has got through, the next refusal begins with the shortest pause.
    device.link.any_fault = lambda _: None
    wait_until("it gets through", user.items)
    refuse(device, "item", "crowded")
    set_when_calm(device, {"item": "y"})
    assert pauses(20) == [5, 10]


@for_each_kind
def an_item_that_is_too_large_waits_ten_minutes_or_until_the_copy_is_opened(user: User, kind) -> None:
    device = kind()
    refuse(device, "item", "large")
    set_when_calm(device, {"item": "x"})
    for seconds, attempts in ((0, 1), (580, 0), (30, 1)):
        clock.skip(seconds)
        device.sync()
        time.sleep(1)
        assert len(batches_of(device)) == attempts

    device.link.any_fault = lambda _: None
    device.restart()
    time.sleep(1)
    assert user.items() == {"item": ["x"]}


@for_each_kind
def each_kind_of_refusal_is_narrowed_down_only_if_it_may_concern_one_item(user: User, kind) -> None:
    outcomes = {
        "deny": ("AccessDenied", "ab", 3),
        "full": ("InsufficientStorage", "ab", 1),
        "quota": ("QuotaExceeded", "b", 4),
        "crowded": ("TooManyConcurrentValues", "b", 3),
        "large": ("EntityTooLarge", "b", 3),
        "limit": ("EntityTooLarge", "b", 3),
    }
    for fault, (code, refused, requests) in outcomes.items():
        device = kind()
        refuse(device, "b", fault)
        set_when_calm(device, {"a": fault, "b": fault * 9})
        time.sleep(1)
        assert device.call("status")["refused"] == dict.fromkeys(refused, code), fault

        # Only access and quota depend on the credentials, which the copy renews once. Before that, its bucket
        # has done so for `AccessDenied`, as it does once in ten seconds.
        batches = batches_of(device)
        assert len(batches) == requests, fault
        assert len({batch.key_id for batch in batches}) == {"deny": 3, "quota": 2}.get(fault, 1), fault

        # `sync` sends it again at once, unless it is too large.
        device.link.any_fault = lambda _: None
        assert device.call("sync", 1) == ("Unsent" if code == "EntityTooLarge" else True)
        assert device.call("status")["unsent"] == (code == "EntityTooLarge"), fault
        device.call("close")


@for_each_kind
def a_refusal_concerns_only_the_value_that_was_sent_and_hides_no_change(user: User, kind) -> None:
    device = kind()
    device.sync()
    during_next_batch(device, lambda: device.call("set", {"item": "shrunk"}), "large")
    device.call("set", {"item": "too large"})
    assert device.sync() == user.items() == {"item": ["shrunk"]}

    # The receiver skips this change, and no call of `sync` makes it begin again.
    during_next_batch(device, lambda: user.partition.set("count", "10"), "large")
    device.call("count")
    time.sleep(2)
    assert user.items()["count"] == ["11"]

    # The change of another item, which it does not skip, must not make it forget the first.
    def change_two_items() -> None:
        user.partition.set("count", "20")
        time.sleep(0.1)
        user.partition.set("other", "x")

    during_next_batch(device, change_two_items, "large")
    device.call("count")
    time.sleep(2)
    assert user.items()["count"] == ["21"]

    # Nor does it matter that the two arrive together, or that the batch has an item that has not changed.
    for count, keys in ((30, ["count", "other"]), (40, ["other", "count"])):
        changes = dict.fromkeys(keys, str(count))
        during_next_batch(device, lambda changes=changes: user.partition.set_many(changes), "full")
        device.call("set", {"count": str(int(*device.call("read", "count")) + 1), "unchanged": str(count)})
        time.sleep(1)
        assert device.call("entries")["count"] == [str(count + 1)]
        assert device.sync() == user.items()

    # Of a batch that is refused whole, only the items that are still as they were sent count as refused.
    for edited, refused in ("ab", "ba"):
        set_when_calm(device, {})
        during_next_batch(device, lambda edited=edited: device.call("set", {edited: "newer"}), "full")
        device.call("set", dict.fromkeys("ab", edited))
        time.sleep(1)
        assert device.call("status")["refused"] == {refused: "InsufficientStorage"}
        assert user.items()[edited] == ["newer"]


@for_each_kind
def a_quota_gives_up_only_the_items_that_cannot_fit_and_retries_when_room_is_freed(user: User, kind) -> None:
    user.partition.set_many({"old": "x", "filler": "v" * 100})
    device = kind()

    # The limit is on the number of items, so an item that exists may grow by more.
    device.link.any_fault = lambda exchange: is_batch(exchange) and "new" in "".join(keys_in(exchange)) and "quota"
    set_when_calm(device, {"old": "v" * 300, "new1": "v" * 10, "new2": "v" * 10, "new3": "v" * 50})
    time.sleep(1)
    assert device.call("status")["refused"] == dict.fromkeys(["new1", "new2", "new3"], "QuotaExceeded")
    assert [keys_in(batch) for batch in batches_of(device)][2:] == [["new1", "new2"], ["new1"], ["old"]]

    device.link.any_fault = lambda _: None
    user.partition.set("filler", "v" * 200)
    time.sleep(0.5)
    assert not batches_of(device)
    user.partition.set("filler", "v")
    time.sleep(0.5)
    assert device.call("status")["refused"] == {}


@for_each_kind
def items_that_free_room_are_sent_before_those_that_need_it(user: User, kind) -> None:
    user.partition.set("old", "v" * 900)
    device = kind(limits={"stored_bytes": 1200})
    set_when_calm(device, {"large": "v" * 2000, "medium": "v" * 1500, "small": "v" * 500, "old": None})
    time.sleep(2)
    assert [keys_in(batch) for batch in batches_of(device)][2] == ["old"]
    assert [*user.items()] == ["small"]


@for_each_kind
def only_a_large_item_whose_requests_break_off_twice_in_a_row_is_undeliverable(user: User, kind) -> None:
    def send(value: str, *faults: str) -> dict:
        left = [*faults]
        device.link.any_fault = lambda each: is_batch(each) and keys_in(each) and left and left.pop(0)
        set_when_calm(device, {"item": value})
        time.sleep(4)
        return device.call("status")["refused"]

    device = kind()
    assert send("small", "reset", "reset", "reset") == {}
    assert send(PHOTO + "1", "unavailable", "unavailable", "unavailable") == {}
    assert send(PHOTO + "2", "reset") == send(PHOTO + "3", "reset") == {}
    assert send(PHOTO + "4", "reset", "reset") == {"item": "Undeliverable"}
    assert device.sync() == user.items() == {"item": [PHOTO + "4"]}


@for_each_kind
def a_small_item_that_breaks_its_requests_holds_up_no_other(user: User, kind) -> None:
    device = kind()
    refuse(device, "b", "reset")
    set_when_calm(device, dict.fromkeys("abcd", "x"))
    wait_until("the others are stored", lambda: [*user.items()] == ["a", "c", "d"])


@for_each_kind
def a_device_asks_for_a_turn_after_two_losses_and_reports_the_fourth(user: User, kind) -> None:
    def overtake(exchange: Exchange) -> None:
        if is_batch(exchange) and "count" in keys_in(exchange):
            errors.append(device.call("status")["error"])
            if len(errors) < 5:
                user.partition.incr("count", 10)

    errors = []
    device = kind()
    device.link.any_fault = overtake
    set_when_calm(device, {"count": "1"})
    time.sleep(3)
    assert errors == [None, None, None, None, "Contended"]
    assert user.items() == {"count": ["41"]}
    assert device.call("lists") == {user.partition.key: "live"}

    sent = [
        (keys_in(batch), receipt_in(batch).get("wants"), receipt_in(batch).get("waitMs"))
        for batch in batches_of(device)
    ]
    attempt = (["count"], None, None)
    assert sent == [attempt, *[attempt, ([], ["count"], 2000)] * 3, attempt]


@for_each_kind
def a_device_asks_for_a_turn_only_at_the_item_that_it_has_lost_twice(user: User, kind) -> None:
    def overtake(exchange: Exchange) -> None:
        if is_batch(exchange) and losses:
            user.partition.set_many(dict.fromkeys(losses.pop(0), f"theirs{clock.now}"))

    device = kind()
    device.link.any_fault = overtake
    for twice, once in ("ab", "dc"):
        losses = [[twice], [twice, once]]
        set_when_calm(device, dict.fromkeys(sorted([twice, once]), "mine"))
        time.sleep(3)
        sent = [(keys_in(batch), receipt_in(batch).get("wants")) for batch in batches_of(device)]
        assert sent[2:] == [([once], [twice]), ([twice], None)]


@for_each_kind
def a_device_that_has_asked_for_a_turn_does_not_wait_for_that_of_another(user: User, kind) -> None:
    def overtake(exchange: Exchange) -> None:
        if is_batch(exchange) and keys_in(exchange) and user.partition.get("count").json(0) < 20:
            user.partition.incr("count", 10)
        elif is_batch(exchange) and not keys_in(exchange):
            claim(user, "id", ["count"], 30_000)

    device = kind()
    device.link.any_fault = overtake
    set_when_calm(device, {"count": "1"})
    assert device.call("sync", 3) is True
    assert user.items() == {"count": ["21"]}


@for_each_kind
def the_turn_of_another_holds_back_its_item_for_at_most_thirty_seconds(user: User, kind) -> None:
    def seconds_until_stored(value: str) -> float:
        began = clock.now
        while user.items().get("wanted") != [value] and clock.now < began + 60:
            time.sleep(0.5)
        return clock.now - began

    device = kind()
    device.sync()
    for batch, wait_ms, seconds in (("first", 4000, 4), ("second", 10**9, 30)):
        claim(user, batch, ["wanted"], wait_ms)
        device.call("set", {"wanted": batch, batch: "x"})
        time.sleep(1)
        assert batch in user.items()

        # The same receipt does not prolong the turn.
        claim(user, batch, ["wanted"], wait_ms)
        assert seconds - 2.5 <= seconds_until_stored(batch) <= seconds - 1

    claim(user, "third", ["wanted"], 30_000)
    device.call("set", {"wanted": "third"})
    claim(user, "fourth", [], 30_000)
    assert seconds_until_stored("third") <= 0.5

    # The turns of two devices hold back the items of both, and the end of one leaves the other.
    claim(user, "fifth", ["a", "b"], 30_000)
    claim(user, "sixth", ["b", "c"], 30_000, device="third")
    device.call("set", dict.fromkeys("abcd", "x"))
    time.sleep(1)
    assert user.items().keys() & {*"abcd"} == {"d"}
    claim(user, "seventh", [], 0)
    time.sleep(1)
    assert user.items().keys() & {*"abcd"} == {"a", "d"}


@for_each_kind
def a_contended_edit_that_is_given_up_or_refused_leaves_no_error(user: User, kind) -> None:
    def overtake(exchange: Exchange) -> None:
        if is_batch(exchange) and "count" in keys_in(exchange):
            user.partition.incr("count")

    device = kind()
    for is_reverted in (True, False):
        device.link.any_fault = overtake
        device.call("count")
        wait_until("it is contended", lambda: device.call("status")["error"] == "Contended")
        if is_reverted:
            device.call("revert", "count")
        else:
            refuse(device, "count", "large")
        time.sleep(1)
        assert device.call("lists") == {user.partition.key: "live"}


@for_each_kind
def a_batch_that_could_not_be_cancelled_is_doubted_for_half_an_hour(user: User, kind) -> None:
    def reads_receipt_after(seconds: float) -> bool:
        clock.skip(seconds)
        device.sync()
        device.link.exchanges.clear()
        user.partition.incr("news")
        device.sync()
        return any(map(is_receipt_read, device.link.exchanges))

    def doubt() -> None:
        interrupt(device, "late", "count")
        device.link.write_fault = lambda _: "full"
        device.link.set_up(True)
        device.sync()

    device = kind()
    device.call("setClockAhead", -5000)
    doubt()
    assert reads_receipt_after(1790)
    assert not reads_receipt_after(20)

    # The next batch that is applied ends the doubt at once.
    device.link.write_fault = lambda _: None
    doubt()
    device.link.write_fault = lambda _: None
    assert not reads_receipt_after(0)
    assert user.items()["count"] == ["2"]


@for_each_kind
def a_doubted_batch_that_arrives_beside_the_next_counts_once(user: User, kind) -> None:
    def cannot_cancel(exchange: Exchange) -> str | None:
        if is_batch(exchange) and not keys_in(exchange):
            return "full"
        if is_batch(exchange) and device.link.late:
            device.link.release()
            user.partition.incr("count", 100)
            time.sleep(0.5)
        return None

    device = kind()
    interrupt(device, "late", "count")
    device.call("count", 10)
    device.link.any_fault = cannot_cancel
    device.link.set_up(True)
    assert device.sync() == user.items() == {"count": ["111"]}


@for_each_kind
def whichever_of_two_doubted_batches_arrives_counts_once(user: User, kind) -> None:
    device = kind()
    for first in (0, 1):
        device.sync()
        before = user.partition.get("count").json(0)
        faults = ["late", "full", "late"]
        device.link.write_fault = lambda _, faults=faults: faults.pop(0) if faults else "full"
        device.call("count")
        wait_until("one is under way", lambda: device.link.late)
        device.call("count", 10)
        wait_until("both are doubted", lambda: device.call("status")["refused"])

        assert len(device.link.late) == 2
        device.link.deliver_late(device.link.late.pop(first))
        device.link.release()
        user.partition.incr("count", 100)
        time.sleep(1)
        assert device.call("entries") == {"count": [str(before + 111)]}
        device.link.write_fault = lambda _: None
        assert device.sync() == user.items() == {"count": [str(before + 111)]}


@for_each_kind
def a_long_run_of_changes_meets_its_edits_in_any_order(user: User, kind) -> None:
    keys = [f"{number:02}" for number in range(40)]
    user.partition.set_many(dict.fromkeys(keys, "old"))
    device = kind()

    # A node shuffles only within a group. These are sorted, but for one item that lies outside the first and the last.
    def arrange(chunk: bytes) -> bytes:
        events = chunk.split(b"\n\n")
        places = [at for at, each in enumerate(events) if each.startswith(b"event: item") and b"~copy/" not in each]
        items = sorted(events[at] for at in places)
        for at, item in zip(places, items[1:20] + items[:1] + items[20:], strict=True):
            events[at] = item
        return b"\n\n".join(events)

    device.sync()
    device.link.set_up(False)
    device.call("replace", "00", "mine old")
    user.partition.set_many(dict.fromkeys(keys, "theirs"))
    device.link.filter_events = arrange
    device.link.set_up(True)
    assert device.sync() == user.items() == {**dict.fromkeys(keys, ["theirs"]), "00": ["mine theirs"]}


@for_each_kind
def a_receipt_names_the_latest_instances_and_the_oldest_unsent_items(user: User, kind) -> None:
    device = kind()
    device.call("setClockAhead", -10 * 86_400)
    device.sync()
    device.open()
    device.link.set_up(False)
    for number in range(34):
        device.call("count", tab=0)
        device.call("close")
        device.open_copy()
        device.call("count")
    device.kill(device.tabs.pop())

    device.link.any_fault = lambda exchange: is_batch(exchange) and len(exchange.content) > 50_000 and "large"
    device.call("set", {f"photo{number}": PHOTO for number in range(7)})
    device.link.set_up(True)
    device.sync()

    # The first instance has made the last edit, so it is not the one to be forgotten.
    [key] = user.partition.keys("~copy/")
    receipt = user.partition.get(key).json()
    assert [number for _, number in receipt["instances"]] == [*range(9, 70, 2), 82]
    assert receipt["left"] == [71, 73, 75, 77, 79]
    assert abs(receipt["time"] - unix_time()) < 60


@for_each_kind
def a_device_from_a_backup_leaves_the_old_receipt_alone(user: User, kind) -> None:
    device = kind()
    for has_unsent, has_batch in ((False, False), (True, False), (True, True)):
        if has_batch:
            interrupt(device, "lose", "count")
        else:
            device.sync()
            device.link.set_up(False)
        if has_unsent:
            device.call("count")
        backup = device.back_up()

        device.link.set_up(True)
        for _ in range(2):
            device.call("count")
            [count] = device.sync()["count"]
        receipts = {key: user.partition.get(key).values for key in user.partition.keys("~copy/")}

        device.restart(backup)
        device.sync()
        device.call("count")
        assert device.sync() == user.items() == {"count": [str(int(count) + 1)]}
        assert {key: user.partition.get(key).values for key in receipts} == receipts
        assert len(user.partition.keys("~copy/")) == len(receipts) + 1


@for_each_kind
def an_edit_after_a_restore_is_never_taken_for_one_that_was_sent(user: User, kind) -> None:
    user.partition.set("count", "100")
    device = kind()
    device.sync()
    device.link.set_up(False)
    device.call("set", {"unsent": "x"})
    backup = device.back_up()
    device.link.set_up(True)
    for _ in range(40):
        device.call("close")
        device.open_copy()
        device.call("count")
    device.sync()

    device.link.set_up(False)
    device.restart(backup)
    device.call("count", 1000)
    device.link.set_up(True)
    assert device.sync() == user.items() == {"count": ["1140"], "unsent": ["x"]}

    # Once the copy has caught up, the old receipt says nothing about later edits.
    device.link.set_up(False)
    device.call("count")
    device.restart()
    user.partition.incr("count", 10)
    device.link.set_up(True)
    assert device.sync() == user.items() == {"count": ["1151"], "unsent": ["x"]}


@for_each_kind
def a_receipt_is_not_removed_if_it_is_malformed_young_or_just_rewritten(user: User, kind) -> None:
    def rewrite(exchange: Exchange) -> None:
        if b"~copy/returning" in exchange.content:
            user.partition.set("~copy/returning", receipt(0))

    def receipt(age: int) -> dict:
        return {"batch": "id", "number": 1, "time": int(unix_time()) - age, "instances": [], "left": []}

    ages = {"old": 86_500, "returning": 86_500, "young": 86_300}
    user.partition.set_many({"item": receipt(86_500), "~copy/malformed": "x"})
    user.partition.set_many({f"~copy/{name}": receipt(age) for name, age in ages.items()})
    device = kind()
    device.call("setClockAhead", 5000)
    device.link.any_fault = rewrite

    assert device.call("removeReceipts", 86_399) == "InvalidRequest"
    assert device.call("removeReceipts", 86_400) == 1
    assert user.partition.keys() == ["item", "~copy/malformed", "~copy/returning", "~copy/young"]


@for_each_kind
def values_expire_by_the_clock_of_the_store_whatever_the_device_has(user: User, kind) -> None:
    for seconds_ahead in (5000, -5000):
        user.partition.set_many({"a": "x", "b": "x"}, expires_at=unix_time() + 100)
        user.partition.set("c", "x")
        device = kind()
        device.call("setClockAhead", seconds_ahead)
        device.sync()

        # A live copy leaves expiry to the store, also if its clock jumps.
        device.call("setClockAhead", 500)
        assert device.call("keys", {}) == ["a", "b", "c"]
        device.call("setClockAhead", -500)

        device.link.set_up(False)
        wait_until("it is offline", lambda device=device: device.call("status")["offline"])
        assert device.call("keys", {}) == ["a", "b", "c"]
        clock.skip(102)
        assert device.call("keys", {"limit": 1}) == ["c"]
        assert device.call("details", ["a"]) == [[False, []]]


@for_each_kind
def an_expiry_that_is_reported_late_fails_one_batch_and_no_more(user: User, kind) -> None:
    device = kind()
    user.partition.set("item", "old", expires_at=unix_time() + 1)
    user.partition.set("lasting", "old", expires_at=unix_time() + 3600)
    user.partition.set("soon", "old", expires_at=unix_time() + 5)
    set_when_calm(device, {"item": "new"})
    time.sleep(0.5)
    assert [batch.status for batch in batches_of(device)] == [412, 200]

    # Neither an item that has not failed its condition, nor one that the watch has reported since, has expired.
    during_next_batch(device, lambda: user.partition.set("lasting", "theirs", expires_at=unix_time() + 5))
    device.call("replace", "lasting", "mine old")
    assert device.sync() == user.items() == {"item": ["new"], "lasting": ["mine theirs"], "soon": ["old"]}

    # One batch fails for both reasons, and the change of one item does not hide the expiry of the other.
    user.partition.set("item", "old", expires_at=unix_time() + 1)
    during_next_batch(device, lambda: user.partition.set("lasting", "other"))
    set_when_calm(device, {"item": "newer", "lasting": "mine"})
    time.sleep(0.5)
    assert [batch.status for batch in batches_of(device)] == [412, 200]


@for_each_kind
def sync_waits_for_all_that_the_store_had_at_its_call(user: User, kind) -> None:
    device = kind()
    device.sync()
    device.link.is_silent = True
    user.partition.set("item", "x")
    assert device.call("sync", 2) is False

    # The watch of the first call has caught up before this change, and is held back.
    def hold(chunk: bytes) -> bytes:
        device.link.filter_events = lambda chunk: time.sleep(1) or chunk
        user.partition.set("later", "x")
        is_held.append(True)
        time.sleep(1)
        return chunk

    is_held = []
    device.link.is_silent = False
    device.sync()
    device.link.filter_events = hold
    device.call("sync", 0)
    wait_until("the watch is held", lambda: is_held)
    assert [*device.sync()] == ["item", "later"]


@for_each_kind
def the_status_tells_of_a_lag_after_three_seconds_and_of_silence_after_ten(user: User, kind) -> None:
    def states(*pauses: float) -> list[str | None]:
        return [time.sleep(pause) or device.call("lists")[user.partition.key] for pause in pauses]

    device = kind()
    device.sync()
    device.call("holdMerges")
    during_next_batch(device, lambda: user.partition.incr("count"))
    device.call("count")
    assert states(2.5, 1.5, 10) == ["live", None, None]
    device.call("releaseMerges")
    assert states(1, 30) == ["live", "live"]

    device.link.is_silent = True
    device.restart()
    assert states(9, 2) == [None, "offline"]


@for_each_kind
def an_edit_outlasts_a_power_cut_and_so_does_its_batch(user: User, kind) -> None:
    device = kind()
    device.sync()
    device.link.set_up(False)
    device.call("count")
    device.cut_power()
    assert device.call("entries") == {"count": ["1"]}

    device.link.trap = "late"
    device.link.set_up(True)
    wait_until("the batch is sent", lambda: device.link.late)
    device.cut_power()
    device.link.releases_after_cancelling = True
    device.link.set_up(True)
    assert device.sync() == user.items() == {"count": ["1"]}
    assert len(user.partition.keys("~copy/")) == 1
    assert [receipt_in(batch)["number"] for batch in batches_of(device)] == [1, 2]


@for_each_kind
def a_full_device_reads_sends_nothing_twice_and_goes_on_later(user: User, kind) -> None:
    device = kind()
    device.sync()
    during_next_batch(device, lambda: device.set_full(True))
    device.call("count")
    wait_until("the status tells", lambda: device.call("status")["error"] == "DeviceFull")

    device.restart()
    user.partition.set("tea", "green")
    assert device.call("count") == "DeviceFull"
    assert device.call("entries") == {"count": ["1"]}
    wait_until("the status tells", lambda: device.call("lists") == {user.partition.key: "DeviceFull"})
    assert device.call("listAll", "ann") == {user.partition.key: 1}
    assert device.call("eraseAll", "ann", False) == "Unsent"

    device.set_full(False)
    wait_until("it goes on", lambda: device.call("status")["live"] and not device.call("status")["unsent"])
    assert device.call("entries") == user.items() == {"count": ["1"], "tea": ["green"]}

    device.set_full(True)
    assert device.call("eraseAll", "ann", False) is None
    assert not device.call("stored")


@for_each_kind
def erase_does_not_wait_for_a_silent_network(user: User, kind) -> None:
    device = kind()
    device.call("count")
    device.sync()
    device.link.any_fault = lambda _: "hang"
    began = clock.now
    assert device.call("erase", False) is None
    assert clock.now - began < 3.5 and not device.call("stored")


@for_each_kind
def a_long_reset_that_is_interrupted_forgets_all_bases(user: User, kind) -> None:
    user.store.take_images()
    notes = {f"{number:03}": ["x"] for number in range(210)}
    user.partition.set_many(dict.fromkeys(notes, "x"))
    device = kind()
    device.sync()
    device.link.set_up(False)
    user.store.roll_back()

    # Each attempt gets a little further, and so one of them is killed after the first step.
    backup = device.back_up()
    device.link.write_fault = lambda _: "hang"
    for turns in itertools.count(1):
        device.restart(backup)
        device.link.set_up(True)
        device.freeze(device.tabs[0], turns)
        time.sleep(0.5)
        device.link.set_up(False)
        device.kill(device.tabs.pop())
        device.tabs.append(device.new_tab())
        if unsent := device.call("listAll", "ann")[user.partition.key]:
            break
    assert unsent < len(notes)

    device.link.write_fault = lambda _: None
    device.link.set_up(True)
    device.restart()
    assert device.sync() == user.items() == notes


@for_each_kind
def a_change_that_waits_for_a_second_merge_outlasts_a_kill(user: User, kind) -> None:
    device = kind()
    device.sync()
    device.link.set_up(False)
    device.call("count")
    user.partition.set_many({"count": "100", "other": "x"})
    device.call("holdMerges")
    device.link.set_up(True)
    wait_until("merge has begun", lambda: device.call("observed")["merges"])

    device.call("count")
    device.call("releaseMerges", 1)
    wait_until("it is called again", lambda: len(device.call("observed")["merges"]) == 2)
    device.restart()
    batches_of(device)
    assert device.sync() == user.items() == {"count": ["102"], "other": ["x"]}
    assert [batch.status for batch in batches_of(device)] == [200]


@for_each_kind
def a_suspect_that_has_changed_since_its_batch_was_split_is_treated_as_what_it_is_now(user: User, kind) -> None:
    def edit_second_half(exchange: Exchange) -> str | None:
        keys = is_batch(exchange) and keys_in(exchange)
        if keys == [*"abcd"]:
            device.call("revert", "e")
            device.call("set", {"f": PHOTO})
            claim(user, "id", ["g"], 2000)
        return "large" if keys == [*"abcdefgh"] else None

    device = kind()
    device.link.any_fault = edit_second_half
    set_when_calm(device, dict.fromkeys("abcdefgh", "x"))
    device.sync()
    assert ["".join(keys_in(batch)) for batch in batches_of(device)] == ["abcdefgh", "abcd", "h", "f", "g"]


@for_each_kind
def a_distant_device_asks_for_a_longer_turn_and_for_sixteen_items_at_most(user: User, kind) -> None:
    def overtake(exchange: Exchange) -> None:
        if is_batch(exchange):
            user.partition.set_many(dict.fromkeys(keys_in(exchange), f"theirs{clock.now}"))

    device = kind()
    set_when_calm(device, {f"item{number}": "mine" for number in range(20)})
    device.link.any_fault = overtake
    device.link.delay = 1
    # A round is a batch, a watch, and the read of the receipt before the merge. Encryption adds a read of the ring.
    round_seconds = 4 if "secret" in device.options else 3
    time.sleep(2 * round_seconds + 2)
    [receipt] = [receipt_in(batch) for batch in batches_of(device) if not keys_in(batch)]
    assert len(receipt["wants"]) == 16 and 0 <= receipt["waitMs"] - 4000 * round_seconds < 500


@for_each_kind
def a_first_batch_that_could_not_be_cancelled_is_not_taken_for_one_with_a_removed_receipt(user: User, kind) -> None:
    device = kind()
    interrupt(device, "reset", "count")
    device.link.write_fault = lambda body: body.count(b'"sk"') == 1 and "full"
    user.partition.set("count", "10")
    device.link.set_up(True)
    assert device.sync() == user.items() == {"count": ["11"]}


@for_each_kind
def a_loss_during_a_batch_costs_no_item_whatever_becomes_of_the_batch(user: User, kind) -> None:
    device = kind()
    for fault in ("pass", "lose", "late", "full"):
        device.call("set", {f"deleted, {fault}": "old", f"edited, {fault}": "old"})
        device.sync()
        user.store.take_images()
        device.call("set", {f"lost, {fault}": "x"})
        expected = device.sync() | {f"edited, {fault}": ["new"], f"new, {fault}": ["x"]}
        del expected[f"deleted, {fault}"]

        during_next_batch(device, lambda: user.store.roll_back() or time.sleep(1), fault)
        device.call("set", {f"deleted, {fault}": None, f"edited, {fault}": "new", f"new, {fault}": "x"})
        wait_until("all is stored", lambda expected=expected: user.items() == expected)
        device.link.release()
        assert device.sync() == user.items() == expected


@for_each_kind
def a_device_from_a_backup_notices_if_the_store_loses_the_receipt_that_it_has_read(user: User, kind) -> None:
    device = kind()
    device.sync()
    device.link.set_up(False)
    device.call("count")
    backup = device.back_up()
    user.store.take_images()
    device.link.set_up(True)
    device.sync()

    device.link.any_fault = lambda exchange: "watch" in exchange.query and "reset"
    device.restart(backup)
    time.sleep(1)
    user.store.roll_back()
    user.partition.set("count", "10")
    device.link.any_fault = lambda _: None
    # The 10 may include the 1, if another device has written that back.
    assert device.sync() == user.items() == {"count": ["1", "10"]}


@for_each_kind
def a_long_listing_asks_for_its_total_once_and_so_does_the_one_after_a_loss(user: User, kind) -> None:
    user.partition.set_many({f"item{number}": "x" for number in range(640)})
    user.store.take_images()
    user.partition.set("lost", "x")
    device = kind()
    device.link.event_pause = 0.001

    for total in (641, 640):
        wait_until("it has begun", lambda: not device.call("status")["live"])
        wait_until("it is live", lambda: device.call("status")["live"])
        shown = [progress for _, progress in device.call("takeAnnouncements") if progress]
        assert not any(progress["total"] for progress in shown if progress["received"] <= 500)
        assert shown[-1]["total"] == total and shown[-1]["received"] in range(576, total + 1)
        assert sum(each.method == "GET" for each in device.link.exchanges) == 1

        device.link.exchanges.clear()
        user.store.roll_back()


@for_each_kind
def closing_ends_a_call_of_sync(user: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    closing = clock.Timer(1, device.call, ["close"]).start()
    assert device.call("sync", 5) == "Closed"
    closing.join()
    assert device.call("lists") == {user.partition.key: "Closed"}


@for_each_kind
def a_backup_from_before_the_first_sync_retries_no_edit(user: User, kind) -> None:
    device = kind()
    device.link.set_up(False)
    device.call("count")
    backup = device.back_up()
    device.link.set_up(True)
    device.sync()
    device.call("count")
    device.sync()

    device.restart(backup)
    assert device.sync() == user.items() == {"count": ["2"]}


@for_each_kind
def a_backup_with_a_doubted_batch_counts_its_edit_once(user: User, kind) -> None:
    device = kind()
    interrupt(device, "late", "count")
    device.link.write_fault = lambda _: "full"
    device.link.set_up(True)
    device.sync()
    backup = device.back_up()

    device.link.write_fault = lambda _: None
    device.call("count", 10)
    device.sync()
    device.restart(backup)
    device.link.release()
    assert device.sync() == user.items() == {"count": ["11"]}

    device.link.exchanges.clear()
    user.partition.incr("count")
    device.sync()
    assert not any(map(is_receipt_read, device.link.exchanges))


@for_each_kind
def a_device_whose_original_goes_on_during_its_batch_takes_a_new_receipt(user: User, kind) -> None:
    def write_as_the_original() -> None:
        user.partition.update(receipt, lambda item: item.json() | {"batch": "another", "number": 9})
        user.partition.incr("count", 100)

    device = kind()
    device.call("count")
    device.sync()
    [receipt] = user.partition.keys("~copy/")

    during_next_batch(device, write_as_the_original, "reset")
    device.call("count")
    assert device.sync() == user.items() == {"count": ["102"]}
    assert user.partition.get(receipt).json()["number"] == 9 and len(user.partition.keys("~copy/")) == 2


@for_each_kind
def a_backup_from_within_a_batch_fetches_the_changes_that_it_had_skipped(user: User, kind) -> None:
    device = kind()
    device.sync()
    during_next_batch(device, lambda: None, "tardy")
    device.call("count")
    time.sleep(0.4)
    backup = device.back_up()
    device.call("set", {"other": "x"})
    device.sync()

    device.restart(backup)
    assert device.call("sync", 2) is True
    assert device.call("entries") == user.items() == {"count": ["1"], "other": ["x"]}


@for_each_kind
def changes_from_before_a_doubted_batch_are_not_stored_after_it(user: User, kind) -> None:
    device = kind()
    interrupt(device, "late", "count")
    device.link.write_fault = lambda _: "full"
    device.link.set_up(True)
    device.sync()

    # The batch arrives after this change has, and before the receipt is read.
    device.link.exchanges.clear()
    device.link.any_fault = lambda exchange: is_receipt_read(exchange) and device.link.release()
    user.partition.set("news", "x")
    time.sleep(1)
    assert device.call("entries") == user.items() == {"count": ["1"], "news": ["x"]}
    assert sum("watch" in each.query for each in device.link.exchanges) == 1


@for_each_kind
def a_loss_ends_the_doubt_about_a_batch_whose_receipt_was_removed(user: User, kind) -> None:
    device = kind()
    device.call("set", {"other": "x"})
    device.sync()
    user.store.take_images()
    device.call("set", {"lost": "x"})
    interrupt(device, "reset", "count")

    user.store.roll_back()
    user.partition.delete_range(prefix="~copy/")
    user.partition.set("count", "10")
    device.link.any_fault = lambda exchange: "watch" in exchange.query and time.sleep(1)
    device.link.set_up(True)
    assert device.sync() == user.items() == {"count": ["1", "10"], "lost": ["x"], "other": ["x"]}


@for_each_kind
def a_busy_day_does_not_displace_the_checkpoint_of_the_night_before(user: User, kind) -> None:
    def work(edits: int) -> None:
        for _ in range(edits):
            device.call("count")
            device.sync()

    device = kind(merge=None)
    work(30)
    user.partition.set("deleted", "x")
    work(1)
    go_offline(device)
    user.store.back_up()
    clock.skip(8 * 3600)
    device.link.set_up(True)
    work(100)
    go_offline(device)

    user.store.restore_into_new_cluster()
    user.partition.delete("deleted")
    watches = len(device.link.watched)
    assert come_back(device) == user.items() == {"count": ["131"]}
    assert len(device.link.watched) - watches < 15
