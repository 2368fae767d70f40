"""The driver of both Python clients for tests/clients/python_js/scripted, whose `trial.py` describes the protocol.

    scripted.py blocking|asyncio

It replaces the clocks, the sockets and the threads below the client, and therefore has a process of its own.
"""

import asyncio
import inspect
import itertools
import json
import math
import random
import selectors
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import AsyncGenerator, Callable, Coroutine
from concurrent.futures import Future
from contextlib import aclosing, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import troupe_k2v as k2v
from troupe_k2v._effects import Join
from troupe_k2v._signals import TERMINATION

NODES = Path(__file__).parents[3] / "tests/clients/python_js/scripted"

ERRORS = {
    k2v.SlowDown: "slow_down",
    k2v.Unavailable: "unavailable",
    k2v.OutcomeUnknown: "unknown",
    k2v.Denied: "denied",
    k2v.InvalidRequest: "invalid",
    k2v.PreconditionFailed: "precondition",
    k2v.Conflict: "precondition",
    k2v.LockLost: "lock_lost",
    k2v.LeaseLost: "lease_lost",
}

CONSTANTS = {"never": k2v.NEVER, "delete": k2v.DELETE}

OPS: dict[str, Callable[[str], k2v.Op]] = {
    "check": lambda key: k2v.Op.check(key, "exists"),
    "get": k2v.Op.get,
    "set": lambda key: k2v.Op.set(key, "x"),
    "delete": k2v.Op.delete,
    "pop": lambda key: k2v.Op.delete(key, get=True),
    "incr": k2v.Op.incr,
    "touch": lambda key: k2v.Op.touch(key, expires_in=k2v.NEVER),
    "enqueue": lambda key: k2v.Op.enqueue("x", name=key),
}

BUFFER_BYTES = 40_000
"""What a socket accepts without a wait."""

TICK = 1e-6
"""Each wait lasts this much longer, so that rounding cannot stop the time."""

raise_signal = signal.raise_signal


@dataclass(eq=False)
class Waiter:
    until: float
    is_ready: Callable[[], bool]
    turn: threading.Semaphore = field(default_factory=lambda: threading.Semaphore(0))


class Clock:
    """Virtual time. One thread runs at a time, and the time moves when all wait."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.wall_offset = 1.8e9
        self.terminate_at = math.inf
        """When the main thread of the blocking client gets SIGTERM."""
        self.threads = 0
        self._waiters: list[Waiter] = []

    def wait(self, seconds: float, is_ready: Callable[[], bool] = bool) -> bool:
        until = self.now + max(seconds, 0) + TICK
        if until > self.terminate_at and threading.current_thread() is threading.main_thread():
            self._wait_until(self.terminate_at, is_ready)
            self.terminate_at = math.inf
            raise_signal(signal.SIGTERM)
        self._wait_until(until, is_ready)
        return is_ready()

    def start(self, work: Callable[[], object]) -> None:
        def run() -> None:
            waiter.turn.acquire()
            try:
                work()
            finally:
                self.threads -= 1
                self._pass_turn()

        waiter = Waiter(self.now, bool)
        self._waiters.append(waiter)
        self.threads += 1
        threading.Thread(target=run, daemon=True).start()

    def _wait_until(self, until: float, is_ready: Callable[[], bool]) -> None:
        waiter = Waiter(until, is_ready)
        self._waiters.append(waiter)
        self._pass_turn()
        waiter.turn.acquire()

    def _pass_turn(self) -> None:
        waiter = min(self._waiters, key=lambda waiter: self.now if waiter.is_ready() else waiter.until)
        if not waiter.is_ready():
            self.now = max(self.now, waiter.until)
        self._waiters.remove(waiter)
        waiter.turn.release()


CLOCK = Clock()


class Event:
    is_set = False

    def set(self) -> None:
        self.is_set = True

    def wait(self, timeout: float = math.inf) -> bool:
        return CLOCK.wait(timeout, lambda: self.is_set)


class Thread:
    def __init__(self, target: Callable[..., object], args: tuple[object, ...] = (), **_: object) -> None:
        ended = Event()
        self.start = partial(CLOCK.start, lambda: (target(*args), ended.set()))  # type: ignore[func-returns-value]
        self.join = ended.wait
        self.is_alive = lambda: not ended.is_set


def at_once(function: Callable[[], object], future: Future[object]) -> None:
    try:
        future.set_result(function())
    except Exception as error:
        future.set_exception(error)


def join(effect: Join) -> None:
    if not effect.future.done() and not CLOCK.wait(effect.timeout, effect.future.done):
        raise TimeoutError


class Nodes:
    """The other process."""

    def __init__(self, client: str) -> None:
        self.process = subprocess.Popen([sys.executable, "-B", NODES, client], stdin=-1, stdout=-1)
        self.began_at = CLOCK.now

    def tell(self, event: str, **fields: object) -> None:
        assert self.process.stdin
        line = json.dumps({"event": event, "at": CLOCK.now - self.began_at, "wall": time.time(), **fields})
        self.process.stdin.write(f"{line}\n".encode())

    def ask(self, event: str, **fields: object) -> Any:
        assert self.process.stdin and self.process.stdout
        self.tell(event, **fields)
        self.process.stdin.flush()
        return json.loads(self.process.stdout.readline() or sys.exit(self.process.wait()))


class Socket:
    def __init__(self, nodes: Nodes, *_: object) -> None:
        self._nodes = nodes
        self._timeout = 0.0
        self._request = self._unread = b""
        self.resume_at: float | None = math.inf
        """When the node goes on, or `None` if it has closed the connection."""

    def connect(self, address: tuple[str, int]) -> None:
        if not self.try_connect(address):
            CLOCK.wait(self._timeout)
            raise TimeoutError

    def try_connect(self, address: tuple[str, int]) -> bool:
        """Returns false if the host drops all packets."""
        self._connection = self._nodes.ask("connect", endpoint=int(address[0].removeprefix("node")))
        if self._connection == "refused":
            raise ConnectionRefusedError
        if self._connection == "untrusted":
            raise ssl.SSLCertVerificationError
        return bool(self._connection != "unplugged")

    def send(self, data: bytes) -> int:
        self.sendall(data[:BUFFER_BYTES])
        return min(len(data), BUFFER_BYTES)

    def sendall(self, data: bytes) -> None:
        self._request += data
        head, _, body = self._request.partition(b"\r\n\r\n")
        if not body or f"content-length: {len(body)}\r\n".encode() in head:
            self._go_on("request", text=self._request.decode())

    def recv(self, _: int) -> bytes:
        end = CLOCK.now + self._timeout
        while not self._unread and self.resume_at is not None:
            if self.resume_at <= CLOCK.now:
                self._go_on("resume")
            elif CLOCK.now < end:
                CLOCK.wait(min(end, self.resume_at) - CLOCK.now)
            else:
                raise TimeoutError if self._timeout else BlockingIOError
        data, self._unread = self._unread, b""
        return data

    def settimeout(self, seconds: float) -> None:
        self._timeout = seconds

    def _go_on(self, event: str, **fields: object) -> None:
        reply = self._nodes.ask(event, connection=self._connection, **fields)
        self._unread += reply["text"].encode()
        self.resume_at = CLOCK.now + reply["wait"] if "wait" in reply else None

    def _ignore(self, *_: object) -> None:
        pass

    def __enter__(self) -> "Socket":
        return self

    setblocking = setsockopt = shutdown = close = __exit__ = _ignore


class Selector(selectors.SelectSelector):
    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "all tasks wait for ever"
        CLOCK.now += timeout and timeout + TICK
        return []


class Loop(asyncio.SelectorEventLoop):
    async def sock_connect(self, sock: Any, address: Any) -> None:
        if not sock.try_connect(address):
            await self.create_future()

    async def sock_sendall(self, sock: Any, data: Any) -> None:
        sock.sendall(data)

    async def sock_recv(self, sock: Any, nbytes: int) -> Any:
        while True:
            with suppress(BlockingIOError):
                return sock.recv(nbytes)
            await asyncio.sleep(sock.resume_at - CLOCK.now)


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def elements(stream: Any) -> AsyncGenerator[Any, None]:
    if hasattr(stream, "__aiter__"):
        async with aclosing(stream.__aiter__()) as iterator:
            async for element in iterator:
                yield element
    else:
        with closing(iter(stream)) as iterator:
            for element in iterator:
                yield element


def finish(steps: Coroutine[Any, Any, None]) -> None:
    """With the blocking client, the steps never await anything."""
    with suppress(StopIteration):
        steps.send(None)


def plain(result: Any) -> object:
    """A result in the form that all drivers give it."""
    match result:
        case list():
            return [*map(plain, result)]
        case k2v.Content():
            return b",".join(result.values).decode()
        case k2v.Version():
            return result.etag
        case k2v.PartitionInfo():
            return result.partition_key
        case k2v.Job() | k2v.AsyncJob():
            return f"{result.name}#{result.attempts}"
    return result


class Trial:
    """A step is the method `_do_NAME` if there is one, and otherwise that of the partition."""

    def __init__(self, nodes: Nodes, is_async: bool, options: dict[str, Any]) -> None:
        def kind(name: str) -> Any:
            return getattr(k2v, f"Async{name}" if is_async else name)

        def renewed() -> object:
            serial = next(serials)
            issued = k2v.Credentials(f"id{serial}" if options.get("replaces_key") else "id", "secret", f"s{serial}")
            if not backend:
                return issued
            self._note("asked")
            seconds, outcome = backend.pop(0)

            def answer() -> k2v.Credentials:
                if outcome == "fails":
                    raise ConnectionError("the backend is down")
                if outcome == "denies":
                    raise k2v.Denied("signed out")
                return issued

            async def answer_later() -> k2v.Credentials:
                await asyncio.sleep(seconds)
                return answer()

            if is_async:
                return answer_later()
            time.sleep(seconds)
            return answer()

        backend = options.get("backend", [])
        self._nodes = nodes
        self._is_async = is_async
        serials = itertools.count(1)
        endpoints = [f"http://node{index}" for index in range(options["endpoints"])]
        credentials = renewed if options.get("renewable") else k2v.Credentials("id", "secret")
        settings = {"deadline": options["deadline"], "pipelining": options.get("pipelining", True)}
        self._bucket = kind("Bucket")("b", endpoints, credentials, **settings)
        self._items = self._bucket["p"]

        leasing = {"lease": options["lease"], "on_interruption": self._report}
        self._lock = kind("Lock")(self._items, "lock", **leasing)
        if "max_attempts" in options:
            leasing |= {"max_attempts": options["max_attempts"], "dead_letter": self._bucket["dead"]}
        self._queue = kind("Queue")(self._items, **leasing)
        self._rate = kind("RateLimit")(self._items, limit=2, window=10)

    async def run(self, task: int, steps: list[dict[str, Any]]) -> None:
        for step in steps:
            method = getattr(self, f"_do_{step['call']}", None) or getattr(self._items, step["call"])
            try:
                result = await done(method(*step["args"], **options_of(step["options"])))
                if inspect.isgenerator(result) or inspect.isasyncgen(result):
                    result = [element async for element in elements(result)]
                self._nodes.tell("outcome", task=task, value=plain(result))
            except k2v.K2VError as error:
                message = f"{error} {error.__cause__}"
                self._nodes.tell("outcome", task=task, error=class_of(error), message=message, id=error.request_id)

    def _note(self, text: str) -> None:
        self._nodes.tell("note", text=text)

    def _report(self, error: k2v.K2VError) -> None:
        self._note(f"reported {class_of(error)}")

    def _do_sleep(self, seconds: float) -> object:
        if self._is_async:
            return asyncio.sleep(seconds)
        time.sleep(seconds)
        return None

    def _do_move_wall_clock(self, seconds: float) -> None:
        CLOCK.wall_offset += seconds

    async def _do_update(self, key: str, deletes: bool = False, **expiry: object) -> None:
        def change(item: k2v.Item) -> Any:
            self._note("change")
            return k2v.DELETE if deletes else f"{plain(item)}+"

        await done(self._items.update(key, change, **expiry))

    async def _do_resolve(self, key: str, **expiry: object) -> None:
        await done(self._items.resolve(key, lambda item: b"+".join(item.values), **expiry))

    def _do_write(self, *entries: dict[str, Any]) -> object:
        writes = [k2v.Write("p", entry.pop("key"), **options_of(entry)) for entry in entries]
        return self._bucket.write(writes)

    async def _do_transact(self, *ops: list[str]) -> None:
        await done(self._items.transact([OPS[action](key) for action, key in ops]))

    def _do_partitions(self, **options: object) -> object:
        return self._bucket.partitions(**options)

    def _do_delete_partitions(self, prefix: str) -> object:
        return self._bucket.delete_partitions(prefix)

    def _do_revoke(self, *prefix: str, **options: str) -> object:
        return self._bucket.revoke(*prefix, **options)

    async def _do_hit(self, key: str, cost: int = 1) -> object:
        hit = await done(self._rate.hit(key, cost))
        return [hit.allowed, hit.remaining]

    def _do_forget_hits(self, key: str) -> object:
        return self._rate.reset(key)

    async def _do_watch(self, count: int, *keys: str, **options: object) -> list[str]:
        seen = []
        async with aclosing(elements(self._items.watch(on_interruption=self._report, **options))) as changes:
            async for change in changes:
                match change:
                    case k2v.ItemChanged():
                        seen.append(change.item.sort_key)
                    case k2v.Reset():
                        seen.append(f"reset {change.reason}")
                    case k2v.Prune():
                        seen.append(" ".join(["prune", *filter(change.is_deleted, keys)]))
                    case k2v.Ready():
                        seen.append("ready")
                if len(seen) == count:
                    break
        return seen

    async def _do_acquire(self, **options: object) -> object:
        self._lease = await done(self._lock.acquire(**options))
        return self._lease and self._lease.fencing_token

    def _do_is_held(self) -> object:
        return self._lease.is_held

    def _do_renew(self) -> object:
        return self._lease.renew()

    def _do_release(self) -> object:
        return self._lease.release()

    async def _do_hold(self, seconds: float, fails: bool = False) -> None:
        async def work() -> None:
            await done(self._do_sleep(seconds))
            if fails:
                raise k2v.Conflict("the work has failed")

        if self._is_async:
            async with self._lock.hold():
                await work()
        else:
            with self._lock.hold():
                await work()

    async def _do_put(self, value: str, **options: object) -> None:
        await done(self._queue.put(value, **options))

    async def _do_take_jobs(self, **options: object) -> object:
        self._jobs = await done(self._queue.take(**options))
        return self._jobs

    def _do_ack(self) -> object:
        return self._jobs[0].ack()

    def _do_retry(self, **options: object) -> object:
        return self._jobs[0].retry(**options)

    def _do_extend(self, **options: object) -> object:
        return self._jobs[0].extend(**options)

    async def _do_work(
        self, count: int, seconds: float, then: str = "ack", stop_after: float = 0, extends: float = 0
    ) -> object:
        if stop_after and self._is_async:
            asyncio.get_running_loop().call_later(stop_after, raise_signal, signal.SIGTERM)
        elif stop_after:
            CLOCK.terminate_at = CLOCK.now + stop_after

        worked = []
        async with aclosing(elements(self._queue)) as jobs:
            async for job in jobs:
                if extends:
                    await done(job.extend(extends))
                await done(self._do_sleep(seconds))
                worked.append([plain(job), None if then == "leave" else await done(getattr(job, then)())])
                if len(worked) == count:
                    break
        TERMINATION.is_pending = False
        return worked


def options_of(options: dict[str, Any]) -> dict[str, Any]:
    return {name: CONSTANTS.get(value, value) for name, value in options.items()}


def class_of(error: k2v.K2VError) -> str:
    return next(name for kind, name in ERRORS.items() if isinstance(error, kind))


def replace_the_system(nodes: Nodes) -> None:
    sockets = SimpleNamespace(**{**vars(socket), "socket": partial(Socket, nodes)})
    replacements = {
        "time.monotonic": lambda: CLOCK.now,
        "time.time": lambda: CLOCK.now + CLOCK.wall_offset,
        "time.sleep": lambda seconds: CLOCK.wait(seconds) or None,
        # A worker that has stopped raises the signal again, and this process goes on like process 1 of a container.
        "signal.raise_signal": lambda _: None,
        "socket.getaddrinfo": lambda host, port, **_: [(0, 0, 0, "", (host, port))],
        "troupe_k2v._http.in_thread": at_once,
        "troupe_k2v._asyncio.in_thread": at_once,
        "troupe_k2v._asyncio.socket": sockets,
        "troupe_k2v._blocking.in_thread": lambda *given: CLOCK.start(partial(at_once, *given)),
        "troupe_k2v._blocking._join": join,
        "troupe_k2v._blocking.socket": sockets,
        "troupe_k2v._blocking.threading": SimpleNamespace(Thread=Thread, Event=Event),
    }
    for target, replacement in replacements.items():
        mock.patch(target, replacement).start()


async def together(tasks: list[Coroutine[Any, Any, None]]) -> None:
    await asyncio.gather(*tasks)


def main() -> None:
    client = sys.argv[1]
    nodes = Nodes(client)
    loop = Loop(Selector())
    replace_the_system(nodes)

    while True:
        plan = nodes.ask("next")
        CLOCK.now = nodes.began_at
        # Backoffs are random, but a failing run must be reproducible.
        random.seed(json.dumps(plan))
        trial = Trial(nodes, client == "asyncio", plan["options"])
        tasks = [trial.run(task, steps) for task, steps in enumerate(plan["tasks"])]
        if client == "asyncio":
            loop.run_until_complete(together(tasks))
            continue

        for task in tasks[1:]:
            CLOCK.start(partial(finish, task))
        finish(tasks[0])
        CLOCK.wait(math.inf, lambda: not CLOCK.threads)


if __name__ == "__main__":
    main()
