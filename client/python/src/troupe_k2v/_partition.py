"""The operations on a partition, written as generators. `Partition` and `AsyncPartition` expose them as methods."""

import logging
import math
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal, TypeVar

from . import _arguments as arguments
from . import _limits as limits
from . import _wire as wire
from ._arguments import DELETE, NEVER, OMITTED, Delete, Duration, ExpiresAt, ExpiresIn, Omitted
from ._calls.backoff import Throttle, backoff
from ._calls.call import Answer, Call, InDoubt, Safety
from ._calls.caller import Caller
from ._effects import CallQueue, Emit, Steps, Stream, Undoable
from ._errors import Conflict, InvalidRequest, K2VError, PreconditionFailed, SlowDown
from ._items import Change, Content, Item, Value, Version, Write, encode_value
from ._paging import Pager
from ._receipts import is_receipt, skip_receipts
from ._transaction import Op, OpResult, send, write
from ._watch import follow

T = TypeVar("T")
V = TypeVar("V", bound=Value | Delete)


@dataclass(frozen=True)
class BasePartition:
    """The common base class of `Partition` and `AsyncPartition`."""

    _caller: Caller
    key: str

    def __post_init__(self) -> None:
        if type(self.key) is not str:
            object.__setattr__(self, "key", arguments.check("the partition key", self.key, str))

    def presign(
        self, sort_key: str, *, method: Literal["GET", "HEAD", "PUT", "DELETE"] = "GET", expires_in: Duration = 3600
    ) -> str:
        """Returns a presigned URL that allows one HTTP method on one item without credentials.

        The URL is valid for `expires_in`, at most one week. Sends no request.
        """
        if method not in ("GET", "HEAD", "PUT", "DELETE"):
            raise InvalidRequest(f"method must be GET, HEAD, PUT or DELETE, not {method!r}")
        seconds = math.ceil(arguments.seconds("expires_in", expires_in))
        if seconds > limits.PRESIGNED_SECONDS_MAX:
            raise InvalidRequest(f"a presigned URL is valid for at most {limits.PRESIGNED_SECONDS_MAX} seconds")
        endpoint = self._caller.failover.current
        return self._caller.signer.presign(endpoint, method, self.key, arguments.key("the sort key", sort_key), seconds)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.key!r} of {self._caller.bucket!r}>"


def get(self: BasePartition, sort_key: str) -> Steps[Item]:
    """Reads an item. A missing item is returned with no values, but still has a causality token and an ETag."""
    sort_key = arguments.key("the sort key", sort_key)
    call = Call("GET", Safety.READ, self.key, {"sort_key": sort_key}, wire.AS_BYTES_OR_JSON, may_share=True)
    return self._caller.call(call, partial(wire.read_item, call))


def poll(
    self: BasePartition, sort_key: str, token: str, *, timeout: Duration = limits.POLL_TIMEOUT
) -> Steps[Item | None]:
    """Waits until the item has changed since the read or write that returned `token`, and returns the item.

    Deletion and expiry count as changes. Returns `None` if nothing changes within `timeout` seconds. Test the result
    with `is None`, because a deleted item is also falsy.
    """

    def parse(answer: Answer) -> Item | None:
        return None if answer.status == 304 else wire.read_item(call, answer)

    sort_key = arguments.key("the sort key", sort_key)
    query = {"sort_key": sort_key, "causality_token": arguments.key("token", token)}
    deadline = time.monotonic() + arguments.seconds("timeout", timeout)
    while True:
        seconds = max(1, min(math.ceil(deadline - time.monotonic()), limits.POLL_REQUEST_MAX))
        query["timeout"] = str(seconds)
        call = Call("GET", Safety.READ, self.key, query, wire.AS_BYTES_OR_JSON, waits=seconds, cut_short=lambda: None)
        item = yield from self._caller.call(call, parse)
        if item is not None or time.monotonic() >= deadline:
            return item
        # A node that is shutting down responds early, so back off briefly before polling again.
        yield backoff(1, limits.BACKOFF_BASE, limits.BACKOFF_MAX)


def transact(self: BasePartition, ops: Iterable[Op]) -> Steps[list[OpResult]]:
    """Applies all operations atomically, and returns a result for each. After `PreconditionFailed`, none was applied.

    A transaction may cover up to 1,000 items with a total size of 16 MiB, and may name each item only once. Otherwise
    it raises `InvalidRequest`.
    """
    return send(self._caller, self.key, ops)


def get_many(self: BasePartition, sort_keys: Iterable[str]) -> Steps[list[Item]]:
    """Reads several items in one transaction, and returns an `Item` for each key, even if the item is missing.

    The size limits of `transact` apply.
    """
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
    """Writes a value that replaces all current values of the item. The value does not expire unless an
    expiry is given.
    """
    op = Op.set(sort_key, value, expires_in=expires_in, expires_at=expires_at)
    return write(self._caller, self.key, op)


def set_many(
    self: BasePartition,
    values: Mapping[str, Value],
    *,
    expires_in: ExpiresIn = OMITTED,
    expires_at: ExpiresAt = OMITTED,
) -> Steps[list[Version]]:
    """Sets several items atomically, and returns their versions in order. The size limits of `transact` apply."""
    if not isinstance(values, Mapping):
        raise InvalidRequest(f"values must map sort keys to values, and not be a {type(values).__name__}")
    ops = [Op.set(key, value, expires_in=expires_in, expires_at=expires_at) for key, value in values.items()]
    return [Version(result.token, result.etag) for result in (yield from transact(self, ops))]


def delete(
    self: BasePartition, sort_key: str, *, token: str | Omitted = OMITTED, etag: str | Omitted = OMITTED
) -> Steps[bool | None]:
    """Deletes an item, and returns whether it existed, or `None` if the credentials do not allow reading.

    With `etag`, deletes the item only if it still has that ETag, and otherwise raises `PreconditionFailed`. With
    `token`, makes a plain write like `insert`: deletes only the values that the causality token covers, and returns
    `None`.
    """
    if token is OMITTED:
        condition = OMITTED if etag is OMITTED else arguments.etag(etag)
        [result] = yield from transact(self, [Op.delete(sort_key, condition=condition)])
        return result.existed
    if etag is not OMITTED:
        raise InvalidRequest("delete takes a token or an ETag, not both")
    yield from _write_plain(self, Write(self.key, sort_key, DELETE, token=token))
    return None


def pop(self: BasePartition, sort_key: str) -> Steps[Content]:
    """Atomically deletes an item and returns its previous content. Only one of several concurrent callers gets the
    value.
    """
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
    """Atomically adds `by` to an item that holds a 64-bit decimal integer, and returns the sum.

    A missing item counts as 0. The expiry applies only if the call creates the item. If the value is not such an
    integer, or the sum would overflow or fall outside `min` and `max`, raises `PreconditionFailed` and changes nothing.
    """
    op = Op.incr(sort_key, by, min=min, max=max, expires_in=expires_in, expires_at=expires_at)
    [result] = yield from transact(self, [op])
    return result.sum


def touch(
    self: BasePartition, sort_key: str, *, expires_in: ExpiresIn = OMITTED, expires_at: ExpiresAt = OMITTED
) -> Steps[bool]:
    """Sets an item's expiry, which may be `NEVER`. This changes the item's ETag. Returns false if the item
    is missing.
    """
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
    """Makes a plain K2V write, which replaces only the values that the causality token `token` covers.

    All other values of the item remain as siblings of the new value. Without `token`, nothing is replaced.

    Raises `OutcomeUnknown` if the response is lost. The write is not retried then, because another client may already
    have deleted the value.
    """
    data = encode_value(value)
    return _write_plain(
        self, Write(self.key, sort_key, data, token=token, expires_in=expires_in, expires_at=expires_at)
    )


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
    """Atomically replaces an item with the result of `change(item)`, and returns that result.

    `change` returns `DELETE` to delete the item, and must not return `None`. The item keeps its expiry unless an expiry
    is given, which may be `NEVER`. An item without a value has no expiry to keep.

    If another writer changes the item first, nothing is stored and `change` is called again with the new item. After 64
    attempts, raises `PreconditionFailed`. `OutcomeUnknown` is raised without another attempt, because the last result
    may have been stored.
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
    """Replaces an item's siblings (concurrent values), if any, with the result of `merge(item)`. Returns the resolved
    item.

    `merge` returns `DELETE` to delete the item, and must not return `None`. Unless an expiry is given, the result
    expires when the longest-lived sibling would have. Other clients may merge at the same time, so `merge` must not
    depend on the order of the values, or on how often they are merged. Raises `Conflict` if other writers keep adding
    siblings for 64 attempts.
    """
    arguments.function("merge", merge)
    arguments.expiry(expires_in, expires_at)
    for rounds in range(limits.UPDATE_ROUNDS_MAX):
        item = yield from get(self, sort_key)
        if len(item.values) + item.has_tombstone <= 1:
            return item
        data, (kept_in, kept_at) = _result(merge(item)), _kept(item, expires_in, expires_at)
        if data is DELETE:
            yield from delete(self, sort_key, token=item.token)
        else:
            yield from insert(self, sort_key, data, token=item.token, expires_in=kept_in, expires_at=kept_at)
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
) -> Undoable[list[Content]]:
    """Atomically reads and deletes the first items of a key range, so that each item goes to at most one client.

    Returns up to `limit` items (at most 1,000). The list is empty only if the range stayed empty for `wait`. A call
    that is cancelled or interrupted puts its items back. Items are lost if the caller crashes or gets `OutcomeUnknown`.
    Use a `Queue` if items must not be lost.
    """

    def put_back() -> Steps[None]:
        try:
            if in_doubt.idempotency_key:
                yield from close_take(self, {**query, "cancel": True}, in_doubt.idempotency_key, dict)
        except K2VError as error:
            logging.getLogger("troupe_k2v").warning("a cancelled take may have lost its items: %s", error)

    in_doubt = InDoubt()
    query = {
        **arguments.bounds_to_delete(prefix, start, end),
        "reverse": arguments.check("reverse", reverse, bool),
        "limit": arguments.count("limit", limit, least=1),
    }
    until = time.monotonic() + arguments.seconds_or_zero("wait", wait)
    return take_until(self, query, until, lambda entry: wire.content(self.key, entry), in_doubt), put_back


def take_until(
    self: BasePartition, query: Mapping[str, object], until: float, parse: Callable[[Any], T], in_doubt: InDoubt
) -> Steps[list[T]]:
    """Sends Take requests until one returns items or the monotonic time `until` is reached. Sends at least
    one request.
    """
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
        # A node that is shutting down responds early, so back off briefly before the next request.
        yield backoff(1, limits.BACKOFF_BASE, limits.BACKOFF_MAX)


def close_take(
    self: BasePartition, query: Mapping[str, object], idempotency_key: str, parse: Callable[[Any], T]
) -> Steps[list[T]]:
    """Retries an interrupted Take request with the same idempotency key, but without waiting for items.

    Returns the items that an earlier attempt has taken, if there are any. Afterwards, no delayed attempt can take
    further items.
    """
    return _take(self, query, parse, idempotency_key=idempotency_key, line=CallQueue.LEASES)


def delete_range(
    self: BasePartition,
    *,
    prefix: str | Omitted = OMITTED,
    start: str | Omitted = OMITTED,
    end: str | Omitted = OMITTED,
    all: bool = False,
) -> Steps[int]:
    """Deletes the items in a key range, or the whole partition with `all=True`. Returns the number of deleted items.

    The deletion is ordered with the partition's transactions, so it leaves no item that existed when the call began. A
    large range is deleted in several transactions. The receipts of local copies stay, unless `prefix` selects them.
    """
    bounds = arguments.bounds_to_delete(prefix, start, end)
    if arguments.check("all", all, bool) == bool(bounds):
        raise InvalidRequest(
            "delete_range takes either a prefix, a start or an end, or all=True for the whole partition"
        )
    body = wire.body([{"partitionKey": self.key, **bounds, "ordered": True}])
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
    receipts: bool = False,
    page_size: int = limits.PAGE_SIZE,
) -> Stream[list[Item]]:
    """Streams the live items from `start` up to, but not including, `end`, as one list per request."""
    pager = _pager(self, arguments.bounds(prefix, start, end), reverse, limit, conflicts_only, receipts, page_size)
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
    receipts: bool = False,
    page_size: int = limits.PAGE_SIZE,
) -> Stream[Item]:
    """Streams the live items from `start` up to, but not including, `end`, in the order of their keys' bytes.

    The receipts of local copies are listed only with `receipts=True`, or if `prefix` begins with `~copy/`.
    """
    bounds = arguments.bounds(prefix, start, end)
    return _pager(self, bounds, reverse, limit, conflicts_only, receipts, page_size).entries()


def keys(
    self: BasePartition,
    *,
    prefix: str | Omitted = OMITTED,
    start: str | Omitted = OMITTED,
    end: str | Omitted = OMITTED,
    reverse: bool = False,
    limit: int | None = None,
    receipts: bool = False,
    page_size: int = limits.PAGE_SIZE,
) -> Stream[str]:
    """Streams the sort keys of the live items in a range, like `items`, but without transferring the values."""
    return key_pager(self, arguments.bounds(prefix, start, end), reverse, limit, page_size, receipts).entries()


def key_pager(
    self: BasePartition,
    bounds: Mapping[str, str],
    reverse: bool = False,
    limit: int | None = None,
    page_size: int = limits.PAGE_SIZE,
    receipts: bool = True,
) -> Pager[str]:
    query = {**bounds, "keysOnly": True}
    return _search(self, query, reverse, limit, receipts, page_size, lambda entry: str(entry["sk"]))


def watch(
    self: BasePartition,
    *,
    since: str | None = None,
    prune: bool = False,
    receipts: bool = False,
    on_interruption: Callable[[K2VError], object] | None = None,
) -> Stream[Change]:
    """Streams the partition's content, then every change. See the bucket's `watch`."""
    return follow(self._caller, {"partitions": [self.key]}, since, prune, on_interruption, receipts=receipts)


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
    """Returns the `expires_in` and `expires_at` for rewriting `item`.

    These are the given arguments or, if both are omitted, the expiry of the item's longest-lived value.
    """
    if expires_in is not OMITTED or expires_at is not OMITTED:
        return expires_in, expires_at
    times = [time for time in item.expires if time is not None]
    return OMITTED, max(times) if times and len(times) == len(item.expires) else NEVER


def _write_plain(self: BasePartition, entry: Write) -> Steps[Version]:
    """Sends a plain write as a batch of one, because proxies retry a PUT whose response was lost, but not a POST."""
    return self._caller.call(wire.batch_call([entry]), lambda answer: wire.versions(answer, 1)[0])


def _pager(
    self: BasePartition,
    bounds: Mapping[str, str],
    reverse: bool,
    limit: int | None,
    conflicts_only: bool,
    receipts: bool,
    page_size: int,
) -> Pager[Item]:
    query = {**bounds, "conflictsOnly": arguments.check("conflicts_only", conflicts_only, bool), "etags": True}
    return _search(self, query, reverse, limit, receipts, page_size, lambda entry: wire.listed_item(self.key, entry))


def _search(
    self: BasePartition,
    query: Mapping[str, Any],
    reverse: bool,
    limit: int | None,
    receipts: bool,
    page_size: int,
    parse_entry: Callable[[Any], T],
) -> Pager[T]:
    def parse(answer: Answer) -> tuple[list[T], str | None]:
        result: Any = answer.json()[0]
        if with_receipts:
            return [parse_entry(entry) for entry in result["items"]], result["nextStart"]
        page = [parse_entry(entry) for entry in result["items"] if not is_receipt(entry["sk"])]
        return page, skip_receipts(result["nextStart"], reverse)

    def fetch(start: str | None, size: int) -> Steps[tuple[list[T], str | None]]:
        body = wire.body([{**query, **wire.given(partitionKey=self.key, reverse=reverse, start=start, limit=size)}])
        return self._caller.call(Call("POST", Safety.READ, query={"search": ""}, body=body), parse)

    arguments.check("reverse", reverse, bool)
    with_receipts = arguments.check("receipts", receipts, bool) or is_receipt(query.get("prefix", ""))
    return Pager(fetch, query.get("start"), limit, page_size)
