"""A minimal model of how a cluster processes the requests that reach it, for the scripted tests."""

import base64
import itertools
import math
from collections import defaultdict
from dataclasses import dataclass


def encode(text: str | None) -> str | None:
    return text and base64.b64encode(text.encode()).decode()


def decode(value: str | None) -> str | None:
    return value and base64.b64decode(value).decode()


class Refusal(Exception):
    def __init__(self, status: int, code: str, **fields: object):
        self.status = status
        self.body = {"code": code, "message": code, **fields}


@dataclass
class Item:
    values: tuple[str | None, ...] = ()
    version: int = 0
    ends_at: float = math.inf
    """When its time to live ends, in virtual time."""
    expires: tuple[float | None, ...] = ()
    """The Unix times that reads show. They end nothing."""

    @property
    def exists(self) -> bool:
        return any(value is not None for value in self.values)

    @property
    def tags(self) -> dict:
        return {"ct": f"t{self.version}", "etag": f'"e{self.version}"'}

    @property
    def encoded(self) -> list[str | None]:
        return [*map(encode, self.values)]


@dataclass
class Job:
    name: str
    value: str = "work"
    attempts: int = 0
    due: float = 0


class Store:
    """The items of the partition `p`, and the jobs of each partition."""

    def __init__(self, items: dict[str, str], jobs: list[Job]):
        self.now = 0.0
        self.changes = 0
        """How many requests have written something."""
        self._serials = itertools.count(1)
        self.items: dict[str, Item] = defaultdict(Item)
        self.jobs: dict[str, dict[str, Job]] = defaultdict(dict)
        for key, value in items.items():
            self.put(key, value)
        for job in jobs:
            self.enqueue("p", job)

    def advance(self, now: float) -> None:
        self.now = now
        for key in [key for key, item in self.items.items() if item.ends_at <= now]:
            self.put(key, None)

    def live(self) -> dict[str, str]:
        return {key: ",".join(filter(None, item.values)) for key, item in sorted(self.items.items()) if item.exists}

    def names(self, partition: str = "p") -> list[str]:
        return [job.name for job in self.jobs[partition].values()]

    def put(self, key: str, *values: str | None, ttl: float = math.inf, expires: tuple = ()) -> Item:
        self.items[key] = Item(values, next(self._serials), self.now + ttl, expires)
        return self.items[key]

    def enqueue(self, partition: str, job: Job) -> str:
        key = f"~job/{next(self._serials)}"
        self.jobs[partition][key] = job
        return key

    def insert(self, entries: list[dict]) -> list[dict]:
        for entry in entries:
            self._check(entry)
        self.changes += 1
        versions = []
        for entry in entries:
            item = self.items[entry["sk"]]
            is_covered = entry.get("if") or entry.get("ct") == item.tags["ct"]
            siblings = () if is_covered else item.values
            versions.append(self.put(entry["sk"], *dict.fromkeys([*siblings, decode(entry["v"])])).tags)
        return versions

    def transact(self, partition: str, ops: list[dict]) -> dict:
        for op in ops:
            self._check(op)
            if op.get("requeue") and op["sk"] not in self.jobs[partition]:
                raise self._failed(op["sk"], "condition")
        self.changes += any(op.keys() - {"sk", "if", "get"} for op in ops)
        return {"results": [self._apply(partition, op) for op in ops]}

    def take(self, partition: str, query: dict) -> list[dict]:
        taken = self._lease(partition, query) if "lease" in query else self._pop(query)
        self.changes += bool(taken)
        return taken

    def page(self, query: dict) -> tuple[list[str], dict]:
        """The keys of one page, and the fields that tell how the listing goes on."""
        sign = -1 if query.get("reverse") else 1
        order = lambda key, bound: sign * ((key > bound) - (key < bound))  # noqa: E731
        keys = [
            key
            for key in [*self.live()][::sign]
            if key.startswith(query.get("prefix") or "")
            and (not query.get("start") or order(key, query["start"]) >= 0)
            and (not query.get("end") or order(key, query["end"]) < 0)
        ]
        limit = int(query.get("limit") or len(keys))
        return keys[:limit], {"more": len(keys) > limit, "nextStart": keys[limit] if len(keys) > limit else None}

    def entry(self, key: str) -> dict:
        return {"sk": key, "v": self.items[key].encoded, **self.items[key].tags}

    def _check(self, op: dict) -> None:
        item = self.items[op["sk"]]
        if op.get("if") not in (None, "exists" if item.exists else "absent", item.tags["etag"]):
            raise self._failed(op["sk"], "condition")
        if "add" in op and self._sum(op) > op.get("max", math.inf):
            raise self._failed(op["sk"], "aboveMax")

    def _failed(self, key: str, reason: str) -> Refusal:
        failed = {"pk": "p", "sk": key, "reason": reason, **self.items[key].tags}
        if reason == "aboveMax":
            # A rate limit's counter always expires.
            failed["expires"] = 2e9
        return Refusal(412, "PreconditionFailed", failed=[failed])

    def _sum(self, op: dict) -> int:
        return int(self.live().get(op["sk"], 0)) + op["add"]

    def _apply(self, partition: str, op: dict) -> dict:
        key, jobs = op["sk"], self.jobs[partition]
        before = self.items[key]
        result = {"sk": key, "existed": before.exists or key in jobs}
        ttl = op.get("ttl", math.inf)
        if op.get("get"):
            result["v"] = before.encoded

        if "set" in op:
            result["revision"] = self.put(key, decode(op["set"]), ttl=ttl).version
        elif "add" in op:
            result["sum"] = self._sum(op)
            self.put(key, str(result["sum"]))
        elif op.get("touch") and before.exists:
            self.put(key, *before.values, ttl=ttl)
        elif op.get("delete") and not jobs.pop(key, None):
            self.put(key, None)
        elif "enqueue" in op:
            result["sk"] = self.enqueue(partition, Job(key, decode(op["enqueue"]), due=self.now + op.get("delay", 0)))
        elif op.get("requeue"):
            job = jobs.pop(key)
            job.due = self.now + op.get("lease", 0) + op.get("delay", 0)
            result["sk"] = self.enqueue(partition, job)
        return result | self.items[key].tags

    def _pop(self, query: dict) -> list[dict]:
        keys, _ = self.page({"limit": 1, **query})
        taken = [*map(self.entry, keys)]
        for key in keys:
            self.put(key, None)
        return taken

    def _lease(self, partition: str, query: dict) -> list[dict]:
        jobs, taken = self.jobs[partition], []
        due = sorted((key for key in jobs if jobs[key].due <= self.now), key=lambda key: jobs[key].due)
        for key in due[: query.get("limit", 1)]:
            job = jobs.pop(key)
            job.attempts += 1
            job.due = self.now + query["lease"]
            entry = {"name": job.name, "attempts": job.attempts, "v": [encode(job.value)]}
            taken.append({"sk": self.enqueue(partition, job), **entry})
        return taken
