"""Tests of automatic pipelining, against a fake node whose responses each test writes byte by byte."""

import asyncio
import contextvars
import json
import multiprocessing
import sys
import time
import unittest
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from email import message_from_bytes
from typing import Any
from unittest import mock

import troupe_k2v as k2v
from troupe_k2v.adapters._deadline import with_deadline

KEY = k2v.Credentials("id", "secret")
HEAD = b"HTTP/1.1 200 OK\r\ncontent-type: application/x-ndjson\r\ntransfer-encoding: chunked\r\n\r\n"
TIME_LIMIT = 120
"""Seconds. It only ends a test that hangs."""

SCRIPT = """
import asyncio, sys, troupe_k2v as k2v
items = k2v.AsyncBucket("b", sys.argv[1], k2v.Credentials("id", "secret"))["p"]
async def main():
    print(await asyncio.gather(items.incr("n", 1), items.incr("n", 2)))
loop = asyncio.new_event_loop()
loop.run_until_complete(main())
assert not asyncio.all_tasks(loop)
loop.close()
"""


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(data), data)


def results(transaction: Any) -> Any:
    """Each addition meets a missing item, so its sum shows whose answer it is."""
    return {"results": [{"sk": op["sk"], "sum": op.get("add"), "v": []} for op in transaction["ops"]]}


@dataclass
class Request:
    target: str
    body: bytes
    writer: asyncio.StreamWriter

    @property
    def entries(self) -> Any:
        return json.loads(self.body)["entries"]

    def line(self, at: int, **changes: object) -> bytes:
        fields = {"index": at, "status": 200, "headers": {}, "body": results(self.entries[at]["transact"])}
        return json.dumps(fields | changes).encode() + b"\n"

    def answer(self, body: bytes, status: int = 200) -> None:
        self.writer.write(b"HTTP/1.1 %d -\r\ncontent-length: %d\r\n\r\n%b" % (status, len(body), body))

    def serve(self) -> None:
        if "pipeline" in self.target:
            self.answer(b"".join(map(self.line, reversed(range(len(self.entries))))))
        else:
            self.answer(json.dumps(results(json.loads(self.body))).encode())


class Pipelines(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.enterContext(mock.patch("random.random", lambda: 0))
        self.requests = asyncio.Queue[Request]()
        server = await asyncio.start_server(self.accept, "127.0.0.1", 0)
        self.addCleanup(server.close)
        self.endpoint = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        self.kv = self.open()
        self.items = self.kv["p"]

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(EOFError, ConnectionError, asyncio.CancelledError):
            while True:
                first, _, head = (await reader.readuntil(b"\r\n\r\n")).partition(b"\r\n")
                body = await reader.readexactly(int(message_from_bytes(head).get("content-length", 0)))
                self.requests.put_nowait(Request(first.decode().split()[1], body, writer))

    def open(self, **options: Any) -> k2v.AsyncBucket:
        kv = k2v.AsyncBucket("b", self.endpoint, KEY, timeout=600, deadline=600, **options)
        self.addAsyncCleanup(kv.aclose)
        return kv

    def start(self, *calls: Coroutine[Any, Any, Any]) -> list[asyncio.Task[Any]]:
        tasks = [*map(asyncio.create_task, calls)]
        for task in tasks:
            self.addCleanup(task.cancel)
        return tasks

    def additions(self, count: int, kv: k2v.AsyncBucket | None = None) -> list[asyncio.Task[int]]:
        return self.start(*((kv or self.kv)["p"].incr("n", number) for number in range(count)))

    async def request(self) -> Request:
        return await asyncio.wait_for(self.requests.get(), TIME_LIMIT)

    async def serve(self, count: int) -> list[Request]:
        served = [await self.request() for _ in range(count)]
        for request in served:
            request.serve()
        return served

    async def outcomes(self, calls: list[asyncio.Task[Any]]) -> list[Any]:
        """Each result, or the class of the error."""
        ends = await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), TIME_LIMIT)
        return [type(end) if isinstance(end, BaseException) else end for end in ends]

    async def test_calls_of_one_turn_share_requests_of_bounded_size(self) -> None:
        calls = self.additions(70)
        self.assertCountEqual([len(request.entries) for request in await self.serve(2)], [64, 6])
        self.assertEqual(await self.outcomes(calls), [*range(70)])

        calls = self.start(*(self.items.set("a", bytes(5000)) for _ in range(12)))
        self.assertCountEqual([len(request.entries) for request in await self.serve(2)], [9, 3])
        await asyncio.gather(*calls)

    async def test_some_calls_travel_alone(self) -> None:
        job = k2v.AsyncJob(k2v.AsyncQueue(self.items), {"v": [""], "name": "", "attempts": 1, "sk": "job"})
        unshared = self.open(pipelining=False)["p"]
        calls = self.start(
            self.items.get("the only one that could share"),
            self.open()["p"].get("of another bucket"),
            unshared.get("a"),
            unshared.get("b"),
            self.items.poll("a", "token"),
            self.items.take(),
            self.items.insert("a", "without an id"),
            self.items.set("a", bytes(10_000)),
            k2v.AsyncLock(self.items, "lock").acquire(),
            job.extend(),
        )
        for _ in calls:
            self.assertNotIn("pipeline", (await self.request()).target)

    async def test_a_call_ends_with_its_line_while_another_waits(self) -> None:
        slow, fast = self.additions(2)
        request = await self.request()
        request.writer.write(HEAD + chunk(request.line(1)))
        self.assertEqual((await self.outcomes([fast]), slow.done()), ([1], False))

        # Nor does it need the end of the answer.
        request.writer.write(chunk(request.line(0)))
        self.assertEqual(await self.outcomes([slow]), [0])

    @mock.patch("troupe_k2v._limits.PIPELINE_END_MAX", TIME_LIMIT)
    async def test_the_connection_is_kept_if_the_end_follows_the_last_line(self) -> None:
        calls = self.additions(2)
        request = await self.request()
        request.writer.write(HEAD + chunk(request.line(0) + request.line(1)))
        asyncio.get_running_loop().call_later(0.05, request.writer.write, chunk(b""))
        self.assertEqual(await self.outcomes(calls), [0, 1])
        self.assertEqual(len(self.kv._caller.failover.current.pool._idle), 1)

    async def test_after_a_cut_at_any_byte_only_calls_without_a_whole_line_are_retried(self) -> None:
        cut = 0
        answer = HEAD
        while cut < len(answer):
            calls = self.additions(2)
            request = await self.request()
            lines = [request.line(1), request.line(0)]
            answer = HEAD + b"".join(map(chunk, [*lines, b""]))
            request.writer.write(answer[:cut])
            request.writer.close()

            for repetition in await self.serve(sum(line not in answer[:cut] for line in lines)):
                self.assertIn(b'"transact":%b}' % repetition.body, request.body)
            self.assertEqual(await self.outcomes(calls), [0, 1], cut)
            cut += 1

    async def test_a_missing_repeated_or_foreign_index_gives_no_call_a_wrong_answer(self) -> None:
        for index in (None, 0, -1, 3, "1", [1]):
            calls = self.additions(3)
            request = await self.request()
            request.answer(request.line(0) + (b"" if index is None else request.line(2, index=index)))
            await self.serve(2)
            self.assertEqual(await self.outcomes(calls), [0, 1, 2])

    async def test_a_refusal_of_the_request_is_that_of_each_call(self) -> None:
        calls = self.additions(2)
        (await self.request()).answer(b'{"code": "RevokedToken", "message": ""}', 403)
        self.assertEqual(await self.outcomes(calls), [k2v.Denied] * 2)

        calls = self.additions(2)
        skew = {"code": "RequestTimeTooSkewed", "message": "", "serverTime": time.time()}
        (await self.request()).answer(json.dumps(skew).encode(), 403)
        await self.serve(1)
        self.assertEqual(await self.outcomes(calls), [0, 1])

    async def test_a_lost_answer_leaves_only_writes_unknown(self) -> None:
        for status in (200, 502):
            calls = self.start(self.items.incr("n"), self.items.get("a"))
            (await self.request()).answer(b"<html>\n", status)
            for _ in calls:
                (await self.request()).answer(b'{"code": "AccessDenied", "message": ""}', 403)
            self.assertEqual(await self.outcomes(calls), [k2v.OutcomeUnknown, k2v.Denied])

    @mock.patch("troupe_k2v._limits.PIPELINE_REFUSAL_BACKOFF", 0)
    async def test_pipelines_are_tried_again_after_a_refusal(self) -> None:
        for _ in range(2):
            calls = self.additions(2)
            (await self.request()).answer(b"", 400)
            await self.serve(2)
            self.assertEqual(await self.outcomes(calls), [0, 1])

    @mock.patch("troupe_k2v._limits.ATTEMPTS_MAX", 1)
    @mock.patch("troupe_k2v._limits.ATTEMPTS_PER_DEADLINE", 6000)
    async def test_the_timeout_of_a_write_costs_a_read_no_attempt(self) -> None:
        write, read = self.start(self.items.incr("n"), self.items.get_many(["a"]))
        self.assertEqual(len((await self.request()).entries), 2)

        # The write times out and is repeated. Only the read gets an answer.
        while b'"get"' not in (repetition := await self.request()).body:
            pass
        repetition.serve()
        self.assertEqual((len(await read), write.done()), (1, False))

    async def test_the_calls_of_an_adapter_know_whether_they_were_sent(self) -> None:
        calls = self.additions(2, with_deadline(self.kv, 2))
        self.assertEqual(len((await self.request()).entries), 2)
        self.assertEqual(await self.outcomes(calls), [k2v.OutcomeUnknown] * 2)

        with mock.patch.object(asyncio.get_running_loop(), "sock_connect", side_effect=ConnectionRefusedError):
            calls = self.additions(2, with_deadline(self.kv, 600))
            self.assertEqual(await self.outcomes(calls), [k2v.Unavailable] * 2)

    async def test_a_cancelled_call_is_left_out_or_leaves_the_others_running(self) -> None:
        calls = self.additions(5)
        # While it is gathered, and while the pipeline connects.
        for call in calls[:2]:
            await asyncio.sleep(0)
            call.cancel()
        request = await self.request()
        self.assertEqual(len(request.entries), 3)

        calls[2].cancel()
        await asyncio.wait(calls[:3])
        request.serve()
        self.assertEqual(await self.outcomes(calls), [asyncio.CancelledError] * 3 + [3, 4])

    async def test_a_request_that_no_call_awaits_is_closed(self) -> None:
        for is_answered in (False, True):
            first, second = self.additions(2)
            request = await self.request()
            first.cancel()
            if is_answered:
                request.writer.write(HEAD + chunk(request.line(1)))
            else:
                second.cancel()
            await asyncio.wait_for(request.writer.wait_closed(), TIME_LIMIT)

    async def test_closing_the_bucket_ends_its_pipelines(self) -> None:
        sent = self.additions(2)
        await self.request()
        await self.kv.aclose()
        outcomes = await self.outcomes(sent + self.additions(2))
        self.assertEqual(outcomes, [k2v.OutcomeUnknown] * 2 + [k2v.InvalidRequest] * 2)

    async def test_each_call_keeps_its_trace_context(self) -> None:
        async def traced(parent: str | None) -> None:
            context.set(parent)
            await items.get("a")

        context = contextvars.ContextVar[str | None]("trace")
        items = self.open(traceparent=context.get)["p"]
        self.start(traced("one"), traced(None), traced("two"))
        self.assertEqual([entry.get("traceparent") for entry in (await self.request()).entries], ["one", None, "two"])

    async def test_calls_need_no_timer_to_fire(self) -> None:
        loop = asyncio.get_running_loop()
        with mock.patch.object(loop, "time", return_value=loop.time()):
            calls = self.additions(2)
            await self.serve(1)
            self.assertEqual(await self.outcomes(calls), [0, 1])

    @unittest.skipIf(sys.platform == "win32", "there is no fork")
    async def test_another_loop_and_a_forked_child_have_their_own_pipelines(self) -> None:
        async def add() -> None:
            self.assertEqual(await asyncio.gather(self.items.incr("n", 7), self.items.incr("n", 8)), [7, 8])

        # Both begin while this loop has calls in flight, and others gathered.
        calls = self.additions(2)
        in_flight = await self.request()
        calls += self.additions(3)
        await asyncio.sleep(0)
        child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(add()), daemon=True)
        child.start()
        thread = asyncio.get_running_loop().run_in_executor(None, asyncio.run, add())

        self.assertCountEqual([len(request.entries) for request in await self.serve(3)], [2, 2, 3])
        await asyncio.gather(thread, asyncio.to_thread(child.join))
        in_flight.serve()
        self.assertEqual((await self.outcomes(calls), child.exitcode), ([0, 1, 0, 1, 2], 0))

    async def test_a_call_in_another_thread_does_not_divide_the_calls_of_a_turn(self) -> None:
        async def call_elsewhere() -> None:
            with ThreadPoolExecutor() as threads:
                error = threads.submit(asyncio.run, self.items.get("\ud800")).exception()
            self.assertIsInstance(error, k2v.InvalidRequest)

        calls = self.start(self.items.incr("n", 1), call_elsewhere(), self.items.incr("n", 2))
        [request] = await self.serve(1)
        self.assertEqual(len(request.entries), 2)
        self.assertEqual(await self.outcomes(calls), [1, None, 2])

    async def test_a_script_exits_by_itself_and_leaves_no_task(self) -> None:
        pipe = asyncio.subprocess.PIPE
        script = await asyncio.create_subprocess_exec(
            sys.executable, "-c", SCRIPT, self.endpoint, stdout=pipe, stderr=pipe
        )
        request = await self.request()
        request.writer.write(HEAD + chunk(request.line(0) + request.line(1)))
        output, errors = await asyncio.wait_for(script.communicate(), TIME_LIMIT)
        self.assertEqual((output.splitlines(), errors), ([b"[1, 2]"], b""))
