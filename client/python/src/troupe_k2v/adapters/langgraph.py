"""A checkpointer for LangGraph. Each thread is one partition, `langgraph/NAME/THREAD/`, with these items:

    checkpoint/NAMESPACE/ID/     a record of the checkpoint, its metadata and its parent
    writes/NAMESPACE/ID/TASK/    a record of all writes of a task, so that they appear together
    part/SHA-256                 a piece of a large record

A record is a line of JSON, `[TYPE, [PART…]]`, and the first piece of what the serializer made. Its parts are stored
before it, so a crash leaves no record that cannot be read.
"""

import asyncio
import hashlib
import itertools
import json
from collections.abc import AsyncIterator, Iterator, Sequence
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

from .. import Bucket, Item, Partition
from .._arguments import OMITTED, Omitted, check
from ._namespace import path

PIECE_BYTES = 512 << 10
"""Half of the largest value that a node accepts by default."""


class TroupeSaver(BaseCheckpointSaver[int]):
    """Keeps checkpoints in `bucket`, or else in `Bucket.from_env()`. Savers of different names share no threads."""

    def __init__(
        self, bucket: Bucket | Omitted = OMITTED, *, name: str = "", serde: SerializerProtocol | None = None
    ) -> None:
        super().__init__(serde=serde)
        self._bucket = Bucket.from_env() if bucket is OMITTED else check("bucket", bucket, Bucket)
        self._prefix = path("langgraph", check("name", name, str))

    @classmethod
    @contextmanager
    def from_conn_string(cls, url: str, **options: Any) -> Iterator[Self]:
        """A saver in the bucket of a connection URL, which is closed after the block."""
        with Bucket.from_url(url) as bucket:
            yield cls(bucket, **options)

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        thread, namespace = self._locate(config)
        if checkpoint_id := get_checkpoint_id(config):
            return self._tuple(thread.get(path("checkpoint", namespace, checkpoint_id)))
        latest = next(thread.items(prefix=path("checkpoint", namespace), reverse=True, limit=1), None)
        return self._tuple(latest) if latest else None

    def list(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> Iterator[CheckpointTuple]:
        """The newest come first. A filter reads each checkpoint, and no `config` lists the keys of all threads."""
        found = map(self._tuple, self._newest_first(config, get_checkpoint_id(before) if before else None))
        wanted = (filter or {}).items()
        return itertools.islice((t for t in found if t and all(t.metadata.get(k) == v for k, v in wanted)), limit)

    def put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        thread, namespace = self._locate(config)
        place = {"thread_id": config["configurable"]["thread_id"], "checkpoint_ns": namespace}
        record = [place, checkpoint, get_checkpoint_metadata(config, metadata), get_checkpoint_id(config)]
        thread.set(path("checkpoint", namespace, checkpoint["id"]), self._dump(thread, record))
        return _config(place, checkpoint["id"])

    def put_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> None:
        def merge(item: Item) -> bytes:
            rows = {row[2]: row for row in self._load(item) or ()}
            for position, (channel, value) in enumerate(writes):
                # An error, an interrupt or a resume replaces the earlier one. Of ordinary writes the first stays.
                if (index := WRITES_IDX_MAP.get(channel, position)) < 0 or index not in rows:
                    rows[index] = [task_path, task_id, index, channel, value]
            return self._dump(thread, [*rows.values()])

        thread, namespace = self._locate(config)
        thread.update(path("writes", namespace, config["configurable"]["checkpoint_id"], task_id), merge)

    def delete_thread(self, thread_id: str) -> None:
        self._thread(thread_id).delete_range(all=True)

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        return await asyncio.to_thread(self.get_tuple, config)

    async def alist(self, config: RunnableConfig | None, **options: Any) -> AsyncIterator[CheckpointTuple]:
        tuples = self.list(config, **options)
        while found := await asyncio.to_thread(lambda: next(tuples, None)):
            yield found

    async def aput(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        return await asyncio.to_thread(self.put, config, checkpoint, metadata, new_versions)

    async def aput_writes(
        self, config: RunnableConfig, writes: Sequence[tuple[str, Any]], task_id: str, task_path: str = ""
    ) -> None:
        await asyncio.to_thread(self.put_writes, config, writes, task_id, task_path)

    async def adelete_thread(self, thread_id: str) -> None:
        await asyncio.to_thread(self.delete_thread, thread_id)

    def _thread(self, thread_id: object) -> Partition:
        return self._bucket[self._prefix + path(str(thread_id))]

    def _locate(self, config: RunnableConfig) -> tuple[Partition, str]:
        return self._thread(config["configurable"]["thread_id"]), config["configurable"].get("checkpoint_ns") or ""

    def _newest_first(self, config: RunnableConfig | None, before: str | None) -> Iterator[Item]:
        place = config["configurable"] if config else {}
        if config:
            threads = [self._thread(place["thread_id"])]
        else:
            threads = [self._bucket[each.partition_key] for each in self._bucket.partitions(prefix=self._prefix)]
        namespace, only = place.get("checkpoint_ns"), place.get("checkpoint_id")
        prefix = path("checkpoint") if namespace is None else path("checkpoint", namespace)
        keys = [(key.split("/", 2)[2], thread.key, key) for thread in threads for key in thread.keys(prefix=prefix)]
        for id_path, partition_key, sort_key in sorted(keys, reverse=True):
            if (not only or id_path == path(only)) and (not before or id_path < path(before)):
                yield self._bucket[partition_key].get(sort_key)

    def _tuple(self, item: Item) -> CheckpointTuple | None:
        if not item.exists:
            return None
        place, checkpoint, metadata, parent_id = self._load(item)
        tasks = self._bucket[item.partition_key].items(prefix=path("writes", place["checkpoint_ns"], checkpoint["id"]))
        rows = sorted((row for task in tasks for row in self._load(task)), key=lambda row: row[:3])
        writes = [(task_id, channel, value) for _, task_id, _, channel, value in rows]
        parent = _config(place, parent_id) if parent_id else None
        return CheckpointTuple(_config(place, checkpoint["id"]), checkpoint, metadata, parent, writes)

    def _dump(self, thread: Partition, record: object) -> bytes:
        """Stores the parts of a record, and returns the value that names them."""
        kind, data = self.serde.dumps_typed(record)
        parts = []
        for start in range(PIECE_BYTES, len(data), PIECE_BYTES):
            piece = data[start : start + PIECE_BYTES]
            parts.append(f"part/{hashlib.sha256(piece).hexdigest()}")
            thread.set(parts[-1], piece)
        return json.dumps([kind, parts]).encode() + b"\n" + data[:PIECE_BYTES]

    def _load(self, item: Item) -> Any:
        if (value := item.value()) is None:
            return None
        head, *pieces = value.split(b"\n", 1)
        kind, parts = json.loads(head)
        for part in parts:
            if (piece := self._bucket[item.partition_key].get(part).value()) is None:
                raise LookupError(f"{item.partition_key} lacks {part}: the thread was deleted while it was in use")
            pieces.append(piece)
        return self.serde.loads_typed((kind, b"".join(pieces)))


def _config(place: dict[str, Any], checkpoint_id: str) -> RunnableConfig:
    return {"configurable": {**place, "checkpoint_id": checkpoint_id}}
