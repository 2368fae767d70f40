"""Tests the store for py-key-value, whose packages do not include its own test suite."""

import asyncio
import os
import uuid
from urllib.request import urlopen

import pytest
from conftest import TIME_LIMIT
from key_value.aio.errors import InvalidTTLError, SerializationError
from troupe_k2v import InvalidRequest, OutcomeUnknown
from troupe_k2v.adapters._namespace import digest
from troupe_k2v.adapters.key_value import TroupeStore


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr("troupe_k2v.adapters.key_value.DEADLINE", TIME_LIMIT)
    return TroupeStore(default_collection=uuid.uuid4().hex)


async def test_values_round_trip(store):
    for value in ({}, {"a": [1, None, True, 0.5, 2**70], "\0é": {"b": ""}}):
        await store.put("a", value)
        assert await store.ttl("a") == (value, None)
    assert [await store.delete("a"), await store.delete("a"), await store.get("a")] == [True, False, None]


async def test_any_string_is_a_key_of_its_own(store):
    keys = ["", ".", "a/b", "\0", "?", "\ud800", "x" * 1023, "x" * 1024, "é" * 5000, "#" + digest("x" * 1024)]
    values = [{"n": n} for n in range(len(keys))]
    await store.put_many(keys, values)
    assert await store.get_many(keys) == values
    assert (sorted(await store.keys()), len(await store.keys(limit=3))) == (sorted(keys), 3)


async def test_the_last_of_a_repeated_key_stays(store):
    await store.put_many(["a", "a"], [{"n": 1}, {"n": 2}])
    assert await store.get_many(["a", "b", "a"]) == [{"n": 2}, None, {"n": 2}]
    assert await store.delete_many(["a", "b", "a"]) == 1


async def test_more_than_a_transaction_takes_is_split(store):
    keys = [*map(str, range(1001))]
    await store.put_many(keys, [{"n": 1}] * 1001)
    with pytest.raises(InvalidRequest):
        await store.put_many(keys[:2], [{"n": 2}, {"n": "x" * 2**20}])
    assert [entry["n"] for entry in await store.get_many(keys)] == [2] + [1] * 1000
    assert await store.delete_many(keys) == 1001


async def test_entries_expire_in_the_cluster(store):
    await store.put("long", {}, ttl=3600)
    await store.put("short", {}, ttl=0.2)
    async with asyncio.timeout(60):
        while await store.keys() != ["long"]:
            await asyncio.sleep(0.1)
    assert 0 < (await store.ttl("long"))[1] <= 3600


async def test_concurrent_writers_leave_one_value(store):
    await asyncio.gather(*(store.put("a", {"n": n}) for n in range(20)))
    assert (await store.get("a"))["n"] in range(20)


async def test_concurrent_calls_share_a_request(monkeypatch, faulty):
    monkeypatch.setattr("troupe_k2v.adapters.key_value.DEADLINE", TIME_LIMIT)
    monkeypatch.setenv("K2V_ENDPOINT", endpoint := faulty("pass"))
    store = TroupeStore(default_collection=uuid.uuid4().hex)
    await store.put("a", {"n": 1})
    assert await asyncio.gather(store.get("a"), store.put("b", {})) == [{"n": 1}, None]
    assert urlopen(f"{os.environ['TROUPE_TEST_CONTROL']}/pipelines/{endpoint.rpartition(':')[2]}", b"").read() == b"1"


async def test_destroying_a_collection_leaves_the_others(store):
    names = ["a", "ab", "a/0", "a" * 2000]
    for name in names:
        await store.put("k", {}, collection=name)
    assert [await store.destroy_collection("a"), await store.destroy_collection("a")] == [True, False]
    assert [await store.get("k", collection=name) for name in names] == [None, {}, {}, {}]


async def test_a_refused_entry_leaves_the_old_one(store):
    await store.put("a", {"n": 1})
    cases = [(InvalidTTLError, 1, -1), (SerializationError, {1}, None), (InvalidRequest, "x" * 2**20, None)]
    for error, value, ttl in cases:
        with pytest.raises(error):
            await store.put("a", {"n": value}, ttl=ttl)
    assert await store.get("a") == {"n": 1}


async def test_a_call_on_many_keys_is_one_request(store, requests):
    keys = [*map(str, range(50))]
    await store.put_many(keys, [{}] * 50)
    assert (await store.get_many(keys), await store.delete_many(keys), len(requests)) == ([{}] * 50, 50, 3)


async def test_a_read_that_exceeds_a_response_is_split(store, monkeypatch):
    values = [{"n": "x" * 4000}] * 4
    await store.put_many([*"abcd"], values)
    monkeypatch.setattr("troupe_k2v._limits.RESPONSE_BYTES_MAX", 10_000)
    assert await store.get_many([*"abcd"]) == values


async def test_a_write_fails_by_its_deadline(monkeypatch, faulty):
    monkeypatch.setenv("K2V_ENDPOINT", faulty("silent"))
    monkeypatch.setattr("troupe_k2v.adapters.key_value.DEADLINE", 0.5)
    with pytest.raises(OutcomeUnknown, match="within 0.5 s"):
        await TroupeStore().put("a", {})
