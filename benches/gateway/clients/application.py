"""The Python application for the client benchmark.

Its first argument is `asyncio` or `blocking`. `mod.rs` describes the other arguments and the commands.
"""

import asyncio
import os
import sys
import time

import redis
import redis.asyncio
import redis.utils
from troupe_k2v import AsyncBucket, Bucket

VALUE = b"v" * 256
IS_ASYNC = sys.argv[1] == "asyncio"
PARTITIONS = int(sys.argv[3])
ITEMS = int(sys.argv[4])


class Troupe:
    def __init__(self):
        self.bucket = (AsyncBucket if IS_ASYNC else Bucket).from_env()

    def get(self, pk, sk):
        return self.bucket[pk].get(sk)

    def set(self, pk, sk):
        return self.bucket[pk].set(sk, VALUE)

    def value(self, result):
        return result.value()


class Redis:
    def __init__(self):
        assert redis.utils.HIREDIS_AVAILABLE
        self.redis = (redis.asyncio if IS_ASYNC else redis).from_url(os.environ["REDIS_URL"])

    def get(self, pk, sk):
        return self.redis.get(f"{pk}/{sk}")

    def set(self, pk, sk):
        return self.redis.set(f"{pk}/{sk}", VALUE)

    def value(self, result):
        return result


async def repeat(client, command, at_once, seconds):
    """Returns the number of calls. A blocking client never yields to the event loop, so that costs it nothing."""
    call = getattr(client, command)
    end = time.monotonic() + seconds
    count = 0

    async def caller():
        nonlocal count
        while time.monotonic() < end:
            item = count % ITEMS
            count += 1
            result = call(f"p{item % PARTITIONS}", f"k{item}")
            if IS_ASYNC:
                result = await result
            if command == "get":
                assert client.value(result) == VALUE

    await asyncio.gather(*(caller() for _ in range(at_once)))
    return count


async def main():
    client = {"troupe": Troupe, "redis": Redis}[sys.argv[2]]()
    while line := await asyncio.to_thread(sys.stdin.readline):
        command, at_once, seconds = line.split()
        print(await repeat(client, command, int(at_once), float(seconds)), flush=True)


asyncio.run(main())
