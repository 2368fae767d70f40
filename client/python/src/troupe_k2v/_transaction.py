"""The operations of a transaction, their results, and the request that carries them."""

# Without this import, each call would evaluate the annotations of its inner functions.
from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from . import _arguments as arguments
from . import _limits as limits
from . import _wire as wire
from ._arguments import OMITTED, Duration, ExpiresAt, ExpiresIn, Omitted
from ._calls.call import Answer, Call, InDoubt, Safety
from ._calls.caller import Caller
from ._effects import CallQueue, Steps
from ._errors import InvalidRequest
from ._items import Content, Value, Version, encode_value


@dataclass(frozen=True)
class Op:
    """One operation of a transaction, to pass to `transact`. Create operations with the static methods.

    A `condition` is `"absent"`, `"exists"`, or an ETag. With `get=True`, the result's `before` contains the item's
    previous values.
    """

    _fields: Mapping[str, object]

    @staticmethod
    def get(sort_key: str, *, condition: str | Omitted = OMITTED) -> Op:
        """Reads an item."""
        return _op(sort_key, {}, condition, get=True)

    @staticmethod
    def check(sort_key: str, condition: str) -> Op:
        """Makes the transaction fail unless the item meets `condition`. Does not change the item."""
        return _op(sort_key, {}, condition)

    @staticmethod
    def set(
        sort_key: str,
        value: Value,
        *,
        condition: str | Omitted = OMITTED,
        get: bool = False,
        expires_in: ExpiresIn = OMITTED,
        expires_at: ExpiresAt = OMITTED,
    ) -> Op:
        """Writes a value that replaces all current values of the item."""
        return _op(sort_key, {"set": encode_value(value), **arguments.expiry(expires_in, expires_at)}, condition, get)

    @staticmethod
    def delete(sort_key: str, *, condition: str | Omitted = OMITTED, get: bool = False) -> Op:
        """Deletes all values of an item."""
        return _op(sort_key, {"delete": True}, condition, get)

    @staticmethod
    def incr(
        sort_key: str,
        by: int = 1,
        *,
        min: int | Omitted = OMITTED,
        max: int | Omitted = OMITTED,
        condition: str | Omitted = OMITTED,
        get: bool = False,
        expires_in: ExpiresIn = OMITTED,
        expires_at: ExpiresAt = OMITTED,
    ) -> Op:
        """Adds to an integer, as the partition's `incr` does."""
        bounds = {name: arguments.integer(name, n) for name, n in (("min", min), ("max", max)) if n is not OMITTED}
        action = {"add": arguments.integer("by", by), **bounds, **arguments.expiry(expires_in, expires_at)}
        return _op(sort_key, action, condition, get)

    @staticmethod
    def touch(
        sort_key: str,
        *,
        condition: str | Omitted = OMITTED,
        get: bool = False,
        expires_in: ExpiresIn = OMITTED,
        expires_at: ExpiresAt = OMITTED,
    ) -> Op:
        """Sets an item's expiry, which may be `NEVER`. A missing item stays missing."""
        if expires_in is OMITTED and expires_at is OMITTED:
            raise InvalidRequest("touch needs expires_in or expires_at, which may be NEVER")
        expiry: Mapping[str, object] = arguments.expiry(expires_in, expires_at) or {"expires": "never"}
        return _op(sort_key, {"touch": True, **expiry}, condition, get)

    @staticmethod
    def enqueue(
        value: Value,
        *,
        name: str | Omitted = OMITTED,
        delay: Duration = 0,
        expires_in: ExpiresIn = OMITTED,
        expires_at: ExpiresAt = OMITTED,
    ) -> Op:
        """Adds a job to the partition's `Queue`. The job's `name` is random by default, and need not be unique."""
        action = {"enqueue": encode_value(value), **_delay(delay), **arguments.expiry(expires_in, expires_at)}
        return _op(os.urandom(16).hex() if name is OMITTED else name, action)

    @staticmethod
    def requeue(sort_key: str, *, delay: Duration = 0) -> Op:
        """Reschedules the job at `sort_key` to become due after `delay`, which gives the job a new sort key.

        The transaction fails if no job has that sort key.
        """
        return _op(sort_key, {"requeue": True, **_delay(delay)})


@dataclass(frozen=True)
class OpResult(Version):
    """The result of one operation of a transaction. If the credentials do not allow reading, only `sort_key` is set."""

    sort_key: str
    """The sort key of the item. For `enqueue` and `requeue`, this is the job's new sort key."""
    existed: bool | None
    """Whether the item had a value before the operation."""
    expires: float | None
    """The item's expiry time after the operation, in Unix seconds, or `None` if it has none."""
    _revision: int | None = field(repr=False)
    _sum: int | None = field(repr=False)
    _before: Content | None = field(repr=False)

    @property
    def revision(self) -> int:
        """The revision number of an `Op.set`, which is higher than that of every earlier `set` in the partition."""
        if self._revision is None:
            raise AttributeError("only the result of Op.set has a revision, and only for credentials that may read")
        return self._revision

    @property
    def sum(self) -> int:
        """The value after `Op.incr`."""
        if self._sum is None:
            raise AttributeError("only the result of Op.incr has a sum")
        return self._sum

    @property
    def before(self) -> Content:
        """The item's content before the operation. Available only for `Op.get`, or an operation with `get=True`."""
        if self._before is None:
            raise AttributeError("only the result of Op.get, or of an operation with get=True, has the earlier values")
        return self._before


def send(caller: Caller, partition_key: str, ops: Iterable[Op]) -> Steps[list[OpResult]]:
    def parse(answer: Answer) -> list[OpResult]:
        entries = answer.json()["results"]
        return [_result(partition_key, op, entry) for op, entry in zip(fields, entries, strict=True)]

    fields = [arguments.check("an operation", op, Op)._fields for op in arguments.elements("ops", ops)]
    if not fields:
        return []
    if len(fields) > limits.OPERATIONS_MAX:
        raise InvalidRequest(f"a transaction takes at most {limits.OPERATIONS_MAX} items, not {len(fields)}: split it")
    safety = Safety.READ if all(op.keys() <= {"sk", "if", "get"} for op in fields) else Safety.IDENTIFIED_WRITE
    return (yield from caller.call(_call(partition_key, fields, safety), parse))


def write(caller: Caller, partition_key: str, op: Op) -> Steps[Version]:
    """Sends a transaction that consists of a single `Op.set`, and returns only the item's new `Version`.

    This is the most frequent write, so it skips building a full `OpResult`.
    """
    return caller.call(_call(partition_key, [op._fields], Safety.IDENTIFIED_WRITE), _version)


def write_on_lease(
    caller: Caller,
    partition_key: str,
    op: Op,
    deadline: float | None = None,
    line: CallQueue = CallQueue.LEASES,
    in_doubt: InDoubt | None = None,
) -> Steps[OpResult]:
    """Sends a transaction with one operation that acquires, renews or releases the lease of a lock or a job.

    A call in the queue `LEASES` is pipelined only with other calls of that queue. An acquisition is never pipelined,
    because `in_doubt` must record whether it was sent.
    """
    call = _call(partition_key, [op._fields], Safety.IDENTIFIED_WRITE)
    call = replace(call, deadline=deadline, line=line, in_doubt=in_doubt, may_share=not in_doubt)
    return caller.call(call, lambda answer: _result(partition_key, op._fields, *answer.json()["results"]))


def _call(partition_key: str, ops: list[Mapping[str, object]], safety: Safety) -> Call:
    body = wire.body_with_values({"ops": ops}, may_attach=True)
    is_small = len(body) <= limits.PIPELINE_ENTRY_BYTES_MAX
    return Call("POST", safety, partition_key, {"transact": ""}, body=body, may_share=is_small)


def _version(answer: Answer) -> Version:
    [entry] = answer.json()["results"]
    return Version(entry.get("ct", ""), entry.get("etag", ""))


def _op(sort_key: str, action: Mapping[str, object], condition: str | Omitted = OMITTED, get: bool = False) -> Op:
    fields = {"sk": arguments.key("the sort key", sort_key), **action}
    if condition is not OMITTED:
        fields["if"] = arguments.key("condition", condition)
    if arguments.check("get", get, bool):
        fields["get"] = True
    return Op(fields)


def _delay(delay: Duration) -> dict[str, float]:
    return {"delay": arguments.delay("delay", delay)} if arguments.seconds_or_zero("delay", delay) else {}


def _result(partition_key: str, op: Mapping[str, object], entry: Mapping[str, Any]) -> OpResult:
    return OpResult(
        entry.get("ct", ""),
        entry.get("etag", ""),
        entry["sk"],
        entry.get("existed"),
        entry.get("expires"),
        entry.get("revision"),
        entry["sum"] if "add" in op else None,
        wire.content(partition_key, {**entry, "expires": entry.get("vExpires")}) if "get" in op else None,
    )
