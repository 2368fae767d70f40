"""The fake nodes of one test run. They serve a `Store` over HTTP, inject faults, and record all attempts."""

import base64
import calendar
import io
import json
import math
from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass, field
from email.utils import formatdate
from functools import cache
from urllib.parse import parse_qsl

from faults import FAULTS, Fault, Late, Raw
from store import Job, Refusal, Store, encode

# It yields the text to send and the seconds to wait. The connection closes when it ends.
Answering = Generator[str | float, None, object]

FOR_EVER = 1e6
TOKEN = "x-garage-causality-token"
JSON = {"content-type": "application/json"}
ACTIONS = ("transact", "take", "search", "delete", "watch", "pipeline", "revoke")
EVENTS = "text/event-stream"
UPLINK_TICK = 0.25
"""How often the requests on a slow uplink get their share of its bytes."""


@cache
def http_date(seconds: int) -> str:
    return formatdate(seconds, usegmt=True)


def event(name: str, cursor: str, **data: object) -> str:
    return f"event: {name}\nid: {cursor}\ndata: {json.dumps(data)}\n\n"


def item_event(key: str) -> str:
    return event("item", key, pk="p", sk=key, v=[encode(key)], ct="t1", etag='"e1"')


# What each watch gets, by cursor, and how the drivers show it.
STREAM = {
    "reset": event("reset", "reset", pk="p", reason="new"),
    "a": item_event("a"),
    "ready": event("ready", "ready"),
}
STREAM |= {key: item_event(key) for key in "bcde"}
WATCHED = ["reset new", "a", "ready", "b", "c", "d", "e"]


def parse_body(body: str) -> object:
    """Parses a JSON body. Values that are attached to a transaction take the place of their lengths, in base64."""
    text, separator, attached = body.partition("\0")
    parsed = json.loads(text)
    if separator:
        values = io.BytesIO(attached.encode())
        for operation in parsed["ops"]:
            for action in ("set", "enqueue"):
                if isinstance(operation.get(action), int):
                    operation[action] = base64.b64encode(values.read(operation[action])).decode()
    return parsed


class Request:
    def __init__(self, text: str):
        head, _, self.body = text.partition("\r\n\r\n")
        first, *lines = head.split("\r\n")
        self.method, target, _ = first.split(" ")
        path, _, query = target.partition("?")
        self.partition = path[len("/b/") :]
        self.query = dict(parse_qsl(query, keep_blank_values=True))
        self.headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
        self.json = parse_body(self.body) if self.method == "POST" else None
        self.id = self.json.pop("id", None) if isinstance(self.json, dict) else self.query.pop("id", None)
        self.kind = next((action for action in ACTIONS if action in self.query), None) or self._plain_kind()

    @property
    def content(self) -> object:
        """The parts of the request that must be identical in a retry."""
        return (
            self.kind,
            self.partition,
            self.query,
            self.headers.get(TOKEN),
            self.body if self.json is None else self.json,
        )

    @property
    def is_probe(self) -> bool:
        return self.json == [] or (self.kind == "get" and self.partition != "p")

    @property
    def wait(self) -> float:
        return self.json.get("wait", 0) if self.kind == "take" else float(self.query.get("timeout", 0))

    @property
    def op(self) -> dict:
        """The first operation of a transaction, or the one write of another request in the same form."""
        if self.kind == "transact":
            return self.json["ops"][0]
        if self.kind == "batch":
            return self.json[0]
        times = {name: float(self.query[name]) for name in ("ttl", "expires") if name in self.query}
        value = encode(self.body) if self.method == "PUT" else None
        return {"sk": self.query["sort_key"], "v": value, "ct": self.headers.get(TOKEN), **times}

    def _plain_kind(self) -> str:
        if self.method != "GET":
            return "batch" if self.method == "POST" else "insert"
        return "poll" if "causality_token" in self.query else "get" if self.partition else "index"

    def __repr__(self) -> str:
        return f"{self.kind} {self.partition} {self.query} {self.body[:200]}"


@dataclass
class Attempt:
    at: float
    endpoint: int
    fault: str | Fault | Late | Raw | None = None
    request: Request | None = None
    """There is none if the connection was refused."""
    answered_at: float | None = field(default=None, repr=False)


class Node:
    """`script` has the fault of each attempt, or `None`.

    Probes meet only the fault of an `outage`, which may also be `frozen`, `untrusted`, `unplugged` or `stuck`. A
    `stuck` node has a disk that hangs: it refuses an empty ReadBatch, serves other reads, and never answers a write.
    """

    def __init__(self, script: Iterable = (), items: dict[str, str] | None = None, jobs: Iterable[Job] = ()):
        self.script = list(script)
        self.store = Store(items or {}, list(jobs))
        self.attempts: list[Attempt] = []
        self.probes: list[Attempt] = []
        self.violations: list[str] = []
        self.now = self.wall = 0.0
        self.clock_offset = 0.0
        """How far the nodes' clocks are ahead of the client's."""
        self.region = "garage"
        self.is_warming_up = False
        self.token_life = math.inf
        """How long a session token works after its first use."""
        self.disabled_tokens: set[str] = set()
        """The session tokens that get `AccessDenied`."""
        self.delays: dict[int, float] = {}
        """The round trip of each endpoint that has one."""
        self.uplink = math.inf
        """The bytes per second that all requests share."""
        self._sending_until: dict[Request, float] = {}
        self._outages: list[tuple[object, float, float, int | None]] = []
        self._plans: list[tuple[float, Callable[[], object]]] = []
        self._connections: list[int | Answering] = []
        self._outcomes: dict[str, tuple[object, object]] = {}
        self._first_uses: dict[str | None, float] = {}

    def outage(self, fault: object, start: float = 1, end: float = math.inf, endpoint: int | None = None) -> "Node":
        self._outages.append((fault, start, end, endpoint))
        return self

    def plan(self, at: float, change: Callable[[], object]) -> None:
        self._plans = sorted([*self._plans, (at, change)], key=lambda plan: plan[0])

    def sent(self, *kinds: str) -> list[Attempt]:
        return [attempt for attempt in self.attempts if attempt.request and attempt.request.kind in kinds]

    def advance(self, now: float, wall: float) -> None:
        self.now, self.wall = now, wall
        while self._plans and self._plans[0][0] <= now:
            at, change = self._plans.pop(0)
            self.store.advance(at)
            change()
        self.store.advance(now)

    def connect(self, endpoint: int) -> int | str:
        is_scripted = self.script[:1] == ["refused"] and not self.is_warming_up
        self.is_warming_up = False
        fault = self.script.pop(0) if is_scripted else self._outage_at(endpoint)
        if fault in ("refused", "untrusted", "unplugged"):
            self.attempts.append(Attempt(self.now, endpoint, fault))
            return fault
        self._connections.append(endpoint)
        return len(self._connections) - 1

    def resume(self, connection: int, request: str | None) -> dict:
        if request:
            self._connections[connection] = self._answer(self._connections[connection], Request(request))
        text = ""
        for piece in self._connections[connection]:
            if not isinstance(piece, str):
                return {"text": text, "wait": max(piece, 0.001)}
            text += piece
        return {"text": text}

    def _outage_at(self, endpoint: int) -> object:
        faults = (f for f, start, end, at in self._outages if start <= self.now < end and at in (None, endpoint))
        return next(faults, None)

    def _answer(self, endpoint: int, request: Request) -> Answering:
        attempt = Attempt(self.now, endpoint, self._outage_at(endpoint), request)
        if attempt.fault == "stuck" and request.json == []:
            attempt.fault = "unavailable"
        elif attempt.fault == "stuck":
            attempt.fault = None if request.kind in ("get", "search") else "frozen"
        if request.is_probe:
            self.probes.append(attempt)
        elif request.query.get("sort_key") != "warm":
            self.attempts.append(attempt)
            # A connection that was made beside another may find a refusal at the head of the script.
            if not attempt.fault and self.script and self.script[0] != "refused":
                attempt.fault = self.script.pop(0)
        if endpoint in self.delays:
            yield self.delays[endpoint]
        if self.uplink < math.inf and not (yield from self._receive_body(request)):
            attempt.fault = "timeout"

        yield from self._answer_with(attempt.fault, request)
        attempt.answered_at = self.now

    def _receive_body(self, request: Request) -> Answering:
        """Returns false if the body falls behind the pace that a real node requires."""
        began_at, received = self.now, 0.0
        while received < len(request.body):
            if self.now - began_at > 20 + received / (8 << 10):
                return False
            # A request that its client has abandoned is not resumed, so its entry expires.
            self._sending_until = {other: end for other, end in self._sending_until.items() if end > self.now}
            self._sending_until[request] = self.now + UPLINK_TICK * 1.1
            received += self.uplink * UPLINK_TICK / len(self._sending_until)
            yield UPLINK_TICK
        return True

    def _answer_with(self, name: object, request: Request) -> Answering:
        fault = FAULTS.get(name, name)
        if name == "frozen":
            yield FOR_EVER
            return
        if isinstance(fault, Raw):
            pieces = [fault.body] if isinstance(fault.body, str) else fault.body
            length = {} if fault.length is None else {"content-length": fault.length}
            yield self._head(fault.status, {"content-type": fault.content_type, **length, **dict(fault.headers)})
            yield from pieces
            return
        if request.kind == "watch" and name in (None, "cut"):
            yield from self._stream(request, is_cut=bool(name))
            return

        is_served = not isinstance(fault, Fault) or (fault.is_applied and request.kind != "watch")
        answer = (yield from self._serve(request)) if is_served else ""
        if name == "silent":
            yield FOR_EVER
        elif name == "cut":
            yield answer[:-3]
        elif isinstance(fault, Late):
            yield fault.seconds
            yield answer
        elif fault is None:
            yield answer
        elif fault.status:
            yield self._refusal(name, fault)

    def _refusal(self, name: object, fault: Fault) -> str:
        if not fault.code:
            return self._whole(fault.status, {"content-type": "text/html", **dict(fault.headers)}, "<html>")
        if name == "skewed":
            self.clock_offset += 60
        body = {"code": fault.code, "message": fault.code, "serverTime": int(self.wall + self.clock_offset)}
        return self._whole(fault.status, JSON | dict(fault.headers), json.dumps(body))

    def _stream(self, request: Request, is_cut: bool) -> Answering:
        try:
            self._authenticate(request)
        except Refusal as refusal:
            yield self._whole(refusal.status, JSON, json.dumps(refusal.body))
            return

        cursor = request.json.get("lastEventId")
        rest = [*STREAM.values()][[*STREAM].index(cursor) + 1 if cursor else 0 :]
        yield self._head(200, {"content-type": EVENTS})
        yield from [rest[0], rest[1][:-1]] if is_cut else [*rest, FOR_EVER]

    def _serve(self, request: Request) -> Answering:
        """Returns the whole answer."""
        try:
            self._authenticate(request)
            if request.kind == "pipeline":
                lines = [self._line(index, entry) for index, entry in enumerate(request.json["entries"])]
                return self._whole(200, {"content-type": "application/x-ndjson"}, "".join(reversed(lines)))
            yield from self._await_change(request)
            status, headers, body = self._once(request.id, request.content, lambda: self._carry_out(request))
        except Refusal as refusal:
            status, headers, body = refusal.status, {}, refusal.body
        return self._whole(status, JSON | headers, "" if body is None else json.dumps(body))

    def _authenticate(self, request: Request) -> None:
        date, now = request.headers["x-amz-date"], self.wall + self.clock_offset
        parts = [int(date[start:end]) for start, end in ((0, 4), (4, 6), (6, 8), (9, 11), (11, 13), (13, 15))]
        if abs(calendar.timegm(parts) - now) > 900:
            raise Refusal(403, "RequestTimeTooSkewed", serverTime=int(now))
        if f"/{self.region}/k2v/" not in request.headers["authorization"]:
            raise Refusal(400, "AuthorizationHeaderMalformed", region=self.region)
        if request.headers.get("x-amz-security-token") in self.disabled_tokens:
            raise Refusal(403, "AccessDenied")
        if self.now >= self._token_end(request):
            raise Refusal(403, "ExpiredToken")

    def _token_end(self, request: Request) -> float:
        return self._first_uses.setdefault(request.headers.get("x-amz-security-token"), self.now) + self.token_life

    def _await_change(self, request: Request) -> Answering:
        end = self.now + request.wait
        while self.now < end and not self._has_news(request):
            times = [end, self._token_end(request), *(at for at, _ in self._plans)]
            times += [item.ends_at for item in self.store.items.values()]
            times += [job.due for job in self.store.jobs["p"].values() if job.due > self.now]
            yield min(times) - self.now
            if self.now >= self._token_end(request):
                raise Refusal(403, "ExpiredToken")

    def _has_news(self, request: Request) -> bool:
        if request.kind == "poll":
            return self.store.items[request.query["sort_key"]].tags["ct"] != request.query["causality_token"]
        if request.id in self._outcomes:
            return True
        if "lease" in request.json:
            return any(job.due <= self.now for job in self.store.jobs["p"].values())
        return bool(self.store.page(request.json)[0])

    def _once(self, request_id: str | None, content: tuple, carry_out: Callable[[], tuple]) -> tuple:
        """Returns the recorded result for an idempotency key, or else the result of `carry_out`."""
        kind, partition, _, _, body = content
        if kind == "take":
            body = {name: value for name, value in body.items() if name != "wait"}
        if request_id in self._outcomes:
            first, outcome = self._outcomes[request_id]
            if first != (partition, body):
                self.violations.append(f"two requests share an id: {first} and {body}")
            return outcome

        age = request_id and self.wall + self.clock_offset - int(request_id.split("-")[0]) / 1000
        if age and not -300 < age < 660:
            raise Refusal(400, "IdempotencyKeyTooNew" if age < 0 else "IdempotencyKeyExpired")
        try:
            outcome = carry_out()
        except Refusal as refusal:
            outcome = refusal.status, {}, refusal.body
        if request_id:
            self._outcomes[request_id] = (partition, body), outcome
        return outcome

    def _carry_out(self, request: Request) -> tuple[int, dict, object]:
        store = self.store
        match request.kind:
            case "poll" if not self._has_news(request):
                return 304, {}, None
            case "get" | "poll":
                return self._read(request.query["sort_key"])
            case "insert":
                [tags] = store.insert([request.op])
                return 204, {TOKEN: tags["ct"], "x-troupe-etag": tags["etag"]}, None
            case "batch":
                versions = store.insert(request.json)
                return (200, {}, versions) if "tokens" in request.query else (204, {}, None)
            case "transact":
                return 200, {}, store.transact(request.partition, request.json["ops"])
            case "take":
                return 200, {}, {"items": store.take(request.partition, request.json)}
            case "search":
                pages = map(store.page, request.json)
                return 200, {}, [{"partitionKey": "p", "items": [*map(store.entry, keys)], **on} for keys, on in pages]
            case "index":
                # Each item stands for a partition.
                keys, on = store.page(request.query)
                counters = dict.fromkeys(("entries", "conflicts", "values", "bytes"), 1)
                return 200, {}, {"partitionKeys": [{"pk": key, **counters} for key in keys], **on}
            case "delete" if request.json[0]["partitionKey"] != "p":
                # As in the index, each item stands for a partition.
                keys = [query["partitionKey"] for query in request.json]
                counts = [{"partitionKey": key, "deletedItems": int(store.items[key].exists)} for key in keys]
                for key in keys:
                    store.put(key, None)
                return 200, {}, counts
            case "delete":
                deleted = store.take("p", request.json[0] | {"limit": None})
                return 200, {}, [{"partitionKey": "p", "deletedItems": len(deleted)}]
            case "revoke":
                store.changes += 1
                return 204, {}, None

    def _read(self, key: str) -> tuple[int, dict, object]:
        item = self.store.items[key]
        headers = {TOKEN: item.tags["ct"], "x-troupe-etag": item.tags["etag"]}
        if item.expires:
            headers["x-troupe-expires"] = ",".join(str(time or "never") for time in item.expires)
        return (200, headers, item.encoded) if item.values else (404, headers, Refusal(404, "NoSuchKey").body)

    def _line(self, index: int, entry: dict) -> str:
        if transaction := entry.get("transact"):
            content = {"ops": transaction["ops"]}
            carry_out = lambda: (200, {}, self.store.transact(entry["pk"], content["ops"]))  # noqa: E731
            try:
                outcome = self._once(transaction.get("id"), ("transact", entry["pk"], None, None, content), carry_out)
            except Refusal as refusal:
                outcome = refusal.status, {}, refusal.body
        else:
            outcome = self._read(entry["sk"])
        line = {"index": index, **dict(zip(("status", "headers", "body"), outcome))}
        return json.dumps(line, separators=(",", ":")) + "\n"

    def _whole(self, status: int, headers: dict, body: str) -> str:
        return self._head(status, {**headers, "content-length": len(body)}) + body

    def _head(self, status: int, headers: dict) -> str:
        date = http_date(int(self.wall + self.clock_offset))
        headers = {"connection": "close", "date": date, "x-amz-request-id": f"r{len(self.attempts)}", **headers}
        return f"HTTP/1.1 {status} -\r\n" + "".join(f"{name}: {value}\r\n" for name, value in headers.items()) + "\r\n"
