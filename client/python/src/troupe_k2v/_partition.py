"""The operations on a partition. `Partition` and `AsyncPartition` make methods of them."""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, TypeVar

from . import _limits as limits
from . import _wire as wire
from ._calls import TOKEN, Answer, Call, Caller, Safety, backoff
from ._effects import Emit, Steps, Stream
from ._errors import Conflict, InvalidRequest, K2VError, PreconditionFailed
from ._items import Change, Content, Duration, Item, Value, Version, encode_value, whole_seconds
from ._paging import Pager
from ._watch import follow

V = TypeVar("V", bound=Value | None)


@dataclass(frozen=True)
class BasePartition:
    """What the blocking and the asynchronous partition share."""

    _caller: Caller
    key: str

    def presign(
        self, sort_key: str, *, method: Literal["GET", "HEAD", "PUT", "DELETE"] = "GET", expires_in: Duration = 3600
    ) -> str:
        """A URL that allows one method on one item without credentials, for at most a week. No request is made."""
        seconds = whole_seconds(expires_in)
        if seconds > limits.PRESIGNED_SECONDS_MAX:
            raise InvalidRequest(f"a presigned URL is valid for at most {limits.PRESIGNED_SECONDS_MAX} seconds")
        return self._caller.presign(method, self.key, sort_key, seconds)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.key!r} of {self._caller.bucket!r}>"


def get(self: BasePartition, sort_key: str) -> Steps[Item]:
    """Reads an item. A missing one has no values, but a token and an ETag like any other."""
    call = Call("GET", Safety.READ, self.key, {"sort_key": sort_key}, {"accept": "application/json"})
    return self._caller.call(call, lambda answer: wire.read_item(self.key, sort_key, answer))


def put(
    self: BasePartition, sort_key: str, value: Value, *, token: str | None = None, expires_in: Duration | None = None
) -> Steps[Version]:
    """Writes a value in place of those that `token` covers. Given no token, it reads the item first.

    A value that another client writes concurrently remains as a sibling.
    """
    data = encode_value(value)
    if token is None:
        token = (yield from get(self, sort_key)).token
    return (yield from _write(self, sort_key, data, {TOKEN: token}, expires_in))


def insert(self: BasePartition, sort_key: str, value: Value, *, expires_in: Duration | None = None) -> Steps[Version]:
    """Adds a value without a read. Values that are already there become its siblings."""
    return _write(self, sort_key, encode_value(value), {}, expires_in)


def delete(self: BasePartition, sort_key: str, *, token: str | None = None, etag: str | None = None) -> Steps[Version]:
    """Deletes the values that `token` covers. Given neither a token nor an ETag, it reads the item first.

    With `etag`, it deletes the item only if that is still its ETag, and otherwise raises `PreconditionFailed`.
    """
    if etag is not None:
        return (yield from _write(self, sort_key, None, {"if-match": etag}, None))
    if token is None:
        item = yield from get(self, sort_key)
        if not item.exists:
            return Version(item.token, item.etag)
        token = item.token
    return (yield from _write(self, sort_key, None, {TOKEN: token}, None))


def create(self: BasePartition, sort_key: str, value: Value, *, expires_in: Duration | None = None) -> Steps[Version]:
    """Writes only if the item has no live value, and otherwise raises `PreconditionFailed`."""
    return _write(self, sort_key, encode_value(value), {"if-none-match": "*"}, expires_in)


def replace(
    self: BasePartition, sort_key: str, value: Value, *, etag: str, expires_in: Duration | None = None
) -> Steps[Version]:
    """Writes only if `etag` is still the item's ETag, and otherwise raises `PreconditionFailed`."""
    return _write(self, sort_key, encode_value(value), {"if-match": etag}, expires_in)


def update(
    self: BasePartition, sort_key: str, change: Callable[[Item], V], *, expires_in: Duration | None = None
) -> Steps[V]:
    """Replaces an item by what `change` makes of it, and returns that. `None` deletes.

    If another writer was faster, nothing is stored and `change` is called again with the new item. After 64 rounds
    `PreconditionFailed` is raised. After `OutcomeUnknown` the last result may be stored, so there is no further round.
    """
    rounds = 0
    while True:
        item = yield from get(self, sort_key)
        value = change(item)
        try:
            data = None if value is None else encode_value(value)
            yield from _write(self, sort_key, data, {"if-match": item.etag}, expires_in)
            return value
        except PreconditionFailed:
            rounds += 1
            if rounds == limits.UPDATE_ROUNDS_MAX:
                raise
        yield backoff(rounds, limits.UPDATE_BACKOFF_BASE, limits.UPDATE_BACKOFF_MAX)


def resolve(self: BasePartition, sort_key: str, merge: Callable[[Item], Value | None]) -> Steps[Item]:
    """Replaces an item's siblings, if it has any, by what `merge` makes of them. Returns the item without siblings.

    `None` deletes. The result expires with the last of the siblings. Other clients may merge at the same time, so
    `merge` must not depend on the order of the values, or on how often they are merged. After 64 rounds against other
    writers, `Conflict` is raised.
    """
    for rounds in range(limits.UPDATE_ROUNDS_MAX):
        item = yield from get(self, sort_key)
        if len(item.values) + item.has_tombstone <= 1:
            return item
        value = merge(item)
        times = [time for time in item.expires if time is not None]
        query = {"expires": str(max(times))} if value is not None and len(times) == len(item.values) else {}
        data = None if value is None else encode_value(value)
        yield from _write(self, sort_key, data, {TOKEN: item.token}, None, query)
        if rounds:
            yield backoff(rounds, limits.UPDATE_BACKOFF_BASE, limits.UPDATE_BACKOFF_MAX)
    raise Conflict(f"other writers keep adding values to {sort_key!r}")


def take(
    self: BasePartition,
    *,
    prefix: str | None = None,
    start: str | None = None,
    end: str | None = None,
    reverse: bool = False,
    limit: int = 1,
) -> Steps[list[Content]]:
    """Reads and deletes the first items of a range in one step, so that each goes to at most one client.

    The list may be shorter than `limit` (at most 1,000), and is empty only if the range is. After `OutcomeUnknown`
    items may have been deleted that no client received.
    """
    body = wire.body(wire.given(prefix=prefix, start=start, end=end, reverse=reverse, limit=limit))
    return self._caller.call(
        Call("POST", Safety.SINGLE_WRITE, self.key, {"take": ""}, body=body),
        lambda answer: [wire.content(self.key, entry) for entry in json.loads(answer.body)["items"]],
    )


def delete_range(
    self: BasePartition, *, prefix: str | None = None, start: str | None = None, end: str | None = None
) -> Steps[int]:
    """Deletes a range, by default the whole partition. Returns how many items it found, as may a concurrent call."""
    body = wire.body([wire.given(partitionKey=self.key, prefix=prefix, start=start, end=end)])
    call = Call("POST", Safety.SINGLE_WRITE, query={"delete": ""}, body=body)
    return self._caller.call(call, lambda answer: int(json.loads(answer.body)[0]["deletedItems"]))


def pages(
    self: BasePartition,
    *,
    prefix: str | None = None,
    start: str | None = None,
    end: str | None = None,
    reverse: bool = False,
    limit: int | None = None,
    conflicts_only: bool = False,
    page_size: int = limits.PAGE_SIZE,
) -> Stream[list[Item]]:
    """Streams the live items from `start` up to, but not including, `end`, with one request for each list."""
    pager = _pager(self, prefix, start, end, reverse, limit, conflicts_only, page_size)
    while page := (yield from pager.next_page()):
        yield Emit(page)


def items(
    self: BasePartition,
    *,
    prefix: str | None = None,
    start: str | None = None,
    end: str | None = None,
    reverse: bool = False,
    limit: int | None = None,
    conflicts_only: bool = False,
    page_size: int = limits.PAGE_SIZE,
) -> Stream[Item]:
    """Streams the live items from `start` up to, but not including, `end`, in the order of their keys' bytes."""
    return _pager(self, prefix, start, end, reverse, limit, conflicts_only, page_size).entries()


def watch(
    self: BasePartition, *, since: str | None = None, on_interruption: Callable[[K2VError], object] | None = None
) -> Stream[Change]:
    """Streams the partition's content, then every change. See the bucket's `watch`."""
    return follow(self._caller, {"partitions": wire.body([self.key]).decode()}, since, on_interruption)


def _write(
    self: BasePartition,
    sort_key: str,
    data: bytes | None,
    headers: Mapping[str, str],
    expires_in: Duration | None,
    query: Mapping[str, str] | None = None,
) -> Steps[Version]:
    query = {"sort_key": sort_key, **(query or {})}
    if expires_in is not None and data is not None:
        query["ttl"] = str(whole_seconds(expires_in))
    safety = Safety.REPEATABLE_WRITE if TOKEN in headers else Safety.SINGLE_WRITE
    call = Call("DELETE" if data is None else "PUT", safety, self.key, query, headers, data or b"")
    return self._caller.call(call, wire.version)


def _pager(
    self: BasePartition,
    prefix: str | None,
    start: str | None,
    end: str | None,
    reverse: bool,
    limit: int | None,
    conflicts_only: bool,
    page_size: int,
) -> Pager[Item]:
    def parse(answer: Answer) -> tuple[list[Item], str | None]:
        result: Any = json.loads(answer.body)[0]
        return [wire.listed_item(self.key, entry) for entry in result["items"]], result["nextStart"]

    def fetch(start: str | None, size: int) -> Steps[tuple[list[Item], str | None]]:
        query = wire.given(partitionKey=self.key, prefix=prefix, start=start, end=end, limit=size)
        body = wire.body([{**query, "reverse": reverse, "conflictsOnly": conflicts_only, "etags": True}])
        return self._caller.call(Call("POST", Safety.READ, query={"search": ""}, body=body), parse)

    return Pager(fetch, start, limit, page_size)
