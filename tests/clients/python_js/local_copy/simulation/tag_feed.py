"""The model server's tag watch, which tells a local copy of a prefix which partitions to resume."""

import hashlib
import random

from .model import Partition, Store, event, unix_time

RESUMABLE_SECONDS = 900
"""How long the nodes keep their change logs without a watcher."""


class TagFeed:
    """Has the methods of `Feed`. An event id is `tags:CLUSTER:ROLLBACKS:STARTS:SERIAL:TIME`."""

    def __init__(self, store: Store, prefix: str, event_id: str | None) -> None:
        self._store = store
        self._prefix = prefix
        self._serial = 0
        self._reset: dict | None = {"reason": "new"}
        if event_id:
            _, cluster, rollbacks, starts, serial, issued_at = event_id.split(":")
            self._serial = int(serial)
            if cluster != store.cluster:
                self._reset = {"reason": "lost", "foreign": not store.cluster.startswith(cluster)}
            elif int(rollbacks) != store.rollbacks:
                self._reset = {"reason": "lost"}
            elif int(starts) != store.starts or unix_time() > int(issued_at) + RESUMABLE_SECONDS:
                self._reset = {"reason": "expired"}
            else:
                self._reset = None

    def has_news(self) -> bool:
        return bool(self._changed())

    def catch_up(self, _: bool) -> list[str]:
        if not self._reset:
            return self.changes()

        self._serial = max((partition.changed for partition in self._partitions()), default=0)
        listed = sorted((each for each in self._partitions() if each.digest()), key=lambda each: each.key)
        tags = [{"pk": partition.key, "tag": self._tag(partition)} for partition in listed]
        return [event("reset", {"pk": None, **self._reset}), *(event("partition", tag) for tag in tags)]

    def changes(self) -> list[str]:
        changed = self._changed()
        if not changed:
            return []
        self._serial = max(partition.changed for partition in changed)
        return [*(event("partition", {"pk": each.key, "tag": None}) for each in changed), f"id: {self.event_id()}\n\n"]

    def event_id(self) -> str:
        store = self._store
        return f"tags:{store.cluster}:{store.rollbacks}:{store.starts}:{self._serial}:{int(unix_time())}"

    def _tag(self, partition: Partition) -> str | None:
        if random.random() < self._store.disagreement_odds:
            return None
        return hashlib.sha256(repr([self._store.cluster, partition.key, partition.digest()]).encode()).hexdigest()[:22]

    def _changed(self) -> list[Partition]:
        partitions = self._partitions()
        for partition in partitions:
            partition.report_expiries()
        return [partition for partition in partitions if partition.changed > self._serial]

    def _partitions(self) -> list[Partition]:
        return [partition for key, partition in self._store.bucket.partitions.items() if key.startswith(self._prefix)]
