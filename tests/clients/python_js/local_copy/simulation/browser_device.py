"""Simulated JavaScript devices. One Node.js process runs browser.js for all of them, only while Python waits for it."""

import itertools
import json
import math
import random
import shutil
import subprocess
from pathlib import Path

from ..devices import CREDENTIALS, HERE, Device
from ..store import User
from . import clock
from .network import Exchange

DROP_MANNERS = ["event", "stuck", "closing", "errors", "late"]
"""`Connection.drop` in indexed-db.js describes them."""

_ids = itertools.count(1)


class Browser:
    def __init__(self, package: Path, folder: Path) -> None:
        # As on the page of the real browser, device.js finds the client beside itself.
        shutil.copytree(package, folder, ignore=shutil.ignore_patterns("tests", "adapters"))
        for script in [*HERE.glob("*.js"), *HERE.glob("simulation/*.js")]:
            shutil.copy(script, folder)

        command = ["node", folder / "browser.js"]
        self._node = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8")
        self._inputs: list[dict] = []
        self._results: dict[int, object] = {}
        self._exchanges: dict[int, Exchange] = {}

    def start(self, seed: int) -> None:
        """Begins a test run, and discards the tabs of the previous run."""
        self._inputs = [{"kind": "reset", "seed": seed}]
        self._exchanges.clear()
        clock.Thread(self._serve, process=clock.Process()).start()

    def ask(self, kind: str, **fields):
        """Calls a function of browser.js's `commands`."""
        call_id = next(_ids)
        self._inputs.append({"kind": kind, "id": call_id, **fields})
        assert clock.block(lambda: call_id in self._results, 3600), f"{kind} {fields} never ends"
        return self._results.pop(call_id)

    def close(self) -> None:
        self._node.communicate()

    def _serve(self) -> None:
        while True:
            request = {"now": clock.now * 1000, "epoch": clock.EPOCH * 1000, "inputs": self._inputs}
            self._inputs = []
            print(json.dumps(request), file=self._node.stdin, flush=True)
            reply = json.loads(self._node.stdout.readline())
            for output in reply["outputs"]:
                self._take(**output)
            clock.block(lambda: self._inputs, math.inf if reply["next"] is None else reply["next"] / 1000 - clock.now)

    def _take(self, kind: str, id: int = 0, value=None, **request) -> None:
        assert kind != "error", value
        if kind == "result":
            self._results[id] = value
        elif kind == "abort" and id in self._exchanges:
            self._exchanges.pop(id).is_closed = True
        elif kind == "fetch":
            self._fetch(id, **request)

    def _fetch(self, fetch_id: int, url: str, method: str, headers: dict, body: str) -> None:
        def deliver(**news) -> None:
            self._inputs.append({"kind": "deliver", "fetchId": fetch_id, **news})

        def on_news(exchange: Exchange) -> None:
            if exchange.is_broken or not exchange.has_cors:
                exchange.is_broken = True
                return deliver(isBroken=True)
            text = exchange.unread.decode()
            exchange.unread = b""
            deliver(status=exchange.status, headers=exchange.headers, text=text, isComplete=exchange.is_complete)

        if url.startswith("/"):
            deliver(status=200, headers={}, text=json.dumps(CREDENTIALS[url[1:]]()), isComplete=True)
        else:
            self._exchanges[fetch_id] = Exchange(method, url, headers, body.encode(), on_news)


class SimulatedBrowser(Device):
    def __init__(self, user: User, browser: Browser, disk_ms: int, options: dict) -> None:
        self.browser = browser
        super().__init__(user, options)
        self.configure(diskMs=disk_ms)

    def new_tab(self) -> int:
        return self.browser.ask("open", profile=self.name)

    def run(self, tab: int, name: str, arguments: tuple):
        return self.browser.ask("call", tab=tab, name=name, parameters=arguments)

    def kill(self, tab: int) -> None:
        self.browser.ask("kill", tab=tab)

    def back_up(self) -> int:
        return self.browser.ask("backUp", profile=self.name)

    def restore(self, backup: int) -> None:
        self.browser.ask("restore", profile=self.name, backup=backup)

    def cut_power(self) -> None:
        """Undoes all commits after the last strict one."""
        self.restart(self.browser.ask("backUp", profile=self.name, isDurableOnly=True))

    def freeze(self, tab: int, after_turns: float = 0) -> None:
        """With `math.inf`, it thaws."""
        self.browser.ask("freeze", tab=tab, afterTasks=None if after_turns == math.inf else after_turns)

    def drop_connections(self, tab: int, manner: str, open_faults: list[str] = (), after: int = 0) -> None:
        """Drops the tab's connections now, or as soon as `after` further transactions have taken effect.

        The tab's next requests to open a database meet `open_faults`: `fail`, `hang`, `slow` or `dead`.
        """
        self.browser.ask("dropConnections", tab=tab, manner=manner, openFaults=open_faults, afterTransactions=after)

    def disturb_storage(self, rng: random.Random) -> None:
        open_faults = rng.choices(["fail", "dead"], k=rng.randrange(2))
        self.drop_connections(rng.choice(self.tabs), rng.choice(DROP_MANNERS), open_faults, rng.randint(1, 6))

    def clear_storage(self) -> None:
        """Deletes all databases without telling their connections."""
        self.restore(self.browser.ask("backUp", profile="a profile without databases"))

    def set_hidden(self, tab: int, is_hidden: bool) -> None:
        self.browser.ask("hide", tab=tab, isHidden=is_hidden)

    def set_full(self, is_full: bool) -> None:
        self.configure(isFull=is_full)

    def configure(self, **settings) -> None:
        """Changes the `settings` of the profile in browser.js."""
        self.browser.ask("configure", profile=self.name, settings=settings)

    def dispatch(self, tab: int, event_type: str) -> None:
        self.browser.ask("dispatch", tab=tab, type=event_type)

    def end(self) -> None:
        while self.tabs:
            self.kill(self.tabs.pop())
