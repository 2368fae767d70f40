"""The driver of both Python clients for tests/clients/python_js/behaviours, whose `remote.py` describes the protocol.

    behaviours.py blocking|asyncio

With TROUPE_TEST_PIPELINED, even a single call is sent in a pipeline, if it is eligible.
"""

import asyncio
import base64
import inspect
import itertools
import json
import os
import ssl
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import troupe_k2v as k2v

SCENARIOS = Path(__file__).parents[3] / "tests/clients/python_js/behaviours"
IS_ASYNC = sys.argv[1] == "asyncio"
LISTINGS = ("items", "pages", "keys", "partitions")
THREADS_MAX = 200
"""The maximum number of threads. Each in-flight call of the blocking client uses one thread."""

true_time = time.time


class FunctionFailed(OSError):
    """A function of a scenario has failed. The client must not take this for a failure of its own sockets."""


class Driver:
    """A step is the method `_do_NAME` if there is one, and otherwise that of the step's object."""

    def __init__(self) -> None:
        self._scenarios = subprocess.Popen([sys.executable, "-B", SCENARIOS, sys.argv[1]], stdin=-1, stdout=-1)
        self._sending = threading.Lock()
        self._numbers = itertools.count()
        self._objects: dict[int, Any] = {}
        self._questions: dict[int, Future[Any]] = {}

    def serve(self, loop: asyncio.AbstractEventLoop) -> int:
        """Returns the exit status of the scenarios."""
        assert self._scenarios.stdout
        for message in map(json.loads, self._scenarios.stdout):
            if "steps" in message:
                asyncio.run_coroutine_threadsafe(self._perform_all(message["steps"]), loop)
            elif "dump_stacks" in message:
                dump_stacks(loop)
            else:
                self._questions.pop(message["answer"]).set_result(message)
        return self._scenarios.wait()

    def _send(self, **message: object) -> None:
        assert self._scenarios.stdin
        with self._sending:
            self._scenarios.stdin.write(f"{json.dumps(message)}\n".encode())
            self._scenarios.stdin.flush()

    def _ask(self, function: int, argument: object = None) -> Any:
        question = next(self._numbers)
        answer = self._questions[question] = Future()
        self._send(function=function, question=question, argument=self._encode(argument))
        if "error" in answer.result():
            raise FunctionFailed(answer.result()["error"])
        return self._decode(answer.result()["value"])

    async def _perform_all(self, steps: list[dict[str, Any]]) -> None:
        await asyncio.gather(*map(self._perform, steps))

    async def _perform(self, step: dict[str, Any]) -> None:
        try:
            async with asyncio.timeout(step["cutoff"]):
                self._send(step=step["step"], value=self._encode(await self._call(step)))
        except Exception as error:
            self._send(step=step["step"], error=self._describe(error))

    async def _call(self, step: dict[str, Any]) -> object:
        target, name, args, options = (self._decode(step[field]) for field in ("on", "call", "args", "options"))
        if "on_interruption" in options:
            function = step["options"]["on_interruption"]["number"]
            options["on_interruption"] = lambda error: self._send(function=function, argument=self._describe(error))

        if special := getattr(self, f"_do_{name}", None):
            method = partial(special, target)
        else:
            method = class_named(name) if target is None else getattr(target, name)
        if not IS_ASYNC:
            result = await asyncio.to_thread(method, *args, **options)
            return await asyncio.to_thread(list, result) if name in LISTINGS else result

        result = method(*args, **options)
        if name in LISTINGS:
            return [element async for element in result]
        return await result if inspect.isawaitable(result) else result

    def _do_Bucket(self, _: None, *args: object, **options: Any) -> object:
        if traceparent := options.get("traceparent"):
            options["traceparent"] = lambda: traceparent
        if "trust" in options:
            tls = options["tls"] = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            # The default from Python 3.13 on.
            tls.verify_flags |= ssl.VERIFY_X509_STRICT
            for path in options.pop("trust"):
                tls.load_verify_locations(path)
        return class_named("Bucket")(*args, **options)

    def _do_from_url(self, _: None, url: str) -> object:
        return class_named("Bucket").from_url(url)

    def _do_set_clock_error(self, _: None, seconds: float) -> None:
        mock.patch("time.time", lambda: true_time() + seconds).start()

    def _do_update(self, items: Any, key: str, change: Callable[[object], object], **expiry: object) -> object:
        return items.update(key, lambda item: change(item.values), **expiry)

    def _do_resolve(self, items: Any, key: str, merge: Callable[[object], object], **expiry: object) -> object:
        return items.resolve(key, lambda item: merge(item.values), **expiry)

    def _do_hold(self, lock: Any, work: Callable[[object], object], **options: object) -> object:
        async def hold() -> object:
            async with lock.hold(**options) as lease:
                return await asyncio.to_thread(work, lease)

        if IS_ASYNC:
            return hold()
        with lock.hold(**options) as lease:
            return work(lease)

    def _do_is_held(self, lease: Any) -> object:
        return lease.is_held

    def _do_jobs(self, queue: Any) -> object:
        return aiter(queue) if IS_ASYNC else iter(queue)

    def _do_next(self, stream: Any) -> object:
        return anext(stream, None) if IS_ASYNC else next(stream, None)

    def _do_close(self, target: Any) -> object:
        return target.aclose() if IS_ASYNC else target.close()

    def _decode(self, value: Any) -> Any:
        if isinstance(value, list):
            return [*map(self._decode, value)]
        if not isinstance(value, dict):
            return value

        fields = {name: self._decode(field) for name, field in value.items() if name != "$"}
        kinds: dict[str, Callable[..., object]] = {
            "object": lambda handle: self._objects[handle],
            "partition": lambda bucket, key: bucket[key],
            "function": lambda number: partial(self._ask, number),
            "bytes": lambda **_: base64.b64decode(value["base64"]),
            "integer": lambda digits: int(digits),
            "delete": lambda: k2v.DELETE,
            "never": lambda: k2v.NEVER,
            "credentials": k2v.Credentials,
            "write": k2v.Write,
            "op": operation,
        }
        return kinds[value["$"]](**fields) if "$" in value else fields

    def _encode(self, value: object) -> object:
        match value:
            case None | str() | int() | float() | dict():
                return value
            case bytes():
                return {"$": "bytes", "base64": base64.b64encode(value).decode()}
            case list() | tuple():
                return [*map(self._encode, value)]

        handle = next(self._numbers)
        self._objects[handle] = value
        fields: dict[str, object] = {"handle": handle}
        for name in [] if isinstance(value, Iterator | AsyncIterator) else dir(value):
            # The result of an operation refuses to give a field that it lacks.
            with suppress(AttributeError):
                if not name.startswith("_") and not callable(field := getattr(value, name)):
                    fields[name] = self._encode(field)
        return fields

    def _describe(self, error: Exception) -> dict[str, object]:
        if isinstance(error, TimeoutError):
            return {"name": "Cancelled", "message": ""}
        if not isinstance(error, k2v.K2VError):
            return {"name": type(error).__name__, "message": "".join(traceback.format_exception(error))}
        details = ("code", "status", "request_id", "retry_after", "failed")
        fields = {name: self._encode(getattr(error, name, None)) for name in details}
        return {"name": type(error).__name__, "message": str(error), "cause": type(error.__cause__).__name__, **fields}


def dump_stacks(loop: asyncio.AbstractEventLoop) -> None:
    """Prints where each thread and each task waits. `faulthandler` would stop after 100 threads."""
    for thread, frame in sys._current_frames().items():
        print(f"Thread {thread}:\n{''.join(traceback.format_stack(frame))}", file=sys.stderr)
    for task in asyncio.all_tasks(loop):
        print(f"{task.get_name()}:", file=sys.stderr)
        awaited: Any = task.get_coro()
        while waiting := getattr(awaited, "cr_frame", None):
            traceback.print_stack(waiting, limit=1)
            awaited = awaited.cr_await
    sys.stderr.flush()


def class_named(name: str) -> Any:
    return getattr(k2v, f"Async{name}" if IS_ASYNC else name)


def operation(action: str, sort_key: str, **options: Any) -> object:
    if action == "enqueue":
        return k2v.Op.enqueue(name=sort_key, **options)
    return getattr(k2v.Op, action)(sort_key, **options)


def main() -> None:
    if os.environ.get("TROUPE_TEST_PIPELINED"):
        mock.patch("troupe_k2v._limits.PIPELINE_ENTRIES_MIN", 1).start()

    # The loop has a thread of its own, because a function of a scenario blocks it until this one has read the answer.
    loop = asyncio.new_event_loop()
    loop.set_default_executor(ThreadPoolExecutor(THREADS_MAX))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    # A scenario that has failed may leave a call that never ends.
    os._exit(Driver().serve(loop))


if __name__ == "__main__":
    main()
