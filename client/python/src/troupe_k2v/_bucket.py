"""The operations on a bucket, written as generators. `Bucket` and `AsyncBucket` expose them as methods."""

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
from ._calls.call import Answer, Call, Safety
from ._calls.caller import Caller
from ._calls.endpoint import Endpoint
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
    """The keyword arguments that `from_url` and `from_env` pass on to the bucket's constructor."""

    timeout: float
    deadline: Duration
    tls: ssl.SSLContext | None
    traceparent: Callable[[], str | None] | None
    pipelining: bool


class Prefix:
    """All partitions of a bucket whose keys begin with `prefix`. `LocalCopy.open` and `ChangeFeed.open` take it."""

    def __init__(self, caller: Caller, prefix: str) -> None:
        self._caller = caller
        self.prefix = arguments.partition_prefix(prefix, "`bucket[key]`")


class BaseBucket:
    """The common base class of `Bucket` and `AsyncBucket`."""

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
        """Creates a client for the bucket `name`. Sends no request.

        `timeout` is the number of seconds that a node may stay silent before an attempt fails. `tls` replaces the
        system's TLS settings for `https` endpoints.

        `credentials` may be a function that returns credentials. An `AsyncBucket` also accepts an `async` function. The
        function is called before the first request, and again when the credentials have expired or been revoked. It is
        also called after `AccessDenied`, at most once in ten seconds, because the access key may have been replaced. It
        runs in its own thread, and the client waits for it for at most `timeout`. The function should raise `Denied` if
        the user must not get credentials. Any other exception is reported as `Unavailable`.

        `deadline` is how long a call may continue while no node makes progress, and is at most ten minutes. It covers
        retries, rate limiting and queueing behind other calls. It does not cover polls, watches, or the `wait` of a
        take. Transactions, conditional writes and takes are retried until the deadline.

        `traceparent` is called for each attempt, and returns the W3C trace context for the nodes' logs, or `None`.

        With `pipelining`, small reads and transactions started in the same event loop iteration share one request.
        """
        endpoints = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self._caller = Caller(name, endpoints, credentials, region, timeout, deadline, tls, traceparent, pipelining)
        self.name = self._caller.bucket

    @classmethod
    @hiding_locals
    def from_url(cls, url: str, name: str | Omitted = OMITTED, **options: Unpack[Options]) -> Self:
        """Creates a client from a URL of the form `k2v://KEY:SECRET@HOST:PORT,HOST:PORT/BUCKET`.

        Use `k2vs://` for TLS. If `name` is given, it overrides the bucket name in the URL.
        """
        bucket, endpoints, key, region = _parse_url(arguments.check("url", url, str), "a connection URL")
        return cls(bucket if name is OMITTED else name, endpoints, key, region, **options)

    @classmethod
    @hiding_locals
    def from_env(cls, name: str | Omitted = OMITTED, **options: Unpack[Options]) -> Self:
        """Creates a client from the environment variables that `troupe dev` prints.

        The bucket name is `name` if given, and otherwise comes from `K2V_URL` or `K2V_BUCKET`.
        """
        if url := _optional("K2V_URL"):
            bucket, endpoints, key, region = _parse_url(url, "K2V_URL")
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

    def prefix(self, prefix: str) -> Prefix:
        """Returns the partitions under `prefix`, which must end with a separator such as `/`. Sends no request."""
        return Prefix(self._caller, prefix)

    def delegate(
        self,
        *,
        expires_in: Duration,
        prefix: str | Omitted = OMITTED,
        partition: str | Omitted = OMITTED,
        all_partitions: bool = False,
        subject: str | Omitted = OMITTED,
        read: bool = True,
        write: bool = False,
        requests_per_second: int | Omitted = OMITTED,
        bytes_per_second: int | Omitted = OMITTED,
        stored_bytes: int | Omitted = OMITTED,
    ) -> Credentials:
        """Derives temporary credentials for the partitions under `prefix`, for one `partition`, or for all partitions.

        `prefix` must end with a separator, which is an ASCII character other than a letter or a digit, such as `/`.

        The credentials last at most a year, and never allow more than the access key allows at the time they are used.
        This method sends no request, so it compensates for a wrong local clock only if the client has made a call
        before.

        `subject` names the recipient, in 1 to 256 bytes without control characters. It grants no access. All
        credentials with the same subject share their rate limits, and `revoke` can revoke them together. `stored_bytes`
        applies to the whole prefix even with a subject.

        Calls that exceed `requests_per_second` or `bytes_per_second` are delayed. A write that exceeds `stored_bytes`
        raises `Denied` with the code `QuotaExceeded`.
        """
        arguments.check("all_partitions", all_partitions, bool)
        if (prefix is not OMITTED) + (partition is not OMITTED) + all_partitions != 1:
            raise InvalidRequest(
                "delegate takes either a prefix, one partition, or all_partitions=True for the whole bucket"
            )
        scope: dict[str, object] = {"allPartitions": True}
        if prefix is not OMITTED:
            scope = {"prefix": arguments.partition_prefix(prefix, "partition=")}
        if partition is not OMITTED:
            scope = {"partition": arguments.key("partition", partition)}

        seconds = arguments.span("expires_in of a delegation", expires_in, limits.DELEGATION_YEARS_MAX)
        policy = {
            "expires": self._caller.clock.now() + math.ceil(seconds),
            "bucket": self.name,
            **scope,
            "read": arguments.check("read", read, bool),
            "write": arguments.check("write", write, bool),
            "issued": self._caller.clock.now_ms(),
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
    """Sends a batch of writes in one request, and returns their versions in order.

    Writes to the same partition are stored atomically. If any write has a condition, all writes must be to the same
    partition, and `PreconditionFailed` means that none was stored.
    """
    entries = list(arguments.elements("writes", writes))
    return self._caller.call(wire.batch_call(entries), lambda answer: wire.versions(answer, len(entries)))


def read(self: BaseBucket, keys: Iterable[tuple[str, str]]) -> Steps[list[Item | None]]:
    """Reads items by (partition key, sort key) in one request. Returns `None` for each item without a live value."""
    pairs = [arguments.key_pair(pair) for pair in arguments.elements("keys", keys)]
    queries = [{"partitionKey": pk, "start": sk, "singleItem": True, "etags": True} for pk, sk in pairs]

    def parse(answer: Answer) -> list[Item | None]:
        results = answer.json()
        return [wire.listed_item(r["partitionKey"], r["items"][0]) if r["items"] else None for r in results]

    return self._caller.call(Call("POST", Safety.READ, query={"search": ""}, body=wire.body(queries)), parse)


def revoke(
    self: BaseBucket,
    prefix: str | Omitted = OMITTED,
    *,
    partition: str | Omitted = OMITTED,
    subject: str | Omitted = OMITTED,
) -> Steps[None]:
    """Revokes temporary credentials that this access key has issued so far for this bucket.

    Pass one of the three arguments. `prefix` must end with a separator such as `/`, and revokes the credentials for
    that prefix and everything below it. `partition` revokes those for one partition, but acts as a prefix if the key
    ends with a separator. Both also cover credentials with a subject. `subject` revokes the credentials of that
    subject, whatever their prefix. Credentials issued later are valid.
    """
    if sum(name is not OMITTED for name in (prefix, partition, subject)) != 1:
        raise InvalidRequest("revoke takes either a prefix, one partition, or a subject")
    if prefix is not OMITTED:
        user = {"prefix": arguments.partition_prefix(prefix, "partition=")}
    elif partition is not OMITTED:
        # The request has one field for both.
        user = {"prefix": arguments.key("partition", partition)}
    else:
        user = {"subject": arguments.subject(subject)}

    def parse(answer: Answer) -> None:
        if answer.status != 204:
            raise ValueError(f"its status is {answer.status}")

    body = wire.body({**user, "now": self._caller.clock.now_ms()})
    return self._caller.call(Call("POST", Safety.RETRYABLE_WRITE, query={"revoke": ""}, body=body), parse)


def partitions(
    self: BaseBucket,
    *,
    prefix: str | Omitted = OMITTED,
    start: str | Omitted = OMITTED,
    end: str | Omitted = OMITTED,
    reverse: bool = False,
    limit: int | None = None,
    receipts: bool = False,
    page_size: int = limits.PAGE_SIZE,
) -> Stream[PartitionInfo]:
    """Streams the partitions that have live items, from `start` up to, but not including, `end`.

    The receipts of local copies count as items only with `receipts=True`, which also saves a read of each partition.
    """
    bounds = arguments.bounds(prefix, start, end)
    if not arguments.check("receipts", receipts, bool):
        bounds["receipts"] = "false"
    if arguments.check("reverse", reverse, bool):
        bounds["reverse"] = "true"
    return _index(self, bounds, limit, page_size).entries()


def delete_partitions(self: BaseBucket, prefix: str) -> Steps[int]:
    """Deletes all partitions whose keys begin with `prefix`. Returns the number of items deleted.

    The prefix must end with a separator, such as `/`. Raises `Denied` unless the credentials may read and write
    everything under the prefix.

    Revoke the writers' credentials first. To catch writes that are still in flight, this method makes another pass
    after one second, and returns only when such a pass finds nothing. A write that is stalled for longer can still
    arrive. If the tenth pass finds items, raises `Conflict` with the code `StillWritten`.

    After an error, some items may have been deleted. Call the method again to delete the rest.
    """
    prefix = arguments.partition_prefix(
        prefix, "its delete_range(all=True), and then delete_range(prefix='~copy/') for the receipts of local copies"
    )

    # A listing silently omits what the credentials do not cover. Only credentials for the whole prefix may read both
    # of these partitions.
    probes = wire.body([{"partitionKey": key, "limit": 0} for key in (prefix, prefix + "0")])
    yield from self._caller.call(Call("POST", Safety.READ, query={"search": ""}, body=probes), Answer.json)

    deleted = 0
    for number in range(limits.DELETION_PASSES_MAX):
        if number:
            yield Pause(limits.DELETION_DELAY)

        has_found = False
        index = _index(self, {"prefix": prefix}, None, limits.DELETION_PARTITIONS_MAX)
        while page := (yield from index.next_page()):
            has_found = True
            body = wire.body([{"partitionKey": partition.partition_key} for partition in page])
            # Unlike in `delete_range`, a retry is safe: any new items that it finds should be deleted too.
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
    receipts: bool = False,
    on_interruption: Callable[[K2VError], object] | None = None,
) -> Stream[Change]:
    """Streams the current items of some partitions, and then every change to them.

    Pass a list of up to 64 `partitions`, a `prefix` of partition keys, or `all_partitions=True`.

    The stream starts with a `Reset`, an `ItemChanged` for each item, and `Ready`. After a lost connection, the watch
    calls `on_interruption` and resumes through the next endpoint. It may deliver an item twice and skip intermediate
    states, but always delivers the latest state. It raises an error only if the error is permanent, or if the watch has
    never connected.

    With `prune` and a list of partitions, resuming from an expired cursor yields only the changed items and `Prune`
    events, instead of a `Reset` and a full listing.

    The receipts of local copies are delivered only with `receipts=True`.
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
    return follow(self._caller, scope, since, prune, on_interruption, receipts=receipts)


def _parse_url(url: str, source: str) -> tuple[str, str, Credentials, str]:
    """Parses a connection URL into the bucket name, the endpoints, the credentials and the region.

    Raises `InvalidRequest` without a chained cause, because the cause could reveal the secret. `source` names the
    URL in that error.
    """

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
        f"{source} must look like k2v://KEY:SECRET@HOST:PORT,HOST:PORT/BUCKET?region=REGION, with k2vs for TLS: "
        "percent-encode @ / ? # and % within a part"
    )


def _origins(endpoints: str) -> set[str]:
    # Pass an empty TLS context, because loading the system's certificates is slow.
    return {Endpoint(text, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)).origin for text in endpoints.split(",")}


def _optional(variable: str) -> str | None:
    return os.environ.get(variable, "").strip() or None


def _required(variable: str) -> str:
    if value := _optional(variable):
        return value
    raise InvalidRequest(f"{variable} is not set: `troupe dev` prints the variables that a client needs")
