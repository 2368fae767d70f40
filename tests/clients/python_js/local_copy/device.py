"""An application on Python's `LocalCopy`. It reads calls from its input, a line of JSON each. device.js is its twin."""

import json
import logging
import os
import sys
import threading
import time
from urllib.request import ProxyHandler, build_opener

from troupe_k2v import DELETE, Bucket, Credentials, K2VError, LocalCopy


def words_of(item) -> set[str]:
    return {word for value in item.values for word in value.decode().split()}


class Application:
    def open(self, name, bucket, partition_key, merge):
        def credentials():
            with build_opener(ProxyHandler({})).open(sys.argv[1] + name) as answer:
                return Credentials(*json.load(answer).values())

        self.merges, self.changed = [], set()
        self.errors = set()
        self.is_open = threading.Event()
        self.merge_gate = threading.Event()
        self.merge_gate.set()
        self.merge_seconds = 0
        self.partition = Bucket(bucket["bucket"], bucket["endpoints"], credentials)[partition_key]
        file = name.split("/")[0]
        self.copy = LocalCopy.open(self.partition, file, merge=merge and self.merge, on_change=self.note)
        self.is_open.set()

    def note(self, keys):
        self.is_open.wait()
        if error := self.copy.status.error:
            self.errors.add(error.code)
        self.changed |= {key for key, _ in self.copy.entries()} if keys is None else keys

    def merge(self, base, local, remote):
        self.merges.append([side.text() for side in (base, local, remote)])
        self.merge_gate.wait()
        time.sleep(self.merge_seconds)

        if local.sort_key == "unmergeable":
            raise ValueError("this merge fails")
        if local.sort_key.startswith("exact") and base.is_unknown:
            return "no base"
        if local.sort_key == "count" or local.sort_key.startswith("exact"):
            return local.json(0) + remote.json(0) - base.json(0)
        old, ours, others = map(words_of, (base, local, remote))
        return " ".join(sorted((ours & others) | (ours | others) - old)) or DELETE

    def holdMerges(self):
        self.merge_gate.clear()

    def releaseMerges(self, seconds_each=0):
        self.merge_seconds = seconds_each
        self.merge_gate.set()

    def setClockAhead(self, seconds):
        right_time = time.time
        time.time = lambda: right_time() + seconds

    def close(self):
        self.copy.close()

    def edit(self, key, added, share):
        """Adds words, and removes and returns this share of those that the item has."""

        def change(item):
            words = sorted(words_of(item))
            removed.extend(words[: round(len(words) * share)])
            return " ".join(sorted(words[len(removed) :] + added)) or DELETE

        removed = []
        self.copy.update(key, change)
        return removed

    def replace(self, key, value):
        """Sets or deletes an item, and returns the values that this has replaced."""

        def change(item):
            seen.extend(old.decode() for old in item.values)
            return DELETE if value is None else value

        seen = []
        self.copy.update(key, change)
        return seen

    def count(self, by=1):
        self.copy.update("count", lambda item: item.json(0) + by)

    def set(self, values):
        self.copy.set_many({key: DELETE if value is None else value for key, value in values.items()})

    def expires(self, key):
        return self.copy.get(key).expires

    def removeReceipts(self, seconds):
        return LocalCopy.remove_receipts(self.partition, unused_for=seconds)

    def revert(self, key):
        self.copy.revert(key)

    def entries(self):
        return {key: sorted(value.decode() for value in item.values) for key, item in self.copy.entries()}

    def status(self):
        status = self.copy.status
        refused = {key: error.code for key, error in status.refused.items()}
        error = status.error and status.error.code
        return {
            "live": status.live,
            "offline": status.offline,
            "unsent": status.unsent,
            "refused": refused,
            "error": error,
            "message": status.error and status.error.message,
        }

    def observed(self):
        return {"merges": self.merges, "changed": sorted(self.changed), "errors": sorted(self.errors)}

    def sync(self, seconds):
        return self.copy.sync(seconds)

    def erase(self, discard_unsent):
        self.copy.erase(discard_unsent=discard_unsent)

    def stored(self, name):
        return any(file.startswith(name) for file in os.listdir())


logging.getLogger("troupe_k2v").addFilter(lambda record: "`merge`" not in record.msg)
application = Application()
for line in sys.stdin:
    name, arguments = json.loads(line)
    try:
        result = getattr(application, name)(*arguments)
    except K2VError as error:
        result = error.code or type(error).__name__
    print(json.dumps(result), flush=True)
