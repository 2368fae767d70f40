"""Tests of Python-specific behaviour against a cluster: types, signals, forks, and ways to cancel a call.

tests/clients/python_js/cluster.py provides the cluster. `behaviours.py` tests the behaviour that all clients share.
"""

import asyncio
import enum
import multiprocessing
import os
import signal
import subprocess
import sys
import time
import unittest
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta
from typing import Any, cast
from unittest import mock
from urllib import request

import troupe_k2v as k2v
from troupe_k2v import AsyncBucket, Bucket, Credentials, Op, Write
from troupe_k2v.adapters._namespace import sort_key as adapter_key

ENDPOINTS = os.environ["K2V_ENDPOINT"].split(",")
KEY = Credentials(os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"])
PLAIN = request.build_opener(request.ProxyHandler({}))
CHILDREN = 3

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


def plain(method: str, url: str) -> str:
    with PLAIN.open(request.Request(url, headers={"accept": "*/*"}, method=method)) as response:
        return str(response.read().decode())


def control(path: str) -> str:
    return plain("POST", os.environ["TROUPE_TEST_CONTROL"] + path)


def until_item(watch: Iterator[k2v.Change], sort_key: str, text: str) -> None:
    next(c for c in watch if c.kind == "item" and (c.item.sort_key, c.item.text()) == (sort_key, text))


class ClusterTest(unittest.TestCase):
    def setUp(self) -> None:
        # A busy machine may stall the cluster for longer than the real grace, which test_protocol.py tests.
        self.enterContext(mock.patch("troupe_k2v._limits.WAIT_GRACE", 60))
        self.kv = self.enterContext(Bucket.from_env())
        self.key = uuid.uuid4().hex
        self.items = self.kv[self.key]


class Types(ClusterTest):
    def test_members_of_enums_count_as_their_values(self) -> None:
        def member(value: Any) -> Any:
            return cast(Any, enum.Enum)("Kind", {"NAME": value}, type=type(value)).NAME

        key = Credentials(member(KEY.access_key_id), member(KEY.secret_access_key))
        kv = self.enterContext(Bucket(self.kv.name, ENDPOINTS, key))
        items = kv[member(self.key)]
        version = items.set(member("a"), member(b"1"))
        self.assertEqual(repr(items.get(member("a"))), repr(self.items.get("a")))
        items.insert(member("a"), member("2"), token=member(version.token), expires_in=member(600.5))
        self.assertEqual(plain("GET", items.presign(member("a"), method=member("GET"))), "2")
        self.assertEqual(len(list(kv.partitions(prefix=member(self.key), limit=member(1)))), 1)

        k2v.RateLimit(self.items, member(5), member(600)).hit(member("b"))
        self.assertEqual(list(self.items.keys()), ["a", "b/5/600000"])
        self.assertEqual(adapter_key(member("a")), "=a")

    def test_a_slip_in_the_arguments_is_an_error_and_changes_nothing(self) -> None:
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
            lambda: kv.delegate(expires_in=60, prefix="a/", write="no"),
            lambda: kv.write([Write(self.key, "a", cast(Any, None), token=version.token)]),
            lambda: kv.write([Write(self.key, "a", "2", condition=cast(Any, None))]),
            lambda: kv.delegate(expires_in=60, prefix="a/", subject=None),
            lambda: kv.revoke(),
            lambda: kv.revoke(subject=None),
            lambda: kv.revoke("a/", subject="bob"),
            lambda: kv.revoke("a/", partition="a"),
            lambda: kv.revoke(partition="a", subject="bob"),
            lambda: kv.revoke(partition=None),
            lambda: kv["\ud800"].get("a"),
            lambda: items.get("\ud800"),
            lambda: items.set("a", float("nan")),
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
            lambda: k2v.Queue(items, max_attempts=3),
            lambda: k2v.Queue(items, max_attempts=3, dead_letter=items),
            lambda: k2v.Queue(items).put("x", delay=timedelta(days=3651)),
            lambda: k2v.RateLimit(items, 1, 60).hit(""),
            lambda: Bucket.from_env(deadline=601),
            lambda: items.resolve("b", lambda _: None),
        ]
        for slip in slips:
            self.assertRaises(k2v.InvalidRequest, slip)
        for limit in (None, 0, 1.5):
            self.assertRaises(k2v.InvalidRequest, kv.delegate, expires_in=60, prefix="a/", stored_bytes=limit)
        self.assertRaises(TypeError, items.set, "a", "2", ttl=60)
        self.assertRaises(TypeError, items.take, "b")
        self.assertEqual(list(self.items.items()), before)

    def test_times_iterators_and_truth_are_those_of_python(self) -> None:
        self.items.set("empty", "", expires_at=datetime.fromtimestamp(4_000_000_000.125, UTC))
        self.kv.write(Write(self.key, key, "x", expires_in=timedelta(hours=1)) for key in ("hour", "deleted"))
        self.items.transact(Op.delete(key) for key in ["deleted"])
        empty, hour, deleted, missing = self.items.get_many(["empty", "hour", "deleted", "missing"])
        self.assertEqual([bool(item) for item in (empty, deleted, missing)], [True, False, False])
        self.assertEqual(empty.expires, (4_000_000_000.125,))
        self.assertAlmostEqual(hour.expires[0] or 0, time.time() + 3600, delta=600)

        limit = k2v.RateLimit(self.items, 1, timedelta(hours=1))
        self.assertEqual([bool(limit.hit("ann")), bool(limit.hit("ann"))], [True, False])


class Environment(ClusterTest):
    def count_with_both_clients(self) -> list[int]:
        async def count() -> int:
            async with AsyncBucket.from_env() as kv:
                return await kv[self.key].incr("n")

        with Bucket.from_env() as kv:
            return [kv[self.key].incr("n"), asyncio.run(count())]

    def test_foreign_variables_of_aws_do_no_harm(self) -> None:
        hosts = ",".join(ENDPOINTS).replace("http://", "")
        url = f"k2v://{KEY.access_key_id}:{KEY.secret_access_key}@{hosts}/{self.kv.name}?region=eu-west-1"
        with mock.patch.dict(os.environ, K2V_URL=url, AWS_ACCESS_KEY_ID="x", AWS_SESSION_TOKEN="x"):
            self.assertEqual(self.count_with_both_clients(), [1, 2])
        with mock.patch.dict(os.environ, AWS_REGION="eu-west-1"):
            self.assertEqual(self.count_with_both_clients(), [3, 4])

    def test_proxy_variables_are_ignored(self) -> None:
        proxies = {"http_proxy": control("/endpoint/dead"), "ALL_PROXY": "socks5://127.0.0.1:1", "no_proxy": ""}
        with mock.patch.dict(os.environ, proxies):
            self.assertEqual(self.count_with_both_clients(), [1, 2])

    def test_interruptions_are_logged_by_default(self) -> None:
        with Bucket(self.kv.name, control("/endpoint/unavailable,full,full"), KEY) as kv:
            with self.assertLogs("troupe_k2v") as log, k2v.Lock(kv[self.key], "lock").hold():
                self.assertEqual(len(log.records), 2)


class Locks(ClusterTest):
    def test_a_lock_is_released_if_its_renewal_thread_cannot_start(self) -> None:
        lock = k2v.Lock(self.items, "a", lease=3600)
        with mock.patch("threading.Thread.start", side_effect=RuntimeError("can't start new thread")):
            with self.assertRaisesRegex(RuntimeError, "can't start"), lock.hold():
                self.fail("the block ran without renewals")
        self.assertIsNotNone(lock.acquire(wait=0))


class Connections(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.kv.write(Write(self.key, str(n), n) for n in range(120))

    def test_an_interrupted_call_leaves_its_answer_to_no_other(self) -> None:
        for n in range(120):
            # The first finds the idle connection alive, so the interruption comes after the request.
            with mock.patch("socket.socket.recv", side_effect=[BlockingIOError, KeyboardInterrupt]):
                self.assertRaises(KeyboardInterrupt, self.items.get, "0")
            self.assertEqual(self.items.get(str(n)).json(), n)

    def test_an_interrupted_take_loses_no_item(self) -> None:
        def interrupt_once_taken(*_: object) -> None:
            patch.stop()
            while self.items.get("0"):
                time.sleep(0.01)
            raise KeyboardInterrupt

        patch = mock.patch("troupe_k2v._blocking._receive", interrupt_once_taken)
        with mock.patch("troupe_k2v._limits.STOP_GRACE", 300):
            patch.start()
            self.assertRaises(KeyboardInterrupt, self.items.take, limit=120)
        self.assertEqual(len([*self.items.keys()]), 120)

    def test_a_call_that_is_cancelled_in_any_turn_leaves_its_answer_to_no_other(self) -> None:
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

    @unittest.skipIf(sys.platform == "win32", "there is no fork")
    def test_forked_processes_have_their_own_connections(self) -> None:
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
            next(change for change in watch if change.kind == "ready")
            read(0)
            busy = pool.submit(read, 0)
            children = [
                multiprocessing.get_context("fork").Process(target=child, args=(n,), daemon=True)
                for n in range(1, CHILDREN + 1)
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


@unittest.skipIf(sys.platform == "win32", "no program can handle its termination")
class BlockingWorkers(ClusterTest):
    is_asyncio = False

    def test_sigterm_lets_the_running_job_finish(self) -> None:
        self.items.transact([Op.enqueue("first"), Op.enqueue("second")])
        command = [sys.executable, "-c", WORKER, self.key, str(self.is_asyncio)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
            self.assertEqual(worker.stdout and worker.stdout.readline(), b"attempt 1\n")
            worker.terminate()
            self.assertEqual((worker.communicate(b"\n")[0], worker.returncode), (b"", -signal.SIGTERM))
        self.assertEqual((k2v.Queue(self.items).take()[0].text(), len(list(self.items.keys()))), ("second", 1))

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

        queue = k2v.Queue(self.items)
        queue.put("on its way")
        self.assertEqual(stopped("hold", lambda _: queue.stats().leased), b"attempt 1\n")
        self.assertEqual(list(self.items.keys()), [])

        # The proxy keeps the idle worker's take open at the node.
        self.assertEqual(stopped("pass", lambda port: int(control(f"/writes/{port}"))), b"")
        queue.put("later", delay=0.2)
        self.assertEqual([job.attempts for job in queue.take(wait=60)], [1])

    def test_sigterm_ends_the_loop_of_an_idle_worker_that_survives_it(self) -> None:
        program = f"{SURVIVED_SIGTERM}{WORKER}print('ended')"
        command = [sys.executable, "-c", program, self.key, str(self.is_asyncio)]
        self.assertEqual(subprocess.check_output(command, timeout=180), b"ended\n")


class AsyncioWorkers(BlockingWorkers):
    is_asyncio = True
