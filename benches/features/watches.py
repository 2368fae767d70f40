"""The cases of watches: the bytes of a first sync, and the delivery of one write to many watchers."""

import asyncio
import gzip
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing, closing, contextmanager
from functools import partial
from itertools import takewhile
from urllib.parse import urlsplit

import redis  # type: ignore[import-not-found, unused-ignore]
from troupe_k2v import AsyncBucket, Bucket, ItemChanged, Ready, Write

from .comparison import Measurement, Scale
from .notes import note
from .relay import downloaded_bytes
from .servers import WAIT_SECONDS_MAX, Servers, Troupe

TOPIC = "announcements"
WRITES = 3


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
        # A thousand instances of redis-py's client would take long to create. A note contains no line break.
        address = urlsplit(redis_server.url)
        reader, writer = await asyncio.open_connection(address.hostname, address.port)
        with closing(writer):
            writer.write(f"SUBSCRIBE {TOPIC}\r\n".encode())
            await reader.readuntil(b":1\r\n")
            yield None
            async for line in reader:
                yield line.rstrip()

    with (
        redis.Redis.from_url(redis_server.url, socket_timeout=WAIT_SECONDS_MAX) as publisher,
        _audience(troupe, watchers, watch, partial(troupe.bucket[TOPIC].set, "latest")) as ours,
        _audience(redis_server, watchers, subscribe, partial(publisher.publish, TOPIC)) as theirs,
    ):
        case = f"one write to {watchers} watchers"
        yield scale.compare("servers' µs per delivery", (case, ours), ("Redis's `PUBLISH`", theirs))


@contextmanager
def _audience(
    servers: Servers, size: int, listen: Callable[[], AsyncIterator[bytes | None]], write: Callable[[bytes], object]
) -> Iterator[Measurement]:
    """Connects `size` listeners, and provides a measurement of the servers' CPU time for one delivery to one listener.

    `listen` yields `None` once it is connected, and then each value that `write` sends.
    """

    async def all_receive(expected: bytes | None) -> None:
        async with asyncio.timeout(WAIT_SECONDS_MAX):
            for listener in listeners:
                while await anext(listener) != expected:
                    pass

    def deliver() -> None:
        for value in map(note, range(WRITES)):
            write(value)
            runner.run(all_receive(value))

    # Closing the runner closes the listeners.
    with asyncio.Runner() as runner:
        listeners = [listen() for _ in range(size)]
        runner.run(all_receive(None))
        yield lambda: servers.cpu_time(deliver, WRITES * size).servers
