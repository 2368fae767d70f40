"""An in-memory model of the server, with the parts of docs/reference/k2v-api.md that the local copy tests use."""

import base64
import itertools
import json
import math
import random
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import NamedTuple

from troupe_k2v import Credentials, Item, _wire

from . import clock

KEY_BYTES_MAX = 1024
VALUE_BYTES_MAX = 2**20
IDEMPOTENCY_KEY_SECONDS = 1200
EXPIRY_REPORTED_AFTER_SECONDS = 2
ITEMS_PER_EVENT_ID = 64
AFTER_ALL_KEYS = "\U0010ffff"

_serials = itertools.count(1)
"""They number writes and values. None is used again after a rollback."""


class Refusal(Exception):
    def __init__(self, status: int, code: str, **details) -> None:
        self.status = status
        self.body = {"code": code, "message": code, **details}


class Sibling(NamedTuple):
    dot: int
    value: str | None
    """In base64, or `None` for a tombstone."""
    expires: float | None


class Row(NamedTuple):
    serial: int = 0
    siblings: tuple[Sibling, ...] = ()

    def live(self) -> list[Sibling]:
        return [each for each in self.siblings if each.value is not None and (each.expires or math.inf) > unix_time()]

    def etag(self) -> str:
        return "etag-" + "-".join(str(each.dot) for each in self.live())

    def entry(self, key: str) -> dict:
        """Equal values are shown once, and have one token at a time."""
        shown = [*{each.value: each for each in self.live()}.values()] or [Sibling(0, None, None)]
        entry = {"sk": key, "ct": _token(self.siblings), "etag": self.etag(), "v": [each.value for each in shown]}
        if any(each.expires for each in shown):
            entry["expires"] = [each.expires for each in shown]
        if len(shown) > 1:
            entry["cts"] = [_token([each]) for each in shown]
        return entry

    def meets(self, condition: str | None) -> bool:
        return condition in (None, self.etag()) or (condition == "absent" and not self.live())

    def written(self, write: dict, serial: int) -> "Row":
        covered = write.get("ct", "").split("-")
        kept = [each for each in self.siblings if "if" not in write and str(each.dot) not in covered]
        return Row(serial, (*kept, Sibling(next(_serials), write["v"], write.get("expires"))))

    def size(self, key: str) -> int:
        return sum(len(key) + len(each.value) * 3 // 4 for each in self.live())


@dataclass
class Partition:
    """Its methods from `get` on are those of a back end's client."""

    key: str
    rows: dict[str, Row] = field(default_factory=dict)
    history: list[int] = field(default_factory=lambda: [0])
    lost: set[int] = field(default_factory=set)
    """The serials that rollbacks have removed from `history`. A stamp that is in neither is another store's."""
    collected: int = 0
    """A cursor before this serial has expired."""
    collected_keys: list[str] = field(default_factory=list)
    next_expiry: float = math.inf
    changed: int = 0
    """The serial of the last write or reported expiry."""

    def digest(self) -> list[int] | None:
        """Returns what a tag is derived from, or `None` if the partition has no value and is not listed."""
        values = sum(len(row.live()) for row in self.rows.values())
        return [values, *sorted(each.dot for row in self.rows.values() for each in row.siblings)] if values else None

    def stamp(self) -> str:
        return f"stamp:{self.history[-1]}"

    def row(self, key: str) -> Row:
        return self.rows.get(key, Row())

    def commit(self, writes: list[dict]) -> None:
        for write in writes:
            self.history.append(next(_serials))
            self.rows[write["sk"]] = self.row(write["sk"]).written(write, self.history[-1])
            self.next_expiry = min(self.next_expiry, write.get("expires") or math.inf)
            self.changed = self.history[-1]

    def report_expiries(self) -> None:
        """Reads and conditions see an expiry at once, and watches only after this."""
        if unix_time() < self.next_expiry + EXPIRY_REPORTED_AFTER_SECONDS:
            return
        self.next_expiry = math.inf
        for key, row in list(self.rows.items()):
            expiring = [each for each in row.siblings if each.expires]
            if ended := [each for each in expiring if each.expires <= unix_time()]:
                self.commit([{"sk": key, "v": None, "ct": _token(ended)}])
            self.next_expiry = min([self.next_expiry, *(each.expires for each in expiring if each not in ended)])

    def collect(self) -> None:
        self.collected_keys = sorted(key for key, row in self.rows.items() if not row.live())
        self.rows = {key: row for key, row in self.rows.items() if row.live()}
        self.history.append(next(_serials))
        self.collected = self.history[-1]

    def copy(self) -> "Partition":
        return replace(self, rows={**self.rows}, history=[*self.history])

    def go_back_to(self, image: "Partition") -> None:
        vars(self).update(vars(image.copy()), lost={*self.lost, *self.history})

    def rewrite(self) -> None:
        """Writes all values anew, as a restore from a backup does. Their ETags change, and all cursors expire."""
        rows, self.rows = self.rows, {}
        for key, row in rows.items():
            self.commit([{"sk": key, "v": each.value, "expires": each.expires} for each in row.live()])
        self.collect()

    def get(self, key: str) -> Item:
        return _wire.listed_item(self.key, self.shown(key))

    def shown(self, key: str) -> dict:
        """Returns the entry that the backend reads. encrypted.py overrides this method and `encoded`."""
        return self.row(key).entry(key)

    def encoded(self, key: str, value) -> str | None:
        if value is None:
            return None
        if not isinstance(value, bytes):
            value = (value if isinstance(value, str) else json.dumps(value)).encode()
        return base64.b64encode(value).decode()

    def keys(self, prefix="", start=None, end=None, reverse=False, limit=None) -> list[str]:
        def is_before(first: str | None, second: str | None) -> bool:
            return first > second if reverse else first < second

        keys = sorted((key for key, row in self.rows.items() if row.live() and key.startswith(prefix)), reverse=reverse)
        keys = [key for key in keys if start is None or not is_before(key, start)]
        return [key for key in keys if end is None or is_before(key, end)][:limit]

    def items(self) -> list[Item]:
        return [self.get(key) for key in self.keys()]

    def insert(self, key: str, value, token: str = "", expires_at: float | None = None):
        self.commit([{"sk": key, "v": self.encoded(key, value), "ct": token, "expires": expires_at}])
        return SimpleNamespace(token=_token(self.rows[key].siblings[-1:]))

    def set(self, key: str, value, expires_at: float | None = None) -> None:
        self.commit([{"sk": key, "v": self.encoded(key, value), "if": None, "expires": expires_at}])

    def set_many(self, values: dict, expires_at: float | None = None) -> None:
        for key, value in values.items():
            self.set(key, value, expires_at)

    def delete(self, key: str, token: str | None = None) -> None:
        if token:
            self.insert(key, None, token)
        else:
            self.set(key, None)

    def delete_range(self, prefix: str = "", all: bool = False) -> None:
        self.set_many(dict.fromkeys(self.keys(prefix)))

    def update(self, key: str, change) -> None:
        self.set(key, change(self.get(key)))

    def incr(self, key: str, by: int = 1) -> None:
        self.update(key, lambda item: item.json(0) + by)

    def touch(self, key: str, expires_at: float) -> None:
        self.set(key, self.get(key).text(), expires_at)


@dataclass
class Grant:
    prefix: str
    write: bool
    expires: float
    stored_bytes: float = math.inf
    is_revoked: bool = False

    def ending(self) -> str | None:
        if self.is_revoked:
            return "RevokedToken"
        return "ExpiredToken" if unix_time() >= self.expires else None

    def check(self, partition_key: str, *, writes: bool = False) -> None:
        if code := self.ending():
            raise Refusal(403, code)
        if not partition_key.startswith(self.prefix) or (writes and not self.write):
            raise Refusal(403, "AccessDenied")


class Bucket:
    def __init__(self) -> None:
        self.partitions: dict[str, Partition] = {}
        self.grants: dict[str, Grant] = {}
        self.outcomes: dict[str, str | Refusal] = {}
        """The recorded result for each idempotency key."""

    def __getitem__(self, key: str) -> Partition:
        if key not in self.partitions:
            self.partitions[key] = Partition(key)
        return self.partitions[key]

    def write(self, writes) -> None:
        for write in writes:
            self[write.partition_key].insert(write.sort_key, write.value)

    def delegate(self, prefix: str, expires_in: float, **limits) -> Credentials:
        name = f"key{len(self.grants)}"
        self.grants[name] = Grant(prefix, expires=unix_time() + expires_in, **limits)
        return Credentials(name, "secret", "token")

    def revoke(self, prefix: str) -> None:
        for grant in self.grants.values():
            grant.is_revoked |= grant.prefix.startswith(prefix)

    def answer(self, grant: Grant, partition_key: str, query: dict, body) -> tuple[object, str | None]:
        """The body of the answer to any request but a watch, and a stamp."""
        if "transact" in query:
            return self._transact(grant, self[partition_key], body["ops"])
        if "search" in query:
            [search] = body
            partition = self[search["partitionKey"]]
            grant.check(partition.key)
            items = [partition.row(key).entry(key) for key in partition.keys(search.get("prefix") or "")]
            return [{"items": items, "nextStart": None}], None
        if body is None:
            keys = sorted(key for key in self.partitions if key.startswith(query["prefix"]))
            return {"partitionKeys": [{"pk": key, "entries": len(self[key].keys())} for key in keys]}, None
        return [], self._write_once(grant, query["id"], body)

    def _transact(self, grant: Grant, partition: Partition, ops: list[dict]) -> tuple[dict, str]:
        writes = [{"sk": op["sk"], "v": op.get("set"), "if": op.get("if")} for op in ops if {"set", "delete"} & {*op}]
        grant.check(partition.key, writes=bool(writes))
        before = {op["sk"]: partition.row(op["sk"]) for op in ops}
        self._write(grant, partition, writes)

        results = []
        for key, row in before.items():
            values = [value for value in row.entry(key)["v"] if value is not None]
            results.append({**partition.row(key).entry(key), "v": values, "existed": bool(values)})
        return {"results": results}, partition.stamp()

    def _write_once(self, grant: Grant, request_id: str, writes: list[dict]) -> str:
        [partition] = [self[key] for key in {write["pk"] for write in writes}]
        grant.check(partition.key, writes=True)
        if int(request_id.split("-")[0]) / 1000 < unix_time() - IDEMPOTENCY_KEY_SECONDS:
            raise Refusal(400, "IdempotencyKeyExpired")

        if request_id not in self.outcomes:
            try:
                self._write(grant, partition, writes)
                self.outcomes[request_id] = partition.stamp()
            except Refusal as refusal:
                self.outcomes[request_id] = refusal
        if isinstance(outcome := self.outcomes[request_id], Refusal):
            raise outcome
        return outcome

    def _write(self, grant: Grant, partition: Partition, writes: list[dict]) -> None:
        rows = {write["sk"]: partition.row(write["sk"]) for write in writes}
        assert len(rows) == len(writes), "a batch names an item twice"
        assert not any(write["v"] is None and write.get("expires") for write in writes), "a deletion has an expiry"
        if any(len(key.encode()) > KEY_BYTES_MAX for key in rows):
            raise Refusal(400, "KeyTooLong")
        if any(len(base64.b64decode(write["v"] or "")) > VALUE_BYTES_MAX for write in writes):
            raise Refusal(413, "EntityTooLarge")

        if failed := [write["sk"] for write in writes if not rows[write["sk"]].meets(write.get("if"))]:
            entries = [{"pk": partition.key, "reason": "condition", **rows[key].entry(key)} for key in failed]
            raise Refusal(412, "PreconditionFailed", failed=entries)

        if grant.stored_bytes < math.inf:
            after = sum(rows[write["sk"]].written(write, 0).size(write["sk"]) for write in writes)
            growth = after - sum(row.size(key) for key, row in rows.items())
            stored = sum(row.size(key) for key, row in partition.rows.items())
            if growth > 0 and stored + growth > grant.stored_bytes:
                raise Refusal(403, "QuotaExceeded")
        partition.commit(writes)


class Feed:
    """One partition of a watch. An event id is `cursor:PARTITION:SERIAL.stamp:SERIAL`.

    During a listing in reverse, the first serial is followed by `~` and the last sort key that was sent, in hex.
    """

    def __init__(self, partition: Partition, event_id: str | None, *, reverse: bool = False) -> None:
        self._partition = partition
        self._reverse = reverse
        parts = event_id.split(".") if event_id else []
        cursors = [part for part in parts if part.startswith(self._cursor_prefix())]
        serial, is_listing, last_key = (cursors[0] if cursors else "0").rpartition(":")[2].partition("~")
        self._serial = int(serial)
        self._listed_from = bytes.fromhex(last_key).decode() if is_listing else None

        # Each stamp belongs to the cursor before it.
        stamps = []
        is_own = False
        for part in parts:
            if part.startswith("cursor:"):
                is_own = part in cursors
            elif is_own:
                stamps.append(int(part.split(":")[1]))

        self._reset = None
        self._is_foreign = bool(stamps) and stamps[0] not in partition.lost and stamps[0] not in partition.history
        if not cursors:
            self._reset = "new"
        elif not {*stamps} <= {*partition.history}:
            self._reset = "lost"

    def has_news(self) -> bool:
        self._partition.report_expiries()
        return self._serial < self._partition.history[-1]

    def catch_up(self, may_prune: bool) -> list[str]:
        if not self._reset and self._serial >= self._partition.collected:
            return [*self._rest_of_listing(), *self.changes()]
        if not self._reset and may_prune:
            return [*self._rest_of_listing(), *self._changes_with_prunes()]

        self._serial = self._partition.history[-1] if self._reverse else 0
        self._listed_from = AFTER_ALL_KEYS if self._reverse else None
        reset = {"pk": self._partition.key, "reason": self._reset or "expired", "foreign": self._is_foreign}
        return [event("reset", reset, self.event_id()), *self._rest_of_listing(), *self.changes(with_tombstones=False)]

    def changes(self, *, with_tombstones: bool = True) -> list[str]:
        """The stamp comes before the items, and the cursor after them."""
        rows = [(key, row) for key, row in self._changed_rows() if with_tombstones or row.live()]
        events = [f"id: {self.event_id()}\n\n"] if rows else []
        for first in range(0, len(rows), ITEMS_PER_EVENT_ID):
            group = rows[first : first + ITEMS_PER_EVENT_ID]
            events += [self._item(*each) for each in random.sample(group, len(group))]
            self._serial = group[-1][1].serial
            events.append(f"id: {self.event_id()}\n\n")
        self._serial = self._partition.history[-1]
        return events

    def event_id(self) -> str:
        listing = "" if self._listed_from is None else f"~{self._listed_from.encode().hex()}"
        return f"{self._cursor_prefix()}{self._serial}{listing}.{self._partition.stamp()}"

    def _rest_of_listing(self) -> list[str]:
        if self._listed_from is None:
            return []
        keys = [key for key in self._partition.keys(reverse=True) if key < self._listed_from]
        events = [f"id: {self.event_id()}\n\n"]
        for first in range(0, len(keys), ITEMS_PER_EVENT_ID):
            group = keys[first : first + ITEMS_PER_EVENT_ID]
            self._listed_from = group[-1]
            events += [*(self._item(key, self._partition.row(key)) for key in group), f"id: {self.event_id()}\n\n"]
        self._listed_from = None
        return events

    def _changes_with_prunes(self) -> list[str]:
        events = [f"id: {self.event_id()}\n\n", *(self._item(*each) for each in self._changed_rows())]
        keys = self._partition.keys()
        # A range may end at a key that exists, or at one that does not.
        ends = {*keys[1::ITEMS_PER_EVENT_ID], *self._partition.collected_keys[1::ITEMS_PER_EVENT_ID]}
        bounds = [None, *sorted(ends), None]
        keep = base64.b64encode(b"".join(map(_fnv1a, keys))).decode()
        for after, upto in itertools.pairwise(bounds):
            events.append(event("prune", {"pk": self._partition.key, "after": after, "upto": upto, "keep": keep}))
        self._serial = self._partition.history[-1]
        return events

    def _changed_rows(self) -> list[tuple[str, Row]]:
        rows = [(key, row) for key, row in self._partition.rows.items() if row.serial > self._serial]
        return sorted(rows, key=lambda each: each[1].serial)

    def _item(self, key: str, row: Row) -> str:
        return event("item", {"pk": self._partition.key, **row.entry(key)})

    def _cursor_prefix(self) -> str:
        return f"cursor:{self._partition.key}:"


class Store:
    """Has the methods of store.py's, for one node."""

    nodes = [0]

    def __init__(self) -> None:
        self.bucket = Bucket()
        self.starts = 0
        """A watch ends when this changes."""
        self.cluster = self._former_cluster = "first"
        """Keys the tags."""
        self.rollbacks = 0
        self.disagreement_odds = 0.0
        """The probability that the replicas of a partition disagree while its tag is listed."""
        self.has_cors_rule = True
        self._image: dict[str, Partition] = {}
        self._former: dict[str, dict] = {}

    def copy_options(self, prefix: str) -> dict:
        """Returns the options that every device of the user with this prefix gets."""
        return {}

    def take_images(self) -> None:
        self._image = {key: partition.copy() for key, partition in self.bucket.partitions.items()}

    def roll_back(self) -> None:
        for key, partition in self.bucket.partitions.items():
            partition.go_back_to(self._image.get(key, Partition(key)))
        self.bucket.outcomes.clear()
        self.rollbacks += 1
        self.restart(0)

    def restore(self) -> None:
        self.roll_back()
        self.bucket.revoke("")

    def restore_into_new_cluster(self) -> None:
        self.restore()
        self.cluster += "-restored"
        for partition in self.bucket.partitions.values():
            partition.rewrite()

    def replace_cluster(self) -> None:
        self._former = {key: {**vars(partition)} for key, partition in self.bucket.partitions.items()}
        self._former_cluster, self.cluster = self.cluster, f"other{next(_serials)}"
        for key, partition in self.bucket.partitions.items():
            vars(partition).update(vars(Partition(key, history=[next(_serials)])))
        self.restart(0)

    def bring_back_cluster(self) -> None:
        self.cluster = self._former_cluster
        for key, partition in self.bucket.partitions.items():
            vars(partition).update(self._former.get(key, vars(Partition(key))))
        self.restart(0)

    def restart(self, _: int) -> None:
        self.starts += 1

    def await_collection(self, partition: Partition) -> None:
        partition.collect()

    def keep_cursors(self, _) -> None:
        """Here they expire only at `await_collection`."""

    snapshot = back_up = take_images
    move = restart


def event(name: str, data: dict, event_id: str | None = None) -> str:
    id_line = f"id: {event_id}\n" if event_id else ""
    return f"event: {name}\ndata: {json.dumps(data)}\n{id_line}\n"


def unix_time() -> float:
    return clock.EPOCH + clock.now


def _token(siblings) -> str:
    return "-".join(["ct", *(str(each.dot) for each in siblings)])


def _fnv1a(key: str) -> bytes:
    digest = 0xCBF29CE484222325
    for byte in key.encode():
        digest = (digest ^ byte) * 0x100000001B3 % 2**64
    return digest.to_bytes(8)
