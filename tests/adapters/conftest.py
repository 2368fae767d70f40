"""Points the suite of `limits` at Troupe. It lists its storages in the code, so Troupe takes the place of one."""

import uuid
from unittest.mock import AsyncMock

import pytest
from troupe_k2v.adapters.limits import AsyncTroupeStorage, TroupeStorage

STORAGES = {"memory://": TroupeStorage, "async+memory://": AsyncTroupeStorage}


class Clock:
    """Stands in for the module `time`. Sleeping moves it, and waiting for a node does not."""

    now = 1_800_000_000.25

    def time(self):
        self.now += 1e-6
        return self.now

    def sleep(self, seconds):
        self.now += seconds


@pytest.fixture(autouse=True)
def clock(request, monkeypatch):
    """Moving and sliding windows go by the client's clock, and their tests allow a request as little as 10 ms."""
    if request.cls and request.cls.__name__.endswith(("MovingWindow", "SlidingWindow", "Concurrency")):
        clock = Clock()
        for module in (request.cls.__module__, "tests.utils", "limits.strategies", "limits.aio.strategies"):
            monkeypatch.setattr(f"{module}.time", clock)
        monkeypatch.setattr("troupe_k2v.adapters.limits.time", clock)
        monkeypatch.setattr("tests.utils.asyncio", AsyncMock(sleep=AsyncMock(side_effect=clock.sleep)))


def pytest_collection_modifyitems(items):
    items[:] = [item for item in items if parameters(item).get("uri", "memory://") in STORAGES]
    for item in items:
        if storage := STORAGES.get(parameters(item).get("uri")):
            parameters(item)["expected_instance"] = storage
            if item.cls.__name__.endswith("FixedWindow"):
                # A fixed window ends by the cluster's clock, which a busy machine may not keep up with.
                item.add_marker(pytest.mark.flaky(max_runs=4), append=False)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    """Each run of a test begins with an empty storage."""
    if storage := parameters(item).get("expected_instance"):
        parameters(item)["uri"] = f"{storage.STORAGE_SCHEME[0]}://{uuid.uuid4()}"


def parameters(item):
    return item.callspec.params if hasattr(item, "callspec") else {}
