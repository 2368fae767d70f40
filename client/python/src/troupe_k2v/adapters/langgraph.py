"""A checkpointer for LangGraph. Each LangGraph thread is one partition, `langgraph/NAME/THREAD/`, with these items:

    checkpoint/NAMESPACE/ID/            a record of the checkpoint, its metadata, its parent and the keys of its values
    value/NAMESPACE/CHANNEL/VERSION/    a record of a channel's value, which checkpoints share until it changes
    writes/NAMESPACE/ID/TASK/           a record of all writes of a task, so that they appear atomically
    part/SHA-256/RANDOM                 a piece of the large record whose key has this hash
    expires                             the expiry time of all these items, if they expire

A record consists of one line of JSON, `[TYPE, [PART…]]`, followed by the first piece of the serialized data. Parts and
values are stored before the records that reference them, so a crash never leaves an unreadable record.
"""

import asyncio
import itertools
import json
import os
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Self

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    BaseCheckpointSaver,
    ChannelVersions,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
    get_checkpoint_id,
    get_checkpoint_metadata,
)
from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer

from .. import NEVER, Bucket, InvalidRequest, Item, Op, Partition, PreconditionFailed
from .._arguments import OMITTED, Duration, Never, Omitted, check, elements, span
from .._blocking import as_method
from . import _in_thread
from ._namespace import apply, digest, path, read
from ._stored_types import check_types

PIECE_BYTES = 512 << 10
"""The size of the pieces into which a large record is split: half of the largest value that a node accepts
by default.
"""

PAGE_CHECKPOINTS = 100
"""The number of checkpoints per page when a thread's history is read. Each page takes three requests."""

_apply, _read = as_method(apply), as_method(read)


class TroupeSaver(BaseCheckpointSaver[str]):
    """A LangGraph checkpointer that stores checkpoints in `bucket`, or else in `Bucket.from_env()`.

    Savers with different values of `name` share no threads. With `expires_in`, a thread expires as a whole, between 1
    and 1.5 times that long after its last write. The default `serde` deserializes only the types that LangGraph lists
    as safe, so that stored bytes cannot run code. Reading a checkpoint raises `TypeError` if it contains an instance of
    another class, until that class is allowed.
    """

    def __init__(
        self,
        bucket: Bucket | Omitted = OMITTED,
        *,
        name: str = "",
        serde: SerializerProtocol | None = None,
        expires_in: Duration | Omitted = OMITTED,
    ) -> None:
        super().__init__(serde=serde or JsonPlusSerializer(allowed_msgpack_modules=None))
        self._bucket = Bucket.from_env() if bucket is OMITTED else check("bucket", bucket, Bucket)
        self._prefix = path("langgraph", check("name", name, str))
        self._period = None if expires_in is OMITTED else span("expires_in", expires_in) / 2

    @classmethod
    @contextmanager
    def from_conn_string(cls, url: str, **options: Any) -> Iterator[Self]:
        """A context manager that creates a saver from a connection URL, and closes its bucket at the end of
        the block.
        """
        try:
            bucket = Bucket.from_url(url)
        finally:
            # The URL contains a secret, which an error reporting tool would record with this frame's local variables.
            del url
        with bucket:
            yield cls(bucket, **options)

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        thread, namespace = self._locate(config)
        prefix = path("checkpoint", namespace, *filter(None, [get_checkpoint_id(config)]))
        latest = [*map(self._load, thread.items(prefix=prefix, reverse=True, limit=1))]
        return next(self._tuples(thread, latest), None)

    def list(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> Iterator[CheckpointTuple]:
        """Returns the matching checkpoints, newest first.

        With `filter`, every candidate checkpoint has to be read. Without `config`, the keys of all threads have to be
        listed.
        """

        def tuples() -> Iterator[CheckpointTuple]:
            keys = self._newest_first(config, get_checkpoint_id(before) if before else None)[
                : None if wanted else limit
            ]
            for (partition_key, _), run in itertools.groupby(keys, lambda key: (key[0], key[1].split("/")[1])):
                thread = self._bucket[partition_key]
                while page := [sort_key for _, sort_key in itertools.islice(run, PAGE_CHECKPOINTS)]:
                    records = [self._load(item) for item in _read(thread, page) if item]
                    yield from self._tuples(thread, [r for r in records if all(r[2].get(k) == v for k, v in wanted)])

        wanted = (filter or {}).items()
        return itertools.islice(tuples(), limit)

    def put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        thread, namespace = self._locate(config)
        place = {"thread_id": config["configurable"]["thread_id"], "checkpoint_ns": namespace}
        values, versions = checkpoint["channel_values"], checkpoint["channel_versions"]
        keys = {c: path("value", namespace, c, str(versions[c])) for c in versions if values.get(c) is not None}
        rest = {**checkpoint, "channel_values": {c: value for c, value in values.items() if c not in keys}}
        record = [place, rest, get_checkpoint_metadata(config, metadata), get_checkpoint_id(config), keys]
        new = {key for channel, key in keys.items() if channel in new_versions}
        while True:
            ops = [Op.check(key, "exists") for key in keys.values() if key not in new]
            ops += [op for channel, key in keys.items() if key in new for op in self._dump(key, values[channel])]
            try:
                self._store(thread, [*ops, *self._dump(path("checkpoint", namespace, checkpoint["id"]), record)])
                return _config(place, checkpoint["id"])
            except PreconditionFailed as refusal:
                # An unchanged value was pruned, deleted or has expired since the graph read it. Write it again in the
                # retry.
                new |= {failed.sort_key for failed in refusal.failed}

    def put_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> None:
        thread, namespace = self._locate(config)
        key, item = path("writes", namespace, config["configurable"]["checkpoint_id"], task_id), None
        while True:
            rows = {row[2]: row for row in self._load(item)} if item else {}
            for position, (channel, value) in enumerate(writes):
                # An error, interrupt or resume write replaces the earlier one. For ordinary writes, the first is kept.
                if (index := WRITES_IDX_MAP.get(channel, position)) < 0 or index not in rows:
                    rows[index] = [task_path, task_id, index, channel, value]
            try:
                return self._store(thread, self._dump(key, [*rows.values()], item.etag if item else "absent"))
            except PreconditionFailed:
                item = thread.get(key)

    def prune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        """Deletes checkpoints of the given threads. The strategy `delete` removes each thread entirely.

        `keep_latest` keeps the newest checkpoint of each namespace, and the ancestors that a `DeltaChannel` needs.
        """
        if strategy not in ("keep_latest", "delete"):
            raise InvalidRequest(f"strategy must be 'keep_latest' or 'delete', not {strategy!r}")
        for thread_id in elements("thread_ids", thread_ids):
            if strategy == "delete":
                self.delete_thread(thread_id)
            else:
                self._keep_latest(self._thread(thread_id))

    def delete_thread(self, thread_id: str) -> None:
        self._thread(thread_id).delete_range(all=True)

    def get_next_version(self, current: str | None, channel: None) -> str:
        """Returns the next version of a channel: an incremented counter with a random suffix.

        The suffix keeps forks of a thread from overwriting each other's values.
        """
        return f"{int(str(current or 0).partition('.')[0]) + 1:012}.{os.urandom(8).hex()}"

    aget_tuple, aput, aput_writes = map(_in_thread, ("get_tuple", "put", "put_writes"))
    aprune, adelete_thread = map(_in_thread, ("prune", "delete_thread"))

    async def alist(self, config: RunnableConfig | None, **options: Any) -> AsyncIterator[CheckpointTuple]:
        tuples = self.list(config, **options)
        while found := await asyncio.to_thread(lambda: next(tuples, None)):
            yield found

    def _thread(self, thread_id: object) -> Partition:
        return self._bucket[self._prefix + path(str(thread_id))]

    def _locate(self, config: RunnableConfig) -> tuple[Partition, str]:
        return self._thread(config["configurable"]["thread_id"]), config["configurable"].get("checkpoint_ns") or ""

    def _newest_first(self, config: RunnableConfig | None, before: str | None) -> Sequence[tuple[str, str]]:
        """Returns the partition key and sort key of each checkpoint that matches `config` and `before`,
        newest first.
        """
        place = config["configurable"] if config else {}
        if config:
            threads = [self._thread(place["thread_id"])]
        else:
            threads = [self._bucket[each.partition_key] for each in self._bucket.partitions(prefix=self._prefix)]
        namespace, only = place.get("checkpoint_ns"), place.get("checkpoint_id")
        prefix = path("checkpoint") if namespace is None else path("checkpoint", namespace)
        keys = [(key.split("/", 2)[2], thread.key, key) for thread in threads for key in thread.keys(prefix=prefix)]
        return [
            (partition_key, sort_key)
            for id_path, partition_key, sort_key in sorted(keys, reverse=True)
            if (not only or id_path == path(only)) and (not before or id_path < path(before))
        ]

    def _tuples(self, thread: Partition, records: Sequence[Any]) -> Iterator[CheckpointTuple]:
        """Yields a `CheckpointTuple` for each checkpoint record, after loading its channel values and pending writes.

        All `records` must belong to the same checkpoint namespace.
        """
        if not records:
            return
        values = self._require(thread.key, {key for *_, keys in records for key in keys.values()})
        prefixes = [path("writes", place["checkpoint_ns"], checkpoint["id"]) for place, checkpoint, *_ in records]
        tasks = defaultdict(list)
        # The sort keys of writes are ASCII, so "\x7f" sorts after all of them.
        for task in thread.items(start=min(prefixes), end=max(prefixes) + "\x7f"):
            tasks[_parent(task.sort_key)].append(task)
        for (place, checkpoint, metadata, parent_id, keys), prefix in zip(records, prefixes, strict=True):
            checkpoint["channel_values"] |= {channel: self._load(values[key]) for channel, key in keys.items()}
            rows = sorted((row for task in tasks[prefix] for row in self._load(task)), key=lambda row: row[:3])
            writes = [(task_id, channel, value) for _, task_id, _, channel, value in rows]
            parent = _config(place, parent_id) if parent_id else None
            yield CheckpointTuple(_config(place, checkpoint["id"]), checkpoint, metadata, parent, writes)

    def _keep_latest(self, thread: Partition) -> None:
        """Deletes a thread's checkpoints, except the newest of each namespace and the ancestors that delta channels
        need.

        Deletes only the values and writes that belong to a deleted checkpoint, because other values and writes may
        belong to a running step.
        """
        dropped, values, kept = [], set(), set()
        # For each namespace, the next ancestor, and the delta channels whose snapshot is still to be found.
        walks: dict[str, tuple[str | None, set[str]]] = {}
        for item in thread.items(prefix=path("checkpoint"), reverse=True):
            place, checkpoint, metadata, parent_id, keys = self._load(item)
            newest = checkpoint["id"], {*metadata.get("counters_since_delta_snapshot", ())}
            wanted, lacking = walks.get(place["checkpoint_ns"], newest)
            if checkpoint["id"] == wanted:
                lacking -= keys.keys()
                walks[place["checkpoint_ns"]] = parent_id if lacking else None, lacking
            # Also keep checkpoints that are not the wanted ancestor: with clock skew, an older ancestor may be listed
            # first.
            if wanted:
                kept.update(keys.values())
            else:
                dropped.append(item.sort_key)
                values.update(keys.values())
        steps = {key.replace("checkpoint", "writes", 1) for key in dropped}
        dropped += [*values - kept, *(key for key in thread.keys(prefix=path("writes")) if _parent(key) in steps)]
        hashes = {*map(digest, dropped)}
        dropped += [key for key in thread.keys(prefix=path("part")) if key.split("/")[1] in hashes]
        _apply(thread, [*map(Op.delete, dropped)])

    def _store(self, thread: Partition, ops: Iterable[Op]) -> None:
        """Applies `ops` to a thread's partition. If the thread's stored expiry is outdated, then updates the expiry of
        all its items.
        """
        stored = _apply(thread, [*ops, Op.get("expires")])[-1].before.json(NEVER)
        if stored != (expires := self._expires()):
            touches = [Op.touch(key, expires_at=expires) for key in thread.keys() if key != "expires"]
            mark = Op.delete("expires") if expires is NEVER else Op.set("expires", expires, expires_at=expires)
            _apply(thread, [*touches, mark])

    def _expires(self) -> float | Never:
        """Returns the expiry time for a thread that is written now, in Unix seconds, or `NEVER`.

        The time advances in steps of half of `expires_in`, because each change rewrites all items of the thread.
        """
        return (time.time() // self._period + 3) * self._period if self._period else NEVER

    def _dump(self, key: str, record: object, condition: str | Omitted = OMITTED) -> Iterator[Op]:
        kind, data = self.serde.dumps_typed(record)
        parts, expires = [], self._expires()
        for start in range(PIECE_BYTES, len(data), PIECE_BYTES):
            parts.append(f"part/{digest(key)}/{os.urandom(16).hex()}")
            yield Op.set(parts[-1], data[start : start + PIECE_BYTES], expires_at=expires)
        value = json.dumps([kind, parts]).encode() + b"\n" + data[:PIECE_BYTES]
        yield Op.set(key, value, condition=condition, expires_at=expires)

    def _load(self, item: Item) -> Any:
        head, first = (item.value() or b"").split(b"\n", 1)
        kind, parts = json.loads(head)
        rest = (part.values[0] for part in self._require(item.partition_key, parts).values())
        data = b"".join([first, *rest])
        check_types(self.serde, kind, data)
        return self.serde.loads_typed((kind, data))

    def _require(self, partition_key: str, sort_keys: Iterable[str]) -> dict[str, Item]:
        wanted = [*sort_keys]
        items = {item.sort_key: item for item in _read(self._bucket[partition_key], wanted) if item}
        if len(items) < len(wanted):
            raise LookupError(f"{partition_key} was pruned, deleted or has expired while it was read: read it again")
        return items


def _parent(sort_key: str) -> str:
    return sort_key.rsplit("/", 2)[0] + "/"


def _config(place: dict[str, Any], checkpoint_id: str) -> RunnableConfig:
    return {"configurable": {**place, "checkpoint_id": checkpoint_id}}
