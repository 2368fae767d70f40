"""The operations on a partition. `Partition` and `AsyncPartition` make methods of them."""

import math
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, TypeVar

from . import _arguments as arguments
from . import _limits as limits
from . import _wire as wire
from ._arguments import DELETE, NEVER, OMITTED, Delete, Duration, ExpiresAt, ExpiresIn, Omitted
from ._calls import TOKEN, Answer, Call, Caller, Safety, Throttle, InDoubt, backoff
from ._effects import Emit, CallQueue, Steps, Stream
from ._errors import Conflict, InvalidRequest, K2VError, PreconditionFailed, SlowDown
from ._items import Change, Content, Item, Value, Version, Write, encode_value
from ._paging import Pager
from ._transaction import Op, OpResult, send, write
from ._watch import follow

T = TypeVar("T")
V = TypeVar("V", bound=Value | Delete)

AS_JSON = {"accept": "application/json"}


@dataclass(frozen=True)
class BasePartition:
    """What the blocking and the asynchronous partition share."""

    _caller: Caller
    key: str

    def __post_init__(self) -> None:
        if type(self.key) is not str:
            object.__setattr__(self, "key", arguments.check("the partition key", self.key, str))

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
    sort_key = arguments.key("the sort key", sort_key)
    call = Call("GET", Safety.READ, self.key, {"sort_key": sort_key}, AS_JSON, may_share=True)
    return self._caller.call(call, lambda answer: wire.read_item(self.key, sort_key, answer))


def poll(
    self: BasePartition, sort_key: str, token: str, *, timeout: Duration = limits.POLL_TIMEOUT
) -> Steps[Item | None]:
    """Waits until the item differs from the read or write that gave `token`, and returns it.

    A deletion and an expiry are changes too. The result is `None` if nothing changed for `timeout` seconds.
    Test for that with `is None`, because a deleted item is false too.
    """

    def parse(answer: Answer) -> Item | None:
        return None if answer.status == 304 else wire.read_item(self.key, sort_key, answer)

    sort_key = arguments.key("the sort key", sort_key)
    query = {"sort_key": sort_key, "causality_token": arguments.key("token", token)}
    deadline = time.monotonic() + arguments.seconds("timeout", timeout)
    while True:
        seconds = max(1, min(math.ceil(deadline - time.monotonic()), limits.POLL_REQUEST_MAX))
        query["timeout"] = str(seconds)
        call = Call("GET", Safety.READ, self.key, query, AS_JSON, waits=seconds, cut_short=lambda: None)
        item = yield from self._caller.call(call, parse)
        if item is not None or time.monotonic() >= deadline:
            return item
        # A node that stops answers early.
        yield backoff(1, limits.BACKOFF_BASE, limits.BACKOFF_MAX)


def transact(self: BasePartition, ops: Iterable[Op]) -> Steps[list[OpResult]]:
    """Applies all operations in one step, and returns a result for each. After `PreconditionFailed` none was applied.

    They may name up to 1,000 items of 16 MiB together, and each only once. More is an `InvalidRequest`.
    """
    return send(self._caller, self.key, ops)


def get_many(self: BasePartition, sort_keys: Iterable[str]) -> Steps[list[Item]]:
    """Reads items at one instant, within the limits of `transact`. The list has one for each key, as from `get`."""
    wanted = [arguments.key("a sort key", key) for key in arguments.elements("sort_keys", sort_keys)]
    results = yield from transact(self, map(Op.get, dict.fromkeys(wanted)))
    found = {r.sort_key: Item(**vars(r.before), token=r.token, etag=r.etag) for r in results}
    return [found[key] for key in wanted]


def set(
    self: BasePartition,
    sort_key: str,
    value: Value,
    *,
    expires_in: ExpiresIn = OMITTED,
    expires_at: ExpiresAt = OMITTED,
) -> Steps[Version]:
    """Writes a value in place of all that the item has. Without an expiry it is permanent."""
    op = Op.set(sort_key, value, expires_in=expires_in, expires_at=expires_at)
    return write(self._caller, self.key, op)


def set_many(
    self: BasePartition,
    values: Mapping[str, Value],
    *,
    expires_in: ExpiresIn = OMITTED,
    expires_at: ExpiresAt = OMITTED,
) -> Steps[list[Version]]:
    """Sets all items or none, within the limits of `transact`. Returns their versions in order."""
    if not isinstance(values, Mapping):
        raise InvalidRequest(f"values must map sort keys to values, and not be a {type(values).__name__}")
    ops = [Op.set(key, value, expires_in=expires_in, expires_at=expires_at) for key, value in values.items()]
    return [Version(result.token, result.etag) for result in (yield from transact(self, ops))]


def delete(
    self: BasePartition, sort_key: str, *, token: str | Omitted = OMITTED, etag: str | Omitted = OMITTED
) -> Steps[bool | None]:
    """Deletes an item, and returns whether it existed, or `None` if the credentials do not allow reading.

    With `etag`, it deletes the item only if that is still its ETag, and otherwise raises `PreconditionFailed`.
    With `token`, it is a plain write like `insert`: it deletes the values that the token covers, and returns `None`.
    """
    if token is OMITTED:
        condition = OMITTED if etag is OMITTED else arguments.etag(etag)
        [result] = yield from transact(self, [Op.delete(sort_key, condition=condition)])
        return result.existed
    if etag is not OMITTED:
        raise InvalidRequest("delete takes a token or an ETag, not both")
    yield from _write_with_token(self, sort_key, DELETE, token, {})
    return None


def pop(self: BasePartition, sort_key: str) -> Steps[Content]:
    """Deletes an item, and returns what it was. Of concurrent callers, one gets the value."""
    [result] = yield from transact(self, [Op.delete(sort_key, get=True)])
    return result.before


def incr(
    self: BasePartition,
    sort_key: str,
    by: int = 1,
    *,
    min: int | Omitted = OMITTED,
    max: int | Omitted = OMITTED,
    expires_in: ExpiresIn = OMITTED,
    expires_at: ExpiresAt = OMITTED,
) -> Steps[int]:
    """Adds to a decimal integer of 64 bits, and returns the sum. A missing item counts as 0.

    The expiry applies only if the call creates the item. If the value is no such integer, or the sum would overflow or
    pass `min` or `max`, nothing changes and `PreconditionFailed` is raised.
    """
    op = Op.incr(sort_key, by, min=min, max=max, expires_in=expires_in, expires_at=expires_at)
    [result] = yield from transact(self, [op])
    return result.sum


def touch(
    self: BasePartition, sort_key: str, *, expires_in: ExpiresIn = OMITTED, expires_at: ExpiresAt = OMITTED
) -> Steps[bool]:
    """Gives an item a new expiry, which may be `NEVER`, and so a new ETag. Returns false if it is missing."""
    [result] = yield from transact(self, [Op.touch(sort_key, expires_in=expires_in, expires_at=expires_at)])
    return bool(result.existed)


def insert(
    self: BasePartition,
    sort_key: str,
    value: Value,
    *,
    token: str | Omitted = OMITTED,
    expires_in: ExpiresIn = OMITTED,
    expires_at: ExpiresAt = OMITTED,
) -> Steps[Version]:
    """K2V's plain write. It replaces the values that `token` covers, and all others become its siblings."""
    data = encode_value(value)
    if token is not OMITTED:
        return _write_with_token(self, sort_key, data, token, arguments.expiry(expires_in, expires_at))
    # A batch of one, because proxies repeat a PUT whose answer was lost.
    call = wire.batch_call([Write(self.key, sort_key, data, expires_in=expires_in, expires_at=expires_at)])
    return self._caller.call(call, lambda answer: wire.versions(answer, 1)[0])


def create(
    self: BasePartition,
    sort_key: str,
    value: Value,
    *,
    expires_in: ExpiresIn = OMITTED,
    expires_at: ExpiresAt = OMITTED,
) -> Steps[Version]:
    """Writes only if the item has no live value, and otherwise raises `PreconditionFailed`."""
    op = Op.set(sort_key, value, condition="absent", expires_in=expires_in, expires_at=expires_at)
    return write(self._caller, self.key, op)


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
    condition = arguments.etag(etag)
    op = Op.set(sort_key, value, condition=condition, expires_in=expires_in, expires_at=expires_at)
    return write(self._caller, self.key, op)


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
        data, (kept_in, kept_at) = _result(value), _kept(item, expires_in, expires_at)
        try:
            if data is DELETE:
                yield from delete(self, sort_key, etag=item.etag)
            else:
                yield from replace(self, sort_key, data, etag=item.etag, expires_in=kept_in, expires_at=kept_at)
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
    wait: Duration = 0,
) -> Steps[list[Content]]:
    """Reads and deletes the first items of a range in one step, so that each goes to at most one client.

    The list may be shorter than `limit` (at most 1,000), and is empty only if the range stayed empty for `wait`.
    Items are lost if their taker dies, is cancelled or gets `OutcomeUnknown`. A `Queue` loses none.
    """
    query = {
        **arguments.bounds_to_delete(prefix, start, end),
        "reverse": arguments.check("reverse", reverse, bool),
        "limit": arguments.count("limit", limit, least=1),
    }
    until = time.monotonic() + arguments.seconds_or_zero("wait", wait)
    return take_until(self, query, until, lambda entry: wire.content(self.key, entry), InDoubt())


def take_until(
    self: BasePartition, query: Mapping[str, object], until: float, parse: Callable[[Any], T], in_doubt: InDoubt
) -> Steps[list[T]]:
    """Sends Takes until one has items, or the monotonic clock shows `until`. It sends at least one."""
    while True:
        seconds = max(0, min(until - time.monotonic(), limits.POLL_REQUEST_MAX))
        fields = {**query, "wait": arguments.rounded(seconds)} if seconds else query
        try:
            taken = yield from _take(self, fields, parse, waits=seconds, cut_short=list, in_doubt=in_doubt)
        except SlowDown as refusal:
            if not (yield from Throttle(until).wait_out(refusal)):
                raise
            continue
        if taken or time.monotonic() >= until:
            return taken
        in_doubt.idempotency_key = None
        # A node that stops answers early.
        yield backoff(1, limits.BACKOFF_BASE, limits.BACKOFF_MAX)


def close_take(
    self: BasePartition, query: Mapping[str, object], idempotency_key: str, parse: Callable[[Any], T]
) -> Steps[list[T]]:
    """Repeats a Take without its wait. That gives what an earlier copy has taken, and none takes anything later."""
    return _take(self, query, parse, idempotency_key=idempotency_key, line=CallQueue.LEASES)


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
    return self._caller.call(call, lambda answer: int(answer.json()[0]["deletedItems"]))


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


def keys(
    self: BasePartition,
    *,
    prefix: str | Omitted = OMITTED,
    start: str | Omitted = OMITTED,
    end: str | Omitted = OMITTED,
    reverse: bool = False,
    limit: int | None = None,
    page_size: int = limits.PAGE_SIZE,
) -> Stream[str]:
    """Streams the sort keys of what `items` would, without transferring the values."""
    return key_pager(self, arguments.bounds(prefix, start, end), reverse, limit, page_size).entries()


def key_pager(
    self: BasePartition,
    bounds: Mapping[str, str],
    reverse: bool = False,
    limit: int | None = None,
    page_size: int = limits.PAGE_SIZE,
) -> Pager[str]:
    return _search(self, {**bounds, "keysOnly": True}, reverse, limit, page_size, lambda entry: str(entry["sk"]))


def watch(
    self: BasePartition,
    *,
    since: str | None = None,
    prune: bool = False,
    on_interruption: Callable[[K2VError], object] | None = None,
) -> Stream[Change]:
    """Streams the partition's content, then every change. See the bucket's `watch`."""
    return follow(self._caller, {"partitions": [self.key]}, since, prune, on_interruption)


def _take(
    self: BasePartition, fields: Mapping[str, object], parse: Callable[[Any], T], **options: Any
) -> Steps[list[T]]:
    call = Call("POST", Safety.IDENTIFIED_WRITE, self.key, {"take": ""}, body=wire.body(fields), **options)
    return self._caller.call(call, lambda answer: [*map(parse, answer.json()["items"])])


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
    self: BasePartition, sort_key: str, data: bytes | Delete, token: str, expiry: Mapping[str, float]
) -> Steps[Version]:
    """A write that the client and a proxy may repeat."""
    query, headers = {"sort_key": arguments.key("the sort key", sort_key)}, {TOKEN: arguments.key("token", token)}
    if data is DELETE:
        return self._caller.call(Call("DELETE", Safety.RETRYABLE_WRITE, self.key, query, headers), wire.version)
    query |= {name: str(seconds) for name, seconds in expiry.items()}
    return self._caller.call(Call("PUT", Safety.RETRYABLE_WRITE, self.key, query, headers, data), wire.version)


def _pager(
    self: BasePartition,
    bounds: Mapping[str, str],
    reverse: bool,
    limit: int | None,
    conflicts_only: bool,
    page_size: int,
) -> Pager[Item]:
    query = {**bounds, "conflictsOnly": arguments.check("conflicts_only", conflicts_only, bool), "etags": True}
    return _search(self, query, reverse, limit, page_size, lambda entry: wire.listed_item(self.key, entry))


def _search(
    self: BasePartition,
    query: Mapping[str, Any],
    reverse: bool,
    limit: int | None,
    page_size: int,
    parse_entry: Callable[[Any], T],
) -> Pager[T]:
    def parse(answer: Answer) -> tuple[list[T], str | None]:
        result: Any = answer.json()[0]
        return [parse_entry(entry) for entry in result["items"]], result["nextStart"]

    def fetch(start: str | None, size: int) -> Steps[tuple[list[T], str | None]]:
        body = wire.body([{**query, **wire.given(partitionKey=self.key, reverse=reverse, start=start, limit=size)}])
        return self._caller.call(Call("POST", Safety.READ, query={"search": ""}, body=body), parse)

    arguments.check("reverse", reverse, bool)
    return Pager(fetch, query.get("start"), limit, page_size)
