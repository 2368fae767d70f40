"""The behaviours of tests/vectors/behaviours.md, for both clients, before and after a node is killed.

tests/clients/python_js/cluster.py provides the cluster. `unittest` runs the classes in the order of their names.
"""

import asyncio
import enum
import inspect
import itertools
import json
import multiprocessing
import os
import signal
import ssl
import subprocess
import sys
import threading
import time
import unittest
import uuid
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, ExitStack, closing, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from email.message import Message
from pathlib import Path
from typing import Any, TypeVar, cast
from unittest import mock
from urllib import request
from urllib.error import HTTPError

import troupe_k2v as k2v
from troupe_k2v import DELETE, NEVER, AsyncBucket, Bucket, Credentials, Item, Op, Write
from troupe_k2v.adapters._namespace import sort_key as adapter_key

T = TypeVar("T")

ENDPOINTS = os.environ["K2V_ENDPOINT"].split(",")
KEY = Credentials(os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"])
NAUGHTY_KEYS: list[str] = json.loads(
    (Path(__file__).parents[3] / "tests/clients/python_js/naughty-keys.json").read_bytes()
)
FAULTS: list[dict[str, Any]] = json.loads((Path(__file__).parents[3] / "tests/vectors/faults.json").read_bytes())
NO_JOBS: list[str] = json.loads((Path(__file__).parents[3] / "tests/vectors/no-jobs.json").read_bytes())
RACERS = 4

PLAIN = request.build_opener(request.ProxyHandler({}))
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

    def __iter__(self) -> Iterator[Any]:
        return self._iterate(aiter(self._inner))

    def __enter__(self) -> Any:
        return self.__aenter__()

    def __exit__(self, *exception: object) -> Any:
        return self.__aexit__(*exception)

    def _finish(self, result: Any) -> Any:
        if inspect.isasyncgen(result):
            return self._iterate(result)
        if inspect.isawaitable(result):
            return self._finish(self._await(result))
        if isinstance(result, list):
            return [self._finish(element) for element in result]
        is_asyncio = isinstance(result, k2v.AsyncJob | k2v.AsyncLease | AbstractAsyncContextManager)
        return Awaiting(result) if is_asyncio else result

    def _iterate(self, stream: Any) -> Iterator[Any]:
        try:
            while (element := self._await(anext(stream, None))) is not None:
                yield self._finish(element)
        finally:
            self._await(stream.aclose())

    def _await(self, awaitable: Any) -> Any:
        async def run() -> Any:
            return await awaitable

        return asyncio.run_coroutine_threadsafe(run(), LOOP).result()


def answered(call: Callable[[], T]) -> T:
    """Repeats a call of a short lease. The lease is also its deadline, which a busy machine may miss."""
    for _ in range(30):
        with suppress(k2v.OutcomeUnknown, k2v.Unavailable):
            return call()
    return call()


def plain(method: str, url: str, body: bytes | None = None) -> str:
    with PLAIN.open(request.Request(url, body, {"accept": "*/*"}, method=method)) as response:
        return str(response.read().decode())


def control(path: str) -> str:
    return plain("POST", os.environ["TROUPE_TEST_CONTROL"] + path)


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
    is_pipelined = False
    """Whether even a lone call travels in a pipeline, if it may."""

    def setUp(self) -> None:
        # A busy machine may stall the cluster for longer than the real grace, which test_protocol.py tests.
        self.enterContext(mock.patch("troupe_k2v._limits.WAIT_GRACE", 60))
        if self.is_pipelined:
            self.enterContext(mock.patch("troupe_k2v._limits.PIPELINE_ENTRIES_MIN", 1))
        self.kv = self.open()
        self.key = uuid.uuid4().hex
        self.items = self.kv[self.key]

    def open(
        self, endpoints: list[str] = ENDPOINTS, key: Credentials = KEY, is_asyncio: bool = False, **options: Any
    ) -> Bucket:
        name = os.environ["K2V_BUCKET"]
        if is_asyncio or self.is_asyncio:
            bucket = cast(Bucket, Awaiting(AsyncBucket(name, endpoints, key, **options)))
        else:
            bucket = Bucket(name, endpoints, key, **options)
        self.addCleanup(bucket.close)
        return bucket

    def behind(self, fault: str, **options: Any) -> k2v.Partition:
        """The test's partition, through an endpoint with a fault. A sound one follows if that never answers."""
        spare = [ENDPOINTS[2]] if fault == "dead" else []
        return self.open([control(f"/endpoint/{fault}"), *spare], **options)[self.key]

    def make(self, kind: type[T], *args: Any, partition: k2v.Partition | None = None, **options: Any) -> T:
        """A lock, a queue or a rate limit, by default on the test's partition."""
        items: Any = partition or self.items
        if not self.is_asyncio:
            return kind(*(items, *args), **options)
        options = {name: getattr(value, "_inner", value) for name, value in options.items()}
        return cast(T, Awaiting(getattr(k2v, f"Async{kind.__name__}")(items._inner, *args, **options)))


class Behaviours(ClusterTest):
    def test_values_round_trip(self) -> None:
        document = {"name": "Änn", "tags": [1, None, True]}
        self.items.set("bytes", bytes(range(256)))
        self.items.set("empty", b"")
        self.items.set("text", "grün")
        self.items.set("json", document)
        self.assertEqual(self.items.get("bytes").value(), bytes(range(256)))
        self.assertEqual(self.items.get("empty").value(), b"")
        self.assertEqual(self.items.get("text").text(), "grün")
        self.assertEqual(self.items.get("json").json(), document)
        self.assertRaises(k2v.InvalidRequest, self.items.set, "nan", float("nan"))

    def test_missing_item_has_no_value(self) -> None:
        missing = self.items.get("a")
        self.assertEqual((missing.exists, missing.value(), missing.json(7)), (False, None, 7))
        self.items.replace("a", "x", etag=missing.etag)
        self.items.delete("a")
        deleted = self.items.get("a")
        self.assertEqual((deleted.exists, deleted.text(), deleted.has_tombstone), (False, None, True))
        self.items.set("a", "")
        self.assertEqual([bool(item) for item in (missing, deleted, self.items.get("a"))], [False, False, True])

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

    def test_members_of_enums_count_as_their_values(self) -> None:
        def member(value: Any) -> Any:
            return cast(Any, enum.Enum)("Kind", {"NAME": value}, type=type(value)).NAME

        kv = self.open(key=Credentials(member(KEY.access_key_id), member(KEY.secret_access_key)))
        items = kv[member(self.key)]
        version = items.set(member("a"), member(b"1"))
        self.assertEqual(repr(items.get(member("a"))), repr(self.items.get("a")))
        items.insert(member("a"), member("2"), token=member(version.token), expires_in=member(600.5))
        self.assertEqual(plain("GET", items.presign(member("a"), method=member("GET"))), "2")
        self.assertEqual(len(list(kv.partitions(prefix=member(self.key), limit=member(1)))), 1)

        self.make(k2v.RateLimit, member(5), member(600)).hit(member("b"))
        self.assertEqual(list(self.items.keys()), ["a", "b/5/600000"])
        self.assertEqual(adapter_key(member("a")), "=a")

    def test_insert_replaces_what_was_read(self) -> None:
        first = self.items.insert("a", "1")
        self.items.insert("a", "2", token=first.token)
        self.assertEqual(self.items.get("a").values, (b"2",))
        self.items.insert("a", "3", token=first.token)
        self.assertCountEqual(self.items.get("a").values, [b"2", b"3"])
        self.items.insert("a", "4", token=self.items.get("a").token)
        self.assertEqual(self.items.get("a").values, (b"4",))

    def test_set_leaves_no_siblings(self) -> None:
        self.kv.write(Write(self.key, "a", value) for value in "xy")
        counts = race(lambda n: [self.items.set("a", n) and len(self.items.get("a").values) for _ in range(5)])
        self.assertEqual(counts, [[1] * 5] * RACERS)

    def test_many_items_are_set_and_read_in_one_step(self) -> None:
        def set_and_read(racer: int) -> int:
            self.items.set_many(dict.fromkeys("abc", racer))
            return len({item.json() for item in self.items.get_many(list("abc"))})

        self.assertEqual(race(set_and_read), [1] * RACERS)
        self.assertRaises(k2v.InvalidRequest, self.items.set_many, {str(n): n for n in range(1001)})
        first, missing, again = self.items.get_many(["a", "0", "a"])
        self.assertEqual((again, missing.exists, first.etag), (first, False, self.items.get("a").etag))
        self.assertEqual((self.items.get_many([]), self.items.set_many({})), ([], []))

    def test_pop_has_one_winner(self) -> None:
        self.items.set_many({"a": "1", "b": "2"})
        self.assertCountEqual(race(lambda _: self.items.pop("a").text()), ["1"] + [None] * (RACERS - 1))
        self.assertEqual([self.items.delete("b"), self.items.delete("b")], [True, False])

    def test_incr_counts_within_its_bounds(self) -> None:
        def reason(sort_key: str, by: int, **bounds: int) -> str:
            with self.assertRaises(k2v.PreconditionFailed) as refused:
                self.items.incr(sort_key, by, **bounds)
            return refused.exception.failed[0].reason

        self.items.incr("n", 0, expires_at=4_000_000_000)
        self.assertCountEqual(race(lambda _: self.items.incr("n", expires_in=60)), range(1, RACERS + 1))
        self.items.set("text", "x")
        reasons = [reason("n", 1, max=RACERS), reason("n", -99, min=0), reason("n", 2**63 - 1), reason("text", 1)]
        self.assertEqual(reasons, ["aboveMax", "belowMin", "overflow", "notInteger"])
        item = self.items.get("n")
        self.assertEqual((item.json(), item.expires), (RACERS, (4_000_000_000,)))

    def test_touch_changes_only_the_expiry(self) -> None:
        self.items.set("a", "1", expires_in=600)
        for at in (4_000_000_000.5, None):
            self.assertTrue(self.items.touch("a", expires_at=at or NEVER))
            item = self.items.get("a")
            self.assertEqual((item.text(), item.expires), ("1", (at,)))
        self.assertFalse(self.items.touch("b", expires_in=60))
        self.assertFalse(self.items.get("b").exists)

    def test_transact_is_all_or_nothing(self) -> None:
        self.items.set_many({"a": "1", "b": "2"})
        ops = [Op.set("a", "new", get=True), Op.delete("b"), Op.incr("n", 5, expires_at=4_000_000_000)]
        with self.assertRaises(k2v.PreconditionFailed) as refused:
            self.items.transact([*ops, Op.check("c", "exists")])
        self.assertEqual([(f.sort_key, f.reason) for f in refused.exception.failed], [("c", "condition")])
        a, b, n, c = self.items.transact([*ops, Op.check("c", "absent")])
        self.assertEqual((a.before.text(), b.existed, n.sum, n.expires, c.existed), ("1", True, 5, 4e9, False))
        self.assertEqual([(item.text(), item.etag) for item in self.items.items()], [("new", a.etag), ("5", n.etag)])

    def test_keys_are_listed_without_values(self) -> None:
        self.items.set_many(dict.fromkeys("abcde", "x"))
        self.items.delete("c")
        self.assertEqual("".join(self.items.keys(page_size=2)), "abde")
        self.assertEqual("".join(self.items.keys(start="d", reverse=True, limit=2)), "db")

    def test_lock_has_one_holder(self) -> None:
        lock, fences = self.make(k2v.Lock, "lock"), []

        def work(_: int) -> None:
            with lock.hold() as lease:
                fences.append(lease.fence)
                self.items.set("n", increment(self.items.get("n")))

        race(work)
        self.assertEqual((fences, self.items.get("n").json()), (sorted(set(fences)), RACERS))
        with self.assertRaises(k2v.LockTimeout), lock.hold(), lock.hold(wait=0.1):
            self.fail("the lock has two holders")
        self.assertTrue(lock.acquire(wait=0))

    def test_lock_is_renewed_or_known_lost(self) -> None:
        other = self.make(k2v.Lock, "lock")
        # A busy machine may delay a renewal beyond the lease, so the lease grows until it is kept.
        for seconds in (2, 8, 32):
            name = f"renewed {seconds}"
            try:
                with self.make(k2v.Lock, name, lease=seconds).hold() as lease:
                    during = (self.make(k2v.Lock, name).acquire(wait=seconds + 0.1), lease.is_held)
                break
            except k2v.LockLost:
                self.assertLess(seconds, 32)
        self.assertEqual((during, lease.is_held), ((None, True), False))
        old = self.make(k2v.Lock, "lock", lease=0.3).acquire()
        assert old
        with self.assertRaises(k2v.LockLost), other.hold() as new:
            self.assertGreater(new.fence, old.fence)
            self.assertEqual((old.is_held, answered(old.renew), answered(old.release)), (False, False, False))
            self.assertTrue(self.items.delete("lock"))

    def test_queue_redelivers_until_acknowledged(self) -> None:
        queue, hasty = self.make(k2v.Queue, lease=600), self.make(k2v.Queue, lease=0.1)
        queue.put({"page": 1})
        [first], [second] = hasty.take(wait=60), queue.take(wait=60)
        self.assertEqual((first.ack(), first.extend(), first.retry()), (False, False, False))
        self.assertEqual((second.retry(), second.ack()), (True, False))
        third = next(iter(hasty))
        self.assertEqual((first.attempts, third.attempts, third.name, third.json()), (1, 3, first.name, {"page": 1}))
        self.assertEqual((third.extend(600), queue.take(wait=0.3), third.ack()), (True, [], True))
        self.assertEqual(list(self.items.keys()), [])

    def test_queue_delays_and_waits(self) -> None:
        queue = self.make(k2v.Queue, lease=600)
        queue.put("tomorrow", delay=timedelta(days=1))
        queue.put("a")
        self.items.transact([Op.set("state", "x"), Op.enqueue("b"), Op.enqueue("c")])
        self.assertEqual([job.text() for job in queue.take(limit=9)], ["a", "b", "c"])
        queue.put("soon", delay=0.3)
        self.assertEqual([job.text() for job in queue.take(wait=60, limit=9)], ["soon"])

    def test_queue_moves_failing_jobs_to_dead_letters(self) -> None:
        dead = self.kv[self.key + "/dead"]
        queue = self.make(k2v.Queue, max_attempts=2, dead_letter=dead)
        queue.put("poison")
        for _ in range(2):
            [poison] = queue.take(wait=60)
            poison.retry()
        self.assertEqual((poison.retry(), list(self.items.keys())), (False, []))
        queue.put("abandoned")
        for _ in range(2):
            self.items.transact([Op.requeue(queue.take(wait=60)[0].sort_key)])
        queue.put("sound")
        self.assertEqual([(job.text(), job.ack()) for job in queue.take()], [("sound", True)])
        self.assertEqual(list(self.items.keys()), [])
        self.items = dead
        first, second = self.make(k2v.Queue).take(limit=9)
        self.assertEqual((first.name, first.text(), second.text()), (poison.name, "poison", "abandoned"))

    def test_rate_limit_admits_exactly_its_limit(self) -> None:
        limit = self.make(k2v.RateLimit, 5, 3600)
        verdicts = list(itertools.chain(*race(lambda _: [limit.hit("ann") for _ in range(3)])))
        self.assertCountEqual([verdict.remaining for verdict in verdicts if verdict], range(5))
        self.assertTrue(all(0 < verdict.retry_after <= 3600 for verdict in verdicts if not verdict))
        self.assertEqual([limit.hit("bob", cost).allowed for cost in (3, 3, 2)], [True, False, True])
        self.assertTrue(self.make(k2v.RateLimit, 1, 3600).hit("ann").allowed)
        limit.reset("ann")
        self.assertEqual(list(self.items.keys()), ["ann/1/3600000", "bob/5/3600000"])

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
        self.items.update("n", lambda _: DELETE, expires_in=60)
        self.assertFalse(self.items.get("n").exists)

    def test_take_hands_out_each_item_once(self) -> None:
        self.kv.write(Write(self.key, f"{job:02}", job) for job in range(12))
        self.assertEqual([job.json() for job in self.items.take(reverse=True)], [11])
        taken = race(lambda _: [job.json() for page in iter(lambda: self.items.take(limit=2), []) for job in page])
        self.assertCountEqual(itertools.chain(*taken), range(11))
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(self.items.take, wait=60)
            self.assertEqual(self.items.take(wait=0.1), [])
            self.items.set("late", 12)
            self.assertEqual([job.json() for job in waiting.result()], [12])

    def test_values_expire(self) -> None:
        before = time.time()
        self.items.set("long", "x", expires_in=timedelta(hours=1))
        self.items.create("short", "x", expires_in=0.25)
        [expires] = self.items.get("long").expires
        self.assertTrue(expires and before + 3599 < expires < time.time() + 3601)
        for at in (4_000_000_000.001, 4_000_000_000.1, 4_000_000_000.999):
            self.items.set("exact", "x", expires_at=at)
            self.assertEqual((self.items.get("exact").expires, self.items.pop("exact").expires), ((at,), (at,)))
        while self.items.get("short").exists:
            time.sleep(0.2)
        self.assertEqual([(item.sort_key, item.expires) for item in self.items.items()], [("long", (expires,))])

    def test_batches_write_and_read_many_items(self) -> None:
        other = self.key + "/other"
        versions = self.kv.write([Write(self.key, "a", "1"), Write(other, "b", "2"), Write(other, "c", "3")])
        self.kv.write([Write(other, "c", DELETE, token=versions[2].token)])
        read = self.kv.read([(other, "b"), (other, "c"), (other, "d"), (self.key, "a")])
        expected = [("2", versions[1].etag), None, None, ("1", versions[0].etag)]
        self.assertEqual([item and (item.text(), item.etag) for item in read], expected)
        self.assertEqual(self.kv[other].delete_range(all=True), 1)

    def test_conditional_batch_is_all_or_nothing(self) -> None:
        taken = self.items.create("b", "old")
        with self.assertRaises(k2v.PreconditionFailed) as refused:
            self.kv.write(Write(self.key, key, "new", condition="absent") for key in "ab")
        self.assertEqual([(f.sort_key, f.etag) for f in refused.exception.failed], [("b", taken.etag)])
        self.assertFalse(self.items.get("a").exists)
        self.kv.write(
            [Write(self.key, "a", "new", condition="absent"), Write(self.key, "b", DELETE, condition="exists")]
        )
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
        self.items.set("a", "1")
        with closing(self.items.watch()) as watch:
            self.assertEqual(next(watch).kind, "reset")
            self.assertEqual(until_ready(watch), {(self.key, "a"): "1"})
            self.items.set("b", "2")
            self.items.replace("b", "3", etag=until_item(watch, "b", "2").etag)
            self.items.delete("a")
            until_item(watch, "a", None)

    def test_watch_says_why_it_resets(self) -> None:
        for since, reason in [(None, "new"), ("of-another-cluster", "lost")]:
            for watch in self.items.watch(since=since), self.kv.watch(prefix=self.key, since=since):
                with closing(watch):
                    change = next(watch)
                    self.assertEqual(change.reason if change.kind == "reset" else change, reason)

    def test_watch_resumes_a_listing(self) -> None:
        self.kv.write(Write(self.key, f"{n:02}", "x" * 20_000) for n in range(12))
        scopes: list[dict[str, Any]] = [{"partitions": [self.key]}, {"prefix": self.key}]
        for scope in scopes:
            with closing(self.kv.watch(**scope)) as watch:
                cursor = next(c.cursor for c in watch if c.kind == "item" and c.item.sort_key == "07")
            with closing(self.kv.watch(**scope, since=cursor)) as watch:
                rest = list(itertools.takewhile(lambda change: change.kind != "ready", watch))
            self.assertNotIn("reset", [change.kind for change in rest])
            keys = [c.item.sort_key for c in rest if c.kind == "item"]
            # A prefix's watch repeats an item, at any place, when the slowest replica logs it.
            self.assertEqual(sorted(set(keys))[-4:] if "prefix" in scope else keys[:4], ["08", "09", "10", "11"])

    def test_watch_prunes_deleted_items(self) -> None:
        kept, deleted = ["b", "\uff5e", "\uff5e\uff5e", "\U0001f600"], ["a", "bb", "\uff5f", "\U0001f601"]
        self.kv.write(Write(self.key, key, "x" * 150_000) for key in kept)
        with closing(self.items.watch()) as watch:
            cursor = next(change.cursor for change in watch if change.kind == "ready")
        # The suffix makes it the cursor of a watch that has found its marker expired.
        with closing(self.items.watch(since=f"{cursor}~p~", prune=True)) as watch:
            prunes = [c for c in itertools.takewhile(lambda change: change.kind != "ready", watch) if c.kind == "prune"]
        self.assertGreater(len(prunes), 1)
        self.assertEqual([key for prune in prunes for key in kept + deleted if prune.is_deleted(key)], deleted)

    def test_watch_follows_several_partitions(self) -> None:
        a, b, c = (f"{self.key}/{name}" for name in "abc")
        self.kv.write([Write(a, "x", "1"), Write(c, "x", "3")])
        with closing(self.kv.watch([a, b])) as some, closing(self.kv.watch(prefix=self.key)) as every:
            self.assertEqual(until_ready(some), {(a, "x"): "1"})
            self.assertEqual(until_ready(every), {(a, "x"): "1", (c, "x"): "3"})
            self.kv[b].set("x", "2")
            self.assertEqual([until_item(watch, "x", "2").partition_key for watch in (some, every)], [b, b])

    def test_presigned_urls_need_no_credentials(self) -> None:
        items = self.open(ENDPOINTS[1:])[self.key + "/é +"]
        plain("PUT", items.presign("a&b", method="PUT"), b"upload")
        self.assertEqual(plain("GET", items.presign("a&b", expires_in=600)), "upload")
        self.assertRaisesRegex(HTTPError, "403", plain, "PUT", items.presign("a&b"), b"other")

    def test_delegated_credentials_are_confined(self) -> None:
        writer = self.open(key=self.kv.delegate(expires_in=600, prefix=self.key + "/ann/", write=True))
        reader = self.open(key=self.kv.delegate(expires_in=600, prefix=self.key))
        writer[self.key + "/ann/notes"].create("a", "1")
        self.assertRaises(k2v.Denied, writer[self.key + "/bob/notes"].get, "a")
        self.assertEqual(plain("GET", writer[self.key + "/ann/notes"].presign("a")), "1")
        self.assertEqual(reader[self.key + "/ann/notes"].get("a").text(), "1")
        self.assertRaises(k2v.Denied, reader[self.key + "/ann/notes"].set, "a", "2")
        self.assertRaises(k2v.InvalidRequest, writer.delegate, expires_in=600, prefix=self.key)

    def test_key_that_cannot_read_sets_deletes_and_enqueues(self) -> None:
        blind = self.open(key=self.kv.delegate(expires_in=600, prefix=self.key, read=False, write=True))[self.key]
        blind.set_many({"a": "v", "b": "v"})
        self.assertEqual((blind.set("a", "1").etag, blind.delete("a")), ("", None))
        self.assertRaises(k2v.Denied, blind.pop, "b")
        self.assertEqual(list(self.items.keys()), ["b"])
        self.make(k2v.Queue, partition=blind).put("job")

    def test_stuck_dead_letter_holds_up_no_job(self) -> None:
        name = self.key + "/dead"
        full = self.open(key=self.kv.delegate(expires_in=600, prefix=name, write=True, stored_bytes=1))[name]
        queue = self.make(k2v.Queue, lease=3600, max_attempts=1, dead_letter=full)
        for limit in (1, 9, None):
            queue.put("abandoned")
            self.items.transact([Op.requeue(queue.take(wait=60)[0].sort_key)])
            if limit:
                queue.put("sound")
                self.assertEqual([job.text() for job in queue.take(limit=limit)], ["sound"])
        self.assertRaises(k2v.Denied, queue.take, wait=60)
        self.assertEqual(len(list(self.items.keys())), 5)

    def test_delegated_limits_apply(self) -> None:
        def limited(**limit: Any) -> k2v.Partition:
            prefix = f"{self.key}/{limit}"
            key = self.kv.delegate(expires_in=600, prefix=prefix, write=True, **limit)
            # The default deadline would outlast the longest debt.
            return self.open(key=key, deadline=30)[prefix]

        slow = limited(requests_per_second=2)
        self.assertEqual(max(race(lambda _: slow.incr("n"))), RACERS)
        for user, code in ((limited(bytes_per_second=10), "SlowDown"), (limited(stored_bytes=1000), "QuotaExceeded")):
            with self.assertRaises(k2v.K2VError) as refusal:
                for number in range(200):
                    user.set(str(number), "v" * 10_000)
                    time.sleep(0.25)
            self.assertEqual(refusal.exception.code, code)
        for slip in (None, 0, 1.5):
            self.assertRaises(k2v.InvalidRequest, limited, stored_bytes=slip)

    def test_revoked_credentials_are_denied(self) -> None:
        user = self.open(key=self.kv.delegate(expires_in=600, prefix=self.key))
        self.assertRaises(k2v.Denied, user.revoke, self.key)
        self.assertRaises(k2v.InvalidRequest, self.kv.revoke, "")
        watch = user[self.key].watch()
        until_ready(watch)
        self.kv.revoke(self.key)
        self.assertRaisesRegex(k2v.Denied, "RevokedToken", list, watch)
        self.open(key=self.kv.delegate(expires_in=600, prefix=self.key))[self.key].get("a")

    def test_subject_is_revoked_alone(self) -> None:
        def member(subject: str, prefix: str) -> Any:
            return self.open(key=self.kv.delegate(expires_in=600, prefix=prefix, subject=subject))[prefix]

        bob = f'{self.key} "bö"'
        ann, elsewhere = member(f"{self.key} ann", self.key), member(bob, f"{self.key}/other")
        watch = member(bob, self.key).watch()
        until_ready(watch)
        self.kv.revoke(subject=bob)
        self.assertRaisesRegex(k2v.Denied, "RevokedToken", list, watch)
        self.assertRaisesRegex(k2v.Denied, "RevokedToken", lambda: list(elsewhere.watch()))
        ann.get("a")
        member("é" * 128, self.key).get("a")
        for slip in ("", "bob\n", "é" * 129, None):
            self.assertRaises(k2v.InvalidRequest, member, slip, self.key)
            self.assertRaises(k2v.InvalidRequest, self.kv.revoke, subject=slip)
        self.assertRaises(k2v.InvalidRequest, self.kv.revoke)
        self.assertRaises(k2v.InvalidRequest, self.kv.revoke, self.key, subject=bob)

    def test_slow_down_is_awaited_at_the_same_node(self) -> None:
        self.behind("slow").insert("a", "1")
        slowed = self.open([control("/endpoint/slow"), control("/endpoint/silent")])
        self.assertEqual(slowed[self.key].incr("a"), 2)

    def test_slow_down_beyond_the_deadline_is_an_error(self) -> None:
        slowed = self.behind("bad-gateway,stop+")
        self.assertRaises(k2v.OutcomeUnknown, slowed.incr, "n")
        self.assertRaises(k2v.SlowDown, slowed.incr, "n")
        with self.assertRaises(k2v.SlowDown) as refusal:
            slowed.insert("a", "1")
        self.assertEqual(refusal.exception.retry_after, 3600)

    def test_garbled_answer_is_applied_once(self) -> None:
        self.assertEqual(self.behind("garble").incr("n"), 1)

    def test_request_can_be_followed(self) -> None:
        traced = self.behind("trace+", traceparent=lambda: f"00-{self.key}-b7ad6b7169203331-01")
        traced.create("a", "1")
        with self.assertRaises(k2v.PreconditionFailed) as refusal:
            traced.create("a", "2")
        self.assertIn(f"[request {refusal.exception.request_id}]", str(refusal.exception))

    def test_errors_have_classes(self) -> None:
        with self.assertRaises(k2v.InvalidRequest) as invalid:
            self.items.get("k" * 1025)
        self.assertEqual((invalid.exception.status, invalid.exception.code), (400, "KeyTooLong"))
        stranger = self.open(key=replace(KEY, secret_access_key="wrong"))
        self.assertRaises(k2v.Denied, stranger[self.key].get, "a")
        self.assertRaises(k2v.Denied, next, stranger[self.key].watch())
        nowhere = self.open([control("/endpoint/dead") for _ in range(5)])
        self.assertRaises(k2v.Unavailable, nowhere[self.key].create, "a", "1")
        self.assertRaises(k2v.Unavailable, next, nowhere[self.key].watch())

    def test_dead_endpoint_is_skipped(self) -> None:
        self.behind("dead").create("a", "1")
        self.assertEqual(self.behind("dead").get("a").text(), "1")

    def test_unapplied_write_is_repeated(self) -> None:
        self.behind("refuse").create("a", "1")
        self.assertEqual(self.items.get("a").text(), "1")

    def test_lost_answer_is_repeated_only_if_safe(self) -> None:
        for fault in ("lose", "bad-gateway"):
            self.behind(fault).insert("a", fault, token=self.items.get("a").token)
            self.assertEqual(self.items.get("a").text(), fault)
            self.assertRaises(k2v.OutcomeUnknown, self.behind(fault).insert, "b", "2")
        # The attempts after the first are certainly not applied, but the first is.
        lossy = self.behind("lose,refuse+")
        self.assertRaises(k2v.OutcomeUnknown, lossy.insert, "c", "3", token=self.items.get("c").token)

    def test_lost_answer_is_applied_once(self) -> None:
        for fault in ("lose", "bad-gateway"):
            self.assertEqual(self.behind(fault).incr("n"), 1)
            self.behind(fault).create("a", "1")
            self.assertRaises(k2v.PreconditionFailed, self.behind(fault).create, "a", "2")
            self.open([control(f"/endpoint/{fault}")]).write([Write(self.key, "b", "2", condition="absent")])
            self.assertEqual(self.behind(fault).pop("n").json(), 1)
            self.assertEqual([item.sort_key for item in self.behind(fault).take()], ["a"])
            self.assertEqual([item.sort_key for item in self.items.take(limit=9)], ["b"])
        # More failures than a call without an id would bear, and then another node.
        lossy = self.open([*(control("/endpoint/lose") for _ in range(6)), ENDPOINTS[2]])
        self.assertEqual(lossy[self.key].incr("n"), 1)

    def test_refusal_after_a_lost_answer_is_unknown(self) -> None:
        self.assertRaises(k2v.OutcomeUnknown, self.behind("lose,deny+").incr, "n")
        self.assertEqual(self.items.get("n").json(), 1)

    def test_update_stops_at_an_unknown_outcome(self) -> None:
        seen: list[int] = []
        missing = self.items.get("n")

        def change(item: Item) -> int:
            seen.append(item.json(0))
            return increment(item)

        self.assertRaises(k2v.OutcomeUnknown, self.behind("lose+", deadline=1).update, "n", change)
        self.items.poll("n", missing.token)
        self.assertEqual((seen, self.items.get("n").json()), ([0], 1))

    def test_widest_action_must_be_spelt_out(self) -> None:
        version = self.items.set("a", "1")
        self.items.insert("b", "1")
        self.items.insert("b", "2")
        before = list(self.items.items())
        kv: Any = self.kv
        items: Any = self.items
        wide: list[dict[str, Any]] = [{"prefix": None}, {"prefix": ""}, {"start": None}, {"start": ""}, {"end": None}]
        for options in [*wide, {}, {"all": "no"}, {"all": True, "prefix": "a"}]:
            self.assertRaises(k2v.InvalidRequest, items.delete_range, **options)
        for options in wide:
            self.assertRaises(k2v.InvalidRequest, items.take, **options)
        for options in [*wide[:2], {}, {"all_partitions": "no"}]:
            self.assertRaises(k2v.InvalidRequest, kv.delegate, expires_in=60, **options)
            self.assertRaises(k2v.InvalidRequest, kv.watch, **options)
        slips: list[Callable[[], object]] = [
            lambda: kv.delegate(expires_in=60, prefix="a", write="no"),
            lambda: kv.write([Write(self.key, "a", cast(Any, None), token=version.token)]),
            lambda: kv.write([Write(self.key, "a", "2", condition=cast(Any, None))]),
            lambda: kv.read(["ab"]),
            lambda: items.delete("a", etag=None),
            lambda: items.delete("a", token=None),
            lambda: items.replace("a", "2", etag="exists"),
            lambda: items.insert("a", "2", token=None),
            lambda: items.set("a", "2", expires_in=None),
            lambda: items.set("a", "2", expires_at=3600),
            lambda: items.set("a", "2", expires_at=datetime(2100, 1, 1)),
            lambda: items.set("a", {"tags": {1}}),
            lambda: items.set("a", {"n": [float("nan")]}),
            lambda: items.set("a", [{1: "x", "1": "y"}]),
            lambda: items.update("a", lambda _: None),
            lambda: items.touch("a"),
            lambda: items.incr("n", max=None),
            lambda: items.incr("n", 1.5),
            lambda: items.get_many("ab"),
            lambda: items.transact([Op.delete("a", condition=cast(Any, None))]),
            lambda: self.make(k2v.Queue, max_attempts=3),
            lambda: self.make(k2v.Queue, max_attempts=3, dead_letter=items),
            lambda: self.make(k2v.Queue).put("x", delay=timedelta(days=3651)),
            lambda: self.make(k2v.RateLimit, 1, 60).hit(""),
            lambda: self.open(deadline=601),
            lambda: items.resolve("b", lambda _: None),
        ]
        for slip in slips:
            self.assertRaises(k2v.InvalidRequest, slip)
        self.assertRaises(TypeError, items.set, "a", "2", ttl=60)
        self.assertRaises(TypeError, items.take, "b")
        self.assertEqual(list(self.items.items()), before)
        self.assertTrue(self.open(key=self.kv.delegate(expires_in=600, all_partitions=True))[self.key].get("a").exists)
        with closing(self.kv.watch(all_partitions=True)) as watch:
            self.assertEqual(next(watch).kind, "reset")
        self.assertEqual(self.items.delete_range(all=True), 2)

    def test_update_keeps_the_expiry(self) -> None:
        def updated(sort_key: str, **expiry: Any) -> tuple[float | None, ...]:
            self.items.update(sort_key, lambda _: "new", **expiry)
            return self.items.get(sort_key).expires

        at = int(time.time()) + 3600.125
        self.items.set("a", "1", expires_at=datetime.fromtimestamp(at, UTC))
        self.assertEqual(updated("a"), (at,))
        self.assertEqual(updated("a", expires_at=at + 1), (at + 1,))
        self.items.insert("a", "sibling", expires_at=at + 2)
        self.assertEqual(updated("a"), (at + 2,))
        self.assertEqual(updated("a", expires_at=NEVER), (None,))
        self.items.insert("a", "sibling", expires_at=at)
        self.assertEqual(updated("a"), (None,))
        self.items.insert("a", "sibling")
        self.assertEqual(self.items.resolve("a", lambda _: "merged", expires_at=at).expires, (at,))

    def test_poll_waits_for_a_change(self) -> None:
        missing = self.items.get("a")
        self.assertIsNone(self.items.poll("a", missing.token, timeout=1))
        with ThreadPoolExecutor(1) as pool:
            polled = pool.submit(self.items.poll, "a", missing.token)
            self.items.set("a", "1")
            item = polled.result()
        assert item
        self.assertEqual(item.text(), "1")
        self.items.delete("a")
        deleted = self.items.poll("a", item.token)
        self.assertTrue(deleted is not None and not deleted.exists)

    def test_poll_outlasts_a_stopping_node(self) -> None:
        old = self.items.set("a", "old")
        self.items.set("a", "new")
        item = self.behind("all:early,early").poll("a", old.token)
        assert item
        self.assertEqual(item.text(), "new")
        with self.assertRaises(k2v.Unavailable):
            self.behind("all:early,refuse+").poll("a", old.token)

    def test_write_repeated_by_a_proxy_is_applied_once(self) -> None:
        items = self.behind("repeat+")
        items.create("n", 0)
        self.assertEqual((items.incr("n"), items.update("n", increment), items.pop("n").json()), (1, 2, 2))

    def test_etag_survives_a_compressing_proxy(self) -> None:
        items = self.behind("all:compress+")
        items.replace("n", 1, etag=items.set("n", 0).etag)
        self.assertEqual(items.update("n", increment), 2)

    def test_watch_of_many_partitions_resumes(self) -> None:
        endpoint, keys = control("/endpoint/all:limit+"), [f"{self.key}/{n}" for n in range(64)]
        self.kv.write(Write(key, "a", "1") for key in keys)
        with closing(self.open([endpoint]).watch(keys)) as watch:
            self.assertEqual(len(until_ready(watch)), 64)
            control(f"/cut/{endpoint.rpartition(':')[2]}")
            self.kv[keys[0]].set("b", "2")
            for change in watch:
                self.assertNotEqual(change.kind, "reset")
                if change.kind == "item" and change.item.sort_key == "b":
                    break

    def test_wrong_clock_is_corrected(self) -> None:
        true_time = time.time
        for error in (-7200, 7200):
            with mock.patch("time.time", lambda error=error: true_time() + error):
                kv = self.open(ENDPOINTS[1:2])
                kv[self.key].create(str(error), "1")
                url, key = (
                    kv[self.key].presign(str(error), expires_in=600),
                    kv.delegate(expires_in=600, prefix=self.key),
                )
            self.assertEqual(plain("GET", url), "1")
            self.assertTrue(self.open(key=key)[self.key].get(str(error)).exists)
        # A signature may be ten minutes ahead, and a request id may not.
        with mock.patch("time.time", lambda: true_time() + 600):
            self.assertEqual(self.open()[self.key].incr("n"), 1)

    def test_watches_do_not_block_other_calls(self) -> None:
        with ExitStack() as watches:
            for _ in range(110):
                next(watches.enter_context(closing(self.items.watch())))
            self.items.set("a", "1")
            self.assertEqual(self.items.get("a").text(), "1")

    def test_cancelled_calls_leave_the_client_usable(self) -> None:
        self.kv.write(Write(self.key, str(n), n) for n in range(120))
        if not self.is_asyncio:
            for n in range(120):
                with mock.patch("socket.socket.recv", side_effect=KeyboardInterrupt) as recv:
                    # The first finds the idle connection alive, so the interruption comes after the request.
                    recv.side_effect = [BlockingIOError, KeyboardInterrupt]
                    self.assertRaises(KeyboardInterrupt, self.items.get, "0")
                self.assertEqual(self.items.get(str(n)).json(), n)
            return

        async def cancel_and_read() -> list[int]:
            async with AsyncBucket(os.environ["K2V_BUCKET"], ENDPOINTS[1:], KEY) as kv:
                for turns in range(15):
                    calls = [asyncio.create_task(kv[self.key].get("0")) for _ in range(120)]
                    for _ in range(turns):
                        await asyncio.sleep(0)
                    for call in calls:
                        call.cancel()
                    await asyncio.wait(calls)
                return [item.json() for item in await asyncio.gather(*(kv[self.key].get(str(n)) for n in range(120)))]

        self.assertEqual(asyncio.run(cancel_and_read()), list(range(120)))


WORKER = """
import asyncio, sys, troupe_k2v as k2v
k2v._limits.STOP_GRACE = 300
k2v._limits.POLL_REQUEST_MAX = 300
def work(job):
    print("attempt", job.attempts, flush=True)
    input()
def blocking():
    for job in k2v.Queue(k2v.Bucket.from_env()[sys.argv[1]]):
        work(job)
        job.ack()
async def concurrent():
    async for job in k2v.AsyncQueue(k2v.AsyncBucket.from_env()[sys.argv[1]]):
        work(job)
        await job.ack()
asyncio.run(concurrent()) if sys.argv[2] == "True" else blocking()
"""

# As in process 1 of a container, the signal that the client raises again has no effect.
SURVIVED_SIGTERM = """
import os, signal, threading, time
def terminate():
    while signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        time.sleep(0.05)
    time.sleep(0.1)
    os.kill(os.getpid(), signal.SIGTERM)
signal.raise_signal = lambda _: None
threading.Thread(target=terminate, daemon=True).start()
"""


class WaitingBehaviours(Behaviours):
    """These take seconds, so they run only before the kill."""

    def test_faults_have_the_listed_outcomes(self) -> None:
        def check(fault: dict[str, Any], call: str) -> None:
            endpoints = [control(f"/endpoint/{script}") for script in fault["endpoints"]]
            items, name = self.open(endpoints, timeout=3600, deadline=600)[self.key], f"{call} {fault}"
            arguments = (name, 1) if call == "insert" else (name,)
            try:
                getattr(items, call)(*arguments)
            except k2v.OutcomeUnknown:
                return self.assertEqual(fault[call], "unknown", name)
            self.assertEqual((fault[call], self.items.get(name).json()), ("ok", None if call == "get" else 1), name)

        cases = [(fault, call) for fault in FAULTS for call in ("get", "incr", "insert") if call in fault]
        with ThreadPoolExecutor(len(cases)) as pool:
            list(pool.map(check, *zip(*cases, strict=True)))

    def test_foreign_answer_is_an_outage(self) -> None:
        self.assertRaises(k2v.Unavailable, self.behind("all:missing+").set, "a", "1")
        port = (endpoint := control("/endpoint/pass")).rpartition(":")[2]
        with closing(self.open([endpoint])[self.key].watch()) as watch:
            until_ready(watch)
            control(f"/script/{port}/all:portal,redirect,missing,blocked")
            control(f"/cut/{port}")
            self.items.set("after", "1")
            self.assertEqual(next(change.item.sort_key for change in watch if change.kind == "item"), "after")

    def test_slow_transfer_does_not_time_out(self) -> None:
        value, thin = bytes(200_000), self.behind("all:thin+", timeout=5, deadline=5)
        self.items.set("down", value)
        self.make(k2v.Queue).put(value)
        queue = self.make(k2v.Queue, partition=thin)
        with ThreadPoolExecutor(2) as pool, mock.patch("troupe_k2v._limits.WAIT_GRACE", 5):
            read, taken = pool.submit(thin.get, "down"), pool.submit(queue.take)
            thin.set("up", value)
            self.assertEqual([job.value for job in taken.result()], [value])
        self.assertEqual((read.result().value(), self.items.get("up").value()), (value, value))

    def test_ended_credentials_are_renewed_by_their_function(self) -> None:
        def issue() -> Credentials:
            if next(calls) == 1:
                raise HTTPError("", 503, "busy", Message(), None)
            return self.kv.delegate(expires_in=600, prefix=self.key)

        calls = itertools.count()
        with closing(self.open(key=cast(Credentials, issue))[self.key].watch()) as watch:
            until_ready(watch)
            self.kv.revoke(self.key)
            while next(watch).kind != "ready":
                pass
        self.assertGreaterEqual(next(calls), 3)

    def test_nearest_endpoint_is_preferred(self) -> None:
        far, near = control("/endpoint/all:far+"), control("/endpoint/pass")
        items = self.open([far, near])[self.key]
        for script, preferred in (("pass", near), ("all:refuse+", far), ("pass", near)):
            control(f"/script/{near.rpartition(':')[2]}/{script}")
            while not items.presign("a").startswith(f"{preferred}/"):
                items.get("a")

    def test_endless_waits_outlast_an_outage(self) -> None:
        reports: list[k2v.K2VError] = []
        self.make(k2v.Queue).put("v")
        self.items = self.behind("unavailable,full,full,pass,full,deny")
        with self.assertRaises(k2v.Denied):
            for job in self.make(k2v.Queue, lease=600, on_interruption=reports.append):
                self.assertFalse(job.ack())
        self.assertEqual([type(error) for error in reports], [k2v.OutcomeUnknown, k2v.Unavailable, k2v.Unavailable])
        self.items = self.behind("unavailable,full,full")
        with self.assertLogs("troupe_k2v") as log, self.make(k2v.Lock, "lock").hold():
            self.assertEqual(len(log.records), 2)

    def test_iterated_job_is_renewed(self) -> None:
        # A busy machine may delay a renewal beyond the lease, so the lease grows until it is kept.
        for seconds in (1, 4, 16):
            queue = self.make(k2v.Queue, lease=seconds)
            queue.put("slow")
            for _ in queue:
                stolen = queue.take(wait=seconds + 0.25)
                break
            if not stolen:
                return self.assertEqual(queue.take(wait=60)[0].attempts, 2)
            stolen[0].ack()
        self.fail("the lease is not renewed")

    @unittest.skipIf(sys.platform == "win32", "no program can handle its termination")
    def test_sigterm_lets_the_running_job_finish(self) -> None:
        self.items.transact([Op.enqueue("first"), Op.enqueue("second")])
        command = [sys.executable, "-c", WORKER, self.key, str(self.is_asyncio)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
            self.assertEqual(worker.stdout and worker.stdout.readline(), b"attempt 1\n")
            worker.terminate()
            self.assertEqual((worker.communicate(b"\n")[0], worker.returncode), (b"", -signal.SIGTERM))
        self.assertEqual((self.make(k2v.Queue).take()[0].text(), len(list(self.items.keys()))), ("second", 1))

    @unittest.skipIf(sys.platform == "win32", "no program can handle its termination")
    def test_stopped_worker_costs_no_attempt(self) -> None:
        def stopped(script: str, is_due: Callable[[str], object]) -> bytes:
            """What a worker prints that is stopped once `is_due` holds for the port of its endpoint."""
            port = (endpoint := control(f"/endpoint/{script}")).rpartition(":")[2]
            command = [sys.executable, "-c", WORKER, self.key, str(self.is_asyncio)]
            variables = os.environ | {"K2V_ENDPOINT": endpoint}
            with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=variables) as worker:
                while not is_due(port):
                    time.sleep(0.05)
                worker.terminate()
                output = worker.communicate(b"\n", timeout=180)[0]
            self.assertEqual(worker.returncode, -signal.SIGTERM)
            return output

        queue = self.make(k2v.Queue)
        queue.put("on its way")
        self.assertEqual(stopped("hold", lambda _: queue.stats().leased), b"attempt 1\n")
        self.assertEqual(list(self.items.keys()), [])

        # The proxy keeps the idle worker's take open at the node.
        self.assertEqual(stopped("pass", lambda port: int(control(f"/writes/{port}"))), b"")
        queue.put("later", delay=0.2)
        self.assertEqual([job.attempts for job in queue.take(wait=60)], [1])

    @unittest.skipIf(sys.platform == "win32", "no program can handle its termination")
    def test_sigterm_ends_the_loop_of_an_idle_worker_that_survives_it(self) -> None:
        program = f"{SURVIVED_SIGTERM}{WORKER}print('ended')"
        command = [sys.executable, "-c", program, self.key, str(self.is_asyncio)]
        self.assertEqual(subprocess.check_output(command, timeout=180), b"ended\n")

    def test_lost_lease_is_reported(self) -> None:
        def report(error: k2v.K2VError) -> None:
            if isinstance(error, k2v.LeaseLost):
                losses.append(str(error))

        losses: list[str] = []
        endpoint = control("/endpoint/pass,full+")
        stalled = self.open([endpoint])[self.key]
        other = self.make(k2v.Queue, lease=600, on_interruption=report)
        other.put("v")

        for job in self.make(k2v.Queue, partition=stalled, lease=0.25, on_interruption=report):
            # The client counts the lease from the answer, which may have been late.
            time.sleep(0.25)
            [second] = other.take(wait=60)
            control(f"/script/{endpoint.rpartition(':')[2]}/pass")
            while not losses:
                time.sleep(0.02)
            self.assertEqual((job.ack(), len(losses)), (False, 1))
            self.assertIn("blocked event loop" if self.is_asyncio else "GIL", losses[0])
            break

        self.items.transact([Op.requeue(second.sort_key)])
        [third] = other.take(wait=60)
        self.assertEqual((second.ack(), len(losses)), (False, 2))
        self.assertEqual((third.ack(), third.ack(), len(losses)), (True, False, 2))

    def test_wrong_address_is_named(self) -> None:
        tls = control("/endpoint/tls")
        mistakes = [
            ([tls], "not trusted"),
            ([tls, tls], "not trusted"),
            ([ENDPOINTS[1].replace("http", "https")], "use http://"),
        ]
        # These reset the connection after their answer. Windows then discards what has not been read yet.
        if sys.platform != "win32":
            mistakes += [([control(f"/endpoint/{name}")], "use https://") for name in ("alert", "bad-request")]
        for endpoints, advice in mistakes:
            items = self.open(endpoints, tls=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))[self.key]
            with mock.patch("random.random", lambda: 0):
                self.assertRaisesRegex(k2v.Unavailable, advice, items.set, "a", "1")
                self.assertRaisesRegex(k2v.Unavailable, advice, items.insert, "a", "1")

        trust = ssl.create_default_context(cafile=control("/certificate"))
        # The default from Python 3.13 on.
        trust.verify_flags |= ssl.VERIFY_X509_STRICT
        self.assertFalse(self.open([tls], tls=trust)[self.key].get("a").exists)

    def test_crashing_job_spares_its_batch(self) -> None:
        for max_attempts in (1, 2):
            dead = self.kv[f"{self.key}/{max_attempts}"]
            queue = self.make(k2v.Queue, lease=600, max_attempts=max_attempts, dead_letter=dead)
            self.items.transact(Op.enqueue(name) for name in ("a", "crash", "b"))
            while jobs := queue.take(limit=9):
                crashes = any(job.text() == "crash" for job in jobs)
                self.items.transact([Op.requeue(job.sort_key) if crashes else Op.delete(job.sort_key) for job in jobs])
            self.assertEqual([item.text() for item in dead.items()], ["crash"])

    def test_queue_is_counted(self) -> None:
        dead = self.kv[self.key + "/dead"]
        queue = self.make(k2v.Queue, lease=600, max_attempts=9, dead_letter=dead)
        self.assertEqual(queue.stats(), k2v.QueueStats(0, 0, 0, 0, 0))
        for partition in (self.items, dead):
            partition.transact([Op.set(key, "") for key in ["state", *NO_JOBS]])
        self.items.transact([Op.enqueue("") for _ in range(7)])
        extended, retried, *_ = queue.take(limit=4)
        self.assertTrue(extended.extend() and retried.retry(600))
        queue.put("", delay=600)
        dead.transact([Op.enqueue("")])
        stats = queue.stats()
        self.assertEqual((stats.due, stats.delayed, stats.leased, stats.dead), (3, 2, 3, 1))
        self.assertTrue(0 < stats.oldest_age < 600)

    def test_url_opens_the_bucket_in_any_region(self) -> None:
        hosts = ",".join(ENDPOINTS).replace("http://", "")
        url = f"k2v://{KEY.access_key_id}:{KEY.secret_access_key}@{hosts}/{self.kv.name}?region=eu-west-1"
        foreign = {"AWS_ACCESS_KEY_ID": "x", "AWS_SESSION_TOKEN": "x"}
        for number, variables in enumerate([{"K2V_URL": url, **foreign}, {"AWS_REGION": "eu-west-1"}], 1):
            with mock.patch.dict(os.environ, variables):
                kv = Awaiting(AsyncBucket.from_env()) if self.is_asyncio else Bucket.from_env()
            with closing(kv):
                self.assertEqual(kv[self.key].incr("n"), number)


class Phase1Blocking(WaitingBehaviours):
    @unittest.skipIf(sys.platform == "win32", "there is no fork")
    def test_forked_processes_have_their_own_connections(self) -> None:
        self.kv.write(Write(self.key, str(n), n) for n in range(RACERS))
        other = AsyncBucket(os.environ["K2V_BUCKET"], ENDPOINTS, KEY)
        self.addCleanup(lambda: asyncio.run(other.aclose()))
        interruptions: list[k2v.K2VError] = []

        def read(n: int) -> None:
            for _ in range(20):
                self.assertEqual(self.items.get(str(n)).json(), n)
                self.assertEqual(asyncio.run(other[self.key].get(str(n))).json(), n)

        def child(n: int) -> None:
            read(n)
            self.items.incr("children")
            until_item(watch, "end", "1")
            self.kv.close()

        with closing(self.items.watch(on_interruption=interruptions.append)) as watch, ThreadPoolExecutor(1) as pool:
            until_ready(watch)
            read(0)
            busy = pool.submit(read, 0)
            children = [
                multiprocessing.get_context("fork").Process(target=child, args=(n,), daemon=True)
                for n in range(1, RACERS)
            ]
            for process in children:
                process.start()
            busy.result()
            self.items.set("end", "1")
            for process in children:
                process.join()
            self.assertEqual([process.exitcode for process in children], [0] * len(children))
            self.assertEqual(self.items.get("children").json(), len(children))
            self.items.set("end", "2")
            until_item(watch, "end", "2")
        self.assertEqual(interruptions, [])

    def test_proxy_variables_are_ignored(self) -> None:
        proxies = {"http_proxy": control("/endpoint/dead"), "ALL_PROXY": "socks5://127.0.0.1:1", "no_proxy": ""}
        with mock.patch.dict(os.environ, proxies):
            for is_asyncio in (False, True):
                self.assertFalse(self.open(is_asyncio=is_asyncio)[self.key].get("a").exists)


class Phase1Asyncio(WaitingBehaviours):
    is_asyncio = True

    def test_burst_of_calls_waits_in_line(self) -> None:
        port = (endpoint := control("/endpoint/gate+")).rpartition(":")[2]
        self.make(k2v.Queue).put("v")

        def writes() -> int:
            return int(control(f"/writes/{port}"))

        async def burst() -> None:
            async with AsyncBucket(self.kv.name, endpoint, lambda: KEY, timeout=600) as kv:
                items = kv[self.key]
                [job] = await k2v.AsyncQueue(items).take(wait=60)
                token = (await items.get("gated0")).token
                before = writes()

                # The calls then pause for new credentials, and must return to the line.
                kv._caller.credentials.forget()
                polls = asyncio.gather(*(items.poll("gated0", token) for _ in range(100)))
                inserts = asyncio.gather(*(items.insert(f"gated{n}", "") for n in range(120)))
                while writes() < before + 100:
                    await asyncio.sleep(0.02)
                with self.assertRaises(TimeoutError):
                    await asyncio.wait_for(items.get("a"), 0.1)
                self.assertEqual(writes(), before + 100)
                self.assertTrue(await job.extend())

                control(f"/script/{port}/pass")
                await asyncio.gather(polls, inserts)

        asyncio.run(burst())

    @mock.patch.multiple("troupe_k2v._limits", CALLS_MAX=1, WAIT_GRACE=0.5)
    def test_unsent_claim_is_unavailable(self) -> None:
        port = (endpoint := control("/endpoint/gate+")).rpartition(":")[2]

        async def claim_behind_a_call() -> None:
            async with AsyncBucket(self.kv.name, endpoint, KEY, timeout=600) as kv:
                ahead = asyncio.create_task(kv[self.key].insert("gated", ""))
                await asyncio.sleep(0)
                with self.assertRaises(k2v.Unavailable):
                    await k2v.AsyncLock(kv[self.key], "lock").acquire(wait=0)
                control(f"/script/{port}/pass")
                await ahead

        asyncio.run(claim_behind_a_call())
        self.assertEqual(list(self.items.keys()), ["gated"])


class Phase1Pipelined(Phase1Asyncio):
    is_pipelined = True


def at_once(*calls: Awaitable[Any]) -> list[Any]:
    """The results or the errors of calls that begin in one turn of `LOOP`."""

    async def gather() -> list[Any]:
        return await asyncio.gather(*calls, return_exceptions=True)

    return asyncio.run_coroutine_threadsafe(gather(), LOOP).result()


class Phase1Pipelines(ClusterTest):
    """Several calls in one request. test_pipeline.py has the answers that a sound node does not give."""

    is_asyncio = True

    def through(self, script: str, **options: Any) -> tuple[AsyncBucket, str]:
        """A bucket, and the port of its endpoint."""
        endpoint = control(f"/endpoint/{script}")
        return cast(Awaiting, self.open([endpoint], **options))._inner, endpoint.rpartition(":")[2]

    def test_pipelined_calls_have_their_own_outcomes(self) -> None:
        large = bytes(1 << 20)
        self.items.set_many({"a": "1", "large": large})
        kv, port = self.through("pass", key=self.kv.delegate(expires_in=600, prefix=self.key, write=True))
        items = kv[self.key]
        wrong = [items.get("k" * 1025), items.get("\ud800"), kv[""].incr("n"), items.set("b", float("nan"))]
        refused = [kv["other"].get("a"), items.create("a", "2")]
        good = [items.get("a"), items.get("missing"), items.get("large"), items.incr("n", 2**63 - 1)]

        *errors, found, missing, fetched, total = at_once(*wrong, *refused, *good)
        self.assertEqual([*map(type, errors)], [k2v.InvalidRequest] * 4 + [k2v.Denied, k2v.PreconditionFailed])
        self.assertEqual((found, missing), (self.items.get("a"), self.items.get("missing")))
        self.assertEqual((fetched.value(), total), (large, 2**63 - 1))
        self.assertEqual(control(f"/pipelines/{port}"), "1")

    @mock.patch("random.random", lambda: 0)
    def test_each_incr_counts_once_if_a_pipeline_is_cut(self) -> None:
        kv, port = self.through("pass")
        repeated: list[int] = []
        while 0 not in repeated:
            # test_pipeline.py cuts at every byte, which costs less without a cluster.
            control(f"/script/{port}/cut-{len(repeated) * 37}")
            before = int(control(f"/writes/{port}"))
            sums = at_once(kv[self.key].incr("up"), kv[self.key].incr("down", -1))
            repeated.append(int(control(f"/writes/{port}")) - before - 2)
            self.assertEqual(sums, [len(repeated), -len(repeated)])
        self.assertLessEqual({0, 1, 2}, set(repeated))


class Phase2Kill(ClusterTest):
    """Both clients count and watch through the first node while it is killed."""

    acknowledged: list[int]
    pipelined: list[list[int]]
    final: int
    watched: list[tuple[dict[str, str | None], list[k2v.K2VError]]]

    @classmethod
    def setUpClass(cls) -> None:
        test = cls()
        test.setUp()
        clients = [test.open(is_asyncio=is_asyncio)[test.key] for is_asyncio in (False, True)]
        cls.acknowledged, killed = [], threading.Event()
        with ThreadPoolExecutor(5) as pool:
            watching = threading.Barrier(3)
            # The watches must open at the first node, even if it is slow.
            with mock.patch.multiple("troupe_k2v._limits", SILENCE_MAX=30, CONNECT_TIMEOUT=30):
                watchers = [pool.submit(cls.watch, test.open(is_asyncio=a)[test.key], watching) for a in (False, True)]
                watching.wait()
            counters = [pool.submit(cls.count, client, killed) for client in clients]
            counters.append(pool.submit(cls.count_in_pipelines, cast(Awaiting, clients[1])._inner, killed))
            control("/kill")
            killed.set()
            try:
                for counter in counters:
                    counter.result()
                cls.final = test.items.get("n").json()
            finally:
                test.items.set("end", "end")
            cls.watched = [watcher.result() for watcher in watchers]
        test.doCleanups()

    @classmethod
    def count(cls, items: k2v.Partition, killed: threading.Event) -> None:
        """Counts in both ways, until three rounds have begun after the kill."""
        after = 0
        while after < 3:
            after += killed.wait(0.1)
            cls.acknowledged.extend([items.incr("n"), items.update("n", increment)])

    @classmethod
    def count_in_pipelines(cls, items: k2v.AsyncPartition, killed: threading.Event) -> None:
        """Each counter has a step of its own, which shows whose answer a sum is."""
        cls.pipelined = []
        others = replace(items, key=f"{items.key}/pipelined")
        after = 0
        while after < 3:
            after += killed.wait(0.1)
            cls.pipelined.append(at_once(*(others.incr(str(step), step) for step in range(1, 9))))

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
        self.assertEqual(sorted(self.acknowledged), list(range(1, self.final + 1)))
        for rounds, sums in enumerate(self.pipelined, 1):
            self.assertEqual(sums, [rounds * step for step in range(1, 9)])

    def test_watch_survives_a_killed_node(self) -> None:
        for copy, interruptions in self.watched:
            self.assertEqual(copy, {"n": str(self.final), "end": "end"})
            self.assertTrue(interruptions)


class Phase3Blocking(Behaviours):
    pass


class Phase3Asyncio(Behaviours):
    is_asyncio = True


del Behaviours, WaitingBehaviours
