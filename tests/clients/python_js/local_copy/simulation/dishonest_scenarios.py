"""Encrypted local copies on a server whose operator changes what it stores."""

import base64
import random
import time

from ..catalogue import for_each_kind, with_both_kinds
from ..encryption_scenarios import OTHER_CODE, ciphertext, refused, store_ring, stored_ring
from ..ring import Ring, key_id_of, secret_of
from ..store import WAIT_SECONDS_MAX, User, wait_until
from .audit import is_batch

KEYS = "abc"


class Operator:
    """Has every ciphertext that the server has stored, and no key. The methods in `ACTS` are what it can do."""

    ACTS = "swap import_value flip truncate inject add_sibling replay delete".split()
    ACTS += "replace_ring damage_ring withhold_ring replay_ring return_ring return_ring return_ring".split()

    def __init__(self, user: User, rng: random.Random) -> None:
        self.partition = user.partition
        self.rings = user.store.bucket[f"{user.prefix}~keys"]
        self.rng = rng
        self.prefix = user.prefix
        self.values: dict[str, list[bytes]] = {key: [] for key in KEYS}
        self.true_rings = [self.rings.get("ring").value()]
        self.forged_rings: list[bytes] = []
        self.plan: list[str] = []

        # The user has stored these values in another partition, and in another bucket with the same ring.
        ring = stored_ring(user)
        self.imported = {key: [ring.seal(f"{user.prefix}other", key, b"imported")] for key in KEYS}
        ring.context = "another bucket"
        for key in KEYS:
            self.imported[key].append(ring.seal(user.partition.key, key, b"imported"))

    def act(self) -> str:
        for key in KEYS:
            self.values[key] += self.partition.get(key).values
        known = self.true_rings + self.forged_rings
        self.true_rings += [ring for ring in self.rings.get("ring").values if ring not in known]

        # The acts come in shuffled rounds, so that a short run contains each of them.
        self.plan = self.plan or self.rng.sample(self.ACTS, len(self.ACTS))
        name = self.plan.pop()
        getattr(self, name)(self.rng.choice(KEYS))
        return name

    def swap(self, key: str) -> None:
        self.partition.set(key, self._any_value(self.rng.choice(KEYS.replace(key, ""))))

    def import_value(self, key: str) -> None:
        self.partition.set(key, self.rng.choice(self.imported[key]))

    def flip(self, key: str) -> None:
        self.partition.set(key, self._flipped(self._any_value(key)))

    def truncate(self, key: str) -> None:
        value = self._any_value(key)
        self.partition.set(key, value[: self.rng.randrange(len(value) + 1)])

    def inject(self, key: str) -> None:
        self.partition.set(key, self.rng.choice([b"injected", b"injected " * 9]))

    def add_sibling(self, key: str) -> None:
        self.partition.insert(key, self._flipped(self._any_value(key)))

    def replay(self, key: str) -> None:
        self.partition.set(key, self._any_value(key))

    def delete(self, key: str) -> None:
        self.partition.delete(key)

    def replace_ring(self, key: str) -> None:
        own = Ring(self.prefix, OTHER_CODE)
        self._forge_ring(own.rotate())
        self.partition.set(key, own.seal(self.partition.key, key, b"forged"))

    def damage_ring(self, _: str) -> None:
        self._forge_ring(self._flipped(self.true_rings[-1]))

    def withhold_ring(self, _: str) -> None:
        self.rings.delete("ring")

    def replay_ring(self, _: str) -> None:
        self.rings.set("ring", self.rng.choice(self.true_rings))

    def return_ring(self, _: str) -> None:
        self.rings.set("ring", self.true_rings[-1])

    def _forge_ring(self, value: bytes) -> None:
        self.forged_rings.append(value)
        self.rings.set("ring", value)

    def _any_value(self, key: str) -> bytes:
        return self.rng.choice(self.values[key] or self.imported[key])

    def _flipped(self, value: bytes) -> bytes:
        damaged = bytearray(value or b"\0")
        damaged[self.rng.randrange(len(damaged))] ^= 1 << self.rng.randrange(8)
        return bytes(damaged)


def play(user: User, first, second, seed: int, steps: int = 80) -> None:
    """Each edit adds a new word that begins with the key of its item. Nobody removes a word."""
    rng = random.Random(seed)
    options = store_ring(user)
    devices = [kind(**options) for kind in (first, second, first)]
    devices[0].sync()
    operator = Operator(user, rng)
    written = set()

    for step in range(steps):
        device, key = rng.choice(devices), rng.choice(KEYS)
        if rng.random() < 0.7:
            user.log.append(f"the operator: {operator.act()}")
        action = rng.choice(["edit"] * 4 + ["sync"] * 3 + ["discard", "discard", "rotate", "restart", "toggle"])
        if action == "edit":
            written.add(f"{key}-word{step}")
            device.call("edit", key, [f"{key}-word{step}"], 0)
        elif action == "sync":
            device.call("sync", 0.5)
        elif action == "discard":
            device.call("discardUnreadable", key)
        elif action == "rotate" and device.link.is_up:
            assert device.call("ring", "rotate") in (None, "WrongSecret", "NoKeyRing")
        elif action == "restart":
            device.restart()
        elif action == "toggle" and device is not devices[0]:
            # The first device stays online, so that every act has a witness.
            device.link.set_up(not device.link.is_up)
        time.sleep(rng.random() * 0.3)

        for each in devices:
            for key, values in each.call("entries").items():
                words = {*" ".join(values).split()}
                assert words <= written and all(word[0] == key for word in words), f"{each.name} shows {key}: {values}"
            merged = " ".join(side or "" for sides in each.call("observed")["merges"] for side in sides)
            assert {*merged.split()} <= written, f"`merge` was called with {merged}"

    operator.return_ring("")
    for device in devices * 2:
        device.link.set_up(True)
        device.sync()
    for device in devices * 2:
        device.sync()
        for key in refused(device):
            device.call("discardUnreadable", key)
        device.sync()
    copies = [device.sync() for device in [*devices, second(**options)]]
    assert all(copy == copies[0] for copy in copies) and not any(map(refused, devices)), copies

    # The operator can undo an edit once the server has it, but must not be able to keep an edit from being sent.
    ring = stored_ring(user)
    batches = [each for device in devices for each in device.link.record if is_batch(each) and each.status == 200]
    writes = [write for batch in batches for write in batch.body[:-1] if write["v"]]
    sent = b" ".join(ring.unseal(write["pk"], write["sk"], base64.b64decode(write["v"])) for write in writes)
    assert written == {*sent.decode().split()}, f"never sent: {written - {*sent.decode().split()}}"


@with_both_kinds
def a_dishonest_server_forges_no_value_and_destroys_no_unsent_edit(user: User, *kinds) -> None:
    play(user, *kinds, seed=1, steps=30)


@for_each_kind
def a_dishonest_server_can_replay_and_delete_values(user: User, kind) -> None:
    """These limits of the design are documented."""
    device = kind(**store_ring(user))
    device.call("set", {"balance": "100", "debt": "50"})
    device.sync()
    old = ciphertext(user, "balance")
    device.call("set", {"balance": "70"})
    device.sync()

    user.partition.set("balance", old)
    user.partition.delete("debt")
    assert device.sync() == {"balance": ["100"]}


@for_each_kind
def nothing_is_sent_while_the_ring_is_replaced_or_unavailable(user: User, kind) -> None:
    device = kind(**store_ring(user))
    device.sync()
    ring = stored_ring(user)
    rings = user.store.bucket[ring.partition_key]
    forged = Ring(user.prefix, OTHER_CODE).rotate()
    rings.set("ring", forged)
    device.call("set", {"mine": "tea"})
    assert device.call("sync", WAIT_SECONDS_MAX) == "WrongSecret"
    assert rings.get("ring").value() == forged

    rings.delete("ring")
    device.link.any_fault = lambda exchange: exchange.partition_key == ring.partition_key and "unavailable"
    user.partition.set("other", ring.seal(user.partition.key, "other", b"milk"))
    assert device.call("sync", 60) is False
    assert device.call("entries") == {"mine": ["tea"], "other": ["milk"]} and not user.partition.get("mine").values

    device.link.any_fault = lambda exchange: None
    assert device.sync() == kind(**device.options).sync() == {"mine": ["tea"], "other": ["milk"]}


@for_each_kind
def a_key_that_was_forged_with_a_former_code_does_not_replace_the_real_key(user: User, kind) -> None:
    options = store_ring(user)
    ring = stored_ring(user)
    rings = user.store.bucket[ring.partition_key]
    ring.contents["revoked"] = [secret_of(OTHER_CODE).hex()]
    rings.set("ring", ring.rotate())
    device = kind(**options)
    device.sync()

    # Another device adds a key, and the operator serves other bytes under the id of that key.
    real = ring.rotate()
    value = ring.seal(user.partition.key, "note", b"tea")
    thief = Ring(user.prefix, OTHER_CODE)
    thief.contents["keys"][key_id_of(value)] = {"generation": 1, "key": "00" * 32}
    rings.set("ring", thief.rotate())
    user.partition.set("note", value)
    device.sync()
    assert [*refused(device)] == ["note"]

    rings.set("ring", real)
    wait_until("the real key opens the item", lambda: device.call("entries") == {"note": ["tea"]})
    device.restart()
    device.sync()
    assert stored_ring(user).unseal(user.partition.key, "note", value) == b"tea"
