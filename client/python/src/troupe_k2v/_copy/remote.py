"""The requests that a local copy sends to the server."""

import base64
from collections.abc import Callable
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import NoReturn

from .. import _wire as wire
from .._arguments import DELETE, OMITTED
from .._asyncio import as_method, as_stream
from .._blocking import Partition
from .._calls import Answer, Call, Safety
from .._effects import Steps, Stream
from .._errors import K2VError, PreconditionFailed
from .._items import Change, Item, Reset, Write
from .._partition import BasePartition
from .._receipts import RECEIPTS
from .._watch import follow
from .receipt import Receipt
from .record import ItemWrite

STAMP = "x-troupe-stamp"
"""The response header with the history stamp, a position in the server's commit history. A response that lacks it is
treated as lost.
"""


@as_stream
def watch(
    partition: BasePartition, keys: list[str], cursor: str | None, on_bytes: Callable[[], object] = lambda: None
) -> Stream[Change]:
    """Watches the partitions `keys` of the bucket that contains `partition`. Raises at the first interruption instead
    of reconnecting.
    """

    def fail(error: K2VError) -> NoReturn:
        raise error

    return follow(partition._caller, {"partitions": keys}, cursor, True, fail, on_bytes)


async def reset_for(partition: BasePartition, event_id: str) -> Reset | None:
    """Returns the `Reset` with which a watch from `event_id` would begin, or `None` if the server still has everything
    that the id covers.
    """
    async with aclosing(watch(partition, [partition.key], event_id)) as changes:
        first = await anext(changes)
    return first if isinstance(first, Reset) else None


@as_method
def write_batch(partition: BasePartition, writes: list[ItemWrite]) -> Steps[str]:
    """Sends a batch of writes, and returns the response's history stamp (its position in the server's commit history).

    Does not retry, because retrying an item that cannot be delivered would block all other items.
    """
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
    call = replace(call, query={"stamp": partition.key}, is_retried=False)
    return partition._caller.call(call, lambda answer: answer.headers[STAMP])


@as_method
def read_receipt(partition: BasePartition, key: str) -> Steps[tuple[Item, str]]:
    """Reads the device's receipt item at `key`. Returns the item and the response's history stamp.

    The read is a transaction, so it reflects every batch of which a watch has already delivered any part.
    """

    def parse(answer: Answer) -> tuple[Item, str]:
        [result] = answer.json()["results"]
        return wire.listed_item(partition.key, {**result, "expires": result.get("vExpires")}), answer.headers[STAMP]

    body = wire.body({"ops": [{"sk": key, "get": True}]})
    call = Call("POST", Safety.READ, partition.key, {"transact": "", "stamp": partition.key}, body=body)
    return partition._caller.call(call, parse)


@as_method
def count_items(partition: BasePartition) -> Steps[int]:
    call = Call("GET", Safety.READ, query={"prefix": partition.key, "limit": "1"})
    return partition._caller.call(call, lambda answer: int(answer.json()["partitionKeys"][0]["entries"]))


@as_method
def renew_suspect_credentials(partition: BasePartition) -> Steps[None]:
    return partition._caller.credentials.renew_suspect()


def remove_receipts(partition: Partition, unused_seconds: float) -> int:
    removed = 0
    for item in partition.items(prefix=RECEIPTS):
        if 0 < Receipt.of(item).time < partition._caller.node_time() - unused_seconds:
            # The delete is conditional, because the device may write again at this very moment.
            with suppress(PreconditionFailed):
                partition.delete(item.sort_key, etag=item.etag)
                removed += 1
    return removed
