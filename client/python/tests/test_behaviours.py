"""The behaviours of docs/client-behaviours.md, for both clients, before and after a node is killed.

tests/clients/cluster.py provides the cluster. `unittest` runs the classes in the order of their names.
"""

import asyncio
import inspect
import itertools
import json
import os
import threading
import time
import unittest
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any, TypeVar, cast

import httpx

import troupe_k2v as k2v
from troupe_k2v import AsyncBucket, Bucket, Credentials, Item, Write

T = TypeVar("T")

ENDPOINTS = os.environ["K2V_ENDPOINT"].split(",")
KEY = Credentials(os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"])
NAUGHTY_KEYS: list[str] = json.loads((Path(__file__).parents[3] / "tests/clients/naughty-keys.json").read_bytes())
RACERS = 4

PLAIN = httpx.Client(timeout=None)
LOOP = asyncio.new_event_loop()
threading.Thread(target=LOOP.run_forever, daemon=True).start()


class Awaiting:
    """Gives an object of the asyncio client the interface of the blocking one, so that one suite tests both."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getitem__(self, key: str) -> "Awaiting":
        return Awaiting(self._inner[key])

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._inner, "aclose" if name == "close" else name)
        return (lambda *args, **kwargs: self._finish(member(*args, **kwargs))) if callable(member) else member

    def _finish(self, result: Any) -> Any:
        if inspect.isasyncgen(result):
            return self._iterate(result)
        return self._await(result) if inspect.isawaitable(result) else result

    def _iterate(self, stream: Any) -> Iterator[Any]:
        try:
            while (element := self._await(anext(stream, None))) is not None:
                yield element
        finally:
            self._await(stream.aclose())

    def _await(self, awaitable: Any) -> Any:
        async def run() -> Any:
            return await awaitable

        return asyncio.run_coroutine_threadsafe(run(), LOOP).result()


def control(path: str) -> str:
    return PLAIN.post(os.environ["TROUPE_TEST_CONTROL"] + path).raise_for_status().text


def race(racer: Callable[[int], T]) -> list[T]:
    with ThreadPoolExecutor(RACERS) as pool:
        return list(pool.map(racer, range(RACERS)))


def increment(item: Item) -> int:
    return int(item.json(0)) + 1


def until_ready(watch: Iterator[k2v.Change]) -> dict[tuple[str, str], str | None]:
    changes = itertools.takewhile(lambda change: change.kind != "ready", watch)
    return {(c.item.partition_key, c.item.sort_key): c.item.text() for c in changes if c.kind == "item"}


def until_item(watch: Iterator[k2v.Change], sort_key: str, text: str | None) -> Item:
    return next(c.item for c in watch if c.kind == "item" and (c.item.sort_key, c.item.text()) == (sort_key, text))


class ClusterTest(unittest.TestCase):
    is_asyncio = False

    def setUp(self) -> None:
        self.kv = self.open()
        self.key = uuid.uuid4().hex
        self.items = self.kv[self.key]

    def open(self, endpoints: list[str] = ENDPOINTS, key: Credentials = KEY, is_asyncio: bool = False) -> Bucket:
        name = os.environ["K2V_BUCKET"]
        if is_asyncio or self.is_asyncio:
            bucket = cast(Bucket, Awaiting(AsyncBucket(name, endpoints, key)))
        else:
            bucket = Bucket(name, endpoints, key)
        self.addCleanup(bucket.close)
        return bucket

    def behind(self, fault: str) -> k2v.Partition:
        """The test's partition, through an endpoint with a fault. A sound one follows if that never answers."""
        spare = [ENDPOINTS[2]] if fault in ("dead", "silent") else []
        return self.open([control(f"/endpoint/{fault}"), *spare])[self.key]


class Behaviours(ClusterTest):
    def test_values_round_trip(self) -> None:
        document = {"name": "Änn", "tags": [1, None, True]}
        self.items.put("bytes", bytes(range(256)))
        self.items.put("empty", b"")
        self.items.put("text", "grün")
        self.items.put("json", document)
        self.assertEqual(self.items.get("bytes").value(), bytes(range(256)))
        self.assertEqual(self.items.get("empty").value(), b"")
        self.assertEqual(self.items.get("text").text(), "grün")
        self.assertEqual(self.items.get("json").json(), document)
        self.assertRaises(k2v.InvalidRequest, self.items.put, "nan", float("nan"))

    def test_missing_item_has_no_value(self) -> None:
        missing = self.items.get("a")
        self.assertEqual((missing.exists, missing.value(), missing.json(7)), (False, None, 7))
        self.items.replace("a", "x", etag=missing.etag)
        self.items.delete("a")
        deleted = self.items.get("a")
        self.assertEqual((deleted.exists, deleted.text(), deleted.has_tombstone), (False, None, True))

    def test_naughty_keys_round_trip(self) -> None:
        for key in NAUGHTY_KEYS:
            self.kv[key].insert(key + self.key, key)
            self.assertEqual(self.kv[key].get(key + self.key).text(), key)
        # A batch has its keys in the body, so it shows that no URL was rewritten on its way.
        stored = self.kv.read((key, key + self.key) for key in NAUGHTY_KEYS)
        self.assertEqual([item and item.text() for item in stored], NAUGHTY_KEYS)
        for key in ("", "\ud800"):
            self.assertRaises(k2v.InvalidRequest, self.kv[key].get, "a")
            self.assertRaises(k2v.InvalidRequest, self.items.get, key)

    def test_put_replaces_what_was_read(self) -> None:
        first = self.items.put("a", "1")
        self.items.put("a", "2", token=first.token)
        self.assertEqual(self.items.get("a").values, (b"2",))
        self.items.put("a", "3", token=first.token)
        self.assertCountEqual(self.items.get("a").values, [b"2", b"3"])
        self.items.put("a", "4")
        self.assertEqual(self.items.get("a").values, (b"4",))

    def test_value_skips_tombstones(self) -> None:
        first = self.items.insert("a", "1")
        self.items.insert("a", "2")
        self.assertRaises(k2v.Conflict, self.items.get("a").value)
        self.items.delete("a", token=first.token)
        item = self.items.get("a")
        self.assertEqual((item.text(), item.has_tombstone), ("2", True))

    def test_resolve_merges_siblings(self) -> None:
        self.items.insert("a", "y", expires_in=3600)
        self.items.insert("a", "x", expires_in=7200)
        last = max(time or 0 for time in self.items.get("a").expires)
        self.assertEqual([item.sort_key for item in self.items.items(conflicts_only=True)], ["a"])
        merged = self.items.resolve("a", lambda item: b"".join(sorted(item.values)))
        self.assertEqual((merged.text(), merged.expires), ("xy", (last,)))
        self.assertEqual(self.items.resolve("a", lambda _: self.fail("there is no conflict")).text(), "xy")

    def test_create_has_one_winner(self) -> None:
        def create(racer: int) -> bool:
            with suppress(k2v.PreconditionFailed):
                return bool(self.items.create("name", racer))
            return False

        won = race(create)
        self.assertEqual(sum(won), 1)
        self.assertEqual(self.items.get("name").json(), won.index(True))

    def test_replace_needs_the_current_etag(self) -> None:
        stale = self.items.create("a", "1")
        current = self.items.replace("a", "2", etag=stale.etag)
        with self.assertRaises(k2v.PreconditionFailed) as refused:
            self.items.replace("a", "3", etag=stale.etag)
        self.assertEqual([(f.sort_key, f.etag) for f in refused.exception.failed], [("a", current.etag)])
        self.assertRaises(k2v.PreconditionFailed, self.items.delete, "a", etag=stale.etag)
        self.assertEqual(self.items.get("a").text(), "2")
        self.items.delete("a", etag=current.etag)
        self.assertFalse(self.items.get("a").exists)

    def test_update_counts_every_increment(self) -> None:
        counts = race(lambda _: [self.items.update("n", increment) for _ in range(3)])
        self.assertCountEqual(itertools.chain(*counts), range(1, 3 * RACERS + 1))
        self.assertEqual(self.items.get("n").json(), 3 * RACERS)
        self.items.update("n", lambda _: None)
        self.assertFalse(self.items.get("n").exists)

    def test_take_hands_out_each_item_once(self) -> None:
        self.kv.write(Write(self.key, f"{job:02}", job) for job in range(12))
        self.assertEqual([job.json() for job in self.items.take(reverse=True)], [11])
        taken = race(lambda _: [job.json() for page in iter(lambda: self.items.take(limit=2), []) for job in page])
        self.assertCountEqual(itertools.chain(*taken), range(11))

    def test_values_expire(self) -> None:
        before = int(time.time())
        self.items.put("long", "x", expires_in=timedelta(hours=1))
        self.items.create("short", "x", expires_in=1)
        [expires] = self.items.get("long").expires
        self.assertIn(expires, range(before + 3600, int(time.time()) + 3602))
        while self.items.get("short").exists:
            time.sleep(0.2)
        self.assertEqual([(item.sort_key, item.expires) for item in self.items.items()], [("long", (expires,))])

    def test_batches_write_and_read_many_items(self) -> None:
        other = self.key + "/other"
        versions = self.kv.write([Write(self.key, "a", "1"), Write(other, "b", "2"), Write(other, "c", "3")])
        self.kv.write([Write(other, "c", None, token=versions[2].token)])
        read = self.kv.read([(other, "b"), (other, "c"), (other, "d"), (self.key, "a")])
        expected = [("2", versions[1].etag), None, None, ("1", versions[0].etag)]
        self.assertEqual([item and (item.text(), item.etag) for item in read], expected)
        self.assertEqual(self.kv[other].delete_range(), 1)

    def test_conditional_batch_is_all_or_nothing(self) -> None:
        taken = self.items.create("b", "old")
        with self.assertRaises(k2v.PreconditionFailed) as refused:
            self.kv.write(Write(self.key, key, "new", condition="absent") for key in "ab")
        self.assertEqual([(f.sort_key, f.etag) for f in refused.exception.failed], [("b", taken.etag)])
        self.assertFalse(self.items.get("a").exists)
        self.kv.write([Write(self.key, "a", "new", condition="absent"), Write(self.key, "b", None, condition="exists")])
        self.assertEqual([item.sort_key for item in self.items.items()], ["a"])

    def test_listings_stream_across_pages(self) -> None:
        def keys(**options: Any) -> str:
            return "".join(item.sort_key for item in self.items.items(page_size=2, **options))

        self.kv.write(Write(pk, key, key) for key in "abcde" for pk in (self.key, f"{self.key}/{key}"))
        self.assertEqual([len(page) for page in self.items.pages(page_size=2)], [2, 2, 1])
        self.assertEqual([keys(), keys(start="b", end="e"), keys(prefix="c"), keys(limit=0)], ["abcde", "bcd", "c", ""])
        self.assertEqual(keys(reverse=True, limit=3), "edc")
        partitions = self.kv.partitions(prefix=self.key + "/", reverse=True, page_size=2)
        self.assertEqual([(p.partition_key[-1], p.entries) for p in partitions], [(key, 1) for key in "edcba"])

    def test_watch_yields_content_then_changes(self) -> None:
        self.items.put("a", "1")
        with closing(self.items.watch()) as watch:
            self.assertEqual(next(watch).kind, "reset")
            self.assertEqual(until_ready(watch), {(self.key, "a"): "1"})
            self.items.put("b", "2")
            self.items.replace("b", "3", etag=until_item(watch, "b", "2").etag)
            self.items.delete("a")
            until_item(watch, "a", None)

    def test_watch_follows_several_partitions(self) -> None:
        a, b, c = (f"{self.key}/{name}" for name in "abc")
        self.kv.write([Write(a, "x", "1"), Write(c, "x", "3")])
        with closing(self.kv.watch([a, b])) as some, closing(self.kv.watch(prefix=self.key)) as every:
            self.assertEqual(until_ready(some), {(a, "x"): "1"})
            self.assertEqual(until_ready(every), {(a, "x"): "1", (c, "x"): "3"})
            self.kv[b].put("x", "2")
            self.assertEqual([until_item(watch, "x", "2").partition_key for watch in (some, every)], [b, b])

    def test_presigned_urls_need_no_credentials(self) -> None:
        items = self.open(ENDPOINTS[1:])[self.key + "/é +"]
        PLAIN.put(items.presign("a&b", method="PUT"), content=b"upload").raise_for_status()
        self.assertEqual(PLAIN.get(items.presign("a&b", expires_in=600)).content, b"upload")
        self.assertEqual(PLAIN.put(items.presign("a&b"), content=b"other").status_code, 403)

    def test_delegated_credentials_are_confined(self) -> None:
        writer = self.open(key=self.kv.delegate(expires_in=600, prefix=self.key + "/ann/", write=True))
        reader = self.open(key=self.kv.delegate(expires_in=600, prefix=self.key))
        writer[self.key + "/ann/notes"].create("a", "1")
        self.assertRaises(k2v.Denied, writer[self.key + "/bob/notes"].get, "a")
        self.assertEqual(PLAIN.get(writer[self.key + "/ann/notes"].presign("a")).text, "1")
        self.assertEqual(reader[self.key + "/ann/notes"].get("a").text(), "1")
        self.assertRaises(k2v.Denied, reader[self.key + "/ann/notes"].put, "a", "2")
        self.assertRaises(k2v.InvalidRequest, writer.delegate, expires_in=600)

    def test_errors_have_classes(self) -> None:
        with self.assertRaises(k2v.InvalidRequest) as invalid:
            self.items.get("k" * 1025)
        self.assertEqual((invalid.exception.status, invalid.exception.code), (400, "KeyTooLong"))
        stranger = self.open(key=replace(KEY, secret_access_key="wrong"))
        self.assertRaises(k2v.Denied, stranger[self.key].get, "a")
        self.assertRaises(k2v.Denied, next, stranger.watch())
        nowhere = self.open([control("/endpoint/dead") for _ in range(5)])
        self.assertRaises(k2v.Unavailable, nowhere[self.key].create, "a", "1")
        self.assertRaises(k2v.Unavailable, next, nowhere.watch())

    def test_dead_endpoint_is_skipped(self) -> None:
        self.behind("dead").create("a", "1")
        self.assertEqual(self.behind("dead").get("a").text(), "1")

    def test_unapplied_write_is_repeated(self) -> None:
        self.behind("refuse").create("a", "1")
        self.assertEqual(self.items.get("a").text(), "1")

    def test_lost_answer_is_repeated_only_if_safe(self) -> None:
        for fault in ("lose", "bad-gateway"):
            self.behind(fault).put("a", "1")
            self.assertEqual(self.items.get("a").text(), "1")
            self.assertRaises(k2v.OutcomeUnknown, self.behind(fault).create, "b", "2")
            self.assertRaises(k2v.OutcomeUnknown, self.behind(fault).take)
            self.assertEqual([job.sort_key for job in self.items.take(limit=9)], ["b"])
        # The attempts after the first are certainly not applied, but the first is.
        lossy = self.open([control(f"/endpoint/{fault}") for fault in ["lose"] + ["dead"] * 4])
        self.assertRaises(k2v.OutcomeUnknown, lossy[self.key].put, "c", "3")

    def test_update_stops_at_an_unknown_outcome(self) -> None:
        seen: list[int] = []

        def change(item: Item) -> int:
            seen.append(item.json(0))
            return increment(item)

        self.assertRaises(k2v.OutcomeUnknown, self.behind("lose").update, "n", change)
        self.assertEqual((seen, self.items.get("n").json()), ([0], 1))


class Phase1Blocking(Behaviours):
    def test_silent_endpoint_gets_no_conditional_write(self) -> None:
        self.behind("silent").create("a", "1")
        self.assertEqual(self.items.get("a").text(), "1")


class Phase1Asyncio(Behaviours):
    is_asyncio = True


class Phase2Kill(ClusterTest):
    """Both clients count and watch through the first node while it is killed."""

    acknowledged: list[int]
    unknown: int
    final: int
    watched: list[tuple[dict[str, str | None], list[k2v.K2VError]]]

    @classmethod
    def setUpClass(cls) -> None:
        test = cls()
        test.setUp()
        clients = [test.open(is_asyncio=is_asyncio)[test.key] for is_asyncio in (False, True)]
        cls.acknowledged, killed = [], threading.Event()
        with ThreadPoolExecutor(4) as pool:
            watching = threading.Barrier(3)
            watchers = [pool.submit(cls.watch, test.open(is_asyncio=a)[test.key], watching) for a in (False, True)]
            watching.wait()
            counters = [pool.submit(cls.count, client, killed) for client in clients]
            control("/kill")
            killed.set()
            try:
                cls.unknown = sum(counter.result() for counter in counters)
                cls.final = test.items.get("n").json()
            finally:
                test.items.put("end", "end")
            cls.watched = [watcher.result() for watcher in watchers]
        test.doCleanups()

    @classmethod
    def count(cls, items: k2v.Partition, killed: threading.Event) -> int:
        """Counts until three increments were acknowledged after the kill. Returns the number of unknown outcomes."""
        unknown = after = 0
        while after < 3:
            was_killed = killed.wait(0.1)
            try:
                cls.acknowledged.append(items.update("n", increment))
                after += was_killed
            except k2v.OutcomeUnknown:
                unknown += 1
        return unknown

    @staticmethod
    def watch(items: k2v.Partition, watching: threading.Barrier) -> tuple[dict[str, str | None], list[k2v.K2VError]]:
        copy: dict[str, str | None] = {}
        interruptions: list[k2v.K2VError] = []
        with closing(items.watch(on_interruption=interruptions.append)) as watch:
            try:
                until_ready(watch)
            finally:
                watching.wait()
            for change in watch:
                if change.kind == "item":
                    copy[change.item.sort_key] = change.item.text()
                if "end" in copy and copy.get("n") == items.get("n").text():
                    break
        return copy, interruptions

    def test_calls_survive_a_killed_node(self) -> None:
        self.assertEqual(len(set(self.acknowledged)), len(self.acknowledged))
        self.assertIn(self.final - len(self.acknowledged), range(self.unknown + 1))

    def test_watch_survives_a_killed_node(self) -> None:
        for copy, interruptions in self.watched:
            self.assertEqual(copy, {"n": str(self.final), "end": "end"})
            self.assertTrue(interruptions)


class Phase3Blocking(Behaviours):
    pass


class Phase3Asyncio(Behaviours):
    is_asyncio = True


del Behaviours
