"""Controls Python and JavaScript devices. `device.call(NAME, …)` runs the function NAME of device.py or device.js."""

import json
import random
import secrets
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import closing, suppress
from pathlib import Path

import proxy
from cluster import BUCKET
from playwright.sync_api import Browser, Error
from troupe_k2v import Partition

from .device import file_of
from .store import WAIT_SECONDS_MAX, User

HERE = Path(__file__).parent
CREDENTIALS = {}
"""By the name of a device, or DEVICE/TAB, the function that issues its credentials."""
COPY_OPTIONS = ("prefix", "include", "newestFirst", "indexes", "secret", "ring")


class Device:
    """Its disk outlasts its tabs. A tab of a Python device is a process.

    The options are `merge`, `limits`, and those of `COPY_OPTIONS`, which the function `open` of the device gets.
    """

    def __init__(self, user: User, options: dict) -> None:
        self.user = user
        self.name = f"{type(self).__name__}-{secrets.token_hex(2)}"
        self.link = user.link_kind(user)
        self.merge = options.get("merge", "words")
        self.limits = options.get("limits", {})
        self.options = {name: options[name] for name in COPY_OPTIONS if name in options}
        self.options |= user.store.copy_options(user.prefix)
        self.tabs = []
        CREDENTIALS[self.name] = lambda: user.credentials(**self.limits)
        user.cleanup.callback(self.end)
        self.open()

    def open(self, **options) -> None:
        """Adds a tab."""
        self.tabs.append(self.new_tab())
        self.open_copy(**options)

    def open_copy(self, credentials=None, is_viewer: bool = False, signed_in: str | None = "ann", tab: int = -1):
        """The tab may have its own function for `credentials`. A viewer gives no `merge`."""
        bucket = {"bucket": BUCKET, "endpoints": self.link.endpoints}
        issuer = f"{self.name}/{secrets.token_hex(4)}"
        CREDENTIALS[issuer] = credentials or CREDENTIALS[self.name]
        merge = None if is_viewer else self.merge
        options = [self.options] if self.options else []
        return self.call("open", issuer, bucket, self.user.partition.key, merge, signed_in, *options, tab=tab)

    def open_feed(self, include: list[str] | None = None) -> None:
        """Restarts the device as a backend that has only a change feed of the user's prefix."""
        self.restart()
        self.call("close")
        bucket = {"bucket": BUCKET, "endpoints": self.link.endpoints}
        assert self.call("openFeed", self.name, bucket, self.user.prefix, include) is None

    def call_in(self, partition: Partition, name: str, *arguments, tab: int = -1):
        """Makes a call in one partition of a local copy of a prefix."""
        self.run(self.tabs[tab], "use", (partition.key,))
        return self.call(name, *arguments, tab=tab)

    def call(self, name: str, *arguments, tab: int = -1):
        result = self.run(self.tabs[tab], name, arguments)
        if name not in ("status", "entries", "observed", "lists", "everything", "query"):
            self.user.log.append(f"{self.name}[{tab}] {name} {arguments if name != 'open' else ''} {result}"[:200])
        return result

    def sync(self) -> dict[str, list[str]]:
        """Syncs all edits that are not rejected or held back, and checks that `sync` fails if there are others."""
        result = self.call("sync", WAIT_SECONDS_MAX)
        status = self.call("status")
        assert result == ("Unsent" if status["refused"] else True), f"{self.name} syncs with {result}: {status}"
        return self.call("everything" if "prefix" in self.options and self.user.albums else "entries")

    def copy_to(self, other: "Device") -> "Device":
        """Replaces the disk of `other` with this device's, as moving to a new phone does. Returns `other`, offline."""
        other.link.set_up(False)
        other.restart(self.back_up())
        return other

    def disturb_storage(self, rng: random.Random) -> None:
        """Drops a tab's connections to its storage within the next moments. Only a simulated browser does so."""

    def restart(self, backup=None) -> None:
        """Kills all tabs, and opens one. In between, the disk may go back to a result of `back_up`."""
        self.user.log.append(f"{self.name} is killed")
        while self.tabs:
            self.kill(self.tabs.pop())
        if backup:
            self.restore(backup)
        self.open()


class PythonDevice(Device):
    def __init__(self, user: User, folder: Path, url: str, options: dict) -> None:
        self.folder = Path(tempfile.mkdtemp(dir=folder))
        self.file = file_of(self.folder, "ann", options.get("prefix", user.partition.key))
        self.url = url
        super().__init__(user, options)

    def new_tab(self) -> subprocess.Popen:
        command = [sys.executable, HERE / "device.py", self.url]
        return subprocess.Popen(command, cwd=self.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def run(self, tab: subprocess.Popen, name: str, arguments: tuple):
        assert tab.poll() is None, f"{self.name} has ended with the status {tab.returncode}"
        print(json.dumps([name, arguments]), file=tab.stdin, flush=True)
        return json.loads(tab.stdout.readline())

    def kill(self, tab: subprocess.Popen) -> None:
        with tab:
            tab.kill()

    def back_up(self) -> bytes:
        with closing(sqlite3.connect(self.file)) as database:
            return database.serialize()

    def restore(self, backup: bytes) -> None:
        Path(f"{self.file}-journal").unlink(missing_ok=True)
        self.file.write_bytes(backup)

    def end(self) -> None:
        for tab in self.tabs:
            self.kill(tab)


class BrowserDevice(Device):
    def __init__(self, user: User, browser: Browser, url: str, options: dict) -> None:
        self.context = browser.new_context()
        self.url = url
        self.errors = []
        self.kills = 0
        super().__init__(user, options)

    def new_tab(self):
        page = self.context.new_page()
        page.on("pageerror", lambda error: self.errors.append(error))
        load(page, self.url, "device.js")
        return page

    def run(self, tab, name: str, arguments: tuple):
        return tab.evaluate(
            "async ([name, rest]) => (await import('/device.js')).run(name, rest)", [name, [*arguments]]
        )

    def kill(self, tab) -> None:
        """Closes the page as a reload does, and every other time crashes its process."""
        self.kills += 1
        if self.kills % 2:
            with suppress(Error), tab.expect_event("crash"), suppress(Error):
                tab.goto("chrome://crash")
        tab.close()

    def back_up(self):
        return self.call("backUp")

    def restore(self, backup) -> None:
        with closing(self.new_tab()) as tab:
            self.run(tab, "restore", (backup,))

    def end(self) -> None:
        self.context.close()
        assert not self.errors, self.errors


def load(page, url: str, module: str) -> None:
    """Chromium drops all its requests when a network interface appears, such as that of another test's container."""
    failures = []
    page.on("requestfailed", lambda request: failures.append(request.failure))
    while True:
        failures.clear()
        try:
            page.goto(url)
            return page.evaluate(f"import('/{module}').then(() => null)")
        except Error as error:
            # The error page of a dropped attempt, or Chromium's own reload of it, may interrupt the next one.
            is_interrupted = "chrome-error://" in str(error) or "interrupted by another navigation" in str(error)
            if "ERR_NETWORK_CHANGED" not in f"{error} {failures}" and not is_interrupted:
                raise


class Page(proxy.Handler):
    def do_GET(self) -> None:
        name = self.path[1:]
        if name in CREDENTIALS:
            self.answer(200, [], json.dumps(CREDENTIALS[name]()).encode())
        elif name.endswith(".js"):
            folder = HERE if (HERE / name).exists() else self.server.package
            self.answer(200, [("content-type", "text/javascript")], (folder / name).read_bytes())
        else:
            self.answer(200, [("content-type", "text/html")], b"<!doctype html>")


def serve_page(package: Path) -> str:
    return f"http://127.0.0.1:{proxy.serve(Page, package=package).server_port}/"
