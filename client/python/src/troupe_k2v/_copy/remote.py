"""The requests of a copy."""

import base64
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import NoReturn

from .. import _partition
from .. import _wire as wire
from .._arguments import DELETE, OMITTED
from .._asyncio import as_method, as_stream
from .._blocking import Partition
from .._calls import Call, Safety
from .._effects import Steps, Stream
from .._errors import K2VError, PreconditionFailed
from .._items import Change, Item, Version, Write
from .._partition import BasePartition
from .._transaction import Op
from .._watch import follow
from .receipt import RECEIPTS, Receipt
from .record import ItemWrite


@as_stream
def watch(
    partition: BasePartition, keys: list[str], cursor: str | None, on_bytes: Callable[[], object] = lambda: None
) -> Stream[Change]:
    """One connection for these partitions of the same bucket. It ends with an error."""

    def fail(error: K2VError) -> NoReturn:
        raise error

    return follow(partition._caller, {"partitions": keys}, cursor, True, fail, on_bytes)


@as_method
def write_batch(partition: BasePartition, writes: list[ItemWrite]) -> Steps[list[Version]]:
    """One attempt: the receipt tells the outcome, and repeating an item that cannot pass would hold up the others."""
    call = wire.batch_call(
        Write(
            partition.key,
            write.key,
            base64.b64decode(write.values[0]) if write.values else DELETE,
            token=write.token or OMITTED,
            condition=write.etag or OMITTED,
            expires_at=write.expires or OMITTED,
        )
        for write in writes
    )
    return partition._caller.call(replace(call, is_repeated=False), wire.versions)


@as_method
def read_receipt(partition: BasePartition, key: str) -> Steps[Item]:
    """An isolated read, so it shows every batch of which a watch has shown a part."""
    [result] = yield from _partition.transact(partition, [Op.get(key)])
    return Item(**vars(result.before), token=result.token, etag=result.etag)


@as_method
def count_items(partition: BasePartition) -> Steps[int]:
    call = Call("GET", Safety.READ, query={"prefix": partition.key, "limit": "1"})
    return partition._caller.call(call, lambda answer: int(json.loads(answer.body)["partitionKeys"][0]["entries"]))


def remove_receipts(partition: Partition, unused_seconds: float) -> int:
    removed = 0
    for item in partition.items(prefix=RECEIPTS):
        if 0 < Receipt.of(item).time < partition._caller.node_time() - unused_seconds:
            # The device may return at this very moment.
            with suppress(PreconditionFailed):
                partition.delete(item.sort_key, etag=item.etag)
                removed += 1
    return removed
