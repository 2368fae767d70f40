"""Measures how much CPU time encryption adds to a first sync and to a local read, in Chromium with an on-disk profile.

It asserts only that all items arrive. The target is at most 25 % for a first sync of 20,000 items.
"""

import secrets
import shutil
import statistics
from pathlib import Path

from cluster import BUCKET
from playwright.sync_api import BrowserType
from troupe_k2v import Write

from .benchmark import BATCH_ITEMS, VALUE_BYTES
from .devices import load
from .encryption_scenarios import store_ring, stored_ring
from .store import User

ROUNDS = 3
READS = 2000

SYNC = """async ([options, key, { secret, ring }, user]) => {
  const [{ Bucket }, { LocalCopy }, { KeyRing }] =
    await Promise.all(['troupe-k2v', 'local-copy', 'encryption'].map((name) => import(`/${name}.js`)))
  const bucket = new Bucket(options)
  const encryption = secret && { encryption: new KeyRing(bucket, ring, secret) }
  globalThis.copy = await LocalCopy.open(bucket.partition(key), { user, ...encryption })
  await copy.sync()
}"""
READ = "async (keys) => { for (const key of keys) await copy.get(key) }"


def measure(chromium: BrowserType, page_url: str, user: User, items: int = 20_000) -> None:
    options = {"plain": {}, "encrypted": store_ring(user)}
    ring = stored_ring(user)
    keys = [f"{number:06}" for number in range(items)]
    for first in range(0, items, BATCH_ITEMS):
        values = {key: secrets.token_hex(VALUE_BYTES // 2).encode() for key in keys[first : first + BATCH_ITEMS]}
        plain, encrypted = (user.prefix + name for name in options)
        user.store.bucket.write(Write(plain, key, value) for key, value in values.items())
        user.store.bucket.write(
            Write(encrypted, key, ring.seal(encrypted, key, value)) for key, value in values.items()
        )

    profile = user.store.folder / "profile"
    browser = chromium.launch_persistent_context(profile, executable_path=shutil.which("chromium"))
    user.cleanup.callback(browser.close)
    page = browser.new_page()
    load(page, page_url, "local-copy.js")
    endpoint = f"http://127.0.0.1:{user.store.k2v_ports[0]}"
    bucket = {"bucket": BUCKET, "endpoints": endpoint, "credentials": user.credentials()}

    def timed(script: str, argument: list) -> int:
        before = cpu_ticks(profile)
        page.evaluate(script, argument)
        return cpu_ticks(profile) - before

    # The two kinds take turns, so that the machine's load is the same for both.
    ticks = {task: {name: [] for name in options} for task in ("first sync", "reads")}
    for number in range(ROUNDS):
        for name, given in options.items():
            ticks["first sync"][name].append(timed(SYNC, [bucket, user.prefix + name, given, str(number)]))
            ticks["reads"][name].append(timed(READ, keys[:READS]))
            assert page.evaluate("copy.entries().then((all) => (copy.close(), all.length))") == items
    for task, by_name in ticks.items():
        ratio = statistics.median(by_name["encrypted"]) / statistics.median(by_name["plain"])
        print(f"Chromium, {items:,} items, {task}: {ratio:.2f} times the CPU time; clock ticks: {by_name}")


def cpu_ticks(profile: Path) -> int:
    """Returns the CPU time of the running processes of the browser with this profile."""
    ticks = 0
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if str(profile).encode() in (process / "cmdline").read_bytes():
                user_time, system_time = (process / "stat").read_text().rpartition(")")[2].split()[11:13]
                ticks += int(user_time) + int(system_time)
        except OSError:
            continue
    return ticks
