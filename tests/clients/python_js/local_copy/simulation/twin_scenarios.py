"""Differential tests: the Rust and JavaScript implementations get the same random cases, and must agree.

The other scenarios specify the correct behaviour. These tests find a bug in either implementation even if it needs a
combination of features that no scenario covers.
"""

import base64
import json
import random
import re
import time
from collections import Counter
from functools import cache

from troupe_k2v._copy import _native

from ..catalogue import with_both_kinds
from ..devices import Device
from ..store import User
from . import clock
from .model import unix_time

ABSENT = "absent"
VALUES = [base64.b64encode(letter.encode()).decode() for letter in "abc"]
EXPIRIES = [None, None, 10, 20]
TIMES = [0, 0, 10, 15, 30]


@with_both_kinds
def both_languages_change_a_record_alike(_: User, __, javascript) -> None:
    cases = [case for _ in range(500) for case in RecordWalk().cases(20)]
    cases += [receipt_case() for _ in range(2000)]
    assert_agree(javascript(), "record", cases)

    # The walks must reach the rare states.
    rare = ["forgotten", "hasLostDeletion", "maybeSent", "isInDoubt", "deferred", "conflict"]
    reached = Counter((case["name"], state) for case, _ in cases for state in rare if case["before"].get(state))
    for name in ("edited", "reverted", "withoutBase", "received"):
        assert all(reached[name, state] >= 3 for state in rare), reached


@with_both_kinds
def both_languages_move_a_position_alike(_: User, __, javascript) -> None:
    cases = []
    for _ in range(400):
        cursor, before_batch, newest = random.choices([None, "one", "two"], k=3)
        stamps = random.sample(["two", "stamp"], random.randrange(3))
        position = {"cursor": cursor, "before_batch": before_batch, "newest": newest, "stamps": stamps}
        current = in_rust("position", {"before": position, "name": "unchanged", "parameters": [None, False]})
        parameters = [random.choice([current["event_id"] or "one", "three"]), random.random() < 0.5]

        case = {"before": position, "name": random.choice(["see", "advance", "rewind"]), "parameters": parameters}
        cases.append((plain(case), plain(in_rust("position", case))))
    assert_agree(javascript(), "position", cases)


@with_both_kinds
def both_languages_read_a_receipt_alike_and_take_a_malformed_one_for_none(_: User, __, javascript) -> None:
    sound = receipt_of("id", 7, 1000, {"instance": 3}, [2]) | {"wants": ["key"], "wait_ms": 2000}
    encoded = base64.b64decode(in_rust("encoded_receipt", sound))
    fields = json.loads(encoded)
    damaged = [{**fields, name: None} for name in fields if name != "batch"]
    damaged += [{**fields, "instances": [7]}, {**fields, "number": float("inf")}, [], 7, None]

    texts = [encoded, b"\xff", *(json.dumps(each).encode() for each in damaged)]
    values = [base64.b64encode(text).decode() for text in texts]
    receipts = [in_rust("receipt", value) for value in values]
    assert receipts == [sound] + [receipt_of()] * (len(texts) - 1)
    assert_agree(javascript(), "receipt", [*zip(values, map(plain, receipts), strict=True)])


@with_both_kinds
def both_languages_live_through_the_same_days_alike(user: User, *kinds) -> None:
    for _ in range(12):
        users = [User(user.store, user.cleanup, user.link_kind) for _ in kinds]
        devices = [kind(user=each) for kind, each in zip(kinds, users, strict=True)]
        Days(devices, user.log).live(50)
        for device in devices:
            device.end()
            device.tabs.clear()


def assert_agree(device: Device, rule: str, cases: list[tuple[object, object]]) -> None:
    """Each case comes with Rust's result."""
    results = device.browser.ask("rules", name=rule, cases=[case for case, _ in cases])
    for (case, expected), result in zip(cases, results, strict=True):
        assert filled(result) == filled(expected), f"{case}\nRust:       {expected}\nJavaScript: {result}"


def in_rust(rule: str, case: object):
    return json.loads(_native.rules(rule, json.dumps(case)))


def plain(value):
    """As JSON with JavaScript's names. It leaves out fields that are `None`."""
    if isinstance(value, dict) and "instances" in value:
        value = value | {"instances": [*value["instances"].items()]}
    if isinstance(value, dict):
        return {camel_case(name): plain(each) for name, each in value.items() if each is not None or name == "expires"}
    return [plain(each) for each in value] if isinstance(value, list | tuple) else value


def filled(fields: dict) -> dict:
    """JavaScript has both `null` and `undefined`, and makes no booleans of them."""
    return {name: value for name, value in fields.items() if value}


@cache
def camel_case(name: str) -> str:
    return re.sub("_(.)", lambda match: match[1].upper(), name)


def case_of(before: dict, name: str, *parameters) -> tuple[dict, dict, dict]:
    """Returns the case, and Rust's result: the new record, and the properties that are derived from it."""
    case = {"before": before, "now": random.choice(TIMES), "name": name, "parameters": parameters}
    return case, *in_rust("record", case)


def for_javascript(case: dict, record: dict, derived: dict) -> tuple[dict, dict]:
    return plain(case), plain(record | derived)


def receipt_of(batch: str = "", number: int = 0, time: int = 0, instances: dict | None = None, left=()) -> dict:
    fields = {"batch": batch, "number": number, "time": time, "instances": instances or {}, "left": [*left]}
    return fields | {"wants": [], "wait_ms": 0, "cancels": ""}


def remote_item(*likely: list[str]) -> dict:
    values = random.choice([*likely, *(sorted(random.sample(VALUES, size)) for size in (0, 1, 1, 1, 2, 3))])
    tokens = [f"token of {value}" for value in values if len(values) > 1]
    etag = random.choice(["one", "two"]) if values else ABSENT
    return {"values": values, "expires": random.choices(EXPIRIES, k=len(values)), "etag": etag, "tokens": tokens}


def receipt_case() -> tuple[dict, dict]:
    """A record from a backup meets a receipt. Either may be as full as its limits allow."""
    numbers = sorted(random.sample(range(1, 13), random.choice([1, 2, 3, 7, 8])))
    edits = [
        {"instance": f"instance{at}", "number": number, "values": random.sample(VALUES, random.randrange(2))}
        for at, number in enumerate(numbers)
    ]
    edits[-1]["values"] = None
    local = random.sample(VALUES, random.randrange(2))
    record = {
        "key": "key",
        "local": local,
        "own": local,
        "expires": random.choice(EXPIRIES),
        "etag": random.choice(["one", ABSENT]),
        "forgotten": VALUES[:1] if random.random() < 0.1 else [],
        "since": 7,
        "edits": edits,
        "is_inherited": random.random() < 0.5,
        "maybe_sent": local if random.random() < 0.1 else [],
    }

    instances = {edit["instance"]: edit["number"] + random.randint(-1, 1) for edit in edits if random.random() < 0.5}
    for number in range(random.choice([0, 31, 32]) - len(instances)):
        instances[f"later{number}"] = 9 + number
    left = sorted(random.sample(range(1, random.choice([7, 12])), random.choice([0, 0, 4, 5])))
    receipt = receipt_of("id", 1, 1, instances, left) if random.random() < 0.9 else receipt_of()

    last_edit = random.choice([*numbers, 99, 99])
    return for_javascript(*case_of(record, "accountFor", receipt, remote_item(), last_edit))


class RecordWalk:
    """One record's life. The steps are those that a copy can take, and each returns its case, if it is one.

    The record lacks the fields that have their defaults.
    """

    def __init__(self) -> None:
        self.record = {"key": "kéy", "local": [], "base": []}
        self.write = None
        self.edits = 0
        self.instances = random.choice([1, 3, 50])
        self.edit_weight = random.choice([4, 4, 4, 40])

    def cases(self, count: int) -> list[tuple[dict, dict]]:
        weights = {self.edit: self.edit_weight, self.receive: 5, self.send: 3, self.revert: 1, self.lose_base: 1}
        weights |= {self.doubt: 1, self.edit_concurrently: 2, self.arrive: 1}
        return [case for step in random.choices([*weights], [*weights.values()], k=count) if (case := step())]

    def edit(self):
        parameters = random.sample(VALUES, random.choice([0, 1, 1, 1])), self.next_edit(), random.choice(TIMES)
        is_update, has_merge = random.choices([False, True], k=2)
        return self.take("edited", *parameters, is_update, has_merge)

    def edit_concurrently(self):
        seen = remote_item() if random.random() < 0.8 else {"values": None, "expires": []}
        read = {"values": seen["values"], "expires": seen["expires"], "revision": 0}
        values, edit, now = random.sample(VALUES, random.choice([0, 1, 1])), self.next_edit(), random.choice(TIMES)
        has_merge = random.random() < 0.5
        return self.take("editedConcurrently", read, values, edit, now, has_merge)

    def revert(self):
        return self.take("reverted", self.next_edit(), random.choice([None, "AccessDenied", "QuotaExceeded"]))

    def doubt(self) -> None:
        """As after a restore of the device."""
        if self.derived()["differs"] and not self.record.get("is_sent"):
            self.record |= {"is_in_doubt": True}

    def arrive(self) -> None:
        """As after a move to this item."""
        self.record |= {"arriving": self.record["local"]}

    def lose_base(self):
        return self.take("withoutBase")

    def receive(self):
        record = self.record
        if record.get("is_sent"):
            return self.send()
        item = remote_item(record["base"], record["local"], record.get("forgotten") or record.get("maybe_sent", []))
        has_merge = random.random() < 0.4
        replaced = [value for value in item["values"] if not record["base"] and random.random() < 0.4]
        may_be_sent = random.random() < 0.1
        return self.take("received", item, has_merge, replaced, may_be_sent)

    def send(self):
        """Begins a batch, or ends it. An abandoned one may still be applied later."""
        if self.write and random.random() < 0.5:
            write = self.write
            self.write = None
            case = self.take("confirmed", write)
            self.record |= {"is_sent": False}
            return case

        if self.record.get("is_sent"):
            self.record |= {"is_sent": False, "was_tried": True, "maybe_sent": self.write["values"]}
        elif (derived := self.derived())["is_sendable"] and derived["next_write"]:
            self.write = derived["next_write"]
            self.record |= {"is_sent": True, "maybe_sent": []}
        return None

    def next_edit(self) -> dict:
        self.edits += 1
        return {"instance": f"instance{random.randrange(self.instances)}", "number": self.edits, "values": None}

    def derived(self) -> dict:
        return case_of(self.record, "unchanged")[2]

    def take(self, name: str, *parameters):
        case, after, derived = case_of(self.record, name, *parameters)
        # As a step stores it.
        settled = {} if derived["is_unsent"] else {"own": [], "is_in_doubt": False, "expects_merge": False, "edits": []}
        settled |= {} if derived["is_unsent"] else {"arriving": []}
        self.record = after | settled
        return for_javascript(case, after, derived)


class Days:
    """Two devices, each with a partition of its own, get the same steps. They are offline between these."""

    KEYS = ["count", "words", "unmergeable"]
    WEIGHTS = {
        "edit": 14,
        "revert": 2,
        "write_elsewhere": 9,
        "sync": 8,
        "interrupt": 4,
        "release": 1,
        "reopen": 3,
        "change_access": 1.5,
        "back_up": 2,
        "restore": 2,
        "take_images": 1,
        "roll_back": 1.5,
        "restore_into_new_cluster": 1,
        "collect": 1,
        "remove_receipts": 1,
        "let_a_day_pass": 1.5,
    }
    DAY = 86_400

    def __init__(self, devices: list[Device], log: list[str]) -> None:
        self.devices = devices
        self.log = log
        self.store = devices[0].user.store
        self.backups = {}
        self.let_a_day_pass(devices[0], random.Random())
        self.store.take_images()
        for device in devices:
            self.sync(device, None)

    def live(self, steps: int) -> None:
        for name in random.choices([*self.WEIGHTS], [*self.WEIGHTS.values()], k=steps):
            seed = random.random()
            self.log.append(name)
            is_for_both = name in ("take_images", "roll_back", "restore_into_new_cluster", "let_a_day_pass")
            for device in self.devices[:1] if is_for_both else self.devices:
                getattr(self, name)(device, random.Random(seed))

            time.sleep(0.02)
            python, javascript = map(self.observe, self.devices)
            assert python == javascript, f"\nPython:     {python}\nJavaScript: {javascript}"

    def observe(self, device: Device) -> dict:
        partition = device.user.partition
        status = device.call("status")
        stored = [partition.get(key) for key in self.KEYS]
        return {
            "copy": device.call("details", self.KEYS),
            "unsent": status["unsent"],
            "refused": status["refused"],
            "store": [sorted(zip(item.values, item.expires, strict=True)) for item in stored],
            "receipts": len(partition.keys("~copy/")),
        }

    def edit(self, device: Device, rng: random.Random) -> None:
        value = rng.choice(["1", "2", "3", None])
        key = rng.choice(self.KEYS)
        pair = dict.fromkeys(rng.sample(self.KEYS, 2), value)
        device.call(*rng.choice([("set", {key: value}), ("replace", key, value), ("setMany", pair)]))

    def revert(self, device: Device, rng: random.Random) -> None:
        device.call("revert", rng.choice(self.KEYS))

    def write_elsewhere(self, device: Device, rng: random.Random) -> None:
        partition = device.user.partition
        noon = unix_time() // self.DAY * self.DAY + self.DAY // 2
        expiry = rng.choice([None, None, noon, noon + self.DAY])
        key = rng.choice(self.KEYS)
        if rng.random() < 0.2:
            return partition.delete(key)
        rng.choice([partition.set, partition.set, partition.insert])(key, rng.choice("125"), expires_at=expiry)

    def sync(self, device: Device, _) -> None:
        device.link.set_up(True)
        device.sync()
        device.link.set_up(False)

    def interrupt(self, device: Device, rng: random.Random) -> None:
        device.link.set_up(True)
        device.sync()
        device.link.trap = rng.choice(["lose", "late"])
        self.edit(device, rng)

        time.sleep(0.5)
        device.link.trap = None
        device.link.set_up(False)

    def release(self, device: Device, _) -> None:
        device.link.release()

    def reopen(self, device: Device, rng: random.Random) -> None:
        device.merge = rng.choice(["words", None])
        device.restart()

    def change_access(self, device: Device, _) -> None:
        device.limits = {} if device.limits else {"write": False}
        device.restart()

    def back_up(self, device: Device, _) -> None:
        self.backups[device] = device.back_up()

    def restore(self, device: Device, _) -> None:
        device.restart(self.backups.get(device))

    def take_images(self, *_) -> None:
        self.store.take_images()

    def roll_back(self, *_) -> None:
        self.store.roll_back()

    def restore_into_new_cluster(self, *_) -> None:
        self.store.restore_into_new_cluster()

    def collect(self, device: Device, _) -> None:
        device.user.await_collection()

    def remove_receipts(self, device: Device, _) -> None:
        # No receipt is removed while a request of its device can still be applied.
        device.link.late.clear()
        device.user.partition.delete_range(prefix="~copy/")

    def let_a_day_pass(self, *_) -> None:
        clock.skip(self.DAY - unix_time() % self.DAY)
