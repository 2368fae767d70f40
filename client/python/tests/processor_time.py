"""Prints the processor time that this process spends on one `get`, beside that of redis-py.

It needs `pip install redis`, `redis-server` on the path, and the variables that `troupe dev` prints.
"""

import asyncio
import importlib
import socket
import statistics
import subprocess
import time
from collections.abc import Callable
from inspect import isawaitable

from troupe_k2v import AsyncBucket, Bucket

ROUNDS, CALLS = 7, 300


async def microseconds(get: Callable[[str], object], is_async: bool) -> float:
    began = time.process_time()
    for _ in range(CALLS):
        result = get("key")
        if is_async and isawaitable(result):
            await result
    return (time.process_time() - began) / CALLS * 1e6


async def main(port: int) -> None:
    blocking = importlib.import_module("redis").Redis(host="127.0.0.1", port=port)
    awaiting = importlib.import_module("redis.asyncio").Redis(host="127.0.0.1", port=port)
    ours = Bucket.from_env()["processor-time"]
    ours.set("key", b"x" * 100)
    blocking.set("key", b"x" * 100)
    for name, clients in ("blocking", (ours, blocking)), ("asyncio", (AsyncBucket.from_env()[ours.key], awaiting)):
        rounds = [[await microseconds(client.get, name == "asyncio") for client in clients] for _ in range(ROUNDS)]
        troupe, redis = map(statistics.median, zip(*rounds, strict=True))
        print(f"{name}: {troupe:.0f} µs, redis-py {redis:.0f} µs, ratio {troupe / redis:.1f}")
    await awaiting.aclose()


if __name__ == "__main__":
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
        try:
            next(line for line in server.stdout or () if b"Ready to accept" in line)
            asyncio.run(main(port))
        finally:
            server.terminate()
