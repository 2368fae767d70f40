"""Runs the storage tests of the `limits` suite, and adds cases that the suite omits. See conftest.py."""

from types import SimpleNamespace

import pytest
from conftest import TIME_LIMIT
from limits import parse
from limits.errors import ConfigurationError, StorageError
from limits.storage import storage_from_string
from limits.strategies import STRATEGIES
from tests import test_storage, test_strategy
from tests.aio import test_storage as async_storage
from tests.aio import test_strategy as async_strategy
from tests.integration import test_concurrency
from troupe_k2v.adapters import limits as adapter
from troupe_k2v.adapters._namespace import Namespace

TestStorage = test_storage.TestConcreteStorages
TestFixedWindow = test_strategy.TestFixedWindow
TestMovingWindow = test_strategy.TestMovingWindow
TestSlidingWindow = test_strategy.TestSlidingWindow
TestConcurrency = test_concurrency.TestConcurrency
TestAsyncStorage = async_storage.TestConcreteStorages
TestAsyncFixedWindow = async_strategy.TestAsyncFixedWindow
TestAsyncMovingWindow = async_strategy.TestAsyncMovingWindow
TestAsyncSlidingWindow = async_strategy.TestAsyncSlidingWindow
TestAsyncConcurrency = test_concurrency.TestAsyncConcurrency


def open_storage(name):
    return storage_from_string(f"troupe://{name}", deadline=TIME_LIMIT)


def test_reset_stays_within_its_name():
    outer, inner = open_storage("shop"), open_storage("shop/0")
    assert (outer.incr("a", 600), inner.incr("a", 600), outer.reset(), inner.get("a")) == (1, 1, 1, 1)


def test_a_long_key_is_limited_under_each_strategy_in_turn():
    storage, limit = open_storage("strategies"), parse("1/year")
    for strategy in STRATEGIES.values():
        assert [strategy(storage).hit(limit, "x" * 5000) for _ in range(2)] == [True, False]


def test_an_address_is_not_taken_for_a_name():
    with pytest.raises(ConfigurationError, match="K2V_ENDPOINT"):
        storage_from_string("troupe://localhost:3904")


@pytest.mark.parametrize("slow_at, fast_at", [(59.99, 60), (60, 59.99)])
def test_hits_that_race_around_the_end_of_a_window_keep_the_limit(monkeypatch, slow_at, fast_at):
    """Another process hits between this one's read and its write."""
    storage, read, clock = open_storage(f"race/{slow_at}"), Namespace.read, SimpleNamespace(time=lambda: slow_at)

    def contended(*args):
        items = yield from read(*args)
        monkeypatch.setattr(Namespace, "read", read)
        clock.time = lambda: fast_at
        assert storage.acquire_sliding_window_entry("a", 5, 60, 5)
        clock.time = lambda: slow_at
        return items

    monkeypatch.setattr(adapter, "time", clock)
    monkeypatch.setattr(Namespace, "read", contended)
    assert not storage.acquire_sliding_window_entry("a", 5, 60, 5)


def test_a_window_that_moves_during_a_read_is_reported_as_moved(monkeypatch):
    storage, times = open_storage("moved"), iter([50, 59, 75])
    monkeypatch.setattr(adapter, "time", SimpleNamespace(time=lambda: next(times)))
    assert storage.acquire_sliding_window_entry("a", 5, 60, 3)
    assert storage.get_sliding_window("a", 60) == (3, 45, 0, 105)


async def test_a_hit_fails_by_its_deadline(monkeypatch, faulty):
    monkeypatch.setenv("K2V_ENDPOINT", faulty("silent"))
    storage = storage_from_string("async+troupe://", wrap_exceptions=True, deadline=0.5)
    with pytest.raises(StorageError) as raised:
        await storage.incr("a", 60)
    assert "within 0.5 s" in str(raised.value.storage_error)
    assert not await storage.check()
