"""A seeded random run, in which four devices and a backend edit a few items while all kinds of faults are injected.

The values of three items are sets of words, and no word is added twice. One item counts edits. One item cannot be
merged: each of its values is a single new word, and an edit removes all words that it has seen. Every third seed has no
`merge` function, and treats all items in that way. Nodes are restarted and moved. With odd seeds they are also rolled
back: to snapshots (seeds 1, 5, …), or in place and without their knowledge (seeds 3, 7, …). With seeds 2, 6,
…, the data moves to a new cluster without a loss, and later the devices meet an unrelated cluster. With seeds
1, 6, …, the devices reach the partition through local copies of its prefix.

Edits are also saved long after their reads or without any read, pairs of items are set together, and a device's file is
copied to a second device, which is then used beside the first.

At the end, the devices and the server must have the same data, including every word that no device removed. Unless the
server was rolled back, they must contain no removed word, the count must be exact, and no device may have received
`lost` from its own cluster, and the server must never have half of a pair. After a rollback the count must not be too
high.

With seeds 3, 5, 11, 13, …, all devices sync before the snapshot, and before and after each rollback. The count must
then be exact despite the rollbacks, and no removed word may return unless `merge` has joined it in without a base.
"""

import random
import re
import time
from collections import Counter
from contextlib import suppress
from functools import partial

from troupe_k2v import K2VError

from .devices import Device
from .store import WAIT_SECONDS_MAX, User, wait_until

KEYS = "abc"
FAULT_ODDS = 0.15
WEIGHTS = {
    "add": 20,
    "remove": 8,
    "delete": 5,
    "replace": 8,
    "cross": 4,
    "count": 10,
    "open_form": 8,
    "save_forms": 6,
    "save_late": 5,
    "save_unread": 5,
    "set_pair": 6,
    "change_phones": 5,
    "interrupt": 6,
    "hurry": 12,
    "go_down": 3,
    "come_up": 12,
    "release": 3,
    "kill": 3,
    "open_tab": 2,
    "view": 3,
    "shorten_credentials": 2,
    "insert": 3,
    "collect": 1,
    "restart_node": 0.5,
    "move_node": 1,
}


class RandomRun:
    """The methods that `WEIGHTS` names are its steps."""

    def __init__(
        self, user: User, devices: list[Device], rng: random.Random, merges: bool, kinds: list, is_exact: bool
    ) -> None:
        self.kinds = kinds
        self.forms = []
        self.pairs = self.accepted_pairs = 0
        self.rejected_pairs = []
        self.user = user
        self.devices = devices
        self.rng = rng
        self.merges = merges
        self.is_exact = is_exact
        self.added, self.removed, self.inserted = set(), set(), set()
        self.counted = 0

    def new_word(self) -> str:
        word = f"w{len(self.added):03}"
        self.added.add(word)
        return word

    def edit(self, device: Device, added: list[str], share: float) -> None:
        tab = self.rng.randrange(len(device.tabs))
        # Without a merge, a word that an edit carries over could rightly stay in a sibling, and hide one that returns.
        self.removed.update(device.call("edit", self.rng.choice(KEYS), added, share if self.merges else 1, tab=tab))

    def replace(self, device: Device) -> None:
        value = self.new_word() if self.rng.random() < 0.8 else None
        self.removed.update(device.call("replace", "unmergeable", value))

    def cross(self, device: Device) -> None:
        """Another device's value joins this one's in the store, while the user replaces it without a network."""
        other = self.rng.choice([other for other in self.devices if other is not device])
        other.link.set_up(False)
        self.replace(other)
        self.replace(device)
        device.link.set_up(True)
        device.call("sync", 1)

        device.link.set_up(False)
        self.replace(device)
        other.link.set_up(True)
        other.call("sync", 1)
        self.come_up(device)

    def add(self, device: Device) -> None:
        self.edit(device, [self.new_word()], 0)

    def remove(self, device: Device) -> None:
        self.edit(device, [], 0.4)

    def delete(self, device: Device) -> None:
        self.edit(device, [], 1)

    def count(self, device: Device) -> None:
        if self.merges:
            # After a rollback the count can have siblings, because `merge` cannot add without a base.
            error = device.call("count")
            assert error is None or (error == "Conflict" and not self.is_exact), error
            self.counted += error is None

    def open_form(self, device: Device) -> None:
        key = self.rng.choice([*KEYS, "count"] if self.merges else KEYS)
        form = f"form{self.rng.getrandbits(32)}"
        self.forms.append((device, device.tabs[-1], form, key, device.call("read", key, form)))

    def save_forms(self, _: Device) -> None:
        forms, self.forms = self.forms, []
        for device, tab, form, key, seen in forms:
            if tab in device.tabs:
                self.save(device, key, seen, form, device.tabs.index(tab))

    def save_late(self, device: Device) -> None:
        """Another device's edit arrives between a read and an edit that does not name its item."""
        other = self.rng.choice([other for other in self.devices if other is not device])
        key = self.rng.choice(KEYS)
        seen = device.call("read", key)
        self.removed.update(other.call("edit", key, [self.new_word()], 0 if self.merges else 1))
        self.pass_on(other, device)
        self.save(device, key, seen)

    def save_unread(self, device: Device) -> None:
        """Another device's edit arrives between two writes of a new item, which the writer never reads."""
        other = self.rng.choice([other for other in self.devices if other is not device])
        first = self.new_word()
        key = f"unread {first}"
        assert device.call("save", key, first) is None
        self.pass_on(device, other)
        self.removed.update(other.call("edit", key, [self.new_word()], 1))
        self.pass_on(other, device)
        self.removed.add(first)
        assert device.call("save", key, self.new_word() if self.rng.random() < 0.7 else None) is None

    def pass_on(self, sender: Device, receiver: Device) -> None:
        for each in (sender, receiver):
            each.link.set_up(True)
            each.call("sync", 1)

    def save(self, device: Device, key: str, seen: list[str], form: str | None = None, tab: int = -1) -> None:
        """Counts on from the values that were `seen`, or replaces them with a new word."""
        if key == "count":
            # A rollback can leave siblings.
            if len(seen) <= 1:
                assert device.call("save", key, str(int(seen[0]) + 1 if seen else 1), form, tab=tab) is None
                self.counted += 1
            return
        self.removed.update(word for value in seen for word in value.split())
        assert device.call("save", key, self.new_word(), form, tab=tab) is None

    def set_pair(self, device: Device) -> None:
        """The server rejects some pairs, because their second key is too long."""
        self.pairs += 1
        keys = [f"pair{self.pairs}/first", f"pair{self.pairs}/second"]
        if self.rng.random() < 0.4:
            keys[1] = keys[1].ljust(1025, "d")
            self.rejected_pairs.append((device, keys))
        else:
            self.accepted_pairs += 1
        device.call("setMany", dict.fromkeys(keys, "x"))

    def check_pairs(self) -> None:
        with suppress(K2VError):
            halves = Counter(key.partition("/")[0] for key in self.user.partition.keys(prefix="pair"))
            assert {*halves.values()} <= {2}, f"the server has half of a pair: {halves}"

    def withdraw_rejected_pairs(self) -> None:
        for device, keys in self.rejected_pairs:
            device.call("setMany", dict.fromkeys(keys))
        self.rejected_pairs.clear()

    def change_phones(self, device: Device) -> None:
        """The device's file is copied with unsent edits, and both devices count on. The second is then given up.

        One device sends the edits that both have. The other device discards what it reports as `MaybeSent`.
        """
        self.withdraw_rejected_pairs()
        self.go_down(device)
        self.count(device)
        self.add(device)
        new = device.copy_to(self.kinds[self.devices.index(device)](merge=device.merge))
        new.link.random.seed(self.rng.random())
        new.link.odds = FAULT_ODDS

        own_counts = {each: self.rng.randrange(2) if self.merges else 0 for each in (device, new)}
        phones = self.rng.sample([device, new], 2)
        for each in phones:
            if own_counts[each]:
                # A count that fails on siblings makes no edit, so a later `revert` discards none.
                before = self.counted
                self.count(each)
                own_counts[each] = self.counted - before
        for each in phones:
            each.link.trap = self.rng.choice([None, "reset", "lose", "late"])
            each.link.set_up(True)
            each.call("sync", self.rng.choice([0, 0.3]))

        for each in self.rng.sample(phones, 2):
            each.link.trap = None
            each.link.set_up(True)
            wait_until("it syncs", lambda each=each: each.call("sync", 5) in (True, "Unsent"))
            doubted = [key for key, code in each.call("status")["refused"].items() if code == "MaybeSent"]
            for key in doubted:
                each.call("revert", key)
            if "count" in doubted:
                self.counted -= own_counts[each]
            wait_until("it sends the rest", lambda each=each: each.call("sync", 5) is True)
        new.link.release()
        new.end()

    def interrupt(self, device: Device) -> None:
        """A batch or its answer gets stuck as the link goes down. The user edits on, and the device dies."""
        device.link.trap = self.rng.choice(["lose", "late"])
        self.count(device)
        self.add(device)
        device.link.set_up(True)
        for _ in range(10):
            if not device.link.trap or device.call("sync", 0.1):
                break
        self.remove(device)
        device.restart()

    def hurry(self, device: Device) -> None:
        device.call("sync", 0.3)

    def go_down(self, device: Device) -> None:
        device.link.set_up(False)

    def come_up(self, device: Device) -> None:
        device.link.set_up(True)
        device.call("sync", 0)

    def release(self, device: Device) -> None:
        device.link.release()

    def kill(self, device: Device) -> None:
        if len(device.tabs) == 1:
            return device.restart()
        device.kill(device.tabs.pop(self.rng.randrange(2)))

    def open_tab(self, device: Device) -> None:
        if len(device.tabs) == 1:
            device.open()

    def view(self, device: Device) -> None:
        """For a while the only tab is one without a `merge`. It finds unsent edits."""
        self.go_down(device)
        self.count(device)
        self.add(device)
        device.open(is_viewer=True)
        while len(device.tabs) > 1:
            device.kill(device.tabs.pop(0))

        device.link.set_up(True)
        device.call("sync", 2)
        device.restart()

    def shorten_credentials(self, device: Device) -> None:
        device.limits = {} if device.limits else {"expires_in": 2}
        device.restart()

    def insert(self, _: Device) -> None:
        """A plain write of the back end, which leaves a sibling."""
        word = f"w{len(self.added):03}-{self.rng.getrandbits(32)}"
        with suppress(K2VError):
            self.user.partition.insert(self.rng.choice(KEYS), word)
            self.inserted.add(word)

    def collect(self, _: Device) -> None:
        self.user.await_collection()

    def restart_node(self, _: Device) -> None:
        self.user.store.restart(self.rng.randrange(len(self.user.store.nodes)))

    def move_node(self, _: Device) -> None:
        self.user.store.move(self.rng.randrange(len(self.user.store.nodes)))

    def move_cluster(self) -> None:
        for device in self.devices:
            self.go_down(device)
        self.user.store.restart(0)
        self.user.store.back_up()
        self.user.store.restore_into_new_cluster()

    def visit_another_cluster(self) -> None:
        """The devices are started with the wrong address, whatever they have in flight."""
        for device in self.devices:
            self.go_down(device)
            device.restart()
        self.user.store.replace_cluster()

        for device in self.devices:
            events, device.link.odds, device.link.trap = device.link.events, 0, None
            device.link.set_up(True)
            assert device.call("sync", WAIT_SECONDS_MAX) == "UnknownStore"
            self.go_down(device)
            device.link.events, device.link.odds = events, FAULT_ODDS
        assert not [*self.user.partition.keys()], "a device has written to another cluster"
        self.user.store.bring_back_cluster()

    def settle(self) -> None:
        self.withdraw_rejected_pairs()
        converge(self.user, self.devices)
        for device in self.devices:
            device.link.odds = FAULT_ODDS


def play(user: User, python, javascript, seed: int, steps: int = 90) -> None:
    rng, restores = random.Random(seed), seed % 2 == 1
    # A separate generator gives a seed the same steps in the simulation and with real devices.
    storage_rng = random.Random(seed)
    is_in_place = seed % 4 == 3
    save = user.store.take_images if is_in_place else user.store.snapshot
    go_back = user.store.roll_back if is_in_place else user.store.restore
    merges = seed % 3 != 0
    if seed % 5 == 1:
        python, javascript = (partial(kind, prefix=user.prefix) for kind in (python, javascript))
    devices = [kind(merge="words" if merges else None) for kind in (python, javascript) * 2]
    is_settled, moves = seed % 8 in (3, 5), seed % 4 == 2
    random_run = RandomRun(user, devices, rng, merges, [python, javascript] * 2, is_exact=is_settled or not restores)
    for device in devices:
        # A device belongs to the first cluster that it syncs with.
        if moves:
            device.sync()
        device.link.random.seed(rng.random())
        device.link.odds = FAULT_ODDS
    snapshot_at, *restores_at = sorted(rng.sample(range(steps), rng.choice([2, 3])))
    for step in range(steps):
        [name], device = rng.choices([*WEIGHTS], [*WEIGHTS.values()]), rng.choice(devices)
        user.log.append(f"step {step}: {name} {device.name}")
        if storage_rng.random() < FAULT_ODDS * 2:
            device.disturb_storage(storage_rng)
        getattr(random_run, name)(device)
        if not restores:
            random_run.check_pairs()
        if is_settled and step in (snapshot_at, *restores_at):
            random_run.settle()
        if restores and step == snapshot_at:
            save()
        if restores and step in restores_at:
            user.log.append("restore")
            go_back()
            if is_settled:
                random_run.settle()
        if moves and step == snapshot_at:
            random_run.move_cluster()
        if moves and step in restores_at:
            random_run.visit_another_cluster()
        time.sleep(rng.random() * 0.05)

    random_run.withdraw_rejected_pairs()
    if not random_run.is_exact:
        discard_doubtful_counts(devices)
    items = converge(user, devices)
    pair_items = sum(key.startswith("pair") for key in items)
    assert pair_items == 2 * random_run.accepted_pairs, f"{random_run.accepted_pairs} pairs left {pair_items} items"
    count = items.pop("count", ["0"])
    words = {word for values in items.values() for value in values for word in value.split()}
    lost = (random_run.added if restores else random_run.added | random_run.inserted) - random_run.removed - words
    assert not lost, f"words were lost: {lost}"
    if random_run.merges:
        assert all(len(items.get(key, [])) <= 1 for key in KEYS), f"siblings are left: {items}"
    assert max(map(int, count)) <= random_run.counted, f"{random_run.counted} edits were counted as {count}"
    if random_run.is_exact:
        back = random_run.removed & ({*items.get("unmergeable", [])} if restores and merges else words)
        assert not back, f"removed words are back: {back}"
        assert count == [str(random_run.counted)], f"{random_run.counted} edits were counted as {count}"
    events = b"".join(device.link.events for device in devices)
    # A reset of a tag watch, which names no partition, only announces a listing.
    losses = [line for line in events.splitlines() if b'"lost"' in line and not re.search(rb'"pk": ?null', line)]
    assert restores or not losses, "a device was told of a loss that did not happen"
    seen = {name: events.count(name.encode()) for name in ("event: prune", '"lost"', '"new"')}
    print(f"{len(random_run.added)} words, {len(random_run.removed)} removed, {random_run.counted} counted; {seen}")


def discard_doubtful_counts(devices: list[Device]) -> None:
    """A device cannot tell whether the server's count equals its own because another device has written it back."""
    for device in devices:
        device.link.odds, device.link.trap = 0, None
        device.link.set_up(True)
        device.call("sync", WAIT_SECONDS_MAX)
        if device.call("status")["refused"] == {"count": "MaybeSent"}:
            device.call("revert", "count")


def converge(user: User, devices: list[Device]) -> dict[str, list[str]]:
    """Ends the faults. After the late requests, one round sends everything, and the next fetches it."""
    for device in devices:
        device.link.odds, device.link.trap = 0, None
        device.link.set_up(True)
        if device.limits:
            device.limits = {}
            device.restart()
        device.sync()
    for device in devices:
        device.link.release()
    for device in devices:
        device.sync()
    copies, items = [device.sync() for device in devices], user.items()
    assert all(copy == items for copy in copies), f"the copies differ from {items}: {copies}"
    for device in devices:
        wait_until("nothing is unsent", lambda device=device: device.call("status")["unsent"] == 0)
    return items
