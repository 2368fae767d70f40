"""Measures a local copy of a prefix, its indexes and its edits in Chromium, with an on-disk profile.

    python -m local_copy.prefix_benchmark TROUPE PACKAGE [RECORDS]

It asserts nothing. Times are the CPU time of all of Chromium's processes, which it reads from Linux's /proc.
"""

import json
import os
import random
import shutil
import sys
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

from cluster import BUCKET
from playwright.sync_api import Page, sync_playwright
from troupe_k2v import Write

from .devices import load, serve_page
from .store import ProxyLink, Store, User

PARTITION_RECORDS = 250
TAGS = 20
PAGES = 300
EDITS = 1000


def cpu_seconds(profile: Path) -> float:
    ticks = 0
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if f"--user-data-dir={profile}".encode() in (process / "cmdline").read_bytes():
                ticks += sum(map(int, (process / "stat").read_text().rpartition(")")[2].split()[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")


def fill(user: User, name: str, records: int, partition_records: int) -> str:
    """Writes records of about 250 bytes with two tags each, and returns their prefix."""
    rng = random.Random(1)
    prefix = f"{user.prefix}{name}/"

    def write(number: int) -> Write:
        tags = [f"tag{tag}" for tag in rng.sample(range(TAGS), 2)]
        value = json.dumps({"tags": tags, "date": number, "text": rng.randbytes(100).hex()})
        return Write(f"{prefix}{number // partition_records:04}", f"{number:06}", value)

    for first in range(0, records, 1000):
        user.store.bucket.write(map(write, range(first, min(first + 1000, records))))
    return prefix


def measure(user: User, page: Page, profile: Path, records: int) -> None:
    def timed(function: str, *arguments: object) -> float:
        script = "async ([name, all]) => (await import('/prefix_benchmark.js'))[name](...all)"
        before = cpu_seconds(profile)
        page.evaluate(script, [function, [*arguments]])
        return cpu_seconds(profile) - before

    endpoint = f"http://127.0.0.1:{user.store.k2v_ports[0]}"
    timed("connect", {"bucket": BUCKET, "endpoints": endpoint, "credentials": user.credentials()})
    for number in range(3):
        copied, plain = (timed(name, f"{user.prefix}{name}{number}", EDITS) for name in ("editAndSync", "editPlainly"))
        print(f"{EDITS:,} edits and their sync: {copied:.2f} s; IndexedDB and setMany: {plain:.2f} s", flush=True)

    for size in (records // 10, records):
        prefix = fill(user, f"many{size}", size, PARTITION_RECORDS)
        first = timed("openAndSync", "prefix", prefix)
        again = timed("openAndSync", "prefix", prefix)
        one_page = timed("readPages", PAGES, TAGS) / PAGES
        single = timed("openAndSync", "partition", fill(user, f"one{size}", size, size) + "0000")
        print(f"{size:,} records: first sync {first:.1f} s, in one partition {single:.1f} s;", end=" ")
        print(f"reopening and syncing {again:.2f} s; a page of an index {one_page * 1000:.1f} ms", flush=True)


def main(troupe: str, package: str, records: str = "50000") -> None:
    with tempfile.TemporaryDirectory() as folder, sync_playwright() as playwright, ExitStack() as cleanup:
        user = User(Store(troupe, Path(folder), cleanup, 1), cleanup, ProxyLink)
        profile = Path(folder) / "profile"
        browser = playwright.chromium.launch_persistent_context(profile, executable_path=shutil.which("chromium"))
        cleanup.callback(browser.close)
        page = browser.new_page()
        load(page, serve_page(Path(package)), "prefix_benchmark.js")
        measure(user, page, profile, int(records))


if __name__ == "__main__":
    main(*sys.argv[1:])
