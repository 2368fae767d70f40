"""Runs the test suite of `limits` against Troupe. That suite hard-codes its storages, so Troupe replaces one of them.

The suite allows as little as 10 ms for a request. A failed test is therefore rerun with longer rate-limit windows and
proportionally longer sleeps. The storage and the nodes always use the real clock.
"""

import asyncio
import os
import time
import urllib.request
import uuid
from types import SimpleNamespace

import pytest
from troupe_k2v._calls.caller import Caller
from troupe_k2v.adapters.limits import AsyncTroupeStorage, TroupeStorage

STORAGES = {"memory://": TroupeStorage, "async+memory://": AsyncTroupeStorage}
STRETCHES = (1, 4, 16, 32)
TIME_LIMIT = 120

# For each method of a storage: the position of its argument `expiry`, and of the times in its result.
TIMES = {
    "incr": (1, ()),
    "get_expiry": (None, None),
    "acquire_entry": (2, ()),
    "get_moving_window": (2, (0,)),
    "acquire_sliding_window_entry": (2, ()),
    "get_sliding_window": (1, (1, 3)),
    "clear_sliding_window": (1, ()),
}


@pytest.fixture
def requests(monkeypatch):
    """The calls that the test makes."""
    calls, call = [], Caller.call
    monkeypatch.setattr(Caller, "call", lambda self, *args: calls.append(args[0]) or call(self, *args))
    return calls


@pytest.fixture
def faulty():
    """Gives the URL of an endpoint with a fault of tests/clients/python_js/cluster.py."""
    return lambda fault: (
        urllib.request.urlopen(f"{os.environ['TROUPE_TEST_CONTROL']}/endpoint/{fault}", b"").read().decode()
    )


@pytest.fixture(autouse=True)
def stretch(request, monkeypatch):
    if not (storage := parameters(request.node).get("expected_instance")):
        return
    factor = STRETCHES[len(request.node.user_properties)]
    request.node.user_properties.append(("stretch", factor))
    if factor == 1:
        return
    slow = SimpleNamespace(time=lambda: time.time() / factor, sleep=lambda seconds: time.sleep(seconds * factor))
    for module in (request.cls.__module__, "tests.utils", "limits.strategies", "limits.aio.strategies"):
        monkeypatch.setattr(f"{module}.time", slow)
    for name, positions in TIMES.items():
        monkeypatch.setattr(storage, name, stretched(getattr(storage, name), factor, *positions))


def stretched(method, factor, expiry, times):
    def convert(result):
        if times is None:
            return result / factor
        return tuple(each / factor if n in times else each for n, each in enumerate(result)) if times else result

    async def convert_later(result):
        return convert(await result)

    def call(self, *args, **kwargs):
        result = method(self, *(each * factor if n == expiry else each for n, each in enumerate(args)), **kwargs)
        return convert_later(result) if asyncio.iscoroutine(result) else convert(result)

    return call


def pytest_collection_modifyitems(items):
    items[:] = [item for item in items if parameters(item).get("uri", "memory://") in STORAGES]
    for item in items:
        if storage := STORAGES.get(parameters(item).get("uri")):
            parameters(item).update(expected_instance=storage, args={"deadline": TIME_LIMIT})
            item.add_marker(pytest.mark.flaky(max_runs=len(STRETCHES)), append=False)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    """Each run of a test begins with an empty storage."""
    if storage := parameters(item).get("expected_instance"):
        parameters(item)["uri"] = f"{storage.STORAGE_SCHEME[0]}://{uuid.uuid4()}"


def pytest_terminal_summary(terminalreporter):
    for report in terminalreporter.stats.get("passed", ()):
        if len(report.user_properties) > 1:
            terminalreporter.line(f"needed {report.user_properties[-1][1]} times longer windows: {report.head_line}")


def parameters(item):
    return item.callspec.params if hasattr(item, "callspec") else {}
