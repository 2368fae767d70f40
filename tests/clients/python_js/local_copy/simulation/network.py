"""The simulated link between a device and the model server. It records each request for the checks in audit.py."""

import json
import time
from collections import Counter
from email.utils import formatdate
from urllib.parse import parse_qsl, unquote, urlsplit

from ..store import Link, User
from . import clock
from .model import Feed, Refusal, event, unix_time
from .tag_feed import TagFeed

LATENCY_SECONDS = 0.005
COMMENT_INTERVAL_SECONDS = 15
SAME_FAILURES_MAX = 100

REFUSALS = {
    "unavailable": (503, "ServiceUnavailable"),
    "slow": (429, "SlowDown"),
    "deny": (403, "AccessDenied"),
    "quota": (403, "QuotaExceeded"),
    "full": (507, "InsufficientStorage"),
    "crowded": (409, "TooManyConcurrentValues"),
    "large": (413, "EntityTooLarge"),
    "invalid": (400, "InvalidRequest"),
}
"""Faults with which a node answers instead of serving the request."""

PROXY_PAGES = {"too-large": 413, "no-nodes": 502, "limit": 413}
"""Faults with which a proxy does. Except for `limit` they lack the headers of CORS, so a browser hides them."""

LINKS: dict[str, "SimulatedLink"] = {}
"""By host."""


class Exchange:
    """A request and as much of its answer as has arrived. `on_news` is called when there is more."""

    def __init__(self, method: str, url: str, headers: dict, content: bytes, on_news) -> None:
        parts = urlsplit(url)
        self.method = method
        self.target = f"{parts.path}?{parts.query}" if parts.query else "/"
        self.partition_key = unquote(parts.path[1:].partition("/")[2])
        self.query = dict(parse_qsl(parts.query, keep_blank_values=True))
        self.key_id = headers.get("authorization", "").partition("Credential=")[2].partition("/")[0]
        self.content = content
        self.body = json.loads(content) if content else None
        self.sent_at = clock.now
        self.fault = None

        self.status = 0
        self.headers: dict[str, str] = {}
        self.has_cors = True
        self.unread = b""
        self.is_complete = False
        self.is_broken = False
        self.is_closed = False
        """By the device."""
        self._on_news = on_news

        link = LINKS[parts.hostname]
        link.exchanges.append(self)
        link.record.append(self)
        clock.Thread(link.serve, [self], process=link.process).start()

    @property
    def is_open(self) -> bool:
        return not (self.is_complete or self.is_broken or self.is_closed)

    def begin(self, status: int, headers: dict) -> None:
        self.status = status
        self.headers = {"date": formatdate(unix_time(), usegmt=True), **headers}

    def send(self, chunk: bytes, *, is_last: bool = False) -> None:
        if self.is_open:
            self.unread += chunk
            self.is_complete = is_last
            self._on_news(self)

    def answer(self, status: int, body: object, headers: dict | None = None) -> None:
        self.begin(status, {"content-type": "application/json", **(headers or {})})
        self.send(json.dumps(body).encode(), is_last=True)

    def break_off(self) -> None:
        if self.is_open:
            self.is_broken = True
            self._on_news(self)


class SimulatedLink(Link):
    def connect(self, user: User) -> list[str]:
        self.store = user.store
        self.process = clock.Process()
        self._failed_conditions = Counter()
        self.record: list[Exchange] = []
        self.exchanges: list[Exchange] = []
        """As `record`, but a scenario may empty it."""
        self.event_pause = 0.0
        """The seconds that each event of a watch takes. They still arrive in groups, each up to an id."""
        self.retry_after = 60
        """The seconds that `slow` asks for. No request waits for so long, so the copy has to."""
        self.any_fault = lambda exchange: None
        """Chooses a fault for a request of any kind. Beside those of `Link`, there are `REFUSALS`, and these:

        hang   never answers
        cut    ends a watch before its `ready`
        """
        host = f"link{len(LINKS)}"
        LINKS[host] = self
        return [f"http://{host}"]

    def open_watches(self) -> list[list[str]]:
        """Returns the partitions of each open watch, or the prefix of a tag watch."""
        bodies = [each.body for each in self.record if "watch" in each.query and each.is_open]
        return [sorted(body.get("partitions") or [body["prefix"]]) for body in bodies]

    def cut_streams(self) -> None:
        for exchange in self.record:
            if "watch" in exchange.query and exchange.status:
                exchange.break_off()

    def deliver_late(self, exchange: Exchange) -> None:
        self._outcome(exchange)

    def serve(self, exchange: Exchange) -> None:
        time.sleep(LATENCY_SECONDS)
        self.bytes_sent += len(exchange.content)
        fault = self.choose_fault(exchange.method, exchange.target, exchange.content)
        fault = exchange.fault = (fault == "pass" and self.any_fault(exchange)) or fault
        exchange.has_cors = fault not in ("too-large", "no-nodes") and (
            self.store.has_cors_rule or exchange.method == "HEAD"
        )

        if fault == "late" and "watch" not in exchange.query:
            self.late.append(exchange)
        if fault in ("reset", "late"):
            exchange.break_off()
        elif fault in PROXY_PAGES:
            exchange.answer(PROXY_PAGES[fault], "a proxy's page")
        elif fault in REFUSALS:
            status, code = REFUSALS[fault]
            exchange.answer(status, Refusal(status, code).body, {"retry-after": str(self.retry_after)})
        elif fault == "hang":
            pass
        elif "watch" in exchange.query:
            self._watch(exchange)
        else:
            self._relay(exchange, fault)

    def _relay(self, exchange: Exchange, fault: str) -> None:
        status, body, stamp = self._outcome(exchange)
        if fault == "repeat":
            status, body, stamp = self._outcome(exchange)
        time.sleep({"tardy": 0.5, "far": 0.1}.get(fault, LATENCY_SECONDS))

        has_stamp = stamp and "stamp" in exchange.query and fault != "unstamped"
        if fault == "lose":
            exchange.break_off()
        elif fault == "bad-gateway":
            exchange.answer(502, "a proxy's page")
        else:
            exchange.answer(status, body, {"x-troupe-stamp": stamp} if has_stamp else {})

    def _outcome(self, exchange: Exchange) -> tuple[int, object, str | None]:
        if exchange.method == "HEAD":
            return 200, "", None
        bucket = self.store.bucket
        try:
            grant = bucket.grants[exchange.key_id]
            return 200, *bucket.answer(grant, exchange.partition_key, exchange.query, exchange.body)
        except Refusal as refusal:
            self._count_failed_conditions(refusal)
            return refusal.status, refusal.body, None

    def _count_failed_conditions(self, refusal: Refusal) -> None:
        """Fails a scenario early that would otherwise resend the same batch until it times out."""
        if "failed" in refusal.body:
            items = tuple((each["sk"], each["etag"]) for each in refusal.body["failed"])
            self._failed_conditions[items] += 1
            assert self._failed_conditions[items] < SAME_FAILURES_MAX, f"the device never receives {items}"

    def _watch(self, exchange: Exchange) -> None:
        bucket = self.store.bucket
        grant = bucket.grants[exchange.key_id]
        body = exchange.body
        keys = [body["prefix"]] if body.get("tags") else body["partitions"]
        assert len(keys) == len({*keys}) <= 64, f"a node refuses to watch {keys}"
        try:
            for key in keys:
                grant.check(key)
        except Refusal as refusal:
            return exchange.answer(refusal.status, refusal.body)

        exchange.begin(200, {"content-type": "text/event-stream"})
        if body.get("tags"):
            feeds = [TagFeed(self.store, body["prefix"], body.get("lastEventId"))]
        else:
            feeds = [Feed(bucket[key], body.get("lastEventId"), reverse=body.get("reverse", False)) for key in keys]
        events = [each for feed in feeds for each in feed.catch_up(body.get("prune", False))]
        if exchange.fault == "cut":
            self._emit(exchange, [": open\n\n", *events[:-1]])
            return exchange.break_off()
        starts = self.store.starts
        self._emit(exchange, [*events, event("ready", {}, ".".join(feed.event_id() for feed in feeds))])

        def is_over() -> bool:
            return not exchange.is_open or self.store.starts != starts or bool(grant.ending())

        def has_news() -> bool:
            return is_over() or any(feed.has_news() for feed in feeds)

        while not is_over():
            clock.block(has_news, COMMENT_INTERVAL_SECONDS)
            if not is_over():
                self._emit(exchange, [each for feed in feeds for each in feed.changes()] or [": comment\n\n"])

        if (code := grant.ending()) and self.store.starts == starts:
            self._emit(exchange, [event("error", {"code": code, "message": code})])
        exchange.break_off()

    def _emit(self, exchange: Exchange, events: list[str]) -> None:
        group = []
        for number, each in enumerate(events, 1):
            group.append(each)
            if number == len(events) or (self.event_pause and each.startswith("id:")):
                time.sleep(LATENCY_SECONDS + self.event_pause * len(group))
                self._pass_on(exchange, "".join(group).encode())
                group = []

    def _pass_on(self, exchange: Exchange, chunk: bytes) -> None:
        self.await_sound()
        if not exchange.is_open:
            return

        self.events += chunk if self.is_up else b""
        passed = self.is_up and self.filter_events(chunk)
        if passed:
            exchange.send(passed)
        if not passed or not self.is_up:
            time.sleep(LATENCY_SECONDS)
            exchange.break_off()
