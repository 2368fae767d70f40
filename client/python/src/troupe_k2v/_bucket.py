"""The operations on a bucket. `Bucket` and `AsyncBucket` make methods of them."""

import json
import os
import time
from collections.abc import Callable, Iterable, Sequence

from . import _limits as limits
from . import _wire as wire
from ._calls import Answer, Call, Caller, Safety
from ._effects import Steps, Stream
from ._errors import InvalidRequest, K2VError
from ._items import Change, Duration, Item, PartitionInfo, Version, Write, whole_seconds
from ._paging import Pager
from ._signing import Credentials, derive
from ._watch import follow


class BaseBucket:
    """What the blocking and the asynchronous bucket share."""

    def __init__(
        self, name: str, endpoints: str | Sequence[str], credentials: Credentials, region: str, timeout: float
    ) -> None:
        self.name = name
        endpoints = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self._caller = Caller(name, endpoints, credentials, region, timeout)

    def delegate(
        self, *, expires_in: Duration, prefix: str = "", read: bool = True, write: bool = False
    ) -> Credentials:
        """Derives temporary credentials for the partitions whose keys begin with `prefix`. No request is made.

        They never allow more than the access key does at the time of their use.
        """
        expires = int(time.time()) + whole_seconds(expires_in)
        policy = wire.given(expires=expires, bucket=self.name, prefix=prefix or None, read=read, write=write)
        return derive(self._caller.credentials, policy)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"


def environment(name: str | None) -> tuple[str, str, Credentials, str]:
    """The bucket, the endpoints, the credentials and the region that the environment names."""

    def optional(variable: str) -> str | None:
        return os.environ.get(variable, "").strip() or None

    def required(variable: str) -> str:
        if value := optional(variable):
            return value
        raise InvalidRequest(f"{variable} is not set: `troupe dev` prints the variables that a client needs")

    endpoints = required("K2V_ENDPOINT")
    key = Credentials(required("AWS_ACCESS_KEY_ID"), required("AWS_SECRET_ACCESS_KEY"), optional("AWS_SESSION_TOKEN"))
    return name or required("K2V_BUCKET"), endpoints, key, optional("AWS_REGION") or "garage"


def write(self: BaseBucket, writes: Iterable[Write]) -> Steps[list[Version]]:
    """Makes many writes in one request, and returns their versions in order.

    The writes to one partition are stored together. If any has a condition, all must name the same partition, and
    `PreconditionFailed` means that none was stored.
    """
    entries = [wire.batch_entry(write) for write in writes]
    is_repeatable = all("ct" in entry and "if" not in entry for entry in entries)
    safety = Safety.REPEATABLE_WRITE if is_repeatable else Safety.SINGLE_WRITE
    return self._caller.call(
        Call("POST", safety, query={"tokens": ""}, body=wire.body(entries)),
        lambda answer: [Version(entry["ct"], entry["etag"]) for entry in json.loads(answer.body)],
    )


def read(self: BaseBucket, keys: Iterable[tuple[str, str]]) -> Steps[list[Item | None]]:
    """Reads the items with these partition and sort keys in one request. One without a live value is `None`."""
    queries = [{"partitionKey": pk, "start": sk, "singleItem": True, "etags": True} for pk, sk in keys]

    def parse(answer: Answer) -> list[Item | None]:
        results = json.loads(answer.body)
        return [wire.listed_item(r["partitionKey"], r["items"][0]) if r["items"] else None for r in results]

    return self._caller.call(Call("POST", Safety.READ, query={"search": ""}, body=wire.body(queries)), parse)


def partitions(
    self: BaseBucket,
    *,
    prefix: str | None = None,
    start: str | None = None,
    end: str | None = None,
    reverse: bool = False,
    limit: int | None = None,
    page_size: int = limits.PAGE_SIZE,
) -> Stream[PartitionInfo]:
    """Streams the partitions that have live items, from `start` up to, but not including, `end`."""

    def parse(answer: Answer) -> tuple[list[PartitionInfo], str | None]:
        result = json.loads(answer.body)
        rows = result["partitionKeys"]
        page = [PartitionInfo(r["pk"], r["entries"], r["conflicts"], r["values"], r["bytes"]) for r in rows]
        return page, result["nextStart"]

    def fetch(start: str | None, size: int) -> Steps[tuple[list[PartitionInfo], str | None]]:
        fields = wire.given(prefix=prefix, start=start, end=end, limit=size, reverse="true" if reverse else None)
        query = {name: str(value) for name, value in fields.items()}
        return self._caller.call(Call("GET", Safety.READ, query=query), parse)

    return Pager(fetch, start, limit, page_size).entries()


def watch(
    self: BaseBucket,
    partitions: Iterable[str] | None = None,
    *,
    prefix: str | None = None,
    since: str | None = None,
    on_interruption: Callable[[K2VError], object] | None = None,
) -> Stream[Change]:
    """Streams the content of up to 64 partitions, or of all whose keys begin with `prefix`, then every change.

    A `Reset` comes first, then an `ItemChanged` for each item, then `Ready`. After a lost connection the watch calls
    `on_interruption`, and resumes through the next endpoint. It may repeat an item and skip states in between, but
    always delivers the latest. It raises an error only if that is permanent, or if it never connected.
    """
    if isinstance(partitions, str) or (partitions is not None and prefix is not None):
        raise InvalidRequest("a watch takes either a list of partition keys or a prefix")
    scope = {"prefix": prefix} if prefix else {}
    if partitions is not None:
        scope = {"partitions": wire.body(list(partitions)).decode()}
    return follow(self._caller, scope, since, on_interruption)
