"""A seeded random run with local copies of a prefix, which move records between partitions under all kinds of faults.

Each record is a unique word. Devices and a backend create, replace, delete and move records, while devices change which
partitions they hold, and partitions are emptied. With odd seeds the server is also rolled back.

After each step, an index must equal a scan of its device's items. Without rollbacks, a record that has reached the
server must stay there at every step until somebody removes it, or its mover overwrites its source. At the end, each
device must have exactly the server's items of the partitions that it includes, and the server must have every record
that nobody has removed. A backend that applies a change feed, and is killed at times, must end with the same items.
"""

import random
import time
from collections import defaultdict
from contextlib import suppress

from troupe_k2v import K2VError, Partition

from .devices import Device
from .index_scenarios import check_query
from .move_scenarios import LONG_KEY
from .store import User, wait_until

ALBUMS = [f"{number}/{year}" for number in range(4) for year in (2025, 2026)]
KEYS = "abcd"
FAULT_ODDS = 0.1
WEIGHTS = {
    "replace": 16,
    "move": 24,
    "move_in_vain": 5,
    "read_feed": 6,
    "insert": 6,
    "insert_briefly": 3,
    "empty_album": 2,
    "change_include": 4,
    "hurry": 12,
    "interrupt": 4,
    "go_down": 4,
    "come_up": 10,
    "release": 3,
    "kill": 5,
    "open_tab": 3,
    "collect": 2,
    "restart_nodes": 2,
}


def words_in(everything: dict) -> set[str]:
    return {value for items in everything.values() for values in items.values() for value in values}


def keys_of(value: str) -> list[list[str]]:
    return [[value]]


class PrefixRun:
    """The methods that `WEIGHTS` names are its steps."""

    def __init__(self, user: User, rng: random.Random, has_rollbacks: bool, backend: Device) -> None:
        self.user = user
        self.rng = rng
        self.has_rollbacks = has_rollbacks
        self.albums = [user.album(name) for name in ALBUMS]
        self.backend = backend
        self.fed: dict[tuple[str, str], list[str]] = {}
        """The items as the backend knows them from its change feed."""
        self.words = 0
        self.added: set[str] = set()
        self.removed: set[str] = set()
        self.arrived: set[str] = set()
        self.moves = 0
        self.moved_from: dict[tuple, set[str]] = defaultdict(set)
        """The records that a device has moved away, by the device, the partition key and the sort key."""
        self.overwritten: set[str] = set()
        self.written: dict[Device, set[str]] = defaultdict(set)

    def new_word(self) -> str:
        self.words += 1
        return f"w{self.words:03}"

    def place(self) -> tuple[Partition, str]:
        return self.rng.choice(self.albums), self.rng.choice(KEYS)

    def replace(self, device: Device) -> None:
        album, key = self.place()
        word = self.new_word() if self.rng.random() < 0.85 else None
        self.removed.update(device.call_in(album, "replace", key, word, tab=self.rng.randrange(len(device.tabs))))
        self.added.update([word] if word else [])
        self.written[device].update([word] if word else [])
        self.overwritten |= self.moved_from[device, album.key, key]

    def move(self, device: Device) -> None:
        """Moves a record to a key that is free on this device, but that other devices may choose too."""
        album, key = self.place()
        taken = [[pk, sk] for pk, items in device.call("everything").items() for sk in items]
        if not taken:
            return
        source = self.rng.choice(taken)
        if [album.key, key] in taken or self.rng.random() < 0.3:
            key = f"moved{self.moves}"
        self.removed.update(device.call_in(album, "read", key, "target"))
        self.overwritten |= self.moved_from[device, album.key, key]
        self.moved_from[device, *source].update(
            device.call_in(self.user.albums[source[0]], "read", source[1], "source")
        )
        time.sleep(self.rng.choice([0, 0.1]))
        assert device.call("move", source, [album.key, key]) in (None, "NoSuchKey")
        self.moves += 1

    def move_in_vain(self, device: Device) -> None:
        """The server rejects the target of a move. The user then reverts it, or moves the record again."""
        taken = [[pk, sk] for pk, items in device.call("everything").items() for sk in items]
        if not taken:
            return
        source, album = self.rng.choice(taken), self.rng.choice(self.albums)
        [[is_unsent, values]] = device.call_in(self.user.albums[source[0]], "details", [source[1]])
        words = {word for word, _ in values}
        self.moved_from[device, *source] |= words
        if device.call("move", source, [album.key, LONG_KEY]) == "NoSuchKey":
            return
        self.rng.choice([self.hurry, self.kill, self.come_up])(device)
        choice = self.rng.choice(["revert", "move back", "move on"])
        if choice == "revert":
            # `revert` also discards the record's unsent edits from before the move, even if the server has applied
            # them and only its response was lost.
            must_return = self.arrived - self.overwritten - self.written[device]
            self.removed |= words - must_return if is_unsent else set()
            assert device.call_in(album, "revert", LONG_KEY) is None
        else:
            target = source if choice == "move back" else [album.key, f"moved{self.moves}"]
            self.removed |= {*device.call_in(self.user.albums[target[0]], "read", target[1], "target")} - words
            assert device.call("move", [album.key, LONG_KEY], target) is None
        self.moves += 1

    def read_feed(self, _: Device) -> None:
        """The backend may be killed before it has applied the changes, or before it has acknowledged them."""
        changes = self.backend.call("feedRead", self.rng.randint(1, 10))
        steps = self.rng.choice([0, 1, 2, 2, 2])
        if steps > 0:
            self.fed |= {(pk, sk): values for pk, sk, values in changes}
        if steps > 1:
            self.backend.call("feedAck")
        else:
            self.backend.open_feed()

    def check_feed(self, everything: dict) -> None:
        while changes := self.backend.call("feedRead", 100):
            self.fed |= {(pk, sk): values for pk, sk, values in changes}
            self.backend.call("feedAck")
        expected = {(pk, sk): values for pk, items in everything.items() for sk, values in items.items()}
        assert {key: values for key, values in self.fed.items() if values} == expected

    def insert(self, _: Device) -> None:
        album, key = self.place()
        word = self.new_word()
        with suppress(K2VError):
            album.insert(key, word)
            self.added.update([] if self.has_rollbacks else [word])

    def insert_briefly(self, device: Device) -> None:
        """The partition returns to its tag while the device, which may have received the item, is offline."""
        album, word = self.rng.choice(self.albums), self.new_word()
        with suppress(K2VError):
            token = album.insert(word, word).token
            self.come_up(device)
            time.sleep(self.rng.random() * 0.1)
            self.go_down(device)
            self.removed.add(word)
            album.delete(word, token=token)

    def empty_album(self, _: Device) -> None:
        album = self.rng.choice(self.albums)
        with suppress(K2VError):
            for item in [each for each in album.items() if not each.sort_key.startswith("~copy/")]:
                self.removed.update(value.decode() for value in item.values)
                album.delete(item.sort_key, token=item.token)

    def change_include(self, device: Device) -> None:
        # A device cannot write back the lost items of a partition that it has dropped.
        if self.has_rollbacks:
            return
        device.options["include"] = self.rng.choice([None, ["2025"], ["2026"], ["0/2025", "1/2026"]])
        for tab in range(len(device.tabs)):
            device.call("setInclude", device.options["include"], tab=tab)

    def hurry(self, device: Device) -> None:
        device.call("sync", 0.3)

    def interrupt(self, device: Device) -> None:
        self.move(device)
        device.link.trap = self.rng.choice(["lose", "late"])
        self.come_up(device)
        self.hurry(device)
        device.restart()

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

    def collect(self, _: Device) -> None:
        self.user.store.await_collection(self.rng.choice(self.albums))

    def restart_nodes(self, _: Device) -> None:
        for index in range(len(self.user.store.nodes)):
            self.user.store.restart(index)

    def check_index(self, device: Device) -> None:
        """A change may arrive between the scan and the query, so a mismatch counts only if it persists offline."""
        tab = self.rng.randrange(len(device.tabs))
        everything = device.call("everything", tab=tab)
        try:
            check_query(device, "words", keys_of, everything, {}, tab)
        except AssertionError:
            was_up = device.link.is_up
            self.go_down(device)
            time.sleep(2)
            check_query(device, "words", keys_of, device.call("everything", tab=tab), {}, tab)
            device.link.set_up(was_up)

    def check_server(self) -> None:
        """A scan of real nodes takes time, so a record that is being moved may escape one scan."""
        with suppress(K2VError):
            missing = self.arrived - self.removed - self.overwritten
            for _ in range(3):
                words = words_in(self.user.everything())
                self.arrived |= words
                missing -= words
                if not missing:
                    return
            raise AssertionError(f"the server has lost {missing}")

    def converge(self, devices: list[Device]) -> dict:
        for device in devices:
            device.link.odds, device.link.trap = 0, None
            device.link.set_up(True)
            device.sync()
        for device in devices:
            device.link.release()
        for device in devices:
            device.sync()

        everything = self.user.everything()
        for device in devices:
            suffixes = tuple(device.options.get("include") or [""])
            expected = {key: items for key, items in everything.items() if key.endswith(suffixes)}
            found = device.sync()
            assert {key: found.get(key) for key in expected} == expected, f"{device.name} has {found}, not {expected}"
            wait_until("the rest is dropped", lambda device=device, held=expected: device.call("everything") == held)
            assert device.call("status")["unsent"] == 0
            check_query(device, "words", keys_of, expected, {})
        self.check_feed(everything)
        return everything


def play(user: User, first_kind, second_kind, seed: int, steps: int = 90) -> None:
    rng, storage_rng = random.Random(seed), random.Random(seed)
    backend = rng.choice([first_kind, second_kind])(limits={"write": False})
    backend.open_feed()
    run = PrefixRun(user, rng, seed % 2 == 1, backend)
    # The records are no JSON objects, so this merge keeps both sides.
    merge = "fields" if seed % 3 == 0 else None
    user.store.disagreement_odds = FAULT_ODDS
    devices = [
        kind(prefix=user.prefix, merge=merge, indexes={"words": 1}, newestFirst=rng.random() < 0.5)
        for kind in (first_kind, second_kind) * 2
    ]
    for device in (*devices, backend):
        device.link.random.seed(rng.random())
        device.link.odds = FAULT_ODDS

    snapshot_at, restore_at = sorted(rng.sample(range(steps), 2))
    for step in range(steps):
        [name], device = rng.choices([*WEIGHTS], [*WEIGHTS.values()]), rng.choice(devices)
        user.log.append(f"step {step}: {name} {device.name}")
        if storage_rng.random() < FAULT_ODDS:
            device.disturb_storage(storage_rng)
        getattr(run, name)(device)
        run.check_index(device)
        if not run.has_rollbacks:
            run.check_server()
        elif step == snapshot_at:
            user.store.take_images()
        elif step == restore_at:
            user.log.append("rollback")
            user.store.roll_back()
        time.sleep(rng.random() * 0.05)

    lost = run.added - run.removed - words_in(run.converge(devices))
    assert not lost, f"records were lost: {lost}"
    print(f"{run.words} records, {len(run.removed)} removed, {run.moves} moves")
