"""Measures the CPU time of Python's `LocalCopy` beside `sqlite3` with the same durability. It asserts nothing.

    python -m local_copy.against_sqlite TROUPE [ITEMS]

Install the client with pip first, because the module that the tests build is not optimised. It needs Linux.
"""

import itertools
import os
import random
import secrets
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from cluster import BUCKET
from troupe_k2v import LocalCopy, Partition, Write

from .store import Store

VALUE_BYTES = 250
BATCH_ITEMS = 1000
PAGE_ITEMS = 50
SAMPLED_KEYS = 1000
ROUNDS = 5

FRESH_PROCESS = """
import sys, time
from troupe_k2v import Bucket, LocalCopy
partition = Bucket.from_env()["notes"]
began = time.perf_counter(), time.process_time()
with LocalCopy.open(partition, sys.argv[1], background=False) as copy:
    elapsed, cpu = time.perf_counter() - began[0], time.process_time() - began[1]
    copy.sync()
peak = next(line for line in open("/proc/self/status") if line.startswith("VmHWM")).split()[1]
print(f"open {elapsed * 1000:.1f} ms ({cpu * 1000:.1f} ms of CPU time), peak memory {int(peak) / 1024:.0f} MiB")
"""


def main(troupe: str, items: str = "20000") -> None:
    keys = [f"note/{number:07}" for number in range(int(items))]
    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        store = Store(troupe, folder, cleanup, 1)
        for first in range(0, len(keys), BATCH_ITEMS):
            batch = keys[first : first + BATCH_ITEMS]
            store.bucket.write(Write("notes", key, secrets.token_hex(VALUE_BYTES // 2)) for key in batch)

        compare_calls(store.bucket["notes"], folder, keys)
        environment = os.environ | {"K2V_URL": f"k2v://{':'.join(store.key)}@127.0.0.1:{store.k2v_ports[0]}/{BUCKET}"}
        for name in ("a process with a new file", "a process with the synced file"):
            print(name, end=": ", flush=True)
            subprocess.run([sys.executable, "-c", FRESH_PROCESS, folder / "fresh.db"], env=environment, check=True)


def compare_calls(partition: Partition, folder: Path, keys: list[str]) -> None:
    def download() -> None:
        rows = ((item.sort_key, item.token, item.etag, item.value()) for item in partition.items())
        while batch := list(itertools.islice(rows, BATCH_ITEMS)):
            with plain:
                plain.executemany("INSERT INTO items VALUES (?, ?, ?, ?)", batch)

    def select(condition: str, *parameters: object) -> list:
        return plain.execute(f"SELECT key, value FROM items {condition}", parameters).fetchall()

    plain = sqlite3.connect(folder / "plain.db")
    plain.executescript("PRAGMA fullfsync = ON; PRAGMA synchronous = EXTRA; PRAGMA secure_delete = ON")
    plain.execute("CREATE TABLE items (key TEXT PRIMARY KEY, token TEXT, etag TEXT, value BLOB)")
    sample = random.choices(keys, k=SAMPLED_KEYS)

    with LocalCopy.open(partition, folder / "copy.db", background=False) as copy:
        compare("first sync", [()], copy.sync, download, rounds=1)
        compare("whole listing", [()], copy.entries, lambda: select("ORDER BY key"))
        compare(
            f"page of {PAGE_ITEMS}",
            [(key,) for key in sample],
            lambda key: copy.entries(start=key, limit=PAGE_ITEMS),
            lambda key: select("WHERE key >= ? ORDER BY key LIMIT ?", key, PAGE_ITEMS),
        )
        compare("get", [(key,) for key in sample], copy.get, lambda key: select("WHERE key = ?", key))
    plain.close()


def compare(name: str, calls: list[tuple], ours: Callable, plain: Callable, rounds: int = ROUNDS) -> None:
    """Prints the median CPU time of one call. The two sides take turns, so that they meet the same load."""

    def cpu_time(function: Callable) -> float:
        began = time.process_time()
        for arguments in calls:
            function(*arguments)
        return (time.process_time() - began) / len(calls)

    times = [(cpu_time(ours), cpu_time(plain)) for _ in range(rounds)]
    own, yardstick = map(statistics.median, zip(*times, strict=True))
    print(f"{name}: {own * 1e6:,.1f} µs against {yardstick * 1e6:,.1f} µs ({own / yardstick:.1f} times)", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
