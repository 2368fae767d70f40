"""Checks that the local copies which released libraries wrote still open, sync and erase, in Python and in Chromium.

    python -m local_copy.golden_files TROUPE PACKAGE          checks every archive in golden/
    python -m local_copy.golden_files TROUPE PACKAGE NAME     writes golden/NAME.tar.xz

PACKAGE is the directory of the JavaScript client. To add a release, write an archive with that release's TROUPE and
PACKAGE, and with its Python client in PYTHONPATH. An archive never changes afterwards.

An archive has a stopped node, and the storage of four devices: for each language, one device whose batch in flight was
applied, and one whose batch never arrived. A browser's storage is in the form that backup.js gives it.
"""

import itertools
import json
import shutil
import signal
import sys
import tarfile
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from playwright.sync_api import sync_playwright

from .devices import BrowserDevice, Device, PythonDevice, serve_page
from .scenarios import interrupt
from .store import ProxyLink, Store, User, wait_until

ARCHIVES = Path(__file__).parent / "golden"
CASES = [*itertools.product(["python", "javascript"], ["lose", "late"])]
UNSENT = {"count": ["111"], "kept": ["a"], "new": ["c"], "unmergeable": ["mine", "theirs"]}


def fill(device: Device, fault: str) -> None:
    """Leaves synced items, siblings, a batch in flight, and unsent edits."""
    device.user.partition.set_many({"count": "100", "kept": "a", "deleted": "b"})
    device.sync()
    device.call("set", {"unmergeable": "mine"})
    device.sync()
    device.user.partition.insert("unmergeable", "theirs")

    interrupt(device, fault, "count", 1)
    if fault == "lose":
        wait_until("the batch is applied", lambda: device.user.items()["count"] == ["101"])
    device.call("count", 10)
    device.call("set", {"new": "c", "deleted": None})
    assert device.call("entries") == UNSENT


def check(device: Device, storage: bytes | str) -> None:
    key = device.user.partition.key
    device.link.set_up(False)
    device.user.partition.incr("count", by=1000)

    # Signing out needs no upgrade first.
    replace_storage(device, storage)
    assert device.call("listAll", "ann") == {key: 3}
    assert device.call("eraseAll", "ann", False) == "Unsent"
    assert device.call("eraseAll", "ann", True) is None
    assert not device.call("stored")

    device.restart(storage)
    assert device.call("entries") == UNSENT
    device.call("set", {"later": "d"})
    device.link.set_up(True)
    assert device.sync() == device.user.items() == UNSENT | {"count": ["1111"], "later": ["d"]}
    assert b'"lost"' not in device.link.events


def check_newer_database(device: BrowserDevice) -> None:
    """test_local_copy.py has the same test for Python."""
    device.link.set_up(False)
    device.call("set", {"milk": "2 litres"})
    [database] = json.loads(device.back_up())
    assert database["version"] > 1, "the first released libraries would open this database"
    database["version"] += 1
    for store in database["stores"]:
        if store["name"] != "state":
            store["name"] += " of a later version"

    replace_storage(device, json.dumps([database]))
    before = device.back_up()
    assert device.open_copy() == "NewerVersion"
    assert device.call("listAll", "ann") == {device.user.partition.key: 1}
    assert device.call("eraseAll", "ann", False) == "Unsent"
    assert device.back_up() == before
    assert device.call("eraseAll", "ann", True) is None
    assert not device.call("stored")


def replace_storage(device: Device, storage: bytes | str) -> None:
    """Leaves the device with one tab, which has not opened the local copy."""
    device.kill(device.tabs.pop())
    device.restore(storage)
    device.tabs.append(device.new_tab())


def write_archive(archive: Path, folder: Path, store: Store, new_device: Callable[[str, str], Device]) -> None:
    for language, fault in CASES:
        device = new_device(language, fault)
        fill(device, fault)
        device.call("close")
        storage = device.back_up()
        (folder / f"{language}-{fault}").write_bytes(storage if language == "python" else storage.encode())

    [node] = store.nodes
    node.terminate()
    node.wait()
    with tarfile.open(archive, "x:xz") as files:
        for name in ["0", *map("-".join, CASES)]:
            files.add(folder / name, name)


def check_archive(archive: Path, folder: Path, _: Store, new_device: Callable[[str, str], Device]) -> None:
    for language, fault in CASES:
        storage = (folder / f"{language}-{fault}").read_bytes()
        check(new_device(language, fault), storage if language == "python" else storage.decode())
        print(f"passed: {archive.name} {language} {fault}", flush=True)
    check_newer_database(new_device("javascript", "newer"))


def main(troupe: str, package: str, name: str | None = None) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    archives = [ARCHIVES / f"{name}.tar.xz"] if name else sorted(ARCHIVES.iterdir())
    assert archives
    page_url = serve_page(Path(package))

    def run(archive: Path, cleanup: ExitStack) -> None:
        def new_device(language: str, case: str) -> Device:
            user = User(store, cleanup, ProxyLink)
            user.prefix = f"u/{language}-{case}/"
            user.partition = store.bucket[f"{user.prefix}notes"]
            if language == "python":
                return PythonDevice(user, folder, page_url, {})
            return BrowserDevice(user, browser, page_url, {})

        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        if not name:
            shutil.unpack_archive(archive, folder, filter="data")
        store = Store(troupe, folder, cleanup, 1)
        (write_archive if name else check_archive)(archive, folder, store, new_device)

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        for archive in archives:
            with ExitStack() as cleanup:
                run(archive, cleanup)


if __name__ == "__main__":
    main(*sys.argv[1:])
