"""The tables of a local copy's SQLite file, and `Step`, which accesses them within one transaction."""

import json
import re
import sqlite3
from collections.abc import Generator, Iterator
from contextlib import closing
from dataclasses import astuple, dataclass, replace
from typing import Any, Self

from .. import _limits as limits
from .._items import encode_text
from .record import Edit, ItemWrite, Record, RemoteItem, size_of
from .state import Batch, State
from .status import SyncError

TABLES = {
    "state": "id INTEGER PRIMARY KEY, json TEXT NOT NULL",
    # `since` is NULL unless the item is unsent.
    "items": "key TEXT PRIMARY KEY, since INTEGER, size INTEGER NOT NULL, is_unmerged INTEGER, json TEXT NOT NULL",
    "refusals": "key TEXT PRIMARY KEY, is_due INTEGER NOT NULL, name TEXT, code TEXT, message TEXT",
    "batches": "id TEXT PRIMARY KEY, json TEXT NOT NULL",
}

SCHEMA = [
    *(f"CREATE TABLE IF NOT EXISTS {name} ({columns})" for name, columns in TABLES.items()),
    "CREATE INDEX IF NOT EXISTS unsent ON items (since, key, size) WHERE since IS NOT NULL",
    "CREATE INDEX IF NOT EXISTS unmerged ON items (key) WHERE is_unmerged",
    "CREATE INDEX IF NOT EXISTS blocked ON refusals (code) WHERE NOT is_due",
]

GROUPS_SCHEMA = [
    "CREATE TABLE IF NOT EXISTS troupe_k2v_groups (key TEXT PRIMARY KEY, id INTEGER, is_deletion INTEGER)",
    "CREATE INDEX IF NOT EXISTS troupe_k2v_members ON troupe_k2v_groups (id, is_deletion, key)",
]
"""The index of `Record.group`. It is created with the first group, so that opening an older file writes nothing."""

HELD_BACK = SyncError(
    "Conflict", "HeldBack", "this edit waits for an edit of the same `set_many` that was rejected or is held back"
)

HISTORY = "troupe_k2v_history"
"""The table for the module `history`. Its first write creates it, so that an older file opens on a full disk."""

MAYBE_SENT = SyncError(
    "Conflict", "MaybeSent", "the server may already have an edit of this item: check it, and then set or revert it"
)
NEEDS_MERGE = SyncError(
    "Conflict", "NeedsMerge", "this edit conflicts with a change on the server: open the copy with its `merge`"
)


@dataclass(frozen=True)
class KeyRange:
    """The sort keys from `low` up to, but not including, `high`, as UTF-8 bytes. The default is all keys, since UTF-8
    never contains 0xff.
    """

    low: bytes = b""
    high: bytes = b"\xff"

    def with_prefix(self, prefix: str) -> Self:
        return replace(self.at_least(prefix), high=min(self.high, encode_text(prefix) + b"\xff"))

    def at_least(self, key: str) -> Self:
        return replace(self, low=max(self.low, encode_text(key)))

    def below(self, key: str) -> Self:
        return replace(self, high=min(self.high, encode_text(key)))

    def above(self, key: str) -> Self:
        return self.at_least(key + "\0")

    def at_most(self, key: str) -> Self:
        return self.below(key + "\0")


class Step:
    """One SQLite transaction on a local copy's file. Its methods keep the counters in `state` consistent with the
    tables.
    """

    def __init__(self, database: sqlite3.Connection, state: State) -> None:
        self.state = state
        self.changed: set[str] = set()
        """The keys of the items whose state, as the application sees it, has changed in this transaction."""
        self.is_erased = False
        self._has_groups_table = False
        self._execute = database.execute

    def record(self, key: str) -> Record:
        row = self._execute("SELECT json FROM items WHERE key = ?", [key]).fetchone()
        return _decode(row[0]) if row else Record(key)

    def page(self, keys: KeyRange, *, reverse: bool = False, limit: int = limits.COPY_STEP_ITEMS) -> list[Record]:
        """Returns the first records in the range `keys`, limited by `limit`, `COPY_STEP_ITEMS` and
        `COPY_STEP_BYTES`.
        """
        query = f"""
            SELECT json FROM items WHERE key >= CAST(? AS TEXT) AND key < CAST(? AS TEXT)
            ORDER BY key {"DESC" if reverse else "ASC"} LIMIT ?
        """
        records = []
        size = 0
        with closing(self._execute(query, [keys.low, keys.high, min(limit, limits.COPY_STEP_ITEMS)])) as rows:
            for (text,) in rows:
                records.append(_decode(text))
                size += len(text)
                if size > limits.COPY_STEP_BYTES:
                    break
        return records

    def store(self, old: Record, new: Record, *, is_relisted: bool = False, written_by: str = "") -> Record:
        """Replaces the record `old` with `new`, and returns `new` with the bookkeeping fields that this method sets.

        `new` gets the next version if its base differs, or if `is_relisted` is set. `written_by` is the instance whose
        edit has replaced all values.
        """
        has_new_version = is_relisted or new.base != old.base
        self.state.versions += has_new_version
        version = self.state.versions if has_new_version else old.version
        keeps_a_value = any(value in old.base for value in new.base)
        first_version = old.first_version if keeps_a_value else version

        was_unsent = old.is_unsent
        is_unsent = new.is_unsent
        changed_at = old.changed_at if new.local == old.local else self.state.item_changes + 1
        written_by = written_by or (old.written_by if new.local == old.local else "")
        new = replace(new, changed_at=changed_at, written_by=written_by, version=version, first_version=first_version)
        if is_unsent:
            since = old.since or self.next_edit_number()
            new = replace(new, since=since, group=new.group or old.group)
        else:
            new = replace(
                new,
                since=0,
                own=[],
                was_tried=False,
                is_in_doubt=False,
                is_inherited=False,
                expects_merge=False,
                edits=[],
                group=0,
            )
        self.state.unsent += is_unsent - was_unsent

        if (new.local, new.expires, is_unsent) != (old.local, old.expires, was_unsent):
            self.changed.add(new.key)
        # The rest of a group may have been rejected only because of the item that now leaves the group.
        if old.group and not is_unsent and (code := self.refusal_code(new.key)) and code != HELD_BACK.code:
            self.retry(code)
        was_held_back = old.is_in_doubt or old.deferred
        if was_unsent and (new.local != old.local or was_held_back or not is_unsent):
            self.forget_refusal(new.key)
        if new.deferred:
            self.refuse(new.key, NEEDS_MERGE)
        elif new.is_in_doubt:
            self.refuse(new.key, MAYBE_SENT)
        if size_of(new.base) < size_of(old.base):
            self.retry("QuotaExceeded")
        if old.group and was_held_back:
            self.retry(HELD_BACK.code)
        if old.group or new.group:
            self._index_group(new)

        if is_unsent or new.local or new.forgotten:
            row = [new.key, new.since or None, size_of(new.local), bool(new.unmerged), _encode(new)]
            self._execute("REPLACE INTO items VALUES (?, ?, ?, ?, ?)", row)
        else:
            self._execute("DELETE FROM items WHERE key = ?", [new.key])
        return new

    def next_edit_number(self) -> int:
        self.state.last_edit += 1
        return self.state.last_edit

    def oldest_unsent(self, count: int) -> list[tuple[str, int]]:
        """Returns the `count` items that have been unsent the longest, as pairs of the key and the edit number
        `Record.since`.
        """
        query = "SELECT key, since FROM items WHERE since IS NOT NULL ORDER BY since LIMIT ?"
        return self._execute(query, [count]).fetchall()

    def unmerged_keys(self) -> list[str]:
        return [key for (key,) in self._execute("SELECT key FROM items WHERE is_unmerged")]

    def sendable(self) -> Generator[tuple[str, int], None, None]:
        """Yields the key and size of each unsent item, oldest first. Skips rejected items that are not due
        for a retry.
        """
        yield from self._execute("""
            SELECT key, size FROM items LEFT JOIN refusals USING (key)
            WHERE since IS NOT NULL AND is_due IS NOT 0 ORDER BY since
        """)

    def unsent_records(self) -> Iterator[Record]:
        return (self.record(key) for key, _ in self.oldest_unsent(self.state.unsent))

    def group_keys(self, group: int, *, are_deletions: bool | None = None, limit: int = -1) -> list[str]:
        """Returns the keys of a group's writes and then those of its deletions, or only one of the two kinds."""
        kinds = [False, True] if are_deletions is None else [are_deletions, are_deletions]
        query = """
            SELECT key FROM troupe_k2v_groups WHERE id = ? AND is_deletion BETWEEN ? AND ?
            ORDER BY is_deletion, key LIMIT ?
        """
        return [key for (key,) in self._execute(query, [group, *kinds, limit])]

    def is_blocked(self, key: str) -> bool:
        """Returns whether the item is rejected or held back, and not due for a retry."""
        return bool(self._execute("SELECT 1 FROM refusals WHERE key = ? AND NOT is_due", [key]).fetchone())

    def refusal_code(self, key: str) -> str | None:
        row = self._execute("SELECT code FROM refusals WHERE key = ?", [key]).fetchone()
        return row[0] if row else None

    def refuse(self, key: str, error: SyncError) -> None:
        self.forget_refusal(key)
        self._execute("INSERT INTO refusals VALUES (?, 0, ?, ?, ?)", [key, *astuple(error)])
        self.state.blocked += 1
        self.state.refusal_changes += 1

    def retry(self, *codes: str) -> None:
        """Makes the items that were rejected with any of `codes` due for a retry. They stay listed as rejected until a
        write succeeds.
        """
        for code in codes if self.state.blocked else ():
            update = self._execute("UPDATE refusals SET is_due = 1 WHERE code = ? AND NOT is_due", [code])
            self.state.blocked -= update.rowcount

    def forget_refusal(self, key: str) -> None:
        if row := self._execute("SELECT is_due FROM refusals WHERE key = ?", [key]).fetchone():
            self._execute("DELETE FROM refusals WHERE key = ?", [key])
            self.state.blocked -= not row[0]
            self.state.refusal_changes += 1

    def save_writes(self, batch: Batch, writes: list[ItemWrite]) -> None:
        self._execute("INSERT INTO batches VALUES (?, ?)", [batch.id, json.dumps(writes)])

    def take_writes(self, batch: Batch) -> list[ItemWrite]:
        [text] = self._execute("SELECT json FROM batches WHERE id = ?", [batch.id]).fetchone()
        self._execute("DELETE FROM batches WHERE id = ?", [batch.id])
        return [ItemWrite(*write) for write in json.loads(text)]

    def history(self, key: str) -> Any:
        """Returns the JSON value that `set_history` has stored at `key`, or `None`."""
        return next(iter(self._history_where("key = ?", key)), None)

    def history_under(self, prefix: str) -> list[Any]:
        return self._history_where("key GLOB ? || '*'", prefix)

    def set_history(self, key: str, value: object) -> None:
        """Stores `value` as JSON, or removes `key` if `value` is `None`."""
        self._execute(f"CREATE TABLE IF NOT EXISTS {HISTORY} (key TEXT PRIMARY KEY, json TEXT NOT NULL) WITHOUT ROWID")
        if value is None:
            self._execute(f"DELETE FROM {HISTORY} WHERE key = ?", [key])
        else:
            self._execute(f"REPLACE INTO {HISTORY} VALUES (?, ?)", [key, json.dumps(value)])

    def clear_history(self) -> None:
        self._execute(f"DROP TABLE IF EXISTS {HISTORY}")

    def _history_where(self, condition: str, parameter: str) -> list[Any]:
        if not self._execute("SELECT 1 FROM sqlite_master WHERE name = ?", [HISTORY]).fetchone():
            return []
        rows = self._execute(f"SELECT json FROM {HISTORY} WHERE {condition}", [parameter])
        return [json.loads(text) for (text,) in rows]

    def erase(self) -> None:
        """Empties the local copy's tables, but not tables that the application has added."""
        tables = self._execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        for (table,) in tables:
            if is_own_table(table):
                self._execute(f"DELETE FROM {table}")
        self.is_erased = True

    def _index_group(self, record: Record) -> None:
        if not record.group:
            self._execute("DELETE FROM troupe_k2v_groups WHERE key = ?", [record.key])
            return

        for statement in () if self._has_groups_table else GROUPS_SCHEMA:
            self._execute(statement)
        self._has_groups_table = True
        self._execute("REPLACE INTO troupe_k2v_groups VALUES (?, ?, ?)", [record.key, record.group, not record.local])


def is_own_table(name: str) -> bool:
    """Returns whether a table belongs to the local copy, and not to the application.

    The name of every table that is added after version 1 of the file begins with `troupe_k2v_`.
    """
    return name in TABLES or re.fullmatch(r"troupe_k2v_\w+", name) is not None


def _encode(record: Record) -> str:
    """Serializes `record` as JSON. To save space, omits empty fields, and omits `local` if it equals `base`."""
    fields = {name: value for name, value in vars(record).items() if value and name != "local"}
    if record.local != record.base:
        fields["local"] = record.local
    return json.dumps(fields)


def _decode(text: str) -> Record:
    fields = json.loads(text)
    fields.setdefault("local", fields.get("base", []))
    fields["edits"] = [Edit(*edit) for edit in fields.get("edits", [])]
    if "deferred" in fields:
        fields["deferred"] = RemoteItem(*fields["deferred"])
    return Record(**fields)
