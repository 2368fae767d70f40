"""The operations on a bucket. `Bucket` and `AsyncBucket` make methods of them."""

import math
import os
import re
import ssl
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Self, TypedDict, Unpack
from urllib.parse import unquote_to_bytes

from . import _arguments as arguments
from . import _limits as limits
from . import _wire as wire
from ._arguments import OMITTED, Duration, Omitted
from ._calls import Answer, Call, Caller, Endpoint, Safety
from ._credentials import Provider
from ._effects import Pause, Steps, Stream
from ._errors import Conflict, InvalidRequest, K2VError
from ._items import Change, Item, PartitionInfo, Version, Write
from ._paging import Pager
from ._secrets import hiding_locals
from ._signing import Credentials, derive
from ._watch import follow

PART = r"(?:[^\s@/?#%]|%[0-9A-Fa-f]{2})"
HOST = r"[\w.:\[\]-]+"
URL = re.compile(rf"k2v(s?)://((?:(?!:){PART})+):({PART}+)@({HOST}(?:,{HOST})*)(?:/({PART}*))?(?:\?({PART}*))?")


class Options(TypedDict, total=False):
    """Those of a bucket's constructor."""

    timeout: float
    deadline: Duration
    tls: ssl.SSLContext | None
    traceparent: Callable[[], str | None] | None
    pipelining: bool


class BaseBucket:
    """What the blocking and the asynchronous bucket share."""

    @hiding_locals
    def __init__(
        self,
        name: str,
        endpoints: str | Sequence[str],
        credentials: Credentials | Provider,
        region: str = "garage",
        *,
        timeout: float = limits.TIMEOUT,
        deadline: Duration = limits.DEADLINE,
        tls: ssl.SSLContext | None = None,
        traceparent: Callable[[], str | None] | None = None,
        pipelining: bool = True,
    ) -> None:
        """`timeout` is how many seconds a node may be silent. `tls` replaces the system's settings for `https`.

        `credentials` may be a function, for an `AsyncBucket` also an `async` one. It is called before the first
        request, and again when its credentials have expired or were revoked. After `AccessDenied` it is called at most
        once in ten seconds, because their key may have been replaced. It runs in a thread of its own, and is
        awaited for at most `timeout`. It raises `Denied` if the user is to get none; other failures are `Unavailable`.

        `deadline` is how long a call may go on while no node makes progress, at most ten minutes. It covers
        repetitions, rate limits and the wait behind other calls, but not polls, watches, or the time that a take is
        asked to wait. A transaction, a conditional write or a take is repeated until then.

        `traceparent` is called for each attempt, and returns the W3C trace context for the nodes' logs, or `None`.

        With `pipelining`, the small reads and transactions of one turn of an event loop share a request.
        """
        endpoints = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self._caller = Caller(name, endpoints, credentials, region, timeout, deadline, tls, traceparent, pipelining)
        self.name = self._caller.bucket

    @classmethod
    @hiding_locals
    def from_url(cls, url: str, name: str | Omitted = OMITTED, **options: Unpack[Options]) -> Self:
        """The bucket `name`, or else that of `k2v://KEY:SECRET@HOST:PORT,HOST:PORT/BUCKET`. `k2vs://` is for TLS."""
        bucket, endpoints, key, region = _parse_url(arguments.check("url", url, str))
        return cls(bucket if name is OMITTED else name, endpoints, key, region, **options)

    @classmethod
    @hiding_locals
    def from_env(cls, name: str | Omitted = OMITTED, **options: Unpack[Options]) -> Self:
        """The bucket `name`, or else that of `K2V_URL` or `K2V_BUCKET`, by the variables that `troupe dev` prints."""
        if url := _optional("K2V_URL"):
            bucket, endpoints, key, region = _parse_url(url)
            if (others := _optional("K2V_ENDPOINT")) and not _origins(others) & _origins(endpoints):
                raise InvalidRequest("K2V_URL and K2V_ENDPOINT name different servers: unset one of them")
            if bucket and name is OMITTED and _optional("K2V_BUCKET") not in (None, bucket):
                raise InvalidRequest("K2V_URL and K2V_BUCKET name different buckets: unset one of them")
        else:
            bucket, endpoints, region = "", _required("K2V_ENDPOINT"), _optional("AWS_REGION") or "garage"
            key = Credentials(
                _required("AWS_ACCESS_KEY_ID"), _required("AWS_SECRET_ACCESS_KEY"), _optional("AWS_SESSION_TOKEN")
            )
        return cls((bucket or _required("K2V_BUCKET")) if name is OMITTED else name, endpoints, key, region, **options)

    def delegate(
        self,
        *,
        expires_in: Duration,
        prefix: str | Omitted = OMITTED,
        all_partitions: bool = False,
        subject: str | Omitted = OMITTED,
        read: bool = True,
        write: bool = False,
        requests_per_second: int | Omitted = OMITTED,
        bytes_per_second: int | Omitted = OMITTED,
        stored_bytes: int | Omitted = OMITTED,
    ) -> Credentials:
        """Derives temporary credentials for the partitions whose keys begin with `prefix`, or for all.

        They last at most a year, and never allow more than the access key does at the time of their use. No request is
        made, so a wrong clock is corrected only if the bucket has made a call before.

        `subject` names who gets them, in 1 to 256 bytes without control characters. It grants nothing. All credentials
        of a subject share its rates, and `revoke` can end them together. `stored_bytes` still counts the prefix.

        Their calls wait beyond the two rates. A write beyond `stored_bytes` is `Denied`, with the code `QuotaExceeded`.
        """
        if arguments.check("all_partitions", all_partitions, bool) == (prefix is not OMITTED):
            raise InvalidRequest("delegate takes either a prefix, or all_partitions=True for the whole bucket")
        seconds = arguments.span("expires_in of a delegation", expires_in, limits.DELEGATION_YEARS_MAX)
        policy = {
            "expires": self._caller.now() + math.ceil(seconds),
            "bucket": self.name,
            **({"allPartitions": True} if all_partitions else {"prefix": arguments.key("prefix", prefix)}),
            "read": arguments.check("read", read, bool),
            "write": arguments.check("write", write, bool),
            "issued": self._caller.now_ms(),
        }
        if subject is not OMITTED:
            policy["subject"] = arguments.subject(subject)
        for field, name, limit in (
            ("requestsPerSecond", "requests_per_second", requests_per_second),
            ("bytesPerSecond", "bytes_per_second", bytes_per_second),
            ("storedBytes", "stored_bytes", stored_bytes),
        ):
            if limit is not OMITTED:
                policy[field] = arguments.count(name, limit, least=1)
        return derive(self._caller.credentials.get_now(), policy)

    # Without this, Python would iterate by calling `__getitem__` with 0, 1, 2 and so on.
    __iter__ = None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"


def write(self: BaseBucket, writes: Iterable[Write]) -> Steps[list[Version]]:
    """Makes many writes in one request, and returns their versions in order.

    The writes to one partition are stored together. If any has a condition, all must name the same partition, and
    `PreconditionFailed` means that none was stored.
    """
    entries = list(arguments.elements("writes", writes))
    return self._caller.call(wire.batch_call(entries), lambda answer: wire.versions(answer, len(entries)))


def read(self: BaseBucket, keys: Iterable[tuple[str, str]]) -> Steps[list[Item | None]]:
    """Reads the items with these partition and sort keys in one request. One without a live value is `None`."""
    pairs = [arguments.key_pair(pair) for pair in arguments.elements("keys", keys)]
    queries = [{"partitionKey": pk, "start": sk, "singleItem": True, "etags": True} for pk, sk in pairs]

    def parse(answer: Answer) -> list[Item | None]:
        results = answer.json()
        return [wire.listed_item(r["partitionKey"], r["items"][0]) if r["items"] else None for r in results]

    return self._caller.call(Call("POST", Safety.READ, query={"search": ""}, body=wire.body(queries)), parse)


def revoke(self: BaseBucket, prefix: str | Omitted = OMITTED, *, subject: str | Omitted = OMITTED) -> Steps[None]:
    """Ends the temporary credentials that this key has issued so far for this bucket. Later ones work.

    Give either exactly their `prefix`, which ends those with a subject too, or their `subject`, whatever the prefix.
    """
    if (prefix is OMITTED) == (subject is OMITTED):
        raise InvalidRequest("revoke takes either a prefix or a subject")
    user = (
        {"prefix": arguments.key("prefix", prefix)} if subject is OMITTED else {"subject": arguments.subject(subject)}
    )

    def parse(answer: Answer) -> None:
        if answer.status != 204:
            raise ValueError(f"its status is {answer.status}")

    body = wire.body({**user, "now": self._caller.now_ms()})
    return self._caller.call(Call("POST", Safety.RETRYABLE_WRITE, query={"revoke": ""}, body=body), parse)


def partitions(
    self: BaseBucket,
    *,
    prefix: str | Omitted = OMITTED,
    start: str | Omitted = OMITTED,
    end: str | Omitted = OMITTED,
    reverse: bool = False,
    limit: int | None = None,
    page_size: int = limits.PAGE_SIZE,
) -> Stream[PartitionInfo]:
    """Streams the partitions that have live items, from `start` up to, but not including, `end`."""
    bounds = arguments.bounds(prefix, start, end)
    if arguments.check("reverse", reverse, bool):
        bounds["reverse"] = "true"
    return _index(self, bounds, limit, page_size).entries()


def delete_partitions(self: BaseBucket, prefix: str) -> Steps[int]:
    """Deletes all partitions whose keys begin with `prefix`, which must not be empty. Returns how many items it found.

    It needs permission to read and to write them. Credentials for a part of the prefix see and delete only that part.

    Revoke their writers first. To catch the writes that are still under way, it makes a further pass after a second,
    and ends only when such a pass finds nothing. A write that is stalled for longer can still arrive. If the tenth
    pass finds items, it raises `Conflict` with the code `StillWritten`.

    After any error a part may be deleted. Call it again then.
    """
    prefix = arguments.key("prefix", prefix)
    deleted = 0
    for number in range(limits.DELETION_PASSES_MAX):
        if number:
            yield Pause(limits.DELETION_DELAY)

        has_found = False
        index = _index(self, {"prefix": prefix}, None, limits.DELETION_PARTITIONS_MAX)
        while page := (yield from index.next_page()):
            has_found = True
            body = wire.body([{"partitionKey": partition.partition_key} for partition in page])
            # Unlike in `delete_range`, what a repetition finds besides is to be deleted too.
            call = Call("POST", Safety.RETRYABLE_WRITE, query={"delete": ""}, body=body)
            deleted += yield from self._caller.call(call, lambda answer: sum(r["deletedItems"] for r in answer.json()))

        if number and not has_found:
            return deleted
    raise Conflict(
        f"items are still being written under {prefix!r}: stop or revoke their writers, and delete again",
        code="StillWritten",
    )


def _index(self: BaseBucket, bounds: dict[str, str], limit: int | None, page_size: int) -> Pager[PartitionInfo]:
    def parse(answer: Answer) -> tuple[list[PartitionInfo], str | None]:
        result = answer.json()
        rows = result["partitionKeys"]
        page = [PartitionInfo(r["pk"], r["entries"], r["conflicts"], r["values"], r["bytes"]) for r in rows]
        return page, result["nextStart"]

    def fetch(start: str | None, size: int) -> Steps[tuple[list[PartitionInfo], str | None]]:
        query = {**bounds, **{name: str(value) for name, value in wire.given(start=start, limit=size).items()}}
        return self._caller.call(Call("GET", Safety.READ, query=query), parse)

    return Pager(fetch, bounds.get("start"), limit, page_size)


def watch(
    self: BaseBucket,
    partitions: Iterable[str] | Omitted = OMITTED,
    *,
    prefix: str | Omitted = OMITTED,
    all_partitions: bool = False,
    since: str | None = None,
    prune: bool = False,
    on_interruption: Callable[[K2VError], object] | None = None,
) -> Stream[Change]:
    """Streams the content of up to 64 partitions, of those with a `prefix`, or of all, then every change.

    A `Reset` comes first, then an `ItemChanged` for each item, then `Ready`. After a lost connection the watch calls
    `on_interruption`, and resumes through the next endpoint. It may repeat an item and skip states in between, but
    always delivers the latest. It raises an error only if that is permanent, or if it never connected.

    With `prune` and a list of partitions, an expired cursor brings only the changed items and `Prune`s, and no `Reset`.
    """
    arguments.check("all_partitions", all_partitions, bool)
    if (partitions is not OMITTED) + (prefix is not OMITTED) + all_partitions != 1:
        raise InvalidRequest("a watch takes either a list of partition keys, a prefix, or all_partitions=True")
    scope: dict[str, object] = {}
    if prefix is not OMITTED:
        scope["prefix"] = arguments.key("prefix", prefix)
    if partitions is not OMITTED:
        scope["partitions"] = [
            arguments.key("a partition key", key) for key in arguments.elements("partitions", partitions)
        ]
        if not scope["partitions"]:
            raise InvalidRequest("the list of partitions to watch must not be empty")
    return follow(self._caller, scope, since, prune, on_interruption)


def _parse_url(url: str) -> tuple[str, str, Credentials, str]:
    """The bucket, the endpoints, the key and the region. The error has no cause, which would show the secret."""

    def decode(part: str) -> str:
        return unquote_to_bytes(part).decode()

    with suppress(ValueError, InvalidRequest):
        if match := URL.fullmatch(url.strip()):
            tls, key_id, secret, hosts, bucket, query = match.groups("")
            options = {name: decode(value) for name, value in (pair.split("=", 1) for pair in query.split("&") if pair)}
            if options.keys() <= {"region", "session_token"} and all(options.values()):
                key = Credentials(decode(key_id), decode(secret), options.get("session_token"))
                for host in hosts.split(","):
                    Endpoint(f"http://{host}", None)
                endpoints = ",".join(f"http{tls}://{host}" for host in hosts.split(","))
                return decode(bucket), endpoints, key, options.get("region", "garage")
    raise InvalidRequest(
        "K2V_URL must look like k2v://KEY:SECRET@HOST:PORT,HOST:PORT/BUCKET?region=REGION, with k2vs for TLS: "
        "percent-encode @ / ? # and % within a part"
    )


def _origins(endpoints: str) -> set[str]:
    # An empty context, because loading the system's certificates is slow.
    return {Endpoint(text, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)).origin for text in endpoints.split(",")}


def _optional(variable: str) -> str | None:
    return os.environ.get(variable, "").strip() or None


def _required(variable: str) -> str:
    if value := _optional(variable):
        return value
    raise InvalidRequest(f"{variable} is not set: `troupe dev` prints the variables that a client needs")
