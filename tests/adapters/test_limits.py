"""Every class of the suite of `limits` that takes a storage, and what that suite leaves out. See conftest.py."""

import pytest
from limits import parse
from limits.errors import ConfigurationError
from limits.storage import storage_from_string
from limits.strategies import STRATEGIES
from tests import test_storage, test_strategy
from tests.aio import test_storage as async_storage
from tests.aio import test_strategy as async_strategy
from tests.integration import test_concurrency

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


def test_reset_stays_within_its_name():
    outer, inner = storage_from_string("troupe://shop"), storage_from_string("troupe://shop/0")
    assert (outer.incr("a", 600), inner.incr("a", 600), outer.reset(), inner.get("a")) == (1, 1, 1, 1)


def test_a_long_key_is_limited_under_each_strategy_in_turn():
    storage, limit = storage_from_string("troupe://strategies"), parse("1/year")
    for strategy in STRATEGIES.values():
        assert [strategy(storage).hit(limit, "x" * 5000) for _ in range(2)] == [True, False]


def test_an_address_is_not_taken_for_a_name():
    with pytest.raises(ConfigurationError, match="K2V_ENDPOINT"):
        storage_from_string("troupe://localhost:3904")
