"""The operations on a partition. `Partition` and `AsyncPartition` make methods of them."""

import json
import math
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, TypeVar

from . import _arguments as arguments
from . import _limits as limits
from . import _wire as wire
from ._arguments import DELETE, NEVER, OMITTED, Delete, Duration, ExpiresAt, ExpiresIn, Omitted
from ._calls import TOKEN, Answer, Call, Caller, Safety, backoff
from ._effects import Emit, Steps, Stream
from ._errors import Conflict, InvalidRequest, K2VError, PreconditionFailed
from ._items import Change, Content, Item, Value, Version, Write, encode_value
from ._paging import Pager
from ._watch import follow

V = TypeVar("V", bound=Value | Delete)

AS_JSON = {"accept": "application/json"}


@dataclass(frozen=True)
class BasePartition:
    """What the blocking and the asynchronous partition share."""

    _caller: Caller
    key: str

    def __post_init__(self) -> None:
        arguments.check("the partition key", self.key, str)

    def presign(
        self, sort_key: str, *, method: Literal["GET", "HEAD", "PUT", "DELETE"] = "GET", expires_in: Duration = 3600
    ) -> str:
        """A URL that allows one method on one item without credentials, for at most a week. No request is made."""
        if method not in ("GET", "HEAD", "PUT", "DELETE"):
            raise InvalidRequest(f"method must be GET, HEAD, PUT or DELETE, not {method!r}")
        seconds = math.ceil(arguments.seconds("expires_in", expires_in))
        if seconds > limits.PRESIGNED_SECONDS_MAX:
            raise InvalidRequest(f"a presigned URL is valid for at most {limits.PRESIGNED_SECONDS_MAX} seconds")
        return self._caller.presign(method, self.key, arguments.key("the sort key", sort_key), seconds)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.key!r} of {self._caller.bucket!r}>"


def get(self: BasePartition, sort_key: str) -> Steps[Item]:
    """Reads an item. A missing one has no values, but a token and an ETag like any other."""
    call = Call("GET", Safety.READ, self.key, {"sort_key": arguments.key("the sort key", sort_key)}, AS_JSON)
    return self._caller.call(call, lambda answer: wire.read_item(self.key, sort_key, answer))


def poll(
    self: BasePartition, sort_key: str, token: str, *, timeout: Duration = limits.POLL_TIMEOUT
) -> Steps[Item | None]:
    """Waits until the item differs from the read or write that gave `token`, and returns it.

    A deletion and an expiry are changes too. The result is `None` if nothing changed for `timeout` seconds.
    """

    def parse(answer: Answer) -> Item | None:
        return None if answer.status == 304 else wire.read_item(self.key, sort_key, answer)

    query = {"sort_key": arguments.key("the sort key", sort_key), "causality_token": arguments.key("token", token)}
    deadline = time.monotonic() + arguments.seconds("timeout", timeout)
    while True:
        seconds = max(1, min(math.ceil(deadline - time.monotonic()), limits.POLL_REQUEST_MAX))
        call = Call("GET", Safety.READ, self.key, {**query, "timeout": str(seconds)}, AS_JSON, waits=seconds)
        item = yield from self._caller.call(call, parse)
        if item or time.monotonic() >= deadline:
            return item
        # A node that stops answers early.
        yield backoff(1, limits.BACKOFF_BASE, limits.BACKOFF_MAX)


def put(
    self: BasePartition,
    sort_key: str,
    value: Value,
    *,
    token: str | Omitted = OMITTED,
    expires_in: ExpiresIn = OMITTED,
    expires_at: ExpiresAt = OMITTED,
) -> Steps[Version]:
    """Writes a value in place of those that `token` covers. Given no token, it reads the item first.

    A value that another client writes concurrently remains as a sibling.
    """
    data, expiry = encode_value(value), arguments.expiry(expires_in, expires_at)
    if token is OMITTED:
        token = (yield from get(self, sort_key)).token
    return (yield from _write_with_token(self, sort_key, data, token, expiry))


def insert(
    self: BasePartition,
    sort_key: str,
    value: Value,
    *,
    expires_in: ExpiresIn = OMITTED,
    expires_at: ExpiresAt = OMITTED,
) -> Steps[Version]:
    """Adds a value without a read. Values that are already there become its siblings."""
    return _write_once(self, sort_key, encode_value(value), OMITTED, expires_in, expires_at)


def delete(
    self: BasePartition, sort_key: str, *, token: str | Omitted = OMITTED, etag: str | Omitted = OMITTED
) -> Steps[Version]:
    """Deletes the values that `token` covers. Given neither a token nor an ETag, it reads the item first.

    With `etag`, it deletes the item only if that is still its ETag, and otherwise raises `PreconditionFailed`.
    """
    if etag is not OMITTED:
        if token is not OMITTED:
            raise InvalidRequest("delete takes a token or an ETag, not both")
        return (yield from _write_once(self, sort_key, DELETE, arguments.etag(etag), OMITTED, OMITTED))
    if token is OMITTED:
        item = yield from get(self, sort_key)
        if not item.exists:
            return Version(item.token, item.etag)
        token = item.token
    return (yield from _write_with_token(self, sort_key, DELETE, token, {}))


def create(
    self: BasePartition,
    sort_key: str,
    value: Value,
    *,
    expires_in: ExpiresIn = OMITTED,
    expires_at: ExpiresAt = OMITTED,
) -> Steps[Version]:
    """Writes only if the item has no live value, and otherwise raises `PreconditionFailed`."""
    return _write_once(self, sort_key, encode_value(value), "absent", expires_in, expires_at)


def replace(
    self: BasePartition,
    sort_key: str,
    value: Value,
    *,
    etag: str,
    expires_in: ExpiresIn = OMITTED,
    expires_at: ExpiresAt = OMITTED,
) -> Steps[Version]:
    """Writes only if `etag` is still the item's ETag, and otherwise raises `PreconditionFailed`."""
    return _write_once(self, sort_key, encode_value(value), arguments.etag(etag), expires_in, expires_at)


def update(
    self: BasePartition,
    sort_key: str,
    change: Callable[[Item], V],
    *,
    expires_in: ExpiresIn = OMITTED,
    expires_at: ExpiresAt = OMITTED,
) -> Steps[V]:
    """Replaces an item by what `change` makes of it, and returns that. `DELETE` deletes, and `None` is an error.

    Unless an expiry is given, which may be `NEVER`, the result expires when the item would have. An item without a
    value has no expiry to keep.

    If another writer was faster, nothing is stored and `change` is called again with the new item. After 64 rounds
    `PreconditionFailed` is raised. After `OutcomeUnknown` the last result may be stored, so there is no further round.
    """
    arguments.function("change", change)
    arguments.expiry(expires_in, expires_at)
    rounds = 0
    while True:
        item = yield from get(self, sort_key)
        value = change(item)
        expiry = (OMITTED, OMITTED) if value is DELETE else _kept(item, expires_in, expires_at)
        try:
            yield from _write_once(self, sort_key, _result(value), item.etag, *expiry)
            return value
        except PreconditionFailed:
            rounds += 1
            if rounds == limits.UPDATE_ROUNDS_MAX:
                raise
        yield backoff(rounds, limits.UPDATE_BACKOFF_BASE, limits.UPDATE_BACKOFF_MAX)


def resolve(
    self: BasePartition,
    sort_key: str,
    merge: Callable[[Item], Value | Delete],
    *,
    expires_in: ExpiresIn = OMITTED,
    expires_at: ExpiresAt = OMITTED,
) -> Steps[Item]:
    """Replaces an item's siblings, if it has any, by what `merge` makes of them. Returns the item without siblings.

    `DELETE` deletes, and `None` is an error. Unless an expiry is given, the result expires with the last of the
    siblings. Other clients may merge at the same time, so `merge` must not depend on the order of the values, or on
    how often they are merged. After 64 rounds against other writers, `Conflict` is raised.
    """
    arguments.function("merge", merge)
    arguments.expiry(expires_in, expires_at)
    for rounds in range(limits.UPDATE_ROUNDS_MAX):
        item = yield from get(self, sort_key)
        if len(item.values) + item.has_tombstone <= 1:
            return item
        expiry = arguments.expiry(*_kept(item, expires_in, expires_at))
        yield from _write_with_token(self, sort_key, _result(merge(item)), item.token, expiry)
        if rounds:
            yield backoff(rounds, limits.UPDATE_BACKOFF_BASE, limits.UPDATE_BACKOFF_MAX)
    raise Conflict(f"other writers keep adding values to {sort_key!r}")


def take(
    self: BasePartition,
    *,
    prefix: str | Omitted = OMITTED,
    start: str | Omitted = OMITTED,
    end: str | Omitted = OMITTED,
    reverse: bool = False,
    limit: int = 1,
) -> Steps[list[Content]]:
    """Reads and deletes the first items of a range in one step, so that each goes to at most one client.

    The list may be shorter than `limit` (at most 1,000), and is empty only if the range is. After `OutcomeUnknown`
    items may have been deleted that no client received.
    """
    query = {
        **arguments.bounds_to_delete(prefix, start, end),
        "reverse": arguments.check("reverse", reverse, bool),
        "limit": arguments.count("limit", limit, least=1),
    }
    return self._caller.call(
        Call("POST", Safety.SINGLE_WRITE, self.key, {"take": ""}, body=wire.body(query)),
        lambda answer: [wire.content(self.key, entry) for entry in json.loads(answer.body)["items"]],
    )


def delete_range(
    self: BasePartition,
    *,
    prefix: str | Omitted = OMITTED,
    start: str | Omitted = OMITTED,
    end: str | Omitted = OMITTED,
    all: bool = False,
) -> Steps[int]:
    """Deletes a range, or with `all=True` the partition. Returns how many items it found, as may a concurrent call."""
    bounds = arguments.bounds_to_delete(prefix, start, end)
    if arguments.check("all", all, bool) == bool(bounds):
        raise InvalidRequest(
            "delete_range takes either a prefix, a start or an end, or all=True for the whole partition"
        )
    body = wire.body([{"partitionKey": self.key, **bounds}])
    call = Call("POST", Safety.SINGLE_WRITE, query={"delete": ""}, body=body)
    return self._caller.call(call, lambda answer: int(json.loads(answer.body)[0]["deletedItems"]))


def pages(
    self: BasePartition,
    *,
    prefix: str | Omitted = OMITTED,
    start: str | Omitted = OMITTED,
    end: str | Omitted = OMITTED,
    reverse: bool = False,
    limit: int | None = None,
    conflicts_only: bool = False,
    page_size: int = limits.PAGE_SIZE,
) -> Stream[list[Item]]:
    """Streams the live items from `start` up to, but not including, `end`, with one request for each list."""
    pager = _pager(self, arguments.bounds(prefix, start, end), reverse, limit, conflicts_only, page_size)
    while page := (yield from pager.next_page()):
        yield Emit(page)


def items(
    self: BasePartition,
    *,
    prefix: str | Omitted = OMITTED,
    start: str | Omitted = OMITTED,
    end: str | Omitted = OMITTED,
    reverse: bool = False,
    limit: int | None = None,
    conflicts_only: bool = False,
    page_size: int = limits.PAGE_SIZE,
) -> Stream[Item]:
    """Streams the live items from `start` up to, but not including, `end`, in the order of their keys' bytes."""
    return _pager(self, arguments.bounds(prefix, start, end), reverse, limit, conflicts_only, page_size).entries()


def watch(
    self: BasePartition, *, since: str | None = None, on_interruption: Callable[[K2VError], object] | None = None
) -> Stream[Change]:
    """Streams the partition's content, then every change. See the bucket's `watch`."""
    return follow(self._caller, {"partitions": [self.key]}, since, on_interruption)


def _result(value: object) -> bytes | Delete:
    if value is None:
        raise InvalidRequest("the function returned None: return the new value, or `DELETE` to delete the item")
    return DELETE if value is DELETE else encode_value(value)


def _kept(item: Item, expires_in: ExpiresIn, expires_at: ExpiresAt) -> tuple[ExpiresIn, ExpiresAt]:
    """The expiry that is given, or else that of the value that lives longest."""
    if expires_in is not OMITTED or expires_at is not OMITTED:
        return expires_in, expires_at
    times = [time for time in item.expires if time is not None]
    return OMITTED, max(times) if times and len(times) == len(item.expires) else NEVER


def _write_with_token(
    self: BasePartition, sort_key: str, data: bytes | Delete, token: str, expiry: Mapping[str, int]
) -> Steps[Version]:
    """A write that the client and a proxy may repeat."""
    query, headers = {"sort_key": arguments.key("the sort key", sort_key)}, {TOKEN: arguments.key("token", token)}
    if data is DELETE:
        return self._caller.call(Call("DELETE", Safety.REPEATABLE_WRITE, self.key, query, headers), wire.version)
    query |= {name: str(seconds) for name, seconds in expiry.items()}
    return self._caller.call(Call("PUT", Safety.REPEATABLE_WRITE, self.key, query, headers, data), wire.version)


def _write_once(
    self: BasePartition,
    sort_key: str,
    data: bytes | Delete,
    condition: str | Omitted,
    expires_in: ExpiresIn,
    expires_at: ExpiresAt,
) -> Steps[Version]:
    """A write that must not be repeated. It is a batch of one, because proxies repeat a PUT whose answer was lost."""
    write = Write(self.key, sort_key, data, condition=condition, expires_in=expires_in, expires_at=expires_at)
    return self._caller.call(wire.batch_call([write]), lambda answer: wire.versions(answer)[0])


def _pager(
    self: BasePartition,
    bounds: Mapping[str, str],
    reverse: bool,
    limit: int | None,
    conflicts_only: bool,
    page_size: int,
) -> Pager[Item]:
    def parse(answer: Answer) -> tuple[list[Item], str | None]:
        result: Any = json.loads(answer.body)[0]
        return [wire.listed_item(self.key, entry) for entry in result["items"]], result["nextStart"]

    def fetch(start: str | None, size: int) -> Steps[tuple[list[Item], str | None]]:
        body = wire.body([{**query, **wire.given(start=start, limit=size)}])
        return self._caller.call(Call("POST", Safety.READ, query={"search": ""}, body=body), parse)

    query = {
        "partitionKey": self.key,
        **bounds,
        "reverse": arguments.check("reverse", reverse, bool),
        "conflictsOnly": arguments.check("conflicts_only", conflicts_only, bool),
        "etags": True,
    }
    return Pager(fetch, bounds.get("start"), limit, page_size)
