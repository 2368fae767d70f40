"""Measures the latency of local calls in a large local copy, in Python and in Chromium with an on-disk profile.

It asserts nothing. The targets are that no call waits more than 200 ms during a first sync of 100,000 items, and that
saving a keystroke then takes at most twice as long as with 1,000 items.
"""

import itertools
import math
import secrets
import shutil
import time

from cluster import BUCKET
from playwright.sync_api import BrowserType
from troupe_k2v import LocalCopy, Write

from .devices import load
from .store import User

BASELINE_ITEMS = 1000
BATCH_ITEMS = 1000
VALUE_BYTES = 200
KEYSTROKES = 40
TYPING_DELAY_SECONDS = 0.15


def measure(chromium: BrowserType, page_url: str, user: User, items: int = 100_000) -> None:
    sizes = {f"{user.prefix}small": BASELINE_ITEMS, f"{user.prefix}large": items}
    for key, size in sizes.items():
        for first in range(0, size, BATCH_ITEMS):
            numbers = range(first, min(first + BATCH_ITEMS, size))
            user.store.bucket.write(Write(key, f"{n:06}", secrets.token_hex(VALUE_BYTES // 2)) for n in numbers)

    measure_python(user, sizes)
    measure_browser(chromium, page_url, user, sizes)


def measure_browser(chromium: BrowserType, page_url: str, user: User, sizes: dict[str, int]) -> None:
    browser = chromium.launch_persistent_context(
        user.store.folder / "profile", executable_path=shutil.which("chromium"), args=["--enable-precise-memory-info"]
    )
    user.cleanup.callback(browser.close)
    page = browser.new_page()
    load(page, page_url, "benchmark.js")

    endpoint = f"http://127.0.0.1:{user.store.k2v_ports[0]}"
    bucket = {"bucket": BUCKET, "endpoints": endpoint, "credentials": user.credentials()}
    results = page.evaluate("async (given) => (await import('/benchmark.js')).measure(...given)", [bucket, [*sizes]])
    for size, figures in zip(sizes.values(), results, strict=True):
        for name, figure in figures.items():
            print(f"JavaScript, {size:,} items, {name}: {figure}")


def measure_python(user: User, sizes: dict[str, int]) -> None:
    copies = {size: first_sync(user, key, size) for key, size in sizes.items()}

    # In turns, so that the machine's load is the same for all sizes.
    keystrokes = {size: [] for size in copies}
    for _ in range(KEYSTROKES):
        for size, copy in copies.items():
            keystrokes[size].append(timed(type_into, copy))
    for size, copy in copies.items():
        print(f"Python, {size:,} items, keystroke: {summary_of(keystrokes[size])}")
        copy.close()


def first_sync(user: User, key: str, size: int) -> LocalCopy:
    def redraw(keys: set[str]) -> None:
        if keys:
            copy.get_many(keys)

    began = time.monotonic()
    copy = LocalCopy.open(user.store.bucket[key], user.store.folder / secrets.token_hex(4), on_change=redraw)
    calls = itertools.cycle([lambda copy: copy.get("000500"), lambda copy: copy.entries(limit=50), type_into])
    waits = []
    while copy.status.progress:
        waits.append(timed(next(calls), copy))

    print(f"Python, {size:,} items, first sync: {time.monotonic() - began:.1f} s")
    print(f"Python, {size:,} items, local call meanwhile: {summary_of(waits)}")
    return copy


def type_into(copy: LocalCopy) -> None:
    copy.set("typed in Python", secrets.token_hex(4))
    copy.get("typed in Python")


def timed(call, copy: LocalCopy) -> float:
    time.sleep(TYPING_DELAY_SECONDS)
    began = time.monotonic()
    call(copy)
    return time.monotonic() - began


def summary_of(times: list[float]) -> str:
    median, most, longest = (sorted(times)[math.ceil(share * len(times)) - 1] * 1000 for share in (0.5, 0.99, 1))
    return f"median {median:.1f} ms, 99 % {most:.0f} ms, longest {longest:.0f} ms of {len(times)}"
