"""The fixtures that a scenario receives, and the helper functions that all scenarios share."""

import json
import os
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from urllib import request

from remote import K2VError, Method, Remote

CLIENT = sys.argv[1]
IS_PIPELINED = bool(os.environ.get("TROUPE_TEST_PIPELINED")) or CLIENT == "Chromium"
"""Whether even a lone call goes into a pipeline, if it may. A page does that for another origin."""

BUCKET = os.environ["K2V_BUCKET"]
ENDPOINTS = os.environ["K2V_ENDPOINT"].split(",")
SURVIVORS = ENDPOINTS[1:]
KEY = {
    "$": "credentials",
    "access_key_id": os.environ["AWS_ACCESS_KEY_ID"],
    "secret_access_key": os.environ["AWS_SECRET_ACCESS_KEY"],
}
PATIENT = {"timeout": 3600, "deadline": 600}

RACERS = 4
WAIT_SECONDS_MAX = 180
HTTP = request.build_opener(request.ProxyHandler({}))

KILLED = threading.Event()
SLOW: set[Callable] = set()
DURING_THE_KILL: set[Callable] = set()


def slow(scenario: Callable) -> Callable:
    """Marks a scenario that takes seconds. It runs only before the kill, and beside other such scenarios."""
    SLOW.add(scenario)
    return scenario


def during_the_kill(scenario: Callable) -> Callable:
    """Marks a scenario that uses `rounds_across_the_kill`."""
    DURING_THE_KILL.add(scenario)
    return scenario


class Proxy:
    """An endpoint before the second node, with a script of proxy.py."""

    def __init__(self, script: str):
        self.url = control(f"/endpoint/{script}")
        self._port = self.url.rpartition(":")[2]

    def set_script(self, script: str) -> None:
        control(f"/script/{self._port}/{script}")

    def cut_watches(self) -> None:
        control(f"/cut/{self._port}")

    def writes(self) -> int:
        return int(control(f"/writes/{self._port}"))

    def preflights(self) -> int:
        return int(control(f"/preflights/{self._port}"))

    def pipelines(self) -> int:
        return int(control(f"/pipelines/{self._port}"))


class Stage(ExitStack):
    """A new client `kv`, and the partition `items` with a `key` that no other scenario has."""

    def __init__(self) -> None:
        super().__init__()
        self.stage = self
        self.key = uuid.uuid4().hex
        self.kv = self.open()
        self.items = self.kv[self.key]
        self.is_ready_for_the_kill = threading.Event()
        self.callback(self.is_ready_for_the_kill.set)

    def open(self, endpoints: list[str] = ENDPOINTS, credentials: object = KEY, **options: object) -> Remote:
        """Another client. The options are `timeout`, `deadline`, a `traceparent`, and the certificates to `trust`."""
        return self.closing(Method(None, "Bucket")(BUCKET, endpoints, credentials, **options))

    def behind(self, *faults: str | Proxy, **options: object) -> Remote:
        """The scenario's partition, for a client whose endpoints have these faults."""
        proxies = [Proxy(fault) if isinstance(fault, str) else fault for fault in faults]
        return self.open([proxy.url for proxy in proxies], **options)[self.key]

    def delegated(self, name: str, **policy: object) -> Remote:
        """A client with temporary credentials. The default deadline would outlast the longest debt of a rate."""
        scope = {"prefix" if name.endswith("/") else "partition": name}
        return self.open(credentials=self.kv.delegate(expires_in=600, **scope, **policy), deadline=30)

    def closing(self, remote: Remote) -> Remote:
        """Closes a client or a stream at the end of the scenario."""
        self.callback(remote.close)
        return remote

    def rounds_across_the_kill(self) -> Iterator[int]:
        """Counts from 1. The first node is killed after the first round, and three rounds begin after that."""
        number = rounds_after = 0
        while rounds_after < 3:
            number += 1
            rounds_after += KILLED.is_set()
            yield number
            self.is_ready_for_the_kill.set()


def vectors(path: str):
    return json.loads((Path(__file__).parents[3] / path).read_bytes())


def plaintext_http(method: str, url: str, body: bytes | None = None) -> str:
    with HTTP.open(request.Request(url, body, {"accept": "*/*"}, method=method)) as response:
        return response.read().decode()


def control(path: str) -> str:
    return plaintext_http("POST", os.environ["TROUPE_TEST_CONTROL"] + path)


def equal(actual: object, expected: object) -> None:
    assert actual == expected, f"expected {expected!r:.500}, got {actual!r:.500}"


def fails(name: str, call: Callable, /, *args: object, **options: object) -> K2VError:
    """The error of a call, which must be of the class with this name."""
    try:
        result = call(*args, **options)
    except K2VError as error:
        if error.name != name:
            raise
        return error
    raise AssertionError(f"expected {name}, got {result!r:.500}")


def outcome(call) -> object:
    """The result of a call that was started, or the class of its error."""
    try:
        return call.result()
    except K2VError as error:
        return error.name


def answered(call: Callable, /, *args: object, **options: object):
    """Repeats a call that gives up soon after its lease or its wait, because a busy machine may stall for longer."""
    for _ in range(30):
        try:
            return call(*args, **options)
        except K2VError as error:
            if error.name not in ("Unavailable", "OutcomeUnknown"):
                raise
    return call(*args, **options)


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline, "the awaited event has not come"
        time.sleep(0.05)


def race(racer: Callable, among=range(RACERS)) -> list:
    """The results of a function that runs for all arguments at once."""
    with ThreadPoolExecutor(len(among)) as pool:
        return list(pool.map(racer, among))


def increment(values: list[bytes]) -> int:
    """A function for `update`."""
    return int(values[0]) + 1 if values else 1


def texts(items: list[Remote]) -> list[str | None]:
    return [item and item.text() for item in items]


def changes_until(watch: Remote, kind: str) -> list[Remote]:
    """The next changes, up to and with the first of this kind."""
    changes = [watch.next()]
    while changes[-1].kind != kind:
        changes.append(watch.next())
    return changes


def until_ready(watch: Remote) -> dict[tuple[str, str], str | None]:
    items = [change.item for change in changes_until(watch, "ready") if change.kind == "item"]
    return {(item.partition_key, item.sort_key): item.text() for item in items}


def until_item(watch: Remote, sort_key: str, text: str | None) -> Remote:
    """Skips other items, because a watch may repeat them. It must not start again meanwhile."""
    while True:
        change = watch.next()
        assert change.kind != "reset", "the watch has started again"
        if change.kind == "item" and change.item.sort_key == sort_key and change.item.text() == text:
            return change.item
