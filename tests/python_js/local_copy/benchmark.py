"""How long local calls take in a large copy, in a Chromium whose profile is on the disk. It asserts nothing.

The aims: no call waits more than 200 ms during a first sync of 100,000 items, and a keystroke then costs at most twice
what it costs among 1,000.
"""

import secrets
import shutil

from cluster import BUCKET
from playwright.sync_api import BrowserType
from troupe_k2v import Write

from .devices import load
from .store import User

BASELINE_ITEMS = 1000
BATCH_ITEMS = 1000
VALUE_BYTES = 200


def measure(chromium: BrowserType, page_url: str, user: User, items: int = 100_000) -> None:
    sizes = {f"{user.prefix}small": BASELINE_ITEMS, f"{user.prefix}large": items}
    for key, size in sizes.items():
        for first in range(0, size, BATCH_ITEMS):
            numbers = range(first, min(first + BATCH_ITEMS, size))
            user.store.bucket.write(Write(key, f"{n:06}", secrets.token_hex(VALUE_BYTES // 2)) for n in numbers)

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
            print(f"{size:,} items, {name}: {figure}")
