"""Proxies for the objects of a client that runs in another process. They have the methods of the Python client.

This process and the client's driver exchange lines of JSON over the standard streams.

    to the driver     {"steps": [STEP, …]}                     start these steps in one turn of the event loop
                      {"answer": N, "value" or "error": …}     a function has returned, or has failed with this text
                      {"dump_stacks": true}                    a call has timed out. Only Python's driver gets this
    from the driver   {"step": N, "value" or "error": …}       a step has ended. An error has the fields of `K2VError`
                      {"function": N, "argument": …}           call this function
                      the same with "question": N              call it, and reply with its result

A step is one method call. Its fields are `step` (a number), `on` (the object, or null for a constructor), `call` (the
method's name), `args` and `options`. If a step has a `cutoff`, the driver cancels it after that many seconds. An object
in a result is a map of its fields, with a `handle` by which later steps refer to it. A type that JSON lacks is a map
whose `$` names the type: see `encode`.
"""

import base64
import itertools
import json
import os
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass

CALL_SECONDS_MAX = 180
"""It only ends a scenario that hangs."""

DELETE = {"$": "delete"}
NEVER = {"$": "never"}


class K2VError(Exception):
    """It has the fields `name`, `message`, `code`, `status`, `request_id`, `retry_after`, `failed` and `cause`.

    The name is that of its class in Python and JavaScript, or `Cancelled`, or `FunctionFailed`.
    """

    def __init__(self, fields: dict):
        super().__init__(f"{fields['name']}: {fields['message']}")
        vars(self).update({name: decode(value) for name, value in fields.items()})


class Remote:
    """An object of the client. Its fields are those at the time of its result, and any other name is a method."""

    def __init__(self, reference: dict, fields: dict):
        self._reference = reference
        self._fields = fields

    def __getattr__(self, name: str):
        return self._fields[name] if name in self._fields else Method(self, name)

    def __getitem__(self, key: str) -> "Remote":
        """A partition of this bucket."""
        return Remote({"$": "partition", "bucket": self._reference, "key": key}, {"key": key})

    def __iter__(self) -> Iterator["Remote"]:
        """The further elements of this stream."""
        return iter(self.next, None)

    def __eq__(self, other: object) -> bool:
        return self._fields == getattr(other, "_fields", other)

    def __repr__(self) -> str:
        return repr(self._fields)


@dataclass
class Method:
    on: Remote | None
    name: str

    def __call__(self, *args: object, **options: object):
        return self.start(*args, **options).result()

    def __bool__(self) -> bool:
        raise AssertionError(f"{self.on} has no field {self.name}")

    def start(self, *args: object, cutoff: float | None = None, **options: object) -> "Call":
        """Begins the call, and does not wait for it."""
        step = {"on": self.on, "call": self.name, "args": args, "options": options, "cutoff": cutoff}
        return DRIVER.start(encode(step))


class Call(Future):
    def result(self):
        try:
            return super().result(CALL_SECONDS_MAX)
        except TimeoutError:
            DRIVER.request_stacks()
            raise


class Driver:
    """The other end of the standard streams."""

    def __init__(self) -> None:
        self.numbers = itertools.count()
        self.functions: dict[int, Callable] = {}
        self._calls: dict[int, Call] = {}
        self._turn: list[dict] | None = None
        self._sending = threading.RLock()
        threading.Thread(target=self._receive, daemon=True).start()

    def start(self, step: dict) -> Call:
        number = step["step"] = next(self.numbers)
        call = self._calls[number] = Call()
        with self._sending:
            if self._turn is None:
                self._send({"steps": [step]})
            else:
                self._turn.append(step)
        return call

    @contextmanager
    def one_turn(self) -> Iterator[None]:
        """The calls that the block starts begin together, so they may share a pipeline. It must not wait for any."""
        with self._sending:
            steps = self._turn = []
            try:
                yield
            finally:
                self._turn = None
            self._send({"steps": steps})

    def request_stacks(self) -> None:
        if sys.argv[1] in ("blocking", "asyncio"):
            self._send({"dump_stacks": True})

    def _send(self, message: dict) -> None:
        with self._sending:
            sys.stdout.buffer.write(f"{json.dumps(message)}\n".encode())
            sys.stdout.buffer.flush()

    def _receive(self) -> None:
        for message in map(json.loads, sys.stdin.buffer):
            if "question" in message:
                # The function may make calls itself.
                threading.Thread(target=self._answer, args=(message,), daemon=True).start()
            elif "function" in message:
                self.functions[message["function"]](K2VError(message["argument"]))
            elif "error" in message:
                self._calls.pop(message["step"]).set_exception(K2VError(message["error"]))
            else:
                self._calls.pop(message["step"]).set_result(decode(message.get("value")))
        print("the driver has ended", file=sys.stderr)
        os._exit(1)

    def _answer(self, message: dict) -> None:
        try:
            outcome = {"value": encode(self.functions[message["function"]](decode(message.get("argument"))))}
        except Exception:
            outcome = {"error": traceback.format_exc()}
        self._send({"answer": message["question"], **outcome})


def encode(value: object) -> object:
    match value:
        case Remote():
            return value._reference
        case bytes():
            return {"$": "bytes", "base64": base64.b64encode(value).decode()}
        case int() if abs(value) >= 2**53:
            return {"$": "integer", "digits": str(value)}
        case list() | tuple():
            return [*map(encode, value)]
        case dict():
            return {name: encode(field) for name, field in value.items()}
        case _ if callable(value):
            number = next(DRIVER.numbers)
            DRIVER.functions[number] = value
            return {"$": "function", "number": number}
    return value


def decode(value: object) -> object:
    match value:
        case {"$": "bytes"}:
            return base64.b64decode(value["base64"])
        case {"$": "integer"}:
            return int(value["digits"])
        case {"$": "credentials"}:
            return value
        case list():
            return [*map(decode, value)]
        case dict():
            reference = {"$": "object", "handle": value.pop("handle", None)}
            # That changes with the time, so a scenario calls it as a method.
            value.pop("is_held", None)
            return Remote(reference, {name: decode(field) for name, field in value.items()})
    return value


def op(action: str, sort_key: str, **options: object) -> dict:
    """An operation of `transact`, which has its `value` among the options."""
    return {"$": "op", "action": action, "sort_key": sort_key, **options}


def write(partition_key: str, sort_key: str, value: object, **options: object) -> dict:
    """An entry of a batch."""
    return {"$": "write", "partition_key": partition_key, "sort_key": sort_key, "value": value, **options}


DRIVER = Driver()
one_turn = DRIVER.one_turn

Lock = Method(None, "Lock")
Queue = Method(None, "Queue")
RateLimit = Method(None, "RateLimit")
