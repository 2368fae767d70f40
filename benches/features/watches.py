"""The cases of watches: the bytes of a first sync, and the delivery of one write to many watchers."""

import asyncio
import gzip
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing, closing
from itertools import takewhile

import redis.asyncio  # type: ignore[import-not-found, unused-ignore]
from troupe_k2v import AsyncBucket, Bucket, ItemChanged, Ready, Write

from .comparison import Scale
from .notes import note
from .relay import downloaded_bytes
from .servers import WAIT_SECONDS_MAX, Servers, Troupe

TOPIC = "announcements"
WRITES = 5


def initial_items(bucket: Bucket, prefix: str) -> dict[str, bytes | None]:
    """Watches a prefix until the watch is ready, and returns the values by their sort keys."""
    with closing(bucket.watch(prefix=prefix)) as changes:
        listing = takewhile(lambda change: not isinstance(change, Ready), changes)
        return {change.item.sort_key: change.item.value() for change in listing if isinstance(change, ItemChanged)}


def first_sync(troupe: Troupe, scale: Scale) -> Iterator[str]:
    count = scale.size(10_000, 100)
    notes = {f"note/{number:06}": note(number) for number in range(count)}
    troupe.fill(Write("sync/notes", key, value) for key, value in notes.items())

    def sync(bucket: Bucket) -> None:
        assert initial_items(bucket, "sync/") == notes

    content = b"".join(key.encode() + value for key, value in notes.items())
    yield scale.compare(
        "bytes per item",
        (f"first sync of {count} notes", lambda: downloaded_bytes(troupe, sync) / count),
        ("their keys and values in gzip", lambda: len(gzip.compress(content)) / count),
        rounds=1,
    )


def fan_out(troupe: Troupe, redis_server: Servers, scale: Scale) -> Iterator[str]:
    watchers = scale.size(1000, 10)

    async def watch() -> AsyncIterator[bytes | None]:
        async with AsyncBucket.from_url(troupe.url) as bucket, aclosing(bucket.watch([TOPIC])) as changes:
            async for change in changes:
                if isinstance(change, ItemChanged):
                    yield change.item.value()
                elif isinstance(change, Ready):
                    yield None

    async def subscribe() -> AsyncIterator[bytes | None]:
        async with redis.asyncio.Redis.from_url(redis_server.url) as client, client.pubsub() as subscription:
            await subscription.subscribe(TOPIC)
            async for message in subscription.listen():
                yield message["data"] if message["type"] == "message" else None

    def set_item(value: bytes) -> None:
        troupe.bucket[TOPIC].set("latest", value)

    with redis.Redis.from_url(redis_server.url) as publisher:
        yield scale.compare(
            "servers' µs per delivery",
            (f"one write to {watchers} watchers", lambda: _deliver(troupe, watchers, watch, set_item)),
            (
                "Redis's `PUBLISH`",
                lambda: _deliver(redis_server, watchers, subscribe, lambda value: publisher.publish(TOPIC, value)),
            ),
        )


def _deliver(
    servers: Servers, watchers: int, listen: Callable[[], AsyncIterator[bytes | None]], write: Callable[[bytes], object]
) -> float:
    """Returns the servers' CPU time for delivering one value to one of `watchers` listeners.

    `listen` yields `None` once it is connected, and then each value that `write` sends.
    """

    async def receive(listener: AsyncIterator[bytes | None], expected: bytes | None) -> None:
        while await anext(listener) != expected:
            pass

    async def all_receive(expected: bytes | None) -> None:
        async with asyncio.timeout(WAIT_SECONDS_MAX):
            await asyncio.gather(*(receive(listener, expected) for listener in listeners))

    def deliver() -> None:
        for value in map(note, range(WRITES)):
            write(value)
            runner.run(all_receive(value))

    # Closing the runner closes the listeners.
    with asyncio.Runner() as runner:
        listeners = [listen() for _ in range(watchers)]
        runner.run(all_receive(None))
        return servers.cpu_time(deliver, WRITES * watchers).servers
